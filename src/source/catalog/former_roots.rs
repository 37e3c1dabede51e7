//! What the catalog shows of a table that may have been a partition. Postgres keeps no record of a former
//! root, so these queries only find the candidates. If they leave the root open, the rules of all candidates apply,
//! and the log names the columns that these hide.
//!
//! A table's system columns date its creation, because nothing rewrites their rows in `pg_attribute`. A row is
//! *recent* if the slot's `catalog_xmin` has not passed it, so that waiting changes may be older.
//!
//! A partition may come and go between two listings. Its possible roots are found by their columns, and a
//! detached table differs from a copy because a detach rewrites every column. Such a guess only hides,
//! withholds or warns. An outbox also publishes by it, because losing events is worse than a duplicate.
//!
//! The changes of a dropped or detached table that walpost has never seen as a partition get the column rules
//! of every partitioned table with similar columns, and of every root that was dropped or renamed meanwhile.

use super::{COLUMNS, Catalog, LISTED, Table, oid_array, select};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::postgres::literal;

const ATTEMPT: &str = "look for detached partitions";

/// The columns `a` of the table `c`, also dropped ones.
const ATTRIBUTES: &str = "FROM pg_attribute a, pg_attribute created WHERE a.attrelid = c.oid \
    AND a.attnum > 0 AND created.attrelid = c.oid AND created.attnum = -1";

/// Storing a default rewrites the column's row too, in the command that inserts the default.
const IS_AS_CREATED: &str = "(a.xmin = created.xmin AND (a.cmin = created.cmin OR EXISTS (SELECT \
    FROM pg_attrdef d WHERE d.adrelid = c.oid AND d.adnum = a.attnum AND d.xmin = a.xmin AND d.cmin = a.cmin)))";

fn is_recent(slot: &str) -> String {
    format!(
        "(age(a.xmin) BETWEEN 0 AND (SELECT age(catalog_xmin) FROM pg_replication_slots \
         WHERE slot_name = {})) IS TRUE",
        literal(slot)
    )
}

impl Catalog<'_> {
    /// Those of these tables that are no partitions, but may have been: a detach rewrites every column. With
    /// a `slot`, only those whose changes from that time may still wait in it.
    pub(in crate::source) async fn possibly_detached(
        self,
        tables: impl IntoIterator<Item = Oid>,
        slot: Option<&str>,
    ) -> Result<Vec<Oid>, Failure> {
        let is_recent = slot.map_or_else(|| "true".to_owned(), is_recent);
        let sql = format!(
            "SELECT c.oid FROM pg_class c WHERE c.oid = ANY ({}) AND NOT relispartition \
             AND NOT EXISTS (SELECT {ATTRIBUTES} AND NOT a.attisdropped \
             AND ({IS_AS_CREATED} OR NOT ({is_recent})))",
            oid_array(tables)
        );
        self.rows(ATTEMPT, &sql).await
    }

    /// All partitioned tables, each with only its columns described.
    pub(in crate::source) async fn partitioned_tables(self) -> Result<Vec<Table>, Failure> {
        let fields = format!("{LISTED}, {COLUMNS}");
        self.read_tables(&select(&fields, "c.relkind = 'p'")).await
    }

    /// The parent tables that can have had exactly these columns while a change in the `slot` was written.
    /// If the catalog `is_behind` that change, they may have gained further ones. None is described.
    pub(in crate::source) async fn parents_like(
        self,
        columns: &[&str],
        slot: &str,
        is_behind: bool,
    ) -> Result<Vec<Table>, Failure> {
        let names = Vec::from_iter(columns.iter().map(|name| literal(name))).join(", ");
        let is_named = format!("a.attname = ANY (ARRAY[{names}]::name[])");
        let is_changed = format!("(NOT a.xmin = created.xmin AND {})", is_recent(slot));
        // A column that was dropped or renamed stands for one of any name.
        let condition = format!(
            "(c.relkind = 'p' OR c.relkind = 'r' AND c.relhassubclass) AND (SELECT bool_or({is_named}) \
             AND bool_and({is_named} OR {is_changed} OR a.attisdropped OR a.attgenerated <> '') \
             AND ({is_behind} OR count(*) FILTER (WHERE {is_named} OR {is_changed}) >= {}) {ATTRIBUTES})",
            columns.len()
        );
        self.read_tables(&select(LISTED, &condition)).await
    }
}

impl Table {
    /// Whether a table with these column names and types may have been its partition. Either may have gained,
    /// lost or renamed columns since. This errs towards `true`, so it may only decide what to hide.
    pub(in crate::source) fn may_be_root_of(&self, columns: &[(&str, Oid)]) -> bool {
        let own = Vec::from_iter(self.columns.iter().filter(|it| !it.generated));
        let is_own = |(name, _): &(&str, Oid)| self.column(name).is_some();
        let has_all = |names: &[(&str, Oid)]| {
            let is_among = |name: &str| names.iter().any(|it| it.0 == name);
            own.iter().all(|it| is_among(&it.name))
        };
        let types = own.iter().map(|it| it.type_oid);
        let is_renamed = types.eq(columns.iter().map(|it| it.1)) && columns.iter().any(is_own);
        columns.iter().all(is_own) || has_all(columns) || is_renamed
    }
}

#[cfg(test)]
mod tests {
    use super::super::Column;
    use super::*;

    #[test]
    fn a_root_may_have_gained_lost_or_renamed_columns() {
        let column = |(name, type_oid): (&str, Oid)| Column {
            name: name.to_owned(),
            type_oid,
            ..Column::default()
        };
        let root = Table {
            columns: [("id", Oid(23)), ("ssn", Oid(25)), ("note", Oid(25))]
                .map(column)
                .into(),
            ..Table::default()
        };
        for (columns, expected) in [
            (&[("id", Oid(23)), ("ssn", Oid(25))][..], true),
            (
                &[
                    ("note", Oid(25)),
                    ("id", Oid(23)),
                    ("ssn", Oid(25)),
                    ("more", Oid(16)),
                ],
                true,
            ),
            (
                &[("id", Oid(23)), ("tax", Oid(25)), ("note", Oid(25))],
                true,
            ),
            (
                &[("id", Oid(23)), ("tax", Oid(20)), ("note", Oid(25))],
                false,
            ),
            (&[("a", Oid(23)), ("b", Oid(25)), ("c", Oid(25))], false),
        ] {
            assert_eq!(root.may_be_root_of(columns), expected, "{columns:?}");
        }
    }
}
