//! Tables that entered the publication after their creation. Postgres never sends the rows in between.
//!
//! A table was published late if its row in `pg_publication_rel` has another `xmin` than its
//! creation, unless [`Catalog::may_have_missed_rows`] finds that both are of one transaction. A start
//! reports the rows that are newer than the slot's `catalog_xmin`.
//!
//! A restart can repeat the warning. So can a change of the table's column list or row filter,
//! which loses nothing. Savepoints and exception blocks in the creating transaction are recognized only if
//! the connector's role has `SELECT` on the table.
//!
//! The first rows of an empty table can be missed if they are inserted while a migration of many statements
//! publishes it, and walpost has not run since the table's creation. That migration looks like a subtransaction of
//! the creating transaction.

use std::collections::HashMap;

use serde::Deserialize;

use super::{Catalog, Member, Publication, Table, oid_array, with_descendants};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::postgres::{LockTimeout, is_refusal, literal};

/// A table that was added to the publication under another transaction id than the one that created it.
/// See also [`Catalog::may_have_missed_rows`].
#[derive(Debug, Deserialize)]
pub(crate) struct LateTable {
    /// OID of the catalog row that publishes it; adding the table again creates another.
    pub(crate) membership: Oid,
    pub(crate) oid: Oid,
    pub(crate) label: String,
    /// It was added to an existing publication at a time that the slot has not passed yet.
    pub(crate) recent: bool,
    /// The transaction that added it.
    pub(crate) xid: Xid,
    pub(crate) created_by: Xid,
    /// The command id that added it, if that follows those of its creation. The subtransactions of a
    /// transaction share one command counter, so `None` proves two transactions.
    command: Option<u32>,
    /// Quoted for SQL.
    name: String,
    /// Changing that list looks like dropping the table from the publication and adding it again.
    pub(crate) has_column_list: bool,
}

/// The tables that existed before their row in the publication, and had no earlier one. OIDs are assigned
/// in order.
fn added_after_creation<'a>(
    publication: &'a Publication,
    tables: &'a [Table],
) -> Vec<(&'a Member, &'a Table)> {
    let was_named_before = |oid: &Oid, member: &Member| {
        publication
            .tables
            .get(oid)
            .is_some_and(|other| other.oid < member.oid)
    };
    // A partitioned table has no gap if each leaf that is older than its membership was published before
    // it, directly or through an ancestor.
    let mut is_gapless = HashMap::new();
    for leaf in tables.iter().filter(|table| !table.partitioned) {
        for root in &leaf.ancestors {
            if let Some(member) = publication.tables.get(root).filter(|it| leaf.oid < it.oid) {
                let mut lineage = leaf.ancestors.iter().chain([&leaf.oid]);
                *is_gapless.entry(*root).or_insert(true) &=
                    lineage.any(|oid| was_named_before(oid, member));
            }
        }
    }
    let mut found = Vec::new();
    for table in tables {
        let by_name = publication.tables.get(&table.oid);
        let by_name = by_name.filter(|_| is_gapless.get(&table.oid) != Some(&true));
        let by_schema = publication.schemas.get(&table.name.schema).filter(|it| {
            table.ancestors.is_empty() && table.oid < it.oid && !was_named_before(&table.oid, it)
        });
        found.extend(by_name.into_iter().chain(by_schema).map(|it| (it, table)));
    }
    found
}

