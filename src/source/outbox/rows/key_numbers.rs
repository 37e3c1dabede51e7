//! Tells Postgres which rows share a computed key, so that it can sort them as it does for a stored one.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::RowId;
use super::place::Tid;
use crate::common::table::Oid;

/// For each row, a number that it shares with the rows of the same key and routing value.
pub(crate) type KeyNumbers = BTreeMap<RowId, usize>;

/// An SQL expression for the number of a row. `rows` has `tableoid`, `ctid` and number, with each table's
/// rows in the order of their `ctid`. Any other row gets -1 or NULL.
///
/// `width_bucket` is a binary search. For a join with the list, the planner could choose a nested loop, because
/// it cannot estimate conditions on system columns.
pub(super) fn expression(rows: impl Iterator<Item = (Oid, Tid, usize)>) -> String {
    let mut arrays: BTreeMap<Oid, (String, String)> = BTreeMap::new();
    let mut rows = rows.peekable();
    while let Some((oid, Tid { block, item }, number)) = rows.next() {
        let (tids, numbers) = arrays.entry(oid).or_default();
        // Writing to a String cannot fail.
        let _ = write!(tids, ",\"({block},{item})\"");
        let _ = write!(numbers, ",{number}");
        let item = item + 1;
        if rows.peek().map(|next| (next.0, next.1)) != Some((oid, Tid { block, item })) {
            let _ = write!(tids, ",\"({block},{item})\"");
            numbers.push_str(",-1");
        }
    }
    let mut sql = "CASE tableoid WHEN 0::oid THEN -1".to_owned();
    for (oid, (tids, numbers)) in arrays {
        let _ = write!(
            sql,
            " WHEN '{oid}'::oid THEN ('{{{}}}'::int[])[width_bucket(ctid, '{{{}}}'::tid[])]",
            &numbers[1..],
            &tids[1..]
        );
    }
    sql + " END"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_between_the_listed_ones_does_not_get_its_neighbors_number() {
        let rows = [(7, 1, 0), (7, 2, 1), (7, 4, 0), (8, 5, 1)];
        let rows = rows.map(|(oid, item, number)| (Oid(oid), Tid { block: 0, item }, number));
        assert_eq!(
            expression(rows.into_iter()).replace('"', ""),
            "CASE tableoid WHEN 0::oid THEN -1 \
             WHEN '7'::oid THEN ('{0,1,-1,0,-1}'::int[])[width_bucket(ctid, '{(0,1),(0,2),(0,3),(0,4),(0,5)}'::tid[])] \
             WHEN '8'::oid THEN ('{1,-1}'::int[])[width_bucket(ctid, '{(0,5),(0,6)}'::tid[])] END"
        );
    }
}
