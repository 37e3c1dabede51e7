//! Where events come from: slot, publication, tables, snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::{
    ColumnRules, Converters, Database, Delivery, ErrorPolicy, Host, NameFilter, RecordTime,
    Renamed, TableFilter, Transform, TransformKind, ValueOptions,
};
use crate::common::table::TableName;
use crate::config::{ChangeEvents, ChangeTransform, NamedEntries, RecoveryOptions, SnapshotMethod};

/// From one slot of one database to Kafka.
#[derive(Debug, Clone)]
pub(crate) struct SourceConnector {
    /// Connector name: first element of the offset key.
    pub(crate) name: String,
    /// The file it came from, for messages.
    pub(crate) origin: String,
    /// The quoted arguments that select it on a command line, for advice.
    pub(crate) file_arguments: String,
    /// `topic.prefix`: second element of the offset key, part of schema names.
    pub(crate) topic_prefix: String,
    /// How to reach Postgres.
    pub(crate) database: Database,
    /// The replication slot.
    pub(crate) slot: Slot,
    /// The publication.
    pub(crate) publication: Publication,
    /// Which tables are outbox tables.
    pub(crate) tables: TableFilter,
    /// Rows that existed before the slot.
    pub(crate) snapshot: Snapshot,
    /// Heartbeats.
    pub(crate) heartbeat: Heartbeat,
    /// `status.update.interval.ms`.
    pub(crate) status_interval: Duration,
    /// `slot.wal.sender.timeout.ms`; zero disables the timeout.
    pub(crate) wal_sender_timeout: Option<Duration>,
    /// `lsn.flush.mode` is not `manual`: tell the slot what was stored.
    pub(crate) confirm_to_slot: bool,
    /// `offset.mismatch.strategy`.
    pub(crate) offset_mismatch: OffsetMismatch,
    /// `offsets.storage.topic`: the connector's own offsets topic.
    pub(crate) own_offset_topic: Option<String>,
    /// What becomes a record, and what that looks like.
    pub(crate) routing: Routing,
    /// How records get to Kafka.
    pub(crate) delivery: Delivery,
    /// `errors.*`.
    pub(crate) errors: ErrorPolicy,
    /// What to verify against the stored offset at startup.
    pub(crate) provenance: Provenance,
    /// The names of the properties that it sets, and of the options of `value.converter` that it gets from its worker.
    pub(crate) set_properties: Arc<BTreeSet<String>>,
    /// Recovery, verification and marking.
    pub(crate) recovery: RecoveryOptions,
    /// The worker's `table.wait.enabled`.
    pub(crate) waits_for_table: bool,
    /// `None` unless `change.events` is true.
    pub(crate) change_events: Option<ChangeEvents>,
    /// The schemas, tables and columns that its properties name.
    pub(crate) named: NamedEntries,
}

/// Where settings came from that matter when walpost takes over from Debezium.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Provenance {
    /// `name` is not set, so the file's name is used.
    pub(crate) named_after_file: bool,
    /// Neither the connector nor the worker sets `value.converter`.
    pub(crate) default_value_converter: bool,
    /// The environment has the variables of Debezium's container image.
    pub(crate) debezium_image: bool,
}

impl SourceConnector {
    /// Whether a truncate becomes a record. `ExtractNewRecordState` drops it.
    pub(crate) fn publishes_truncates(&self) -> bool {
        let unwraps = self.routing.transforms.iter().any(|transform| {
            matches!(
                transform.kind,
                TransformKind::Change(ChangeTransform::Unwrap(_))
            )
        });
        self.change_events.is_some() && self.routing.truncate_events && !unwraps
    }

    /// The same connector with only this server to go to.
    #[must_use]
    pub(crate) fn at(&self, host: &Host) -> Self {
        let mut pinned = self.clone();
        pinned.database.hosts = vec![host.clone()];
        pinned
    }

    /// The same connector without the settings that skip a table's history, for tables that are newer than
    /// the connector and so have none.
    #[must_use]
    pub(crate) fn for_new_tables(&self) -> Self {
        let mut connector = self.clone();
        if connector.snapshot.mode == SnapshotMode::NoData {
            connector.snapshot.mode = SnapshotMode::Initial;
        }
        if let Some(options) = &mut connector.change_events {
            options.snapshot_tables.clear();
        }
        connector
    }

    /// Whether a snapshot at the start leaves tables to incremental snapshots, which need a stream.
    pub(crate) fn loads_incrementally(&self) -> bool {
        let method = self.change_events.as_ref().map(|it| it.snapshot_method);
        method == Some(SnapshotMethod::Incremental)
            && self.snapshot.mode != SnapshotMode::InitialOnly
    }

