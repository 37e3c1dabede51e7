//! The table of log codes. Operators alert on the names, so a name is never changed or removed.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Each entry has one line of meaning, its name, and the section of the manual that helps.
macro_rules! log_codes {
    ($(#[doc = $meaning:literal] $variant:ident = $name:literal, $section:literal;)+) => {
        /// The cause of a warning, an error or a problem in the status.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum LogCode {
            $(#[doc = $meaning] $variant,)+
        }

        impl LogCode {
            /// In the order of the variants.
            pub(crate) const NAMES: &[&str] = &[$($name),+];
            const SECTIONS: &[&str] = &[$($section),+];
            const ALL: &[LogCode] = &[$(LogCode::$variant),+];
        }

        /// Each code with its meaning and its section.
        #[cfg(test)]
        pub(super) const TABLE: &[(LogCode, &str, &str)] =
            &[$((LogCode::$variant, $meaning, $section)),+];
    };
}

impl LogCode {
    /// The value of the field `code`.
    pub(crate) fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// The link to the section of the manual that helps.
    pub(crate) fn runbook(self) -> String {
        format!("docs/{}", Self::SECTIONS[self as usize])
    }
}

impl Serialize for LogCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// Accepts any name, because a worker of a later release may have further codes.
impl<'de> Deserialize<'de> for LogCode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        let known = Self::ALL.iter().find(|code| code.name() == name);
        Ok(known.copied().unwrap_or(Self::CauseUnknown))
    }
}

