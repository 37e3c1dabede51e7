//! Whether a column of the table is still the one that an update has omitted.
//!
//! The stream names its columns, but does not number them. A migration in the backlog may have given the name to
//! another column, and that one may be hidden.

use serde::Deserialize;

use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::postgres::{Session, literal};
use crate::source::catalog::Catalog;
use crate::source::row::Relation;

/// A row of `pg_attribute`.
#[derive(Debug, Default, Deserialize)]
pub(super) struct CatalogColumn {
    name: String,
    type_oid: Oid,
    type_modifier: i32,
    is_dropped: bool,
    /// The transaction that last altered it. `None` if that has created the table, or precedes all of the slot's
    /// changes.
    altered_by: Option<Xid>,
}

impl CatalogColumn {
    /// The columns of the table `oid` in their order, also the dropped ones.
    pub(super) async fn read(
        session: &Session,
        oid: Oid,
        slot: &str,
    ) -> Result<Vec<Self>, Failure> {
        let slot = literal(slot);
        let sql = format!(
            "SELECT json_build_object('name', attname, 'type_oid', atttypid::bigint, 'type_modifier', atttypmod, \
             'is_dropped', attisdropped, 'altered_by', CASE WHEN age(a.xmin) BETWEEN 0 AND coalesce((SELECT \
             age(catalog_xmin) FROM pg_replication_slots WHERE slot_name = {slot}), 2147483647) \
             AND NOT a.xmin = (SELECT xmin FROM pg_attribute WHERE attrelid = {oid} AND attnum = -1) \
             THEN a.xmin::text::bigint END) FROM pg_attribute a WHERE attrelid = {oid} AND attnum > 0 ORDER BY attnum"
        );
        Catalog::new(session)
            .rows("read the table's columns", &sql)
            .await
    }
}

/// For which transactions a column of the stream is the table's column of that name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Continuity {
    Always,
    /// For those after this one, which may have dropped a column and added another in its place.
    After(Xid),
    Never,
}

impl Continuity {
    pub(super) fn holds_for(self, xid: Xid) -> bool {
        match self {
            Self::Always => true,
            Self::After(migration) => migration.precedes(xid),
            Self::Never => false,
        }
    }
}

/// For each column of the relation. `sent` has the names of the columns that the publication sends now.
pub(super) fn continuities(
    relation: &Relation,
    columns: &[CatalogColumn],
    sent: &[&str],
) -> Vec<Continuity> {
    // Columns never change their order, and new ones come last. So a name that another column has taken shows here,
    // unless its first column was dropped.
    let names: Vec<&str> = relation
        .columns
        .iter()
        .map(|column| column.name.as_str())
        .collect();
    let has_same_order = sent.starts_with(&names);
    let mut result = Vec::new();
    for column in &relation.columns {
        let position = columns.iter().position(|candidate| {
            candidate.name == column.name
                && candidate.type_oid == column.type_oid
                && candidate.type_modifier == column.type_modifier
        });
        result.push(match position {
            Some(position) if sent.contains(&column.name.as_str()) => {
                continuity(&columns[position], &columns[..position], has_same_order)
            }
            _ => Continuity::Never,
        });
    }
    result
}

fn continuity(
    column: &CatalogColumn,
    earlier: &[CatalogColumn],
    has_same_order: bool,
) -> Continuity {
    let Some(altered_by) = column.altered_by else {
        return Continuity::Always;
    };
    if !has_same_order {
        return Continuity::Never;
    }
    let last_drop = earlier
        .iter()
        .filter(|other| other.is_dropped)
        .filter_map(|other| other.altered_by)
        .reduce(|last, xid| if last.precedes(xid) { xid } else { last });
    match last_drop {
        None => Continuity::Always,
        Some(drop) if drop.precedes(altered_by) => Continuity::After(drop),
        Some(_) => Continuity::After(altered_by),
    }
}

#[cfg(test)]
mod tests {
    use super::Continuity::{After, Always, Never};
    use super::*;
    use crate::common::table::TableName;
    use crate::postgres::row::Column;

    /// `table` has each column's name, which is `-` for a dropped one, and the transaction that has altered it.
    fn of_body(table: &[(&str, Option<u32>)]) -> Continuity {
        let streamed = ["id", "body", "secret"].map(|name| Column {
            name: name.to_owned(),
            key: false,
            type_oid: Oid(0),
            type_modifier: 0,
        });
        let relation = Relation {
            oid: Oid(1),
            name: TableName::new("public", "docs"),
            replica_identity: b'd',
            columns: streamed.to_vec(),
        };
        let columns: Vec<CatalogColumn> = table
            .iter()
            .map(|&(name, xid)| CatalogColumn {
                name: name.to_owned(),
                is_dropped: name == "-",
                altered_by: xid.map(Xid::new),
                ..CatalogColumn::default()
            })
            .collect();
        let sent: Vec<&str> = table
            .iter()
            .map(|column| column.0)
            .filter(|name| *name != "-")
            .collect();
        continuities(&relation, &columns, &sent)[1]
    }

    #[test]
    fn a_column_is_read_only_while_no_other_can_have_taken_its_name() {
        let id = ("id", None);
        let secret = ("secret", None);
        let altered = ("body", Some(10));
        let dropped = ("-", Some(10));
        assert_eq!(of_body(&[id, altered, secret]), Always);
        assert_eq!(of_body(&[id, ("body", None), dropped]), Always);
        assert_eq!(of_body(&[id, ("text", Some(10)), secret]), Never);
        assert_eq!(of_body(&[id, ("secret", Some(10)), altered]), Never);
        assert_eq!(of_body(&[id, dropped, altered]), Never);
        assert_eq!(of_body(&[id, ("old", Some(10)), altered, secret]), Never);
        let replaced = of_body(&[id, dropped, dropped, altered, ("secret", Some(10))]);
        assert_eq!(replaced, After(Xid::new(10)));
        let verdicts = [9, 10, 11].map(|xid| replaced.holds_for(Xid::new(xid)));
        assert_eq!(verdicts, [false, false, true]);
    }
}