    /// Whether a snapshot of an outbox would publish all its rows.
    pub(crate) fn has_unfiltered_snapshot(&self) -> bool {
        self.snapshot.select_overrides.is_empty() && self.recovery.unsent_condition.is_none()
    }

    /// Whether renaming a table or column could expose values that the change events omit.
    pub(crate) fn hides_by_name(&self) -> bool {
        self.change_events.is_some()
            && (self.hides_columns()
                || !self.tables.schemas.exclude.is_empty()
                || !self.tables.tables.exclude.is_empty())
    }

    /// Whether a `column.*` rule, or a transform of change events, can hide a column.
    pub(crate) fn hides_columns(&self) -> bool {
        let has_hiding_transform = self.routing.transforms.iter().any(|transform| {
            transform.kind.effects().can_hide || transform.fields_to_hide().is_some()
        });
        self.routing.columns.can_hide() || (self.change_events.is_some() && has_hiding_transform)
    }

    /// Each field that a transform of change events is to mask or to remove from the value, with its property.
    pub(crate) fn hidden_fields(&self) -> impl Iterator<Item = (String, &String)> {
        let transforms = self.routing.transforms.iter();
        let transforms = transforms.filter(|_| self.change_events.is_some());
        transforms.flat_map(Transform::hidden_fields)
    }

    /// Whether this is the signal table, and its rows are no change events.
    pub(crate) fn reads_only_signals(&self, name: &TableName) -> bool {
        let options = self.change_events.as_ref();
        let signals = options.and_then(|it| it.signals.as_ref());
        signals.is_some_and(|it| it.hides(name))
    }

    /// Whether change events get a value that an update omits from the table.
    pub(crate) fn reads_omitted_values(&self) -> bool {
        self.change_events
            .as_ref()
            .is_some_and(|options| !options.is_placeholder_set)
    }

    /// The same connector, with tables that were renamed since the file was written.
    #[must_use]
    pub(crate) fn following(&self, renamed: Vec<Renamed>) -> Self {
        let mut following = self.clone();
        following.tables.renamed = renamed;
        following
    }

    /// Whether rows can be compared with Kafka. Otherwise no horizon is kept: nothing is sampled, witnessed,
    /// verified or recovered.
    pub(crate) fn has_event_ids(&self) -> bool {
        self.change_events.is_none()
    }

    /// Whether logical messages are published: as change events, or decoded for a router.
    pub(crate) fn wants_messages(&self) -> bool {
        self.change_events.is_some() || self.decodes_messages()
    }

    /// Whether some router [doubts NULL payloads](super::Router::doubts_null_payloads).
    pub(crate) fn doubts_null_payloads(&self) -> bool {
        self.routing.transforms.iter().any(|transform| {
            matches!(&transform.kind, TransformKind::EventRouter(router) if router.doubts_null_payloads())
        })
    }

    /// Whether some transform turns logical messages into outbox events.
    pub(crate) fn decodes_messages(&self) -> bool {
        self.routing
            .transforms
            .iter()
            .any(|transform| matches!(transform.kind, TransformKind::DecodeMessage { .. }))
    }
}

/// What becomes a record, and what that looks like.
#[derive(Debug, Clone)]
pub(crate) struct Routing {
    /// `skipped.operations` does not name `c`: inserted rows are events (snapshot rows always are).
    pub(crate) insert_events: bool,
    /// `skipped.operations` does not name `u`: updated rows reach the router.
    pub(crate) update_events: bool,
    /// `skipped.operations` does not name `t`.
    pub(crate) truncate_events: bool,
    /// `skipped.operations` does not name `d`: transaction metadata counts deleted rows.
    pub(crate) delete_events: bool,
    /// `outbox.transaction.buffer.bytes`; `None` if `skipped.operations` leaves nothing to merge.
    pub(crate) transaction_buffer: Option<usize>,
    /// Topic of BEGIN and END records, with `provide.transaction.metadata`.
    pub(crate) transaction_topic: Option<String>,
    /// `message.prefix.include.list` and `.exclude.list`.
    pub(crate) message_prefixes: NameFilter,
    /// Which columns exist for the router.
    pub(crate) columns: ColumnRules,
    /// How column values become Connect values.
    pub(crate) values: ValueOptions,
    /// `transforms`, in order.
    pub(crate) transforms: Vec<Transform>,
    /// Converters for key, value and headers, worker defaults applied.
    pub(crate) converters: Converters,
    /// `topic.delimiter`: between prefix, schema and table in schema names, and in the heartbeat
    /// topic.
    pub(crate) topic_delimiter: String,
    /// `extended.headers.enabled`: Debezium's context headers.
    pub(crate) context_headers: bool,
    /// Source of the record timestamp when no column is configured.
    pub(crate) record_time: RecordTime,
}

impl Routing {
    /// Whether `skipped.operations` lets an outbox row pass as it was inserted, without its transaction's updates.
    pub(crate) fn skips_merging(&self) -> bool {
        self.insert_events && self.transaction_buffer.is_none()
    }
}

