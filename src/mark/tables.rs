//! What marking requires of the outbox tables.

use super::row_security::verify_policies;
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::config::{SourceConnector, mentions};
use crate::postgres::{LockWait, Session, identifier};
use crate::source::ComparedTable;
use crate::source::catalog::{self, Table, oid_array};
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

/// Fails if the connector marks rows, and the catalog shows that it could mark the wrong ones or none.
pub(crate) async fn verify_tables(
    session: &Session,
    connector: &SourceConnector,
) -> Result<(), Failure> {
    let Some(statement) = &connector.recovery.mark_statement else {
        return Ok(());
    };
    let tables = outbox_tables(session, connector).await?;
    verify_policies(session, &tables, &statement.sql).await?;
    verify_unique_indexes(session, &tables).await
}

pub(super) async fn verify_unique_indexes(
    session: &Session,
    tables: &[ComparedTable],
) -> Result<(), Failure> {
    for table in tables {
        if let Some(id) = &table.columns.id {
            verify_unique_index(session, &table.state, id).await?;
        }
    }
    Ok(())
}

/// Fails unless the column `id` has a unique index, alone or with the partition key. A partitioned table may
/// instead have one in each partition.
pub(crate) async fn verify_unique_index(
    session: &Session,
    table: &Table,
    id: &str,
) -> Result<(), Failure> {
    let unindexed: Vec<&Table> = table
        .leaves()
        .filter(|leaf| leaf.unique_width(id).is_none())
        .collect();
    if table.unique_width(id).is_some() || (table.partitioned && unindexed.is_empty()) {
        return Ok(());
    }
    let column = identifier(id);
    let concurrently = |table: &Table| {
        let name = table.qualified();
        format!("CREATE UNIQUE INDEX CONCURRENTLY ON {name} ({column})")
    };
    let steps = if !table.partitioned {
        vec![Step::sql(
            "Create the index as the table's owner",
            concurrently(table),
        )]
    } else if has_partition_expression(session, table).await? {
        Step::statements(
            "As the table's owner, create the index in each partition, also in future ones",
            unindexed.into_iter().map(concurrently),
        )
    } else {
        let mut columns = vec![column.clone()];
        for name in table
            .partition_columns()
            .into_iter()
            .chain(&table.ancestor_keys)
        {
            if name != id {
                columns.push(identifier(name));
            }
        }
        vec![Step::sql(
            "Create the index as the table's owner, which blocks writes until it is built",
            format!(
                "CREATE UNIQUE INDEX ON {} ({})",
                table.qualified(),
                columns.join(", ")
            ),
        )]
    };
    Err(Failure::config(format!(
        "table {} has no unique index on {id}, so marking could mark an undelivered row as sent",
        table.label()
    ))
    .detail(
        "If its values repeat, choose a unique column as the event id instead: with --id-column for \
         init, or in table.field.event.id and mark.sent.statement.",
    )
    .steps(steps))
}

/// Postgres allows no unique index on a table that is partitioned by an expression at any level.
async fn has_partition_expression(session: &Session, table: &Table) -> Result<bool, Failure> {
    let sql = format!(
        "SELECT FROM pg_partitioned_table WHERE partexprs IS NOT NULL AND partrelid = ANY ({})",
        oid_array(table.with_partitions().map(|part| part.oid))
    );
    session
        .has_rows("read the outbox's partition key", &sql)
        .await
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
    let locks_outbox: Option<bool> = session.row("read the statement's locks", &sql).await?;
    if locks_outbox == Some(false) && !tables.is_empty() {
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
