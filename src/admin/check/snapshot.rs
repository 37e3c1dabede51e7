//! The part of `walpost check` that judges the size of the initial snapshot of change events.

use std::collections::HashMap;

use crate::common::check_result::{Checks, Outcome, Subject};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::{SnapshotMode, SourceConnector};
use crate::postgres::Session;
use crate::publish::load_obstacle;
use crate::records::route_table;
use crate::source::catalog::{Key, Storage, Table};
use crate::source::tables::usable_key;
use crate::source::{Catalog, ReplicationSlot, RuleNames, SelectedTables, TableRouting};

/// Above this many rows, `init` writes `snapshot.method=incremental`, and `check` suggests it.
pub(crate) const MANY_ROWS: u64 = 1_000_000;

/// What consumers notice of `snapshot.method=incremental`.
pub(crate) const INCREMENTAL_EFFECTS: &str = "a row's update can then precede its snapshot record (op r), \
    which has no source.lsn, a row that is inserted meanwhile can arrive as op c and again as op r, \
    and the tables are not read at one instant";

const MEGABYTE: u64 = 1024 * 1024;

/// The OIDs of the tables and partitions that the initial snapshot reads.
#[derive(Default)]
struct SnapshotTables {
    by_either_method: Vec<Oid>,
    only_in_transaction: Vec<Oid>,
}

impl SnapshotTables {
    fn of(connector: &SourceConnector, selected: &SelectedTables<'_>) -> Result<Self, Failure> {
        let publication = &selected.publication;
        let mut found = Self::default();
        for table in selected.tables.iter().filter(|it| is_read(connector, it)) {
            for sender in table.selected_senders(&connector.tables, publication.via_root) {
                let oids = sender.with_partitions().map(|it| it.oid);
                if allows_incremental(connector, table, sender, selected)? {
                    found.by_either_method.extend(oids);
                } else {
                    found.only_in_transaction.extend(oids);
                }
            }
        }
        Ok(found)
    }
}

pub(super) async fn check_snapshot_size(
    session: &Session,
    connector: &SourceConnector,
    selected: &SelectedTables<'_>,
    storage: &HashMap<Oid, Storage>,
    checks: &mut Checks,
) -> Result<(), Failure> {
    if !snapshots_and_streams(session, connector).await? {
        return Ok(());
    }
    let tables = SnapshotTables::of(connector, selected)?;
    let mut in_transaction = tables.only_in_transaction;
    let mut reader = "the snapshot of the tables that cannot be read incrementally";
    if !connector.loads_incrementally() {
        let rows = Catalog::new(session)
            .estimated_rows(&tables.by_either_method)
            .await?;
        if rows > MANY_ROWS {
            checks.add(Subject::WalRetention, suggestion());
        }
        in_transaction.extend(tables.by_either_method);
        reader = "the snapshot";
    }
    if !in_transaction.is_empty()
        && let Some(limit) = wal_limit_megabytes(session).await?
    {
        let files = in_transaction.iter().filter_map(|oid| storage.get(oid));
        let bytes = files.map(|it| it.bytes + it.toast_bytes).sum();
        checks.add(Subject::WalRetention, compare_size(reader, bytes, limit));
    }
    Ok(())
}

/// Whether the next start does both.
async fn snapshots_and_streams(
    session: &Session,
    connector: &SourceConnector,
) -> Result<bool, Failure> {
    Ok(match connector.snapshot.mode {
        SnapshotMode::NoData | SnapshotMode::InitialOnly => false,
        SnapshotMode::Always => true,
        SnapshotMode::Initial | SnapshotMode::WhenNeeded => {
            let slot = ReplicationSlot::of(session, connector).state().await?;
            slot.is_none()
        }
    })
}

fn configured_label(connector: &SourceConnector, table: &Table) -> String {
    table.configured_name(&connector.tables).to_string()
}

fn is_read(connector: &SourceConnector, table: &Table) -> bool {
    let label = configured_label(connector, table);
    connector.change_events.as_ref().is_some_and(|options| {
        let wanted = &options.snapshot_tables;
        wanted.is_empty() || wanted.iter().any(|pattern| pattern.matches(&label))
    })
}

/// Predicts what `publish/incremental/load` decides once the publication exists.
/// `sender` is the selected `table`, or one of its partitions.
fn allows_incremental(
    connector: &SourceConnector,
    table: &Table,
    sender: &Table,
    selected: &SelectedTables<'_>,
) -> Result<bool, Failure> {
    let publication = &selected.publication;
    let overrides = &connector.snapshot.select_overrides;
    let has_statement = overrides.contains_key(&configured_label(connector, table))
        || overrides.contains_key(&sender.label());
    let columns = |key: &Key| Vec::from_iter(key.key_columns().cloned());
    let key = if sender.oid == table.oid {
        usable_key(table, publication).map(columns)
    } else {
        usable_key(&table.described_partition(sender), publication).map(columns)
    };
    let Ok(key) = key else {
        return Ok(false);
    };
    let routing = route_table(connector, &sender.configured_name(&connector.tables));
    if has_statement || !matches!(routing, TableRouting::ChangeEvents(_)) {
        return Ok(false);
    }
    let (relation, resolved) = selected.resolve(table, sender)?;
    let names = RuleNames::of(sender, &connector.tables);
    Ok(load_obstacle(connector, table, &relation, &resolved.facts, &names, &key).is_none())
}

fn suggestion() -> Outcome {
    let warning = Diagnostic::new("the snapshot is estimated at over a million rows")
        .detail("Until it ends, changes wait, the slot retains all WAL, and a restart repeats it.")
        .detail(format!(
            "An incremental snapshot avoids that, but {INCREMENTAL_EFFECTS}."
        ))
        .step(Step::setting(
            "Read the rows beside the stream",
            "snapshot.method",
            "incremental",
        ));
    Outcome::warning(warning)
}

/// `None` if the slot's WAL has no limit.
async fn wal_limit_megabytes(session: &Session) -> Result<Option<u64>, Failure> {
    const LIMIT: &str = "SELECT setting FROM pg_settings WHERE name = 'max_slot_wal_keep_size'";
    let limits: Vec<i64> = session.rows("read max_slot_wal_keep_size", LIMIT).await?;
    Ok(limits.first().and_then(|&limit| limit.try_into().ok()))
}

/// The WAL that is written during a snapshot cannot be known, so the size of the tables stands for its duration.
fn compare_size(reader: &str, bytes: u64, limit: u64) -> Outcome {
    let size = bytes.div_ceil(MEGABYTE);
    let text = format!("{reader} reads about {size} MB, and max_slot_wal_keep_size is {limit} MB");
    if size > limit {
        Outcome::warning(Diagnostic::new(text).detail(
            "If the server writes more WAL than that during the snapshot, Postgres invalidates the slot. \
             Raise the limit until the snapshot is complete, or start at a quiet time.",
        ))
    } else {
        Outcome::Passed(text)
    }
}
