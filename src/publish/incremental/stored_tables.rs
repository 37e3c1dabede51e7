//! Reads and changes the known tables of an offset, at startup and for commands.

use std::collections::{BTreeSet, HashMap, HashSet};

use tracing::info;

use super::findings::log_findings;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::config::{SnapshotMode, SourceConnector};
use crate::offset::{HiddenNames, Offset, OffsetStore, Ownership};
use crate::postgres::Session;
use crate::publish::startup::Prepared;
use crate::publish::unseen_columns::{TypeReview, undecided};
use crate::records::{record_shape, route_table};
use crate::source::tables::{
    AllTypes, CapturedTables, KnownTables, LastListing, StreamedCauses, captured_tables,
    compare_at_start, snapshot_exclusion,
};
use crate::start::decode_tables;

/// Whether the stream starts from an existing slot, from a new slot, or after an initial snapshot.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::publish) enum StreamStart {
    ExistingSlot,
    NewSlot,
    Snapshot,
}

/// Records the published tables in the offset as needing no incremental snapshot. Call this before the stream
/// starts. With an existing slot, an offset that already lists its tables keeps that list.
///
/// Returns the OIDs of the tables that were left out because a mask or filter no longer applies to them. No
/// snapshot may read those tables.
pub(in crate::publish) async fn adopt_tables(
    ready: &mut Prepared,
    start: StreamStart,
) -> Result<Vec<Oid>, Failure> {
    let replaces = start != StreamStart::ExistingSlot;
    let connector = &ready.connector;
    if connector.change_events.is_none() {
        return Ok(Vec::new());
    }
    if !replaces && ready.store.snapshots().current().has_listing() {
        return Ok(Vec::new());
    }
    let tables = list_tables(connector).await?;
    let names = ready.store.with_hidden_names(HiddenNames::clone);
    let mut comparison = compare_at_start(connector, load(&ready.store), names, &tables);
    if replaces || !tables.tables.is_empty() || !comparison.losses.is_empty() {
        let mut known = comparison.known;
        known
            .all_types
            .clone_from(&ready.pipeline.guards.hidden.unseen.all_types);
        if start == StreamStart::Snapshot {
            comparison.findings.omit_unsent_rows();
        }
        log_findings(&comparison.findings, connector);
        // An initial snapshot is repeated or continued until it is complete, or else raises a possible loss.
        for table in &tables.tables {
            if start == StreamStart::Snapshot
                && known.has(table)
                && snapshot_exclusion(connector, table).is_none()
            {
                known.begin_snapshot(table.origin.oid);
                known.complete_snapshot(table.origin.oid);
            }
        }
        if let Some(wait) = ready.store.loaded().and_then(Offset::table_wait)
            && wait.system_id == ready.facts.server.system_id
            && wait.database == ready.facts.server.database
        {
            known.start_at(&wait);
            // No initial snapshot reads the tables that were created since the registration.
            if !ready.facts.has_waited && connector.snapshot.mode == SnapshotMode::NoData {
                let newer = tables.tables.iter();
                let newer = newer.filter(|table| known.is_newer_than_connector(table));
                let newer = BTreeSet::from_iter(newer.map(|table| table.origin.oid));
                known.forget(&newer);
            }
        }
        save(&ready.store, &known);
    }
    Ok(comparison.losses.iter().map(|loss| loss.sender).collect())
}

/// Fails if a published table would gain a column of an unknown type. Otherwise returns what the next offset says of
/// those types. `position` is the end of the WAL. Call this before anything is published or created.
pub(in crate::publish) async fn adopt_types(
    session: &Session,
    connector: &SourceConnector,
    store: &OffsetStore,
    position: Lsn,
) -> Result<Option<AllTypes>, Failure> {
    let mut known = load(store);
    let has_offset = store.loaded_position().is_some();
    let all_types = match TypeReview::read(session, connector, &known, has_offset, position).await?
    {
        TypeReview::Passed(all_types) => all_types,
        TypeReview::Unseen(paths) => return Err(undecided(&paths)),
    };
    if known.all_types != all_types {
        known.all_types.clone_from(&all_types);
        save(store, &known);
    }
    Ok(all_types)
}