log_codes! {
    // The classes of errors without a more specific code, and the process.
    /// An operation has failed for a temporary cause that has no code of its own.
    TransientError = "transient_error", "cli.md#exit-codes";
    /// The configuration is invalid, or does not fit the servers.
    ConfigInvalid = "config_invalid", "troubleshooting.md#configuration-errors";
    /// An event cannot be published or applied.
    PoisonEvent = "poison_event", "troubleshooting.md#poison-events-exit-code-4";
    /// Events may be missing, for a cause that has no code of its own.
    GapDetected = "gap_detected", "troubleshooting.md#gaps-exit-code-3";
    /// walpost has a bug, or lacks a resource of the operating system.
    InternalError = "internal_error", "cli.md#exit-codes";
    /// A thread has panicked, which is a bug.
    Panic = "panic", "cli.md#exit-codes";
    /// A library has logged a warning or an error of its own.
    LibraryMessage = "library_message", "cli.md#logging";
    /// Log lines were dropped, because stderr was blocked or failed.
    LogLinesDropped = "log_lines_dropped", "cli.md#logging";
    /// A setting is probably a mistake, but does not prevent a start.
    ConfigWarning = "config_warning", "troubleshooting.md#configuration-errors";
    /// A file no longer has the properties that the process read at its start.
    ConfigEdited = "config_edited", "routine-changes.md#change-a-setting";
    /// A check could not run, and walpost continues without its result.
    CheckNotRun = "check_not_run", "check.md";
    /// A connector has stopped before its last events were confirmed, and will redeliver them.
    ShutdownIncomplete = "shutdown_incomplete", "cli.md#signals";
    /// The REST API cannot use its address, its certificate or its users file.
    ListenerFailed = "listener_failed", "security.md#rest-api-access";
    /// The socket of the service manager cannot be reached.
    SystemdUnreachable = "systemd_unreachable", "install.md#run-under-systemd";
    /// Spans cannot be sent to the OpenTelemetry collector.
    TraceExportFailed = "trace_export_failed", "metrics.md#tracing";
    /// Kafka Connect workers run in the same cluster.
    ConnectWorkersPresent = "connect_workers_present", "migrating-from-debezium.md#the-whole-cluster";
    /// Kafka has lost the config topic of a running worker.
    ConfigLost = "config_lost", "high-availability.md#cluster-mode";
    /// A record of the offsets, config or status topic cannot be read, and is skipped.
    StorageRecordInvalid = "storage_record_invalid", "high-availability.md#cluster-mode";

    // Credentials.
    /// Credentials or a token cannot be obtained or renewed.
    CredentialsUnavailable = "credentials_unavailable", "troubleshooting.md#credential-errors";
    /// A remote config provider is unavailable.
    ConfigProviderUnavailable = "config_provider_unavailable", "credentials.md#config-providers";
    /// A key store, trust store or certificate file cannot be used.
    KeyStoreInvalid = "key_store_invalid", "credentials.md#key-stores-and-trust-stores";
    /// The TLS handshake with a schema registry or another HTTP server has failed.
    HttpsHandshakeFailed = "https_handshake_failed", "credentials.md#key-stores-and-trust-stores";

    // Postgres.
    /// Postgres is down or restarting, has closed the connection, or has timed out.
    PostgresUnreachable = "postgres_unreachable", "troubleshooting.md#postgres-errors";
    /// Postgres rejects the credentials, or its authentication method is not accepted.
    PostgresAuthenticationFailed = "postgres_authentication_failed", "postgres.md#tls-and-authentication";
    /// The TLS handshake with Postgres has failed.
    PostgresTlsFailed = "postgres_tls_failed", "postgres-reference.md#certificates";
    /// The connection to Postgres is unencrypted, because TLS has failed.
    PostgresTlsFallback = "postgres_tls_fallback", "postgres.md#tls-and-authentication";
    /// Postgres, or a connection pooler in front of it, does not support the connection.
    PostgresConnectionRejected = "postgres_connection_rejected", "postgres-reference.md#connection-poolers";
    /// Postgres has no free connection or WAL sender.
    PostgresTooManyConnections = "postgres_too_many_connections", "sizing.md";
    /// The role lacks a privilege.
    PostgresPrivilegeMissing = "postgres_privilege_missing", "postgres.md#privileges";
    /// A statement names a table, column, schema or function that does not exist.
    PostgresObjectMissing = "postgres_object_missing", "troubleshooting.md#postgres-errors";
    /// The server is a standby or read-only, or is not the expected one.
    PostgresWrongServer = "postgres_wrong_server", "high-availability.md#find-the-new-primary";
    /// Postgres has returned an error that has no code of its own.
    PostgresError = "postgres_error", "troubleshooting.md#postgres-errors";
    /// The database does not exist.
    DatabaseMissing = "database_missing", "troubleshooting.md#postgres-errors";
    /// The server's `wal_level` does not allow logical decoding.
    WalLevelInsufficient = "wal_level_insufficient", "troubleshooting.md#postgres-errors";
    /// Row-level security may hide rows from the role.
    RowSecurityHidesRows = "row_security_hides_rows", "postgres-reference.md#row-level-security";
    /// Postgres cannot send a row, because a value is too large or invalid UTF-8.
    RowUnreadable = "row_unreadable", "troubleshooting.md#postgres-errors";
    /// A read by walpost holds a lock that another session waits for.
    SessionBlocked = "session_blocked", "troubleshooting.md#postgres-errors";
    /// Postgres can take walpost for a synchronous standby.
    SynchronousStandbyMatched = "synchronous_standby_matched", "alerts.md#walpostsynchronousstandby";
    /// Changes or a commit wait for a replica of Postgres.
    ReplicaAwaited = "replica_awaited", "troubleshooting.md#postgres-errors";

    // The slot and the stored offset.
    /// The replication slot does not exist.
    SlotMissing = "slot_missing", "troubleshooting.md#gaps-exit-code-3";
    /// Postgres has invalidated the replication slot.
    SlotInvalidated = "slot_invalidated", "troubleshooting.md#gaps-exit-code-3";
    /// The slot was confirmed past the stored offset.
    SlotAhead = "slot_ahead", "troubleshooting.md#gaps-exit-code-3";
    /// walpost has dropped the slot, because it retained too much WAL.
    SlotDropped = "slot_dropped", "wal-retention.md#limits-in-walpost";
    /// The slot retains too much WAL, and could not be dropped.
    SlotDropFailed = "slot_drop_failed", "wal-retention.md#limits-in-walpost";
    /// The slot is dropped at shutdown, because of `slot.drop.on.stop`.
    SlotDropOnStop = "slot_drop_on_stop", "known-limits.md#settings-that-discard-events";
    /// Postgres is about to invalidate the slot.
    SlotAtRisk = "slot_at_risk", "alerts.md#walpostslotatrisk";
    /// The slot retains more WAL than a warning threshold.
    SlotRetainsWal = "slot_retains_wal", "wal-retention.md";
    /// The slot of a deleted or stopped connector remains, and retains WAL.
    SlotOrphaned = "slot_orphaned", "wal-retention.md";
    /// The slot is advanced to the stored offset, as `offset.mismatch.strategy` asks.
    SlotAdvanced = "slot_advanced", "troubleshooting.md#gaps-exit-code-3";
    /// Another process holds the slot, or may have taken it.
    SlotInUse = "slot_in_use", "high-availability.md#standby-processes";
    /// Postgres has closed the replication connection during a long conversion, or a pause of the process.
    SlotTimedOut = "slot_timed_out", "postgres-reference.md#timeouts";
    /// Another connector uses the same slot.
    SlotShared = "slot_shared", "troubleshooting.md#postgres-errors";
    /// A standby cannot verify that the slot's holder is the same connector.
    SlotHolderUnknown = "slot_holder_unknown", "troubleshooting.md#postgres-errors";
    /// The slot has another type, output plugin or database than the connector needs.
    SlotUnsuitable = "slot_unsuitable", "troubleshooting.md#postgres-errors";
    /// All replication slots of the server are in use.
    SlotLimitReached = "slot_limit_reached", "troubleshooting.md#postgres-errors";
    /// Slot creation waits for open transactions.
    SlotCreationBlocked = "slot_creation_blocked", "troubleshooting.md#the-first-start-hangs";
    /// The slot was created without `slot.failover`, and will not survive a failover.
    SlotLacksFailover = "slot_lacks_failover", "failover.md#postgres-17-and-later";
    /// A temporary slot spills a large transaction to the server's disk.
    SlotSpills = "slot_spills", "preview-and-shadow.md#impact";
    /// A large transaction cannot be spilled to a temporary file, because its directory is full or not writable.
    TransactionSpillFailed = "transaction_spill_failed", "outbox-reference.md#large-transactions";
    /// A standby for change events runs without exactly-once delivery.
    StandbyUnfenced = "standby_unfenced", "known-limits.md#change-events-after-a-takeover";
    /// The server lacks WAL before the stored offset, after a restore or a failover.
    OffsetAheadOfServer = "offset_ahead_of_server", "failover.md#lost-commits";
    /// The stored offset belongs to another cluster, database or slot.
    OffsetForeign = "offset_foreign", "troubleshooting.md#gaps-exit-code-3";
    /// The stored offset is damaged, or has an unknown format.
    OffsetInvalid = "offset_invalid", "troubleshooting.md#configuration-errors";
    /// The record with the offset's tables is approaching Kafka's size limit.
    OffsetLarge = "offset_large", "known-limits.md#number-of-tables";
    /// The stored offset has disappeared while the connector was running.
    OffsetLost = "offset_lost", "known-limits.md#kafka-loses-acknowledged-records";
    /// An outbox's slot has no stored offset, and Kafka may lack rows from before the slot.
    OffsetMissing = "offset_missing", "offsets-reference.md#a-slot-without-an-offset";
    /// The offsets file cannot be used, or the offsets topic rejects the record.
    OffsetStoreFailed = "offset_store_failed", "troubleshooting.md#configuration-errors";
    /// An offset is set or reset so that events may be skipped.
    OffsetChangeSkipsEvents = "offset_change_skips_events", "troubleshooting.md#gaps-exit-code-3";
    /// The stored offset was written in another mode, or with other converters.
    RecordFormatWouldChange = "record_format_would_change", "debezium-compatibility.md#changing-the-mode";

    // Tables and the publication.
    /// The publication does not exist, or did not when changes were written.
    PublicationMissing = "publication_missing", "troubleshooting.md#gaps-exit-code-3";
    /// The publication or its tables differ from what the configuration asks for.
    PublicationMismatch = "publication_mismatch", "troubleshooting.md#postgres-errors";
    /// No table that can be published matches `table.include.list`.
    TableMissing = "table_missing", "outbox.md#a-table-that-is-created-later";
    /// A table's changes are not delivered, because of the publication or the table.
    TableNotPublished = "table_not_published", "troubleshooting.md#postgres-errors";
    /// A table was in use before it was published, so earlier rows may be missing.
    TablePublishedLate = "table_published_late", "outbox-reference.md#tables-that-the-publication-lacks";
    /// An awaited table had rows before its slot existed. A snapshot delivers those that remain.
    TableUsedDuringWait = "table_used_during_wait", "outbox.md#a-table-that-is-created-later";
    /// No router takes the rows of a table, so they are dropped.
    TableNotRouted = "table_not_routed", "routing.md";
    /// A table was renamed, and `table.include.list` does not match its new name.
    TableRenamed = "table_renamed", "table-changes.md#rename-or-move-the-table";
    /// A mask or filter no longer applies to a table.
    TableWithheld = "table_withheld", "hide-columns.md#a-mask-or-filter-no-longer-applies";
    /// The change events of two tables would go to the same topic, so the connector stops.
    TablesShareTopic = "tables_share_topic", "change-events-records.md#topics-and-positions";
    /// A table with waiting changes may have been a partition of another.
    TablePartitionUnknown = "table_partition_unknown", "change-events-tables.md#rules-for-partitions";
    /// Postgres may not send the changes of an attached partition.
    TablePartitionUnsent = "table_partition_unsent", "snapshots-reference.md#attached-partitions-on-postgres-14";
    /// A truncate or a migration has changed rows without events.
    RowsChangedWithoutEvents = "rows_changed_without_events", "alerts.md#walposttopicsmaydiffer";
    /// Outbox rows may have been deleted before their table was published.
    RowsDeletedBeforePublication = "rows_deleted_before_publication", "outbox.md#a-table-that-is-created-later";
    /// An entry of a property matches no schema, table or column.
    NameUnmatched = "name_unmatched", "check.md#names-without-a-match";
    /// `skip.messages.without.change` has no effect on a table.
    ReplicaIdentityNotFull = "replica_identity_not_full", "change-events-tables.md#replica-identity";
    /// A column that the configuration names is absent or unusable.
    ColumnMissing = "column_missing", "table-changes.md#rename-or-drop-a-column";
    /// A column is left out of the records, because of its type or because it is generated.
    ColumnOmitted = "column_omitted", "missing-event.md#a-column-is-missing";
    /// The connector stops before publishing a column of an unknown type that earlier records lacked.
    ColumnUnseen = "column_unseen", "missing-event.md#a-column-is-missing";
    /// The connector stops before publishing a hidden value.
    ColumnRuleMismatch = "column_rule_mismatch", "hide-columns.md#stop-before-a-hidden-value";
    /// A column or a new table is left out until the connector file hides or accepts it.
    ColumnUndecided = "column_undecided", "change-events-tables.md#undecided-columns";
    /// A column is published although a rule means to hide it.
    ColumnExposed = "column_exposed", "hide-columns.md#a-rule-does-not-hide-its-column";
    /// The key of change events would lack a column.
    KeyIncomplete = "key_incomplete", "change-events-records.md#keys";
    /// The keys of a table's change events may differ from its earlier ones.
    KeyChanged = "key_changed", "change-events-tables.md#migrations-with-waiting-changes";
    /// A table's key is deferrable, allows NULL or is outside its replica identity, so the connector stops.
    KeyUnreliable = "key_unreliable", "change-events-tables.md#rejected-keys";
    /// A table's definition or a setting can give consumers other records than they expect.
    RecordsAtRisk = "records_at_risk", "check.md";

    // Snapshots.
    /// A snapshot starts although a slot exists, or because the last one did not finish.
    SnapshotRepeated = "snapshot_repeated", "routing.md#snapshots";
    /// A snapshot does not fit into one Kafka transaction.
    SnapshotCommittedInParts = "snapshot_committed_in_parts", "exactly-once.md#remaining-duplicates";
    /// Postgres cannot sort an outbox, so its snapshot is not in order.
    SnapshotUnsorted = "snapshot_unsorted", "guarantees.md#order-of-outbox-events";
    /// A table was rewritten, altered or dropped during a snapshot.
    SnapshotTableChanged = "snapshot_table_changed", "change-events-records.md#the-initial-snapshot";
    /// An incremental snapshot has failed, so rows may be missing from Kafka.
    IncrementalSnapshotFailed = "incremental_snapshot_failed", "incremental-snapshots.md#progress";
    /// A signal is invalid, or names a table that gets no snapshot.
    SignalIgnored = "signal_ignored", "incremental-snapshots.md#the-signal-table";

    // Events.
    /// A poison event is skipped, because of `errors.tolerance=all`.
    EventDropped = "event_dropped", "alerts.md#walposteventsdropped";
    /// A poison event goes to the dead-letter topic.
    EventDeadLettered = "event_dead_lettered", "alerts.md#walpostdeadletters";
    /// Events are so old that Kafka may delete them before they are consumed.
    EventsNearRetention = "events_near_retention", "kafka-reference.md#retention-and-late-events";
    /// An update of an outbox row is not published.
    OutboxRowUpdated = "outbox_row_updated", "outbox-reference.md#rows-that-are-not-published";
    /// A value is published as null, or a timestamp is replaced.
    ValueReplaced = "value_replaced", "known-limits.md#by-effect";
    /// An update omits an unchanged TOAST value that cannot be read from the table, or whose type has no placeholder.
    ToastValueOmitted = "toast_value_omitted", "change-events-records.md#unchanged-toast-values";
    /// JSON expansion has dropped or altered a value.
    JsonExpansionLossy = "json_expansion_lossy", "routing.md#json-expansion";
    /// Release 0.10.0 has published a tombstone for an event that lacks the member of its computed payload. Such an event is now poison.
    PayloadMemberMissing = "payload_member_missing", "computed-columns.md#nulls-and-poison-events";
    /// A member of the headers column is dropped, because the header exists already.
    HeaderConflict = "header_conflict", "routing.md#headers-from-a-json-column";
    /// Kafka has deleted pending dead-letter records.
    DeadLettersLost = "dead_letters_lost", "alerts.md#walpostdeadletterslost";
    /// The retention of a dead-letter topic may delete pending records.
    DeadLettersMayExpire = "dead_letters_may_expire", "dead-letter-reference.md#topics";
    /// Dead-letter records block more aggregates or events than allowed.
    DeadLetterLimitReached = "dead_letter_limit_reached", "dead-letter-reference.md#ordering";
    /// A replayed event is already marked as sent, so Kafka may have it twice.
    ReplayMayDuplicate = "replay_may_duplicate", "outbox-reference.md#dead-letters-with-marking";
    /// Delivered rows are not marked as sent.
    MarkingIncomplete = "marking_incomplete", "alerts.md#walpostmarkingstalled";

    // Kafka.
    /// A broker is down, has closed the connection, or has timed out.
    KafkaUnreachable = "kafka_unreachable", "troubleshooting.md#kafka-errors";
    /// Kafka rejects the credentials or the SASL mechanism.
    KafkaAuthenticationFailed = "kafka_authentication_failed", "kafka.md#sasl-and-tls";
    /// The TLS handshake with Kafka has failed.
    KafkaTlsFailed = "kafka_tls_failed", "kafka.md#sasl-and-tls";
    /// The principal lacks an ACL.
    KafkaAclMissing = "kafka_acl_missing", "kafka.md#acls";
    /// Kafka enforces a quota or a policy.
    KafkaThrottled = "kafka_throttled", "kafka-reference.md#quotas-of-managed-services";
    /// A replication factor asks for more brokers than are registered.
    KafkaTooFewBrokers = "kafka_too_few_brokers", "kafka.md#topics-and-replication-factor";
    /// A partition has no leader, or too few in-sync replicas.
    KafkaPartitionUnavailable = "kafka_partition_unavailable", "troubleshooting.md#kafka-errors";
    /// The broker keeps closing the connection on a large request.
    KafkaRequestTooLarge = "kafka_request_too_large", "kafka.md#large-records";
    /// A read waits for another producer's open transaction.
    KafkaTransactionOpen = "kafka_transaction_open", "kafka-reference.md#transactions";
    /// The Kafka client has reported an error that has no code of its own.
    KafkaError = "kafka_error", "troubleshooting.md#kafka-errors";
    /// A topic of change events has gained partitions, or the partitioner has changed.
    PartitioningChanged = "partitioning_changed", "change-events-tables.md#partitions-of-a-topic";
    /// A topic does not exist.
    TopicMissing = "topic_missing", "kafka.md#topics-and-replication-factor";
    /// Kafka rejects the settings of a new topic.
    TopicCreationRejected = "topic_creation_rejected", "kafka.md#topics-and-replication-factor";
    /// A topic of walpost has the wrong `cleanup.policy` or number of partitions.
    TopicMisconfigured = "topic_misconfigured", "troubleshooting.md#kafka-errors";
    /// The settings of a topic cannot be read, usually for lack of `DescribeConfigs`.
    TopicSettingsUnknown = "topic_settings_unknown", "kafka-reference.md#acls-by-feature";
    /// The transaction has timed out, or another process has the same transactional id.
    ProducerFenced = "producer_fenced", "exactly-once.md";
    /// Kafka has not acknowledged records in time.
    DeliveryStalled = "delivery_stalled", "troubleshooting.md#kafka-errors";
    /// A record was acknowledged without an offset, and is sent again.
    DeliveryUnconfirmed = "delivery_unconfirmed", "troubleshooting.md#kafka-errors";
    /// Records may be out of order, usually because their topic was recreated.
    RecordsOutOfOrder = "records_out_of_order", "kafka-reference.md#a-recreated-topic";

    // The schema registry.
    /// The schema registry is down or overloaded, or has timed out.
    RegistryUnreachable = "registry_unreachable", "troubleshooting.md#schema-registry-errors";
    /// The schema registry rejects the credentials, or denies permission.
    RegistryAccessDenied = "registry_access_denied", "troubleshooting.md#schema-registry-errors";
    /// The schema registry has returned an unexpected response.
    RegistryError = "registry_error", "troubleshooting.md#schema-registry-errors";
    /// The subject or version is not registered.
    SchemaMissing = "schema_missing", "avro.md#schemas";
    /// A schema has data contract rules, or an id that the framing cannot hold.
    SchemaUnsupported = "schema_unsupported", "avro.md#errors-and-limits";
    /// A schema id named another schema before.
    SchemaIdReused = "schema_id_reused", "known-limits.md#a-schema-registry-that-loses-its-data";
    /// Values are left out or rounded, because the registered schema cannot hold them.
    SchemaLacksFields = "schema_lacks_fields", "avro.md#writing-with-a-registered-schema";

    // Recovery and verification.
    /// A recovery has closed a gap; the field `cause` names its origin.
    RecoveryCompleted = "recovery_completed", "recovery-reference.md#causes-of-a-gap";
    /// A recovery cannot prove that its result would be complete and in order.
    RecoveryRejected = "recovery_rejected", "troubleshooting.md#gaps-exit-code-3";
    /// A recovery continues although rows may be missing from it.
    RecoveryMayBeIncomplete = "recovery_may_be_incomplete", "recovery-internals.md#evidence-that-no-row-was-deleted";
    /// The order of recovered events is not guaranteed.
    RecoveryOrderUnknown = "recovery_order_unknown", "recovery-reference.md#order-of-recovered-events";
    /// The open transactions cannot be read, so a recovery would read more rows.
    HorizonStalled = "horizon_stalled", "recovery-internals.md#what-the-offset-stores";
    /// Kafka has events whose rows a failover or a restore has removed.
    CommitsLost = "commits_lost", "failover.md#lost-commits";
    /// The records lack an event id, or a row does not determine its topic.
    RowsNotComparable = "rows_not_comparable", "recovery-reference.md#requirements";
    /// Background verification could not run.
    VerificationFailed = "verification_failed", "alerts.md#walpostverificationfails";
    /// Verification has found events that Kafka lacks.
    EventsMissing = "events_missing", "alerts.md#walposteventsmissing";
    /// Kafka may lack existing rows: the slot had no offset, or a snapshot was abandoned.
    ExistingRowsUnverified = "existing_rows_unverified", "offsets-reference.md#a-slot-without-an-offset";
    /// A repair could not publish every missing event.
    RepairFailed = "repair_failed", "recovery-reference.md#repair";

    // Sinks and reconciliation.
    /// Kafka has deleted records before the sink applied them, or a topic was deleted and created again.
    SinkRecordsDeleted = "sink_records_deleted", "sink-reference.md#where-a-sink-resumes";
    /// The sink cannot tell where to resume.
    SinkPositionAmbiguous = "sink_position_ambiguous", "sink-offsets.md#set-offsets";
    /// A topic of the sink has gained partitions, and its backlog is merged or needs one task.
    SinkPartitionsAdded = "sink_partitions_added", "sink-reference.md#where-a-sink-resumes";
    /// The sink's database is being restored, or has lost its latest commits.
    SinkDatabaseRestored = "sink_database_restored", "sink-offsets.md#offsets-and-restores";
    /// The inbox has no offsets of a sink that has run before.
    SinkOffsetsMissing = "sink_offsets_missing", "sink-offsets.md#offsets-and-restores";
    /// A new sink may have the statement, topics and inbox of a sink with another name.
    SinkPossiblyRenamed = "sink_possibly_renamed", "sink-offsets.md#rename-a-sink";
    /// A topic of the sink was recreated, truncated or replaced by a copy.
    SinkTopicReplaced = "sink_topic_replaced", "sink-reference.md#mirrors-and-truncated-logs";
    /// The records lack the header with the id or the version that the sink expects.
    SinkRecordsMismatch = "sink_records_mismatch", "sink-reference.md#warnings";
    /// The inbox has ids from another header than `apply.id.header`.
    SinkIdHeaderChanged = "sink_id_header_changed", "sink-reference.md#event-ids";
    /// A crash of Postgres would empty a table of the sink.
    SinkTableUnlogged = "sink_table_unlogged", "sink-reference.md#warnings";
    /// The topics may not have every event that a reset should apply again.
    SinkResetIncomplete = "sink_reset_incomplete", "sink-offsets.md#rebuild-a-read-model";
    /// Another sink or process uses the same consumer group or instance id.
    ConsumerGroupConflict = "consumer_group_conflict", "sink-offsets.md#rename-a-sink";
    /// A batch took longer than `max.poll.interval.ms`.
    ConsumerPollIntervalExceeded = "consumer_poll_interval_exceeded", "troubleshooting.md#sink-errors";
    /// A rebalance has timed out, and the sink rejoins its consumer group.
    ConsumerRebalanceTimedOut = "consumer_rebalance_timed_out", "troubleshooting.md#sink-errors";
    /// The consumer group's offsets cannot be committed, so its lag is wrong.
    ConsumerCommitFailed = "consumer_commit_failed", "troubleshooting.md#sink-errors";
    /// Old rows cannot be deleted from the inbox.
    InboxCleanupFailed = "inbox_cleanup_failed", "inbox.md#retention";
    /// `apply.inbox.keep.ms` is shorter than the retention of a topic.
    InboxRetentionTooShort = "inbox_retention_too_short", "troubleshooting.md#sink-errors";
    /// A reconciliation cannot find the offsets of the sink's consumer group.
    ReconcileGroupUnknown = "reconcile_group_unknown", "sink-reference.md#requirements-of-reconcile";
    /// A reconciliation cannot tell missing events from deleted ones.
    ReconcileCutoffUnknown = "reconcile_cutoff_unknown", "sink-reference.md#reconcile-after-outbox-cleanup";
    /// A repair statement was rejected, or has changed no row.
    ReconcileRepairFailed = "reconcile_repair_failed", "reconcile.md#repairs";

    // Problems that only the status reports.
    /// Another worker, or the status topic, reports a problem without a known code.
    CauseUnknown = "cause_unknown", "troubleshooting.md";
    /// The connector's worker does not report its status, or reports one that this version cannot read.
    StatusUnavailable = "status_unavailable", "high-availability.md#cluster-mode";
    /// The connector is starting.
    ConnectorStarting = "connector_starting", "rest-api.md#when-a-task-is-running";
    /// The connector is stopping.
    ConnectorStopping = "connector_stopping", "cli.md#signals";
    /// An operator has paused or stopped the connector.
    ConnectorPaused = "connector_paused", "rest-api.md";
    /// The connector fails the readiness check, for a cause that has no code of its own.
    ConnectorNotReady = "connector_not_ready", "metrics.md#readiness";
    /// The connector's thread fails the liveness check.
    ConnectorUnresponsive = "connector_unresponsive", "monitoring.md#health-probes";
    /// The cluster has a connector that walpost does not run.
    ConnectorUnsupported = "connector_unsupported", "migrating-from-debezium.md#the-whole-cluster";
    /// The connector waits for Postgres, without an error so far.
    PostgresAwaited = "postgres_awaited", "troubleshooting.md#postgres-errors";
    /// The connector waits for Kafka, without an error so far.
    KafkaAwaited = "kafka_awaited", "troubleshooting.md#kafka-errors";
    /// A topic has not been found yet.
    TopicAwaited = "topic_awaited", "kafka.md#topics-and-replication-factor";
    /// The connector waits for its offsets file.
    OffsetAwaited = "offset_awaited", "metrics.md#readiness";
    /// Postgres is decoding retained WAL to check the stored offset.
    OffsetCheckSlow = "offset_check_slow", "troubleshooting.md#a-restart-is-slow";
    /// The lag exceeds a minute.
    EventsLate = "events_late", "alerts.md#walpostlate";
    /// librdkafka has been the limit for some minutes, and the batching transport would do better.
    TransportAdvised = "transport_advised", "kafka-reference.md#when-walpost-advises-it";
    /// An incident may have lost outbox events, and no comparison has cleared it.
    EventsMayBeMissing = "events_may_be_missing", "alerts.md#walposteventsmaybemissing";
    /// Change events may be missing after a gap or a skipped row.
    TopicsMayDiffer = "topics_may_differ", "verification.md#after-a-lost-slot";
    /// An incremental snapshot is waiting.
    IncrementalSnapshotWaiting = "incremental_snapshot_waiting", "incremental-snapshots.md#progress";
    /// The number of pending dead-letter records is unknown.
    DeadLettersUncounted = "dead_letters_uncounted", "alerts.md#walpostdeadletters";
    /// A sink applies no records, without an error so far.
    SinkStalled = "sink_stalled", "alerts.md#walpostsinkstands";
    /// A record violates a foreign key, and waits for its parent.
    SinkParentAwaited = "sink_parent_awaited", "sink-reference.md#foreign-keys-and-stalls";
    /// An event waits for an earlier version of its aggregate.
    SinkVersionAwaited = "sink_version_awaited", "alerts.md#walposteventwaits";
    /// The last reconciliation has found differences.
    ReconcileFoundDifferences = "reconcile_found_differences", "alerts.md#walpostdifferent";
}
