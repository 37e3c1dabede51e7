//! The released types that have a private counterpart. Their definitions never change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::convert::SourceOptions;
use crate::config::{
    ColumnRules, Converters, DatePattern, Delivery, ErrorPolicy, Expand, FieldTransform, Heartbeat,
    Host, InvalidOp, KafkaProperties, NameFilter, OffsetMismatch, Placement, Predicate, Provenance,
    Publication, Query, RdsIam, RecordTime, Secret, SessionTarget, Slot, Snapshot, Statement,
    TableFilter, Tls, TopicRewriter, Topics, ValueOptions, Versions, Worker, internal,
};

/// A worker and its connectors as they are written, placeholders included.
#[derive(Clone)]
pub struct Definition {
    pub(super) written: internal::Definition,
    /// By origin. Empty until the definition is resolved.
    pub(super) sources: BTreeMap<String, (SourceOptions, Vec<internal::Transform>)>,
}

/// A configuration and what there is to say about it.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// The configuration.
    pub config: Config,
    /// Remarks for the operator.
    pub notices: Vec<Notice>,
}

/// Something accepted that the operator should know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// File, or `environment`.
    pub origin: String,
    /// The property, where one is meant.
    pub property: Option<String>,
    /// The remark.
    pub text: String,
}

/// Everything one process runs: the worker's settings and one or more connectors.
#[derive(Debug, Clone)]
pub struct Config {
    /// Settings shared by all connectors of the process.
    pub worker: Worker,
    /// The connectors, in the order of the command line.
    pub connectors: Vec<Connector>,
    /// What it was made of.
    pub definition: Definition,
}

/// What is to be run: a connector, what it was made of, and the worker that goes with it.
#[derive(Debug, Clone)]
pub struct Assignment {
    /// The worker's settings.
    pub worker: Arc<Worker>,
    /// The connector.
    pub connector: Connector,
    /// What the operator wrote of it.
    pub definition: Definition,
}

/// What one file describes.
#[derive(Debug, Clone)]
pub enum Connector {
    /// From a slot to Kafka.
    Source(Arc<SourceConnector>),
    /// From Kafka to a read model.
    Sink(Arc<SinkConnector>),
    /// Whether the two ends agree.
    Reconciliation(Arc<Reconciliation>),
}

/// How to reach Postgres.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Database {
    /// `database.hostname` and `database.port`, in the order in which they are tried.
    pub hosts: Vec<Host>,
    /// `database.target.session.attrs`.
    pub target: SessionTarget,
    /// `database.user`.
    pub user: String,
    /// `database.password`.
    pub password: Option<Secret>,
    /// IAM authentication, which replaces the password.
    pub iam: Option<RdsIam>,
    /// `database.dbname`.
    pub dbname: String,
    /// TLS.
    pub tls: Tls,
    /// `database.tcpKeepAlive`.
    pub tcp_keepalive: bool,
    /// `database.initial.statements`, split.
    pub initial_statements: Vec<String>,
    /// `database.query.timeout.ms`, or `socketTimeout` in `connection.url`; zero means none.
    pub query_timeout: Duration,
    /// `connection.validation.timeout.ms`: bound on one attempt to connect.
    pub connect_timeout: Duration,
    /// Said by `connection.url` and what stands beside it, not by `database.*`.
    pub by_url: bool,
}

/// From one slot of one database to Kafka.
#[derive(Debug, Clone)]
pub struct SourceConnector {
    /// Connector name: first element of the offset key.
    pub name: String,
    /// The file it came from, for messages.
    pub origin: String,
    /// `topic.prefix`: second element of the offset key, part of schema names.
    pub topic_prefix: String,
    /// How to reach Postgres.
    pub database: Database,
    /// The replication slot.
    pub slot: Slot,
    /// The publication.
    pub publication: Publication,
    /// Which tables are outbox tables.
    pub tables: TableFilter,
    /// Rows that existed before the slot.
    pub snapshot: Snapshot,
    /// Heartbeats.
    pub heartbeat: Heartbeat,
    /// `status.update.interval.ms`.
    pub status_interval: Duration,
    /// `slot.wal.sender.timeout.ms`; zero disables the timeout.
    pub wal_sender_timeout: Option<Duration>,
    /// `lsn.flush.mode` is not `manual`: tell the slot what was stored.
    pub confirm_to_slot: bool,
    /// `offset.mismatch.strategy`.
    pub offset_mismatch: OffsetMismatch,
    /// `offsets.storage.topic`: the connector's own offsets topic.
    pub own_offset_topic: Option<String>,
    /// What becomes a record, and what that looks like.
    pub routing: Routing,
    /// How records get to Kafka.
    pub delivery: Delivery,
    /// `errors.*`.
    pub errors: ErrorPolicy,
    /// What to verify against the stored offset at startup.
    pub provenance: Provenance,
}

