//! The queries of a first start that waits for its table (`table.wait.enabled`).
//!
//! Rows that are deleted before the slot and the publication cover their table are lost. If the table came
//! first, the connector warns if it was in use by then, and asks for attention if it also finds deletes.

use super::ReplicationSlot;
use super::catalog::{Catalog, Selection, Table, oid_array, with_descendants};
use super::change_events::publication::{replaces_all_tables, selects_every_table};
use super::publication::may_be_empty;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::config::{Autocreate, SnapshotMode, SourceConnector};
use crate::offset::{EarlySlot, TableWait};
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

/// Whether the publication exists, and may have the awaited table before the connector sees that. A table that the
/// connector adds itself is published too late for a slot to help.
pub(crate) async fn may_publish_new_table(
    session: &Session,
    connector: &SourceConnector,
) -> Result<bool, Failure> {
    let settings = &connector.publication;
    if settings.autocreate == Autocreate::Filtered {
        return Ok(false);
    }
    let publication = Catalog::new(session).publication(&settings.name).await?;
    Ok(publication.is_some_and(|publication| !replaces_all_tables(&publication)))
}

/// The current WAL position, if no table matches the lists, and none is being created.
pub(crate) async fn position_before_tables(
    session: &Session,
    connector: &SourceConnector,
    server: &ServerIdentity,
) -> Result<Option<EarlySlot>, Failure> {
    const ATTEMPT: &str = "read the WAL position before the table";
    let sql = "SELECT (pg_current_wal_lsn() - '0/0')::bigint";
    let lsn: u64 = session.row(ATTEMPT, sql).await?;
    // A commit can precede that position, but stay invisible while it waits for a synchronous standby.
    let sql = "SELECT FROM pg_locks l JOIN pg_database d ON d.oid = l.database \
               WHERE datname = current_database() AND mode = 'AccessExclusiveLock' AND locktype = 'relation' \
               AND NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = l.relation) LIMIT 1";
    if session.has_rows(ATTEMPT, sql).await? {
        return Ok(None);
    }
    let (now, selected) = read_state(session, connector, server).await?;
    Ok(selected.is_empty().then_some(EarlySlot {
        lsn,
        newest_oid: now.newest_oid,
    }))
}

/// Whether the slot, which is `confirmed` up to that LSN, has every row that was ever inserted into the selected tables.
pub(crate) async fn early_slot_has_all_rows(
    session: &Session,
    connector: &SourceConnector,
    early_slot: EarlySlot,
    confirmed: Lsn,
) -> Result<bool, Failure> {
    if confirmed.as_u64() > early_slot.lsn {
        return Ok(false);
    }
    let catalog = Catalog::new(session);
    let Some(publication) = catalog.publication(&connector.publication.name).await? else {
        return Ok(false);
    };
    let tables = catalog.selected_tables(&connector.tables).await?;
    let late_tables = catalog.late_tables(connector).await?;
    let are_published = tables
        .iter()
        .all(|table| publication.sender(table).is_some());
    let are_new = tables.iter().flat_map(Table::with_partitions).all(|table| {
        table.oid > early_slot.newest_oid
            && !late_tables
                .iter()
                .any(|late| late.recent && late.oid == table.oid)
    });
    Ok(are_published && are_new)
}

/// The state of the database, and the OIDs of the selected tables.
async fn read_state(
    session: &Session,
    connector: &SourceConnector,
    server: &ServerIdentity,
) -> Result<(TableWait, Vec<Oid>), Failure> {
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
        newest_oid: tables
            .iter()
            .map(|table| table.oid)
            .max()
            .unwrap_or_default(),
        had_tables: !selected.is_empty(),
        early_slot: None,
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
        match session
            .row::<[Option<bool>; 2]>("look for rows of a new table", &sql)
            .await
        {
            Ok([_, Some(true)]) => Ok(Self::Removals),
            Ok([Some(false), _]) => Ok(Self::None),
            // A migration that has locked the table leaves the question open.
            Err(failure) if !is_refusal(&failure) => Err(failure),
            _ => Ok(Self::Rows),
        }
    }
}