/// After a change of `publication.name`, records the unchanged tables as needing no snapshot. Call this before streaming
/// from an existing slot, because the operator may then drop the previous publication.
pub(in crate::publish) async fn follow_publication(ready: &Prepared) -> Result<(), Failure> {
    let connector = &ready.connector;
    let mut known = load(&ready.store);
    if !known.has_other_publication(connector) {
        return Ok(());
    }
    let session = Box::pin(Session::open(&connector.database, "snapshot catalog")).await?;
    let (unchanged, tables) = known
        .switch_publication(&session, connector, route_table, record_shape)
        .await?;
    info!(
        unchanged,
        changed = tables - unchanged,
        "publication.name has changed; a table needs a snapshot unless the previous publication exists and \
         publishes it alike"
    );
    save(&ready.store, &known);
    Ok(())
}

/// Returns the OIDs of the tables that get an automatic incremental snapshot if the initial snapshot [leaves them
/// out](forget_tables).
pub(in crate::publish) async fn automatic_tables(
    ready: &Prepared,
) -> Result<HashSet<Oid>, Failure> {
    let connector = &ready.connector;
    if connector.snapshot.mode == SnapshotMode::InitialOnly {
        return Ok(HashSet::new());
    }
    let mut tables = list_tables(connector).await?.tables;
    tables.retain(|it| it.chunk_key.is_ok() && snapshot_exclusion(connector, it).is_none());
    Ok(tables.iter().map(|it| it.origin.oid).collect())
}

/// Records that the initial snapshot has not read the tables with the OIDs in `unread`, so that they get
/// incremental snapshots. Call this before storing the offset that ends the initial snapshot.
pub(in crate::publish) fn forget_tables(store: &OffsetStore, unread: &BTreeSet<Oid>) {
    if !unread.is_empty() {
        let mut known = load(store);
        known.forget(unread);
        save(store, &known);
    }
}

/// Marks the topics that streamed changes have outdated. Call this before storing the offset that ends the initial
/// snapshot.
pub(in crate::publish) fn mark_streamed_causes(store: &OffsetStore, causes: StreamedCauses) {
    let mut known = load(store);
    known.add_streamed_causes(causes);
    save(store, &known);
}

/// Upgrades the table list in an offset of 0.5.0 or earlier, which lacks the tables' names. Call this after
/// [`OffsetStore::recall`], and before the catalog's names replace the stored names in `ownership`.
pub(in crate::publish) fn upgrade_listing(store: &OffsetStore, ownership: &Ownership) {
    let mut known = load(store);
    if known.is_listed() {
        known.upgrade(&ownership.all());
        save(store, &known);
    }
}

/// Returns the published tables, and what was hidden of them, as of the store's last offset.
pub(in crate::publish) fn stored_listing(store: &OffsetStore) -> LastListing {
    let names = store.with_hidden_names(HiddenNames::clone);
    let stored = store.loaded_position();
    let mut listing = LastListing::new(&load(store), names, stored.as_ref());
    listing.knows_matched_entries =
        stored.is_none() || store.loaded().is_some_and(Offset::knows_matched_entries);
    listing
}

/// Returns the hash of each table's topic by its OID, as of the store's last offset.
pub(in crate::publish) fn stored_topics(store: &OffsetStore) -> HashMap<Oid, u32> {
    load(store).topic_hashes()
}

/// Returns the OIDs of the detached partitions that the lists still select, but that are no longer published.
pub(in crate::publish) fn detached_partitions(store: &OffsetStore) -> Vec<Oid> {
    load(store).detached().iter().copied().collect()
}

/// Lists the tables on a new session. The periodic check of the publication shares the attempt's session, and must not
/// see the listing's older snapshot.
pub(in crate::publish) async fn list_tables(
    connector: &SourceConnector,
) -> Result<CapturedTables, Failure> {
    let session = Box::pin(Session::open(&connector.database, "snapshot catalog")).await?;
    captured_tables(&session, connector, route_table, record_shape).await
}

fn load(store: &OffsetStore) -> KnownTables {
    let mut known = decode_tables(store.snapshots().current().known.as_deref());
    known.note_loss(store.possible_losses().stored().as_ref());
    known
}

/// Sets the known tables of the next offset, unless the catalog has never been listed.
fn save(store: &OffsetStore, known: &KnownTables) {
    if let Some(text) = known.encode() {
        store.snapshots().set_known(text);
    }
}
