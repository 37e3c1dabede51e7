//! The queries of a first start that waits for its table (`table.wait.enabled`).
//!
//! Rows that are deleted before the slot exists are lost. The connector warns if the table was in use by
//! then, and asks for attention if it also finds deletes.

use super::ReplicationSlot;
use super::catalog::{Catalog, Selection, Table, oid_array, with_descendants};
use super::change_events::publication::selects_every_table;
use super::publication::may_be_empty;
use crate::common::error::Failure;
use crate::config::{SnapshotMode, SourceConnector};
use crate::offset::TableWait;
use crate::postgres::{LockTimeout, ServerIdentity, Session, is_refusal};

/// The wait to store if the connector needs a table, and none matches its lists.
pub(crate) async fn find_table_wait(
    session: &Session,
    connector: &SourceConnector,
    server: &ServerIdentity,
) -> Result<Option<TableWait>, Failure> {
    // A connector that can start without a table must not wait, because it would miss logical messages.
    // One for every table stores a wait that ends at once, so that it reads the tables created during its start.
    let catalog = Catalog::new(session);
    let publication = catalog.publication(&connector.publication.name).await?;
    let needs_no_table =
        may_be_empty(connector) || (connector.decodes_messages() && publication.is_some());
    if needs_no_table && !selects_every_table(connector) {
        return Ok(None);
    }
    let (now, selected) = read_state(session, connector, server).await?;
    Ok(selected.is_empty().then_some(now))
}

/// What a registration has to store, so that the connector reads the tables that are created before its slot.
pub(crate) async fn state_at_registration(
    session: &Session,
    connector: &SourceConnector,
    server: &ServerIdentity,
) -> Result<Option<TableWait>, Failure> {
    let wait = find_table_wait(session, connector, server).await?;
    let skips_existing_rows =
        connector.change_events.is_some() && connector.snapshot.mode == SnapshotMode::NoData;
    let slot = ReplicationSlot::of(session, connector);
    if wait.is_some() || !skips_existing_rows || slot.state().await?.is_some() {
        return Ok(wait);
    }
    let (now, _) = read_state(session, connector, server).await?;
    Ok(now.had_tables.then_some(now))
}

/// Whether the `stored` wait is for the tables that the connector selects now.
pub(crate) async fn has_waited_for_tables(
    session: &Session,
    connector: &SourceConnector,
    server: &ServerIdentity,
    stored: Option<TableWait>,
) -> Result<bool, Failure> {
    let Some(stored) = stored else {
        return Ok(false);
    };
    let (now, selected) = read_state(session, connector, server).await?;
    Ok(stored.is_for(&now, &selected))
}

/// The state of the database, and the OIDs of the selected tables.
async fn read_state(
    session: &Session,
    connector: &SourceConnector,
    server: &ServerIdentity,
) -> Result<(TableWait, Vec<u32>), Failure> {
    let tables = Catalog::new(session).all_tables().await?;
    let filter = &connector.tables;
    let lists = [
        &filter.schemas.include,
        &filter.schemas.exclude,
        &filter.tables.include,
        &filter.tables.exclude,
    ];
    let selected = Selection::new(filter, &tables).tables;
    let state = TableWait {
        system_id: server.system_id.clone(),
        database: server.database.clone(),
        lists: lists.map(|list| list.iter().map(|it| it.as_str().to_owned()).collect()),
        newest_oid: tables.iter().map(|table| table.oid).max().unwrap_or(0),
        had_tables: !selected.is_empty(),
    };
    Ok((state, selected))
}

/// The signs of writes since a table's creation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TableWrites {
    /// The table has never had a row.
    None,
    /// The table may have had rows. That includes deleted ones, because a session reports its statistics late.
    Rows,
    /// The table has lost rows.
    Removals,
}

impl TableWrites {
    pub(crate) async fn read(session: &Session, table: &Table) -> Result<Self, Failure> {
        let tree = with_descendants(&oid_array([table.oid]));
        let timeout = LockTimeout::Short.for_transaction();
        let name = table.qualified();
        let sql = format!(
            "{timeout}; \
             SELECT bool_or(has_pages OR has_inserts OR has_new_file) AS has_rows, \
             bool_or(has_deletes) \
             OR bool_or(has_pages OR has_inserts) AND NOT EXISTS (SELECT FROM {name}) AS has_removals \
             FROM (SELECT pg_relation_size(oid) > 0 AS has_pages, \
             relfilenode NOT IN (0, oid) AS has_new_file, \
             pg_stat_get_tuples_inserted(oid) > 0 AS has_inserts, \
             pg_stat_get_tuples_deleted(oid) > 0 AS has_deletes \
             FROM pg_class WHERE oid IN ({tree})) parts"
        );
        match session.row("look for rows of a new table", &sql).await {
            Ok(row) if row.get("has_removals") == Some("t") => Ok(Self::Removals),
            Ok(row) if row.get("has_rows") == Some("f") => Ok(Self::None),
            // A migration that has locked the table leaves the question open.
            Err(failure) if !is_refusal(&failure) => Err(failure),
            _ => Ok(Self::Rows),
        }
    }
}