/// The replication slot.
#[derive(Debug, Clone)]
pub(crate) struct Slot {
    /// `slot.name`, `[a-z0-9_]{1,63}`.
    pub(crate) name: String,
    /// `slot.failover` (Postgres 17 and later).
    pub(crate) failover: bool,
    /// `slot.drop.on.stop`.
    pub(crate) drop_on_stop: bool,
    /// `slot.stream.params`: further options of START_REPLICATION.
    pub(crate) stream_params: Vec<(String, String)>,
    /// `slot.streaming`.
    pub(crate) streaming: bool,
    /// `slot.retained.wal.*`.
    pub(crate) retained_wal: RetainedWalLimits,
}

/// What to do when the slot holds back too much WAL: bytes from which on, `None` is never.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct RetainedWalLimits {
    /// `slot.retained.wal.warn.bytes`: say so.
    pub(crate) warn: Option<u64>,
    /// `slot.retained.wal.unready.bytes`: fail the readiness probe.
    pub(crate) unready: Option<u64>,
    /// `slot.retained.wal.drop.bytes`: drop the slot and stop.
    pub(crate) drop: Option<u64>,
    /// `slot.retained.wal.drop.after.ms`: for how long it must not have come down before that.
    pub(crate) drop_after: Duration,
}

/// The publication.
#[derive(Debug, Clone)]
pub(crate) struct Publication {
    /// `publication.name`.
    pub(crate) name: String,
    /// `publication.autocreate.mode`.
    pub(crate) autocreate: Autocreate,
    /// `publish.via.partition.root`.
    pub(crate) via_partition_root: bool,
    /// `publication.mismatch.strategy` is `warn`: run although it cannot deliver.
    pub(crate) tolerate_mismatch: bool,
    /// An outbox's new publication gets deletes only if the configuration needs them. No property
    /// sets this, only `init --for`.
    pub(crate) omits_deletes: bool,
}

/// `publication.autocreate.mode`. All modes that create do so for the outbox tables only; see
/// docs/debezium-compatibility.md.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Autocreate {
    /// Create when missing; for every table of the database only on Debezium's explicit word.
    AllTables,
    /// Create when missing for the included tables, and keep the table set in step.
    Filtered,
    /// Create an empty publication (logical messages need one).
    NoTables,
    /// Never create.
    Disabled,
}

/// Rows that existed before the slot.
#[derive(Debug, Clone)]
pub(crate) struct Snapshot {
    /// `snapshot.mode`.
    pub(crate) mode: SnapshotMode,
    /// `snapshot.existing.slot` is `snapshot`: a slot that somebody else made is no reason to leave
    /// existing rows out.
    pub(crate) over_existing_slot: bool,
    /// `snapshot.existing.slot` is set, to either value.
    pub(crate) expects_existing_slot: bool,
    /// `snapshot.select.statement.overrides.<schema.table>`.
    pub(crate) select_overrides: BTreeMap<String, String>,
}

/// `snapshot.mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotMode {
    /// Existing rows first when there is neither slot nor stored position.
    Initial,
    /// Existing rows, then stop.
    InitialOnly,
    /// Only what commits from now on.
    NoData,
    /// As `Initial`, and again when the stored position can no longer be served.
    WhenNeeded,
    /// Existing rows first at every start.
    Always,
}

/// Heartbeats.
#[derive(Debug, Clone)]
pub(crate) struct Heartbeat {
    /// `heartbeat.interval.ms`; `None` is off.
    pub(crate) interval: Option<Duration>,
    /// `heartbeat.action.query`.
    pub(crate) action_query: Option<String>,
    /// Topic of heartbeat records.
    pub(crate) topic: String,
}

/// `offset.mismatch.strategy`: what to do when stored position and slot disagree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffsetMismatch {
    /// Stop (our default).
    Stop,
    /// Debezium's default: do not look.
    NoValidation,
    /// The stored position wins; the slot is advanced to it.
    TrustOffset,
    /// The slot wins.
    TrustSlot,
    /// The greater of the two wins.
    TrustGreaterLsn,
}

#[cfg(test)]
impl SourceConnector {
    /// An outbox connector named `orders`, with these properties.
    pub(crate) fn for_test(properties: &[(&str, &str)]) -> Self {
        let pair = |&(name, value): &(&str, &str)| (name.to_owned(), value.to_owned());
        let required = [("name", "orders"), ("table.include.list", "public.outbox")];
        let pairs = required.iter().chain(properties).map(pair).collect();
        let worker = crate::config::WorkerPairs(vec![pair(&("bootstrap.servers", "unused"))]);
        crate::config::source_from_pairs("test", pairs, &worker).unwrap()
    }
}