/// What becomes a record, and what that looks like.
#[derive(Debug, Clone)]
pub struct Routing {
    /// `skipped.operations` does not name `c`: inserted rows are events (snapshot rows always are).
    pub insert_events: bool,
    /// `skipped.operations` does not name `u`: updated rows reach the router.
    pub update_events: bool,
    /// `skipped.operations` does not name `t`.
    pub truncate_events: bool,
    /// `skipped.operations` does not name `d`: transaction metadata counts deleted rows.
    pub delete_events: bool,
    /// Topic of BEGIN and END records, with `provide.transaction.metadata`.
    pub transaction_topic: Option<String>,
    /// `message.prefix.include.list` and `.exclude.list`.
    pub message_prefixes: NameFilter,
    /// Which columns exist for the router.
    pub columns: ColumnRules,
    /// How column values become Connect values.
    pub values: ValueOptions,
    /// `transforms`, in order.
    pub transforms: Vec<Transform>,
    /// Converters for key, value and headers, worker defaults applied.
    pub converters: Converters,
    /// `topic.delimiter`: between prefix, schema and table in schema names, and in the heartbeat
    /// topic.
    pub topic_delimiter: String,
    /// `extended.headers.enabled`: Debezium's context headers.
    pub context_headers: bool,
    /// Source of the record timestamp when no column is configured.
    pub record_time: RecordTime,
}

/// One entry of `transforms`.
#[derive(Debug, Clone)]
pub struct Transform {
    /// Its alias; empty for the default router of a file that names Debezium's class.
    pub alias: String,
    /// `transforms.<alias>.predicate`, resolved.
    pub predicate: Option<Predicate>,
    /// What it does.
    pub kind: TransformKind,
}

/// What a transform does.
#[derive(Debug, Clone)]
pub enum TransformKind {
    /// `io.debezium.transforms.outbox.EventRouter`.
    EventRouter(Box<Router>),
    /// `DecodeLogicalDecodingMessageContent`.
    DecodeMessage {
        /// `fields.null.include`.
        include_nulls: bool,
        /// `binary.handling.mode` is `bytes`: messages arrive as such, not as text made of them.
        binary: bool,
    },
    /// `RegexRouter`.
    RegexRouter(TopicRewriter),
    /// `InsertHeader`.
    InsertHeader {
        /// `header`.
        name: String,
        /// `value.literal`.
        value: String,
    },
    /// `DropHeaders`: `headers`.
    DropHeaders(Vec<String>),
    /// `Filter`.
    Filter,
    /// `HeaderFrom`, `ReplaceField` or `ExtractField`.
    Fields(FieldTransform),
    /// `ExtractNewRecordState` after the router, where it affects only null values.
    ExtractNewRecordState {
        /// Whether records with a null value are dropped.
        drop_tombstones: bool,
        /// Headers that mark the kept ones as deletes.
        operation_headers: Vec<String>,
    },
    /// `TimestampRouter`.
    TimestampRouter {
        /// `topic.format`.
        topic_format: String,
        /// `timestamp.format`.
        timestamp_format: DatePattern,
    },
}