impl Catalog<'_> {
    /// The late tables of the connector's publication, including those that are not outbox tables.
    pub(crate) async fn late_tables(
        self,
        connector: &SourceConnector,
    ) -> Result<Vec<LateTable>, Failure> {
        let publication = self.publication_of(connector).await?;
        let tables = self.all_tables().await?;
        let rows: Vec<String> = added_after_creation(&publication, &tables)
            .iter()
            .map(|(member, table)| {
                let label = literal(&table.label());
                let name = literal(&table.qualified());
                let oid = member.oid;
                let xid = member.xid;
                let command = member.command;
                let has_list = member.column_list.is_some();
                format!(
                    "({oid}, '{xid}'::xid, {command}, {}, {label}, {name}, {has_list})",
                    table.oid
                )
            })
            .collect();
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let is_unaltered = publication.is_unaltered();
        // DDL rewrites a table's row in pg_class, but not the dependency of its row type, whose `xmin`
        // is therefore the transaction that created the table.
        let sql = format!(
            "SELECT json_build_array(m.oid, relation, label, (NOT ({is_unaltered} AND xid = '{}'::xid) \
             AND age(xid) BETWEEN 0 AND \
             (SELECT age(catalog_xmin) FROM pg_replication_slots WHERE slot_name = {})) IS TRUE, \
             xid::text::bigint, d.xmin::text::bigint, CASE WHEN command > ALL (SELECT e.cmin::text::bigint \
             FROM pg_depend e WHERE (e.refclassid, e.refobjid) = (d.refclassid, d.refobjid) \
             AND e.xmin = d.xmin AND e.objid < m.oid::oid) THEN command END, name, has_list) \
             FROM (VALUES {}) m (oid, xid, command, relation, label, name, has_list) \
             JOIN pg_depend d ON d.refclassid = 'pg_class'::regclass AND d.refobjid = relation::oid \
             AND d.classid = 'pg_type'::regclass AND d.deptype = 'i' WHERE NOT d.xmin = xid",
            publication.xid,
            literal(&connector.slot.name),
            rows.join(", ")
        );
        self.rows("look for tables that were added to the publication", &sql)
            .await
    }

    /// Postgres does not tell whether two ids belong to one transaction. This is `false` if the command
    /// ids allow that, and the table shows no write from before it was added.
    pub(crate) async fn may_have_missed_rows(self, table: &LateTable) -> Result<bool, Failure> {
        let Some(command) = table.command else {
            return Ok(true);
        };
        let tree = with_descendants(&oid_array([table.oid]));
        let timeout = LockTimeout::Short.for_transaction();
        let name = &table.name;
        let added = table.xid;
        let created = table.created_by;
        let age = format!("(SELECT least(age('{added}'::xid), age('{created}'::xid)))");
        // Open writers come first, so that one that commits meanwhile shows in the last statement.
        let sql = format!(
            "{timeout}; SET LOCAL row_security = off; \
             SELECT FROM pg_class c WHERE oid IN ({tree}) \
             AND (pg_stat_get_tuples_deleted(oid) > 0 OR pg_is_in_recovery() OR relfilenode NOT IN (0, oid) \
             OR EXISTS (SELECT FROM pg_locks w JOIN pg_locks x USING (virtualtransaction) \
             WHERE w.relation = c.oid AND w.mode = 'RowExclusiveLock' AND age(x.transactionid) >= {age})); \
             SELECT FROM {name} WHERE age(xmin) >= {age} \
             AND NOT (xmin IN ('{added}', '{created}') AND cmin::text::bigint > {command}) LIMIT 1"
        );
        match self
            .session
            .has_rows("look for rows of a new table", &sql)
            .await
        {
            Err(failure) if is_refusal(&failure) => Ok(true),
            result => result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::catalog::tests::{member, tree};

    #[test]
    fn a_table_is_late_unless_all_its_older_rows_were_published() {
        // Tables with their memberships, the membership of schema `a`, and the result.
        for (named, schema, expected) in [
            (&[(1, 50)][..], None, &[(50, 1)][..]),
            (&[(10, 50)], None, &[(50, 10)]),
            (&[(11, 40), (12, 41), (10, 50)], None, &[(40, 11), (41, 12)]),
            (&[(12, 41), (10, 50)], None, &[(41, 12), (50, 10)]),
            (&[], Some(5), &[(5, 1), (5, 2), (5, 3)]),
            (
                &[(1, 4), (2, 6)],
                Some(5),
                &[(4, 1), (5, 2), (5, 3), (6, 2)],
            ),
        ] {
            let publication = Publication {
                tables: named
                    .iter()
                    .map(|(table, oid)| (Oid(*table), member(*oid)))
                    .collect(),
                schemas: schema
                    .iter()
                    .map(|oid| ("a".to_owned(), member(*oid)))
                    .collect(),
                ..Publication::default()
            };
            let tables = tree();
            let found = added_after_creation(&publication, &tables);
            let mut found: Vec<_> = found
                .iter()
                .map(|(member, table)| (member.oid.0, table.oid.0))
                .collect();
            found.sort_unstable();
            assert_eq!(found, expected, "{named:?} {schema:?}");
        }
    }
}
