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

/// An SQL expression for the column `a` of the table `c`: the number of columns in its narrowest unique
/// index that has no other column than those of the partition key, which Postgres requires in it. NULL
/// without such an index. Only 1 rules out that two rows have the same value.
pub(crate) const ID_INDEX_COLUMNS: &str = "(SELECT min(indnkeyatts) FROM pg_index, \
    LATERAL (SELECT (indkey::int2[])[0:indnkeyatts - 1]) i (keys) \
    WHERE indrelid = c.oid AND indisunique AND indisvalid AND indpred IS NULL AND a.attnum = ANY (keys) \
    AND keys <@ (a.attnum || ARRAY(SELECT own.attnum FROM pg_partitioned_table \
    JOIN pg_attribute part ON part.attrelid = partrelid AND part.attnum = ANY (partattrs) \
    JOIN pg_attribute own ON own.attrelid = c.oid AND own.attname = part.attname \
    WHERE partrelid IN (SELECT relid FROM pg_partition_tree(c.oid) UNION SELECT pg_partition_ancestors(c.oid)))))";

/// The label of a table that lacks an index of [`ID_INDEX_COLUMNS`] for its id.
pub(crate) async fn find_table_without_unique_ids<'t>(
    session: &Session,
    tables: &'t [ComparedTable],
) -> Result<Option<&'t str>, Failure> {
    for table in tables {
        if !id_column_meets(session, table, &format!("{ID_INDEX_COLUMNS} > 0")).await? {
            return Ok(Some(&table.label));
        }
    }
    Ok(None)
}

/// Whether Postgres allows two rows with one id. An index covers neither other tables nor children.
pub(super) async fn may_share_ids(
    session: &Session,
    tables: &[ComparedTable],
) -> Result<bool, Failure> {
    let is_enforced = format!("{ID_INDEX_COLUMNS} = 1 AND (relkind = 'p' OR NOT relhassubclass)");
    match tables {
        [table] => Ok(!id_column_meets(session, table, &is_enforced).await?),
        _ => Ok(true),
    }
}

async fn id_column_meets(
    session: &Session,
    table: &ComparedTable,
    condition: &str,
) -> Result<bool, Failure> {
    let sql = format!(
        "SELECT FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid \
         WHERE c.oid = {} AND a.attname = {} AND {condition}",
        table.oid(),
        literal(table.columns.id.as_deref().unwrap_or_default()),
    );
    let rows = session.rows("read the outbox's indexes", &sql).await?;
    Ok(!rows.is_empty())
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
