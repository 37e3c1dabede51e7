//! What marking requires of the outbox tables.

use crate::config::{RecoveryOptions, SourceConnector};
use crate::error::Failure;
use crate::postgres::{Session, identifier, literal};
use crate::recovery::outbox_tables;
use crate::source::ComparedTable;

/// The outbox tables, if the unsent condition is valid for each.
pub(crate) async fn checked_tables(
    session: &Session,
    connector: &SourceConnector,
    options: &RecoveryOptions,
) -> Result<Vec<ComparedTable>, Failure> {
    let tables = outbox_tables(session, connector, options).await?;
    for table in &tables {
        session.count_unsent(table, "{}").await?;
    }
    Ok(tables)
}

/// Fails if the id of a delivered row could be that of an undelivered one in another table.
pub(super) fn verify_distinct_ids(tables: &[ComparedTable]) -> Result<(), Failure> {
    if tables.len() > 1 && !tables.iter().all(|table| table.columns.has_uuid_ids()) {
        return Err(Failure::config(
            "mark.sent.statement cannot tell the ids of several outbox tables apart unless they are of \
             type uuid; use one connector for each table",
        ));
    }
    Ok(())
}

/// A table's label and a column of its partition key, other than the id, that occurs in `sql`.
pub(super) async fn find_partition_key_in<'t>(
    session: &Session,
    tables: &'t [ComparedTable],
    sql: &str,
) -> Result<Option<(&'t str, String)>, Failure> {
    for table in tables {
        let is_used =
            |column: &String| table.columns.id.as_ref() != Some(column) && mentions(sql, column);
        let columns = partition_key_columns(session, table).await?;
        if let Some(column) = columns.into_iter().find(is_used) {
            return Ok(Some((&table.label, column)));
        }
    }
    Ok(None)
}

/// The columns in the partition keys of the table and its partitions, also those in expressions.
async fn partition_key_columns(
    session: &Session,
    table: &ComparedTable,
) -> Result<Vec<String>, Failure> {
    let sql = format!(
        "SELECT DISTINCT attname FROM pg_partition_tree({}) t \
         JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = t.relid AND refobjid = t.relid \
         AND deptype = 'i' JOIN pg_attribute ON attrelid = t.relid AND attnum = objsubid",
        table.oid()
    );
    let rows = session.rows("read the partition keys", &sql).await?;
    Ok(rows
        .iter()
        .filter_map(|row| row.get(0).map(str::to_owned))
        .collect())
}

fn mentions(sql: &str, column: &str) -> bool {
    let mut words = sql.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.any(|word| word.eq_ignore_ascii_case(column)) || sql.contains(&identifier(column))
}

/// Fails if the open transaction writes to tables, but neither to an outbox table nor to its parent.
pub(super) async fn verify_locked_by_statement(
    session: &Session,
    tables: &[ComparedTable],
) -> Result<(), Failure> {
    let sql = format!(
        "SELECT bool_or(relation = ANY ({oids}) OR relation IN \
         (SELECT pg_partition_ancestors(oid) FROM unnest({oids}) oid)) \
         FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock'",
        oids = oid_array(tables.iter().map(ComparedTable::oid))
    );
    let row = session.row("read the statement's locks", &sql).await?;
    if row.get(0) == Some("f") && !tables.is_empty() {
        return Err(Failure::config(format!(
            "mark.sent.statement does not change the outbox table {}; qualify the table with its schema",
            tables[0].label
        )));
    }
    Ok(())
}

/// The label of a table whose rows may share an id. A UUID or a sequence is trusted as part of a
/// composite key, which partitioned tables need; other ids may be counted per tenant.
pub(crate) async fn find_table_without_unique_ids<'t>(
    session: &Session,
    tables: &'t [ComparedTable],
) -> Result<Option<&'t str>, Failure> {
    for table in tables {
        let sql = format!(
            "SELECT FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey) \
             LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) \
             WHERE indrelid = {} AND indisunique AND indisvalid AND indpred IS NULL AND attname = {} \
             AND (indnkeyatts = 1 AND attnum = indkey[0] OR {} OR attidentity <> '' \
             OR pg_get_expr(adbin, adrelid) LIKE 'nextval(%')",
            table.oid(),
            literal(table.columns.id.as_deref().unwrap_or_default()),
            table.columns.has_uuid_ids()
        );
        if session
            .rows("read the outbox's indexes", &sql)
            .await?
            .is_empty()
        {
            return Ok(Some(&table.label));
        }
    }
    Ok(None)
}

/// A query for the column `oid` of the tables, and of their current partitions and children.
pub(super) fn with_descendants(tables: &[ComparedTable]) -> String {
    format!(
        "WITH RECURSIVE tree (oid) AS (SELECT unnest({}) \
         UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid) SELECT oid FROM tree",
        oid_array(tables.iter().map(ComparedTable::oid))
    )
}

/// An SQL array.
pub(super) fn oid_array(oids: impl Iterator<Item = u32>) -> String {
    let oids: Vec<String> = oids.map(|oid| oid.to_string()).collect();
    format!("'{{{}}}'::oid[]", oids.join(","))
}