/// Options of the Event Router (`transforms.<alias>.*`).
#[derive(Debug, Clone)]
pub struct Router {
    /// `table.field.event.id`.
    pub id: String,
    /// `table.field.event.key`.
    pub key: String,
    /// `table.field.event.payload.id`: the key where the key column is NULL.
    pub key_fallback: Option<String>,
    /// `table.field.event.payload`.
    pub payload: String,
    /// `table.field.event.timestamp`.
    pub timestamp: Option<String>,
    /// `event.timestamp.strict`: only Debezium's type for that column, and no stand-in.
    pub timestamp_strict: bool,
    /// `table.field.event.schema.version`.
    pub schema_version: Option<String>,
    /// `route.by.field`.
    pub route_by: String,
    /// `route.topic.regex`, case-sensitive, and `route.topic.replacement`.
    pub topic: TopicRewriter,
    /// `table.fields.additional.placement`, then entries for `table.field.event.headers` and computed columns.
    pub placements: Vec<Placement>,
    /// `table.field.additional.missing` is `ignore`.
    pub ignore_missing: bool,
    /// `route.tombstone.on.empty.payload`.
    pub tombstone_on_empty: bool,
    /// `table.op.invalid.behavior`.
    pub invalid_op: InvalidOp,
    /// `table.expand.json.payload` and its options.
    pub expand: Option<Expand>,
    /// `tracing.span.context.field`, with `tracing.propagate`.
    pub tracing: Option<String>,
}

/// From topics to one database.
#[derive(Debug, Clone)]
pub struct SinkConnector {
    /// Connector name: the inbox's consumer.
    pub name: String,
    /// The file it came from, for messages.
    pub origin: String,
    /// Which topics.
    pub topics: Topics,
    /// `connection.*`: how to reach the read model.
    pub database: Database,
    /// `apply.statement`.
    pub statement: Statement,
    /// `apply.versions`.
    pub versions: Versions,
    /// `apply.inbox.keep.ms`; `None` follows the topics.
    pub inbox_keep: Option<Duration>,
    /// `apply.foreign.key.timeout.ms`.
    pub foreign_key_timeout: Duration,
    /// `offset.gap.strategy` is `skip`.
    pub skip_gaps: bool,
    /// `batch.size`.
    pub batch_size: usize,
    /// `tasks.max`.
    pub tasks: usize,
    /// Converters that wrote the records, worker defaults applied.
    pub converters: Converters,
    /// Consumer properties: worker `consumer.*` overlaid with `consumer.override.*`, Java names, with
    /// `group.id`, `bootstrap.servers` and (as a fallback) the worker's security settings.
    pub consumer: KafkaProperties,
    /// Producer properties, for dead letters.
    pub producer: KafkaProperties,
    /// `errors.*`.
    pub errors: ErrorPolicy,
}

/// What `walpost reconcile` compares, and how.
#[derive(Debug, Clone)]
pub struct Reconciliation {
    /// `name`.
    pub name: String,
    /// The file it came from, for messages.
    pub origin: String,
    /// `database.*`: where the business rows and the outbox are.
    pub database: Database,
    /// `reconcile.business`.
    pub business: Query,
    /// `reconcile.log`.
    pub log: Option<Query>,
    /// `reconcile.log.retention.ms`.
    pub log_retention: Option<Duration>,
    /// `reconcile.row.security`.
    pub row_security: bool,
    /// `reconcile.repair.log`.
    pub repair_log: Option<Statement>,
    /// `reconcile.read` and all that only it needs.
    pub read: Option<ReadModel>,
    /// `reconcile.window.ms`.
    pub window: Duration,
    /// `reconcile.wait.ms`.
    pub wait: Duration,
    /// `reconcile.interval.ms`.
    pub interval: Duration,
    /// `reconcile.all.interval.ms`.
    pub all_interval: Option<Duration>,
    /// `reconcile.keep.ms`.
    pub keep: Duration,
}

/// The read side, and the way to it.
#[derive(Debug, Clone)]
pub struct ReadModel {
    /// `reconcile.read`.
    pub query: Query,
    /// `reconcile.repair.read`.
    pub repair: Option<Statement>,
    /// `connection.*`.
    pub database: Database,
    /// `slot.name`: the slot that events are published from.
    pub slot: String,
    /// `topics` or `topics.regex`: where they are published to.
    pub topics: Topics,
    /// Properties of the consumer that applies them, `group.id` included.
    pub consumer: KafkaProperties,
}
