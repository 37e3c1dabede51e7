//! `change.events`, and the options that only change events have.

use super::destination::DestinationSettings;
use super::replica_identity::{self, ReplicaIdentity};
use super::signals::{SIGNAL_TABLE, SignalTable};
use crate::config::problem::Findings;
use crate::config::properties::{CONNECTOR, OWN};
use crate::config::settings::{Settings, View};
use crate::config::validated::{Pattern, TableFilter};
use crate::config::value;

const PROPAGATED_TYPES: &str = "datatype.propagate.source.type";
const SNAPSHOT_TABLES: &str = "snapshot.include.collection.list";

/// What follows a migration that changes rows without change events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MigrationStrategy {
    Report,
    Snapshot,
    Log,
}

/// How the existing rows are read when `snapshot.mode` asks for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotMethod {
    Transaction,
    Incremental,
}

/// The options of a connector that publishes whatever no router takes as a change event.
#[derive(Debug, Clone)]
pub(crate) struct ChangeEvents {
    /// `message.key.columns`, as expressions for `schema.table.column` in the order of the key.
    pub(crate) key_columns: Vec<Pattern>,
    /// `replica.identity.autoset.values`, with expressions for `schema.table`.
    pub(crate) identities: Vec<(Pattern, ReplicaIdentity)>,
    /// `datatype.propagate.source.type`, with expressions for `schema.table.type`.
    pub(crate) propagated_types: Vec<Pattern>,
    /// `snapshot.include.collection.list`; empty for all tables.
    pub(crate) snapshot_tables: Vec<Pattern>,
    pub(crate) snapshot_method: SnapshotMethod,
    /// `signal.data.collection`.
    pub(crate) signals: Option<SignalTable>,
    /// `incremental.snapshot.chunk.size`.
    pub(crate) chunk_rows: usize,
    /// Whether the user has set that size. Otherwise chunks may grow beyond it.
    pub(crate) is_chunk_size_set: bool,
    /// `tombstones.on.delete`.
    pub(crate) tombstones: bool,
    /// `skip.messages.without.change`.
    pub(crate) skips_unchanged: bool,
    /// Whether `unavailable.value.placeholder` is set. Otherwise omitted values are read from the table.
    pub(crate) is_placeholder_set: bool,
    pub(crate) migration_strategy: MigrationStrategy,
    /// `migration.snapshot.max.rows`.
    pub(crate) migration_max_rows: u64,
    /// `migration.pruned.tables`.
    pub(crate) pruned_tables: Vec<Pattern>,
    /// `partitioning.confirmed`.
    pub(crate) confirmed_partitioning: Vec<String>,
    pub(crate) destination: DestinationSettings,
}

impl ChangeEvents {
    pub(in crate::config) fn is_enabled(settings: &Settings) -> bool {
        settings.view("", &OWN).flag("change.events")
    }

    /// Whether the partitions of this `schema.table` are removed on purpose, while consumers keep their rows.
    pub(crate) fn is_pruned(&self, label: &str) -> bool {
        self.pruned_tables.iter().any(|it| it.matches(label))
    }

    /// Adds the signal table to `tables`.
    pub(super) fn read(
        settings: &Settings,
        tables: &mut TableFilter,
        findings: &mut Findings,
    ) -> Option<Self> {
        let view = settings.view("", &CONNECTOR);
        if !Self::is_enabled(settings) {
            replica_identity::reject(&view, findings);
            reject_for_outbox(&view, findings);
        }
        let own = settings.view("", &OWN);
        Self::is_enabled(settings).then(|| Self {
            key_columns: key_columns(&view, findings),
            identities: replica_identity::read(&view, findings),
            propagated_types: view.patterns(PROPAGATED_TYPES),
            snapshot_tables: view.patterns(SNAPSHOT_TABLES),
            snapshot_method: match own.choice("snapshot.method") {
                "incremental" => SnapshotMethod::Incremental,
                _ => SnapshotMethod::Transaction,
            },
            signals: SignalTable::read(&view, tables, findings),
            chunk_rows: view.number("incremental.snapshot.chunk.size"),
            is_chunk_size_set: view.is_set("incremental.snapshot.chunk.size"),
            tombstones: view.flag("tombstones.on.delete"),
            skips_unchanged: view.flag("skip.messages.without.change"),
            is_placeholder_set: view.configured("unavailable.value.placeholder").is_some(),
            migration_strategy: match own.choice("migration.strategy") {
                "snapshot" => MigrationStrategy::Snapshot,
                "log" => MigrationStrategy::Log,
                _ => MigrationStrategy::Report,
            },
            migration_max_rows: own.number("migration.snapshot.max.rows"),
            pruned_tables: own.patterns("migration.pruned.tables"),
            confirmed_partitioning: own.list("partitioning.confirmed"),
            destination: DestinationSettings::read(settings),
        })
    }
}

fn reject_for_outbox(view: &View<'_>, findings: &mut Findings) {
    for (name, remedy) in [
        (
            PROPAGATED_TYPES,
            "name the columns in column.propagate.source.type",
        ),
        (
            SNAPSHOT_TABLES,
            "use snapshot.select.statement.overrides with a statement that returns nothing",
        ),
        (
            SIGNAL_TABLE,
            "an outbox has no incremental snapshots; remove it",
        ),
    ] {
        if view.optional(name).is_some() {
            let text = format!("is not supported without change.events=true: {remedy}");
            view.problem(name, text, findings);
        }
    }
}

fn key_columns(view: &View<'_>, findings: &mut Findings) -> Vec<Pattern> {
    const NAME: &str = "message.key.columns";
    let mut patterns = Vec::new();
    let text = view.text(NAME);
    for entry in text.split(';').map(str::trim).filter(|it| !it.is_empty()) {
        let parts = entry.rsplit_once(':');
        let parts = parts.map(|(table, columns)| (table.trim(), value::list(columns)));
        let Some((table, columns)) = parts.filter(|it| !it.0.is_empty() && !it.1.is_empty()) else {
            let text = format!("{entry:?} is not of the form schema.table:column,column");
            view.problem(NAME, text, findings);
            continue;
        };
        for column in columns {
            match Pattern::new(&format!("{table}.{column}")) {
                Ok(pattern) => patterns.push(pattern),
                Err(error) => {
                    let text = format!("{entry:?} is not a Java regular expression: {error}");
                    view.problem(NAME, text, findings);
                }
            }
        }
    }
    patterns
}
