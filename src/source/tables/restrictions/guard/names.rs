//! The names that a table had at a position of the stream, and which later column is which earlier one.
//!
//! A Relation message has no column numbers, and the catalog may be several migrations ahead of it. But Postgres
//! never reorders columns, and adds them at the end. So a column that has another's place counts as that column
//! under a new name, unless there is evidence that the other was dropped.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::source::catalog::TableName;
use crate::source::tables::restrictions::stored::NumberedColumn;

/// By OID, the tables that hide a column, and the other partitions of their roots.
pub(crate) type GuardedTables = BTreeMap<u32, Arc<GuardedNames>>;

/// A column's `attnum`, if that is known, and its name.
type KnownColumn = (Option<i16>, String);

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct GuardedNames {
    /// The name by which transforms match the table.
    pub(in crate::source::tables) table: TableName,
    /// The `schema.table` names by which column rules match it: its own, and then those of its roots.
    pub(in crate::source::tables) rule_names: Vec<String>,
    /// The OID of its topmost partition root.
    pub(in crate::source::tables) root: Option<u32>,
    pub(in crate::source::tables) columns: Vec<KnownColumn>,
}

/// Returns, for each of the names in `now`, the `earlier` column that it is; `None` for an added column.
pub(super) fn origins<'e>(
    earlier: &'e [KnownColumn],
    now: &[&str],
    catalog: &[NumberedColumn],
) -> Vec<Option<&'e KnownColumn>> {
    let mut rest = earlier;
    let mut origins = Vec::new();
    let number_of = |name: &&str| catalog.iter().find(|it| it.1 == *name).map(|it| it.0);
    let numbers = Vec::from_iter(now.iter().map(number_of));
    for (at, name) in now.iter().enumerate() {
        // A number that is out of order belongs to a column that has taken the name since.
        let mut following = numbers[at + 1..].iter().flatten();
        let number = numbers[at].filter(|number| following.all(|it| it > number));
        while let [first, later @ ..] = rest
            && is_gone(first, later, (number, *name), now, catalog)
        {
            rest = later;
        }
        // A publication's column list can gain a column at any place.
        let is_inserted = number.is_some()
            && rest
                .first()
                .is_some_and(|next| number < next.0 && now.contains(&next.1.as_str()))
            && earlier.iter().all(|it| it.0 != number && it.1 != *name);
        match rest {
            [first, later @ ..] if !is_inserted => {
                origins.push(Some(first));
                rest = later;
            }
            _ => origins.push(None),
        }
    }
    origins
}

/// Whether `column` is no longer sent, given that the column `name`, which has `number` in the catalog, is in its
/// place. `later` are the columns that followed it.
fn is_gone(
    column: &KnownColumn,
    later: &[KnownColumn],
    (number, name): (Option<i16>, &str),
    now: &[&str],
    catalog: &[NumberedColumn],
) -> bool {
    let is_sent = |it: &KnownColumn| now.contains(&it.1.as_str());
    let in_catalog = catalog.iter().find(|it| Some(it.0) == column.0);
    let is_dropped = column.0.is_some() && in_catalog.is_none() && !catalog.is_empty();
    if column.1 == name {
        let has_taken_name = |it: &KnownColumn| number.is_some() && it.0 == number && !is_sent(it);
        return is_dropped && later.iter().any(has_taken_name);
    }
    let is_another =
        later.iter().any(|it| it.1 == name) || (column.0.is_some() && number > column.0);
    let is_renamed = in_catalog.is_some_and(|it| it.1 != column.1);
    is_another && (is_dropped || !(is_renamed || is_sent(column)))
}

/// Whether the catalog's numbers are those of the columns `now`, because later migrations have at most added columns.
pub(super) fn is_current(now: &[&str], catalog: &[NumberedColumn]) -> bool {
    let names = catalog.iter().map(|it| it.1.as_str());
    names.take(now.len()).eq(now.iter().copied())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Numbers the words from 1, and skips each `-`.
    fn numbered(names: &str) -> Vec<NumberedColumn> {
        let columns = (1..).zip(names.split_whitespace().map(str::to_owned));
        columns.filter(|it| it.1 != "-").collect()
    }

    #[test]
    fn a_column_in_the_place_of_another_is_that_one_unless_it_was_dropped() {
        for (case, earlier, now, catalog, expected) in [
            ("rename", "id ssn", "id tax", "id tax", "id ssn"),
            ("rename and back", "id ssn", "id tax", "id ssn", "id ssn"),
            ("rename, drop", "id ssn", "id tax", "id", "id ssn"),
            ("rename, drop table", "id ssn", "id tax", "", "id ssn"),
            ("rename, replace", "ssn a", "tax a", "- a tax", "ssn a"),
            ("before a rename", "id ssn", "id ssn", "id tax", "id ssn"),
            ("swap and back", "a ssn", "ssn a", "a ssn", "a ssn"),
            ("chain", "ssn a", "a b", "a b", "ssn a"),
            ("copy, drop", "ssn a", "old a ssn", "- a ssn", "ssn a +"),
            ("name of a dropped one", "a ssn", "a", "- a", "ssn"),
            ("before that", "a ssn", "a ssn", "- a", "a ssn"),
            ("drop", "ssn a", "a", "- a", "a"),
            ("drop, drop table", "ssn a", "a", "", "a"),
            ("drop and add", "id ssn", "id a", "id - a", "id +"),
            ("drop and add again", "ssn a", "a ssn", "- a ssn", "a +"),
            ("drop, rename another", "ssn a", "b", "- b", "a"),
            ("shorter column list", "ssn a", "a", "ssn a", "a"),
            ("longer column list", "- ssn", "a ssn", "a ssn", "+ ssn"),
        ] {
            let earlier = numbered(earlier).into_iter();
            let earlier = Vec::from_iter(earlier.map(|(number, name)| (Some(number), name)));
            let now = Vec::from_iter(now.split(' '));
            let found = origins(&earlier, &now, &numbered(catalog)).into_iter();
            let found = Vec::from_iter(found.map(|it| it.map_or("+", |it| it.1.as_str())));
            assert_eq!(found.join(" "), expected, "{case}");
        }
    }
}
