//! What marking requires of the outbox tables.

use crate::common::error::Failure;
use crate::config::{SourceConnector, mentions};
use crate::postgres::{LockWait, Session};
use crate::source::ComparedTable;
use crate::source::catalog::{self, oid_array};
use crate::verify::outbox::outbox_tables;

/// The outbox tables, if the unsent condition is valid for each.
pub(crate) async fn checked_tables(
    session: &Session,
    connector: &SourceConnector,
    wait: &LockWait,
) -> Result<Vec<ComparedTable>, Failure> {
    let tables = outbox_tables(session, connector).await?;
    for table in &tables {
        table.verify_unsent_condition(session, wait.clone()).await?;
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
pub(super) fn find_partition_key_in<'t>(
    tables: &'t [ComparedTable],
    sql: &str,
) -> Option<(&'t str, &'t String)> {
    tables.iter().find_map(|table| {
        let is_used =
            |column: &&String| table.columns.id.as_ref() != Some(*column) && mentions(sql, column);
        let column = table.state.partition_columns().into_iter().find(is_used)?;
        Some((table.label.as_str(), column))
    })
}

/// Fails if the open transaction writes to tables, but neither to an outbox table nor to its parent.
pub(super) async fn verify_locked_by_statement(
    session: &Session,
    tables: &[ComparedTable],
) -> Result<(), Failure> {
    let ancestors = tables.iter().flat_map(|it| it.state.ancestors.clone());
    let sql = format!(
        "SELECT bool_or(relation = ANY ({})) \
         FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock'",
        oid_array(tables.iter().map(ComparedTable::oid).chain(ancestors))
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

fn id_width(table: &ComparedTable) -> Option<usize> {
    table.state.unique_width(table.columns.id.as_ref()?)
}

/// The label of a table without a unique index on its id, alone or with the partition key.
pub(crate) fn find_table_without_unique_ids(tables: &[ComparedTable]) -> Option<&str> {
    let table = tables.iter().find(|table| id_width(table).is_none())?;
    Some(&table.label)
}

/// Whether Postgres allows two rows with one id. An index covers neither other tables nor children.
pub(super) fn may_share_ids(tables: &[ComparedTable]) -> bool {
    !matches!(tables, [table] if id_width(table) == Some(1) && !table.state.has_children)
}

/// A query for the column `oid` of the tables, and of their current partitions and children.
pub(super) fn with_descendants(tables: &[ComparedTable]) -> String {
    catalog::with_descendants(&oid_array(tables.iter().map(ComparedTable::oid)))
}
