//! The table of log codes. Operators alert on the names, so a name is never changed or removed.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The section of the manual that helps: the entry's guide, or else its own heading.
macro_rules! section {
    ($name:literal, $guide:literal) => {
        $guide
    };
    ($name:literal) => {
        concat!("log-codes.md#", $name)
    };
}

/// Each group has its heading in `docs/log-codes.md`. Each entry has one line of meaning, its name, and its remedy in
/// Markdown. If a guide has the procedure, `see` and that section precede the remedy.
macro_rules! log_codes {
    ($($group:literal {
        $(#[doc = $meaning:literal] $variant:ident = $name:literal, $(see $guide:literal,)? $remedy:literal;)+
    })+) => {
        /// The cause of a warning, an error or a problem in the status.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum LogCode {
            $($(#[doc = $meaning] $variant,)+)+
        }

        impl LogCode {
            /// In the order of the variants.
            pub(crate) const NAMES: &[&str] = &[$($($name,)+)+];
            const SECTIONS: &[&str] = &[$($(section!($name $(, $guide)?),)+)+];
            const ALL: &[LogCode] = &[$($(LogCode::$variant,)+)+];
        }

        #[cfg(test)]
        pub(super) const TABLE: &[Entry] = &[$($(Entry {
            group: $group,
            code: LogCode::$variant,
            meaning: $meaning,
            section: section!($name $(, $guide)?),
            remedy: $remedy,
        },)+)+];
    };
}

/// What the manual says about a code.
#[cfg(test)]
pub(super) struct Entry {
    pub(super) group: &'static str,
    pub(super) code: LogCode,
    pub(super) meaning: &'static str,
    pub(super) section: &'static str,
    pub(super) remedy: &'static str,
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
    "General errors and the process" {
        /// An operation has failed for a temporary cause that has no code of its own.
        TransientError = "transient_error",
            "walpost retries by itself. If the error lasts, fix the cause that it names.";
        /// The configuration is invalid, or does not fit the servers.
        ConfigInvalid = "config_invalid",
            "Correct the named [property](configuration.md), and run `walpost check`. A placeholder's variable or file \
             must be available to the process.";
        /// An event cannot be published or applied.
        PoisonEvent = "poison_event", see "troubleshooting.md#poison-events-exit-code-4",
            "Fix the cause, and restart the connector. If you skip the event instead, it is not delivered.";
        /// Events may be missing, for a cause that has no code of its own.
        GapDetected = "gap_detected", see "troubleshooting.md#gaps-exit-code-3",
            "Take the printed steps in order.";
        /// walpost has a bug, or lacks a resource of the operating system.
        InternalError = "internal_error",
            "Check the limits on memory, threads and open files. If they suffice, [report a \
             bug](contributing.md#report-a-bug).";
        /// A thread has panicked, which is a bug.
        Panic = "panic",
            "[Report it](contributing.md#report-a-bug) with the log.";
        /// A library has logged a warning or an error of its own.
        LibraryMessage = "library_message",
            "Act only if a warning with another code follows.";
        /// Log lines were dropped, because stderr was blocked or failed.
        LogLinesDropped = "log_lines_dropped",
            "Check the program that reads the log.";
        /// A setting is probably a mistake, but does not prevent a start.
        ConfigWarning = "config_warning",
            "Correct the setting, unless you intend it.";
        /// A file no longer has the properties that the process read at its start.
        ConfigEdited = "config_edited", see "routine-changes.md#change-a-setting",
            "Restart the process to apply the edit.";
        /// A check could not run, and walpost continues without its result.
        CheckNotRun = "check_not_run",
            "If the warning recurs, fix the cause that it names.";
        /// A connector has stopped before its last events were confirmed, and will redeliver them.
        ShutdownIncomplete = "shutdown_incomplete",
            "No event is lost. If it recurs, find out why Kafka or Postgres was slow.";
        /// The REST API cannot use its address, its certificate or its users file.
        ListenerFailed = "listener_failed", see "security.md#rest-api-access",
            "Correct `listeners`, or the file that the message names.";
        /// The socket of the service manager cannot be reached.
        SystemdUnreachable = "systemd_unreachable", see "install.md#run-under-systemd",
            "Check `NOTIFY_SOCKET` in the environment of the service.";
        /// Spans cannot be sent to the OpenTelemetry collector.
        TraceExportFailed = "trace_export_failed",
            "Check the collector and its address. Events are still delivered.";
        /// Kafka Connect workers run in the same cluster.
        ConnectWorkersPresent = "connect_workers_present", see "migrating-from-debezium.md#the-whole-cluster",
            "Stop those workers when you want walpost to take over their connectors.";
        /// Kafka has lost the config topic of a running worker.
        ConfigLost = "config_lost",
            "Save the output of `GET /connectors?expand=info` from a client with write access. Then restart every \
             worker, and register the connectors again.";
        /// A record of the offsets, config or status topic cannot be read, and is skipped.
        StorageRecordInvalid = "storage_record_invalid",
            "Find out which other program writes to that topic.";
    }

    "Credentials" {
        /// Credentials or a token cannot be obtained or renewed.
        CredentialsUnavailable = "credentials_unavailable",
            "Check the files, the OAuth endpoint or the AWS role that the message names.";
        /// A remote config provider is unavailable.
        ConfigProviderUnavailable = "config_provider_unavailable", see "security.md#config-providers",
            "Check the route to the Kubernetes API or to AWS.";
        /// A key store, trust store or certificate file cannot be used.
        KeyStoreInvalid = "key_store_invalid", see "security.md#key-stores-and-trust-stores",
            "Correct the file or its password. A PKCS#12 trust store needs its password too.";
        /// The TLS handshake with a schema registry or another HTTP server has failed.
        HttpsHandshakeFailed = "https_handshake_failed", see "security.md#key-stores-and-trust-stores",
            "Trust the server's CA certificate, and check its hostname.";
    }

    "Postgres" {
        /// Postgres is down or restarting, has closed the connection, or has timed out.
        PostgresUnreachable = "postgres_unreachable",
            "walpost retries, and loses nothing. Check the server, its load, the network, `database.hostname` and \
             `database.port`.";
        /// Postgres rejects the credentials, or its authentication method is not accepted.
        PostgresAuthenticationFailed = "postgres_authentication_failed", see "postgres.md#tls-and-authentication",
            "Correct the credentials, and check that `pg_hba.conf` has an entry for the database, role and TLS mode. \
             A proxy that terminates TLS prevents channel binding.";
        /// The TLS handshake with Postgres has failed.
        PostgresTlsFailed = "postgres_tls_failed",
            "Check `database.sslrootcert`, and that the server's certificate names `database.hostname`.";
        /// The connection to Postgres is unencrypted, because TLS has failed.
        PostgresTlsFallback = "postgres_tls_fallback", see "postgres.md#tls-and-authentication",
            "Let the server and `pg_hba.conf` accept TLS, or set `database.sslmode=disable` if you intend plain \
             text.";
        /// Postgres, or a connection pooler in front of it, does not support the connection.
        PostgresConnectionRejected = "postgres_connection_rejected",
            "Connect to Postgres itself instead of the pooler.";
        /// Postgres has no free connection or WAL sender.
        PostgresTooManyConnections = "postgres_too_many_connections", see "sizing.md",
            "Raise `max_connections`, `max_wal_senders`, or the connection limit that the error names.";
        /// The role lacks a privilege.
        PostgresPrivilegeMissing = "postgres_privilege_missing", see "postgres.md#privileges",
            "Grant the privilege that the message names.";
        /// A statement names a table, column, schema or function that does not exist.
        PostgresObjectMissing = "postgres_object_missing",
            "Create the object, or correct its name or the `search_path`. A new sink needs `walpost sql inbox`. An \
             existing sink needs its old inbox.";
        /// The server is a standby or read-only, or is not the expected one.
        PostgresWrongServer = "postgres_wrong_server", see "high-availability.md#find-the-new-primary",
            "Name the primary in `database.hostname`, and not a load balancer.";
        /// Postgres has returned an error that has no code of its own.
        PostgresError = "postgres_error",
            "Look up the SQLSTATE, and read the server's log.";
        /// The database does not exist.
        DatabaseMissing = "database_missing",
            "Create the database, or correct its name in the connector file.";
        /// The server's `wal_level` does not allow logical decoding.
        WalLevelInsufficient = "wal_level_insufficient", see "postgres.md#server-settings",
            "Set `wal_level = logical`, and restart Postgres.";
        /// Row-level security may hide rows from the role.
        RowSecurityHidesRows = "row_security_hides_rows",
            "Give the role `BYPASSRLS`, or [a policy that shows it every \
             row](postgres.md#row-level-security).";
        /// Postgres cannot send a row, because a value is too large or invalid UTF-8.
        RowUnreadable = "row_unreadable",
            "The printed command skips the rest of the transaction, and loses its events. During a snapshot, fix or \
             delete the row instead.";
        /// A read by walpost holds a lock that another session waits for.
        SessionBlocked = "session_blocked",
            "Inserts can queue behind the waiting session. Cancel its statement and repeat it later, or stop the \
             connector meanwhile.";
        /// Postgres can take walpost for a synchronous standby.
        SynchronousStandbyMatched = "synchronous_standby_matched",
            "Commits can then wait for Kafka, and succeed although no replica has them. In \
             `synchronous_standby_names`, name your replicas instead of `*`, and reload Postgres.";
        /// Changes or a commit wait for a replica of Postgres.
        ReplicaAwaited = "replica_awaited",
            "Start the replica, and the stream continues by itself. If you remove its slot from \
             `synchronized_standby_slots` instead, a failover to it is unsafe.";
    }

    "The slot and the stored offset" {
        /// The replication slot does not exist.
        SlotMissing = "slot_missing", see "troubleshooting.md#gaps-exit-code-3",
            "The slot was dropped, or lost in a failover. [Recover](recovery.md) the events.";
        /// Postgres has invalidated the replication slot.
        SlotInvalidated = "slot_invalidated", see "troubleshooting.md#gaps-exit-code-3",
            "[Recover](recovery.md) the events. If the slot retained too much WAL, raise `max_slot_wal_keep_size`.";
        /// The slot was confirmed past the stored offset.
        SlotAhead = "slot_ahead", see "troubleshooting.md#gaps-exit-code-3",
            "The slot was recreated or read by another client, or the offset is an old copy. Stop any other client, \
             and [recover](recovery.md) the events.";
        /// walpost has dropped the slot, because it retained too much WAL.
        SlotDropped = "slot_dropped", see "postgres.md#when-walpost-drops-its-slot",
            "Fix what stalled the connector. Delete no outbox rows until their events are [recovered](recovery.md).";
        /// The slot retains too much WAL, and could not be dropped.
        SlotDropFailed = "slot_drop_failed", see "postgres.md#when-walpost-drops-its-slot",
            "Restore delivery, or fix the named cause, before the disk is full.";
        /// The slot is dropped at shutdown, because of `slot.drop.on.stop`.
        SlotDropOnStop = "slot_drop_on_stop",
            "Remove that property outside tests. Events written until the next start are lost.";
        /// Postgres is about to invalidate the slot.
        SlotAtRisk = "slot_at_risk",
            "Restore delivery, or raise `max_slot_wal_keep_size` and reload Postgres. If `wal_status` is already \
             `lost`, [recover](recovery.md) the events.";
        /// The slot retains more WAL than a warning threshold.
        SlotRetainsWal = "slot_retains_wal", see "wal-retention.md",
            "Restore delivery, or end the transaction that keeps the slot from advancing.";
        /// The slot of a deleted or stopped connector remains, and retains WAL.
        SlotOrphaned = "slot_orphaned", see "wal-retention.md",
            "Unless a connector will resume from the slot, drop it, which loses its undelivered events.";
        /// The slot is advanced to the stored offset, as `offset.mismatch.strategy` asks.
        SlotAdvanced = "slot_advanced",
            "No action is needed if you intend that setting.";
        /// Another process holds the slot, or may have taken it.
        SlotInUse = "slot_in_use", see "high-availability.md#standby-processes",
            "That is normal for a standby. If a command needs the slot, stop the connector and its standbys.";
        /// Postgres has closed the replication connection during a long conversion, or a pause of the process.
        SlotTimedOut = "slot_timed_out",
            "walpost reconnects. If it recurs, raise `slot.wal.sender.timeout.ms`.";
        /// Another connector uses the same slot.
        SlotShared = "slot_shared",
            "Give each connector its own `slot.name` and `publication.name`. After a rename, run `walpost offsets \
             adopt --from OLD_NAME`.";
        /// A standby cannot verify that the slot's holder is the same connector.
        SlotHolderUnknown = "slot_holder_unknown",
            "That is expected during a takeover or an upgrade. A different connector needs its own `slot.name`, or \
             events are lost.";
        /// The existing slot does not suit the connector, for example because of its output plugin.
        SlotUnsuitable = "slot_unsuitable",
            "Take the printed steps, or choose another `slot.name`. A new slot lacks the old slot's pending events.";
        /// All replication slots of the server are in use.
        SlotLimitReached = "slot_limit_reached",
            "Raise `max_replication_slots` and restart Postgres, or drop an unused slot, which loses its events.";
        /// Slot creation waits for open transactions.
        SlotCreationBlocked = "slot_creation_blocked", see "troubleshooting.md#the-first-start-hangs",
            "Wait for the transaction that the log names, or end it.";
        /// The slot was created without `slot.failover`, and will not survive a failover.
        SlotLacksFailover = "slot_lacks_failover", see "failover.md#postgres-17-and-later",
            "Stop the connector, and run the printed statement.";
        /// A temporary slot spills a large transaction to the server's disk.
        SlotSpills = "slot_spills", see "cli.md#impact-of-shadow",
            "If disk space is short, stop the command.";
        /// A large transaction cannot be spilled to a temporary file, because its directory is full or not writable.
        TransactionSpillFailed = "transaction_spill_failed",
            "Make the directory writable and free some space, or change `TMPDIR`. Then restart walpost.";
        /// A standby for change events runs without exactly-once delivery.
        StandbyUnfenced = "standby_unfenced",
            "Set `exactly.once.source.support=enabled`, so that a frozen process cannot overwrite newer events after \
             a takeover.";
        /// The server lacks WAL before the stored offset, after a restore or a failover.
        OffsetAheadOfServer = "offset_ahead_of_server", see "failover.md#lost-commits",
            "Verify that this is the intended server, and take the printed steps.";
        /// The stored offset belongs to another cluster, database or slot.
        OffsetForeign = "offset_foreign", see "troubleshooting.md#gaps-exit-code-3",
            "Correct `slot.name`, the database or the server in the file. After an intended [upgrade or \
             move](upgrade-postgres.md), take the printed steps.";
        /// The stored offset is damaged, or has an unknown format.
        OffsetInvalid = "offset_invalid",
            "Restore the offset from a backup. Otherwise, check that your masks and filters cover the current names, \
             and take the printed steps.";
        /// The record with the offset's tables is approaching Kafka's size limit.
        OffsetLarge = "offset_large",
            "Raise the offsets topic's `max.message.bytes` and restart the connector, or divide the tables among \
             connectors.";
        /// The stored offset has disappeared while the connector was running.
        OffsetLost = "offset_lost",
            "If Kafka has lost records too, start once with `snapshot.mode=always`, which publishes every row again. \
             Otherwise, run `walpost verify --dismiss`.";
        /// An outbox's slot has no stored offset, and Kafka may lack rows from before the slot.
        OffsetMissing = "offset_missing",
            "In a takeover, the connector's name, `topic.prefix` and `offset.storage.topic` must equal Debezium's. If \
             the offset no longer exists, take the printed step.";
        /// The offsets file cannot be used, or the offsets topic rejects the record.
        OffsetStoreFailed = "offset_store_failed",
            "Give the file a writable directory. The topic needs `cleanup.policy=compact`, and a `max.message.bytes` \
             that fits the record.";
        /// An offset is set or reset so that events may be skipped.
        OffsetChangeSkipsEvents = "offset_change_skips_events",
            "With an outbox, run `walpost recover` before you start the connector. With change events, [repair the \
             topics](verification.md#repair) once it streams.";
        /// The stored offset was written in another mode, or with other converters.
        RecordFormatWouldChange = "record_format_would_change",
            "Restore the earlier `change.events`, transforms or converters, or [change the \
             mode](debezium-compatibility.md#changing-the-mode) on purpose.";
    }

    "Tables and the publication" {
        /// The publication does not exist, or did not when changes were written.
        PublicationMissing = "publication_missing", see "troubleshooting.md#gaps-exit-code-3",
            "Correct `publication.name`, or create the publication. If it was dropped, [recover](recovery.md) the \
             events.";
        /// The publication does not fit the configuration, or makes Postgres reject a table's updates.
        PublicationMismatch = "publication_mismatch",
            "Take the printed steps, or correct the connector file.";
        /// No table that can be published matches `table.include.list`.
        TableMissing = "table_missing", see "outbox.md#a-table-that-is-created-later",
            "Run the application's migrations, or correct the list, which holds regular expressions for \
             `schema.table`.";
        /// A table's changes are not delivered, because of the publication or the table.
        TableNotPublished = "table_not_published",
            "Remove the cause that the message names, and run `walpost verify --all --repair`. A repaired outbox event \
             can follow later events of its key.";
        /// A table was in use before it was published, so earlier rows may be missing.
        TablePublishedLate = "table_published_late",
            "Take the printed steps. They publish the rows that still exist, possibly out of order.";
        /// An awaited table had rows before its slot existed. A snapshot delivers those that remain.
        TableUsedDuringWait = "table_used_during_wait", see "outbox.md#a-table-that-is-created-later",
            "If the application has deleted events meanwhile, write them again.";
        /// No router takes the rows of a table, so they are dropped.
        TableNotRouted = "table_not_routed", see "routing.md",
            "Correct the router's predicate, which must match the whole topic name, and \
             [resend](outbox.md#resend-events) the events.";
        /// A table was renamed, and `table.include.list` does not match its new name.
        TableRenamed = "table_renamed", see "table-changes.md#rename-or-move-the-table",
            "Put the new name into the list. Until then, the table gets no change events.";
        /// A mask or filter no longer applies, so a table is left out or its hidden values are published.
        TableWithheld = "table_withheld", see "hide-columns.md#a-mask-or-filter-no-longer-applies",
            "Hide the values again, or leave the table out.";
        /// The change events of two tables would go to the same topic.
        TablesShareTopic = "tables_share_topic",
            "Publish one of them with another connector and `topic.prefix`.";
        /// A table with waiting changes may have been a partition of another.
        TablePartitionUnknown = "table_partition_unknown",
            "If it was a partition of a selected table and its changes were skipped, write its rows again. Then run \
             `walpost verify --dismiss`.";
        /// Postgres may not send the changes of an attached partition.
        TablePartitionUnsent = "table_partition_unsent",
            "Restart the connector once it has caught up, and then run `walpost verify --repair`.";
        /// A topic may differ from its table, as after a truncate or a migration.
        RowsChangedWithoutEvents = "rows_changed_without_events", see "table-changes.md#changes-without-events",
            "[Hide](hide-columns.md) new secret columns, and run the printed repair. It publishes new columns, and \
             deletes removed rows. To keep the topic as it is, run `walpost verify --dismiss --table TABLE` instead.";
        /// Outbox rows may have been deleted before their table was published.
        RowsDeletedBeforePublication = "rows_deleted_before_publication", see "outbox.md#a-table-that-is-created-later",
            "Write those events again, and then run `walpost verify --dismiss`.";
        /// An entry of a property matches no schema, table or column.
        NameUnmatched = "name_unmatched",
            "Correct the entry. If it hides a former or future name, repeat it in `column.rule.absent.list`.";
        /// `skip.messages.without.change` has no effect on a table.
        ReplicaIdentityNotFull = "replica_identity_not_full",
            "Remove the property, or set `REPLICA IDENTITY FULL` [where that is safe](cli.md#replica-identity).";
        /// A column that the configuration names is absent or unusable.
        ColumnMissing = "column_missing", see "table-changes.md#rename-or-drop-a-column",
            "Name an existing column, and include it in the publication and the column lists. A payload column must \
             not be a large object.";
        /// A column is left out of the records, because of its type or because it is generated.
        ColumnOmitted = "column_omitted", see "missing-event.md#a-column-is-missing",
            "To end the warning, name the column in `column.exclude.list`.";
        /// The connector stops before publishing a column of an unknown type that earlier records lacked.
        ColumnUnseen = "column_unseen", see "missing-event.md#a-column-is-missing",
            "Set `include.unknown.datatypes` to `true` to publish such columns, or to `false` to leave them out.";
        /// The connector stops before publishing a hidden value.
        ColumnRuleMismatch = "column_rule_mismatch", see "hide-columns.md#stop-before-a-hidden-value",
            "Correct the rule. If you accept the column instead, its values are published.";
        /// A column or a new table is left out until the connector file hides or accepts it.
        ColumnUndecided = "column_undecided",
            "[Hide it](hide-columns.md), or publish it with `column.rule.mismatch.accept.list`. Then restart walpost.";
        /// A column is published although a rule means to hide it.
        ColumnExposed = "column_exposed", see "hide-columns.md#a-rule-does-not-hide-its-column",
            "Correct the rule, and restart walpost. Published records keep their values.";
        /// The key of change events would lack a column.
        KeyIncomplete = "key_incomplete",
            "Publish every column of the key, or choose another key with `message.key.columns`.";
        /// The keys of a table's change events may differ from its earlier ones.
        KeyChanged = "key_changed", see "table-changes.md#change-a-primary-key",
            "Run `walpost verify`, and follow its advice on records with the old key.";
        /// A table's key is deferrable, allows NULL or is outside its replica identity.
        KeyUnreliable = "key_unreliable",
            "A change event could replace or delete the wrong row. Take the printed steps, or choose another key \
             with `message.key.columns`.";
        /// A table's definition or a setting can give consumers other records than they expect.
        RecordsAtRisk = "records_at_risk",
            "Follow the message's advice, unless your consumers accept the effect.";
    }

    "Snapshots" {
        /// A snapshot starts although a slot exists, or because the last one did not finish.
        SnapshotRepeated = "snapshot_repeated", see "routing.md#snapshots",
            "Consumers may get duplicates. If deletes may be missing, run `walpost verify --repair` afterwards.";
        /// A snapshot does not fit into one Kafka transaction.
        SnapshotCommittedInParts = "snapshot_committed_in_parts", see "kafka.md#remaining-duplicates",
            "If an interruption must not cause duplicates, raise `transaction.max.records` and \
             `producer.override.transaction.timeout.ms`.";
        /// Postgres cannot sort an outbox, so its snapshot is not in order.
        SnapshotUnsorted = "snapshot_unsorted",
            "No row is lost. If consumers need the order, raise `temp_file_limit` or free disk space, and repeat the \
             snapshot.";
        /// A table was rewritten, altered or dropped during a snapshot.
        SnapshotTableChanged = "snapshot_table_changed",
            "walpost reads the table again, or leaves it out. If it was left out, check its masks and filters before \
             you take an [incremental snapshot](incremental-snapshots.md).";
        /// An incremental snapshot has failed, so rows may be missing from Kafka.
        IncrementalSnapshotFailed = "incremental_snapshot_failed", see "incremental-snapshots.md#progress",
            "Fix the cause, and start the snapshot again. To do without its rows, stop it.";
        /// A signal is invalid, or names a table that gets no snapshot.
        SignalIgnored = "signal_ignored", see "incremental-snapshots.md#the-signal-table",
            "Send a corrected signal.";
    }

    "Events" {
        /// A poison event is skipped, because of `errors.tolerance=all`.
        EventDropped = "event_dropped",
            "Fix the cause. Then [repair](verification.md#repair) a topic of change events, or \
             [resend](outbox.md#resend-events) an outbox event, which can overwrite newer state.";
        /// A poison event goes to the dead-letter topic.
        EventDeadLettered = "event_dead_lettered", see "dead-letter-queue.md#list-replay-and-discard",
            "Run `walpost dlq list`, fix the cause, and replay the record. Unless its key is blocked, that can \
             overwrite newer state.";
        /// Events are so old that Kafka may delete them before they are consumed.
        EventsNearRetention = "events_near_retention",
            "Raise the topic's `retention.ms`, or set its `message.timestamp.type=LogAppendTime`.";
        /// An update of an outbox row is not published.
        OutboxRowUpdated = "outbox_row_updated",
            "Let the application insert a new row for each event.";
        /// A value is published as null, or a timestamp is replaced.
        ValueReplaced = "value_replaced",
            "Choose a handling mode that can hold the value, such as `decimal.handling.mode=string`. For a TOAST \
             value, run `walpost check`.";
        /// An update omits an unchanged TOAST value that cannot be read from the table, or whose type has no placeholder.
        ToastValueOmitted = "toast_value_omitted",
            "Take the printed steps. If the row no longer exists, take the value from an earlier record or a backup.";
        /// JSON expansion has dropped or altered a value.
        JsonExpansionLossy = "json_expansion_lossy", see "routing.md#json-expansion",
            "Use a converter without schemas, or turn the expansion off. Both change the record format.";
        /// An earlier version has published a tombstone for an event that lacks the member of its computed payload.
        PayloadMemberMissing = "payload_member_missing",
            "Correct the template or the application, and publish such events again. Then restart the connector.";
        /// A member of the headers column is dropped, because the header exists already.
        HeaderConflict = "header_conflict", see "routing.md#headers-from-a-json-column",
            "Rename the member or the other header.";
        /// Kafka has deleted pending dead-letter records.
        DeadLettersLost = "dead_letters_lost",
            "Keep `retention.ms=-1` on the topic. [Resend the events](dead-letter-queue.md#lost-records), which can \
             overwrite newer state.";
        /// The retention of a dead-letter topic may delete pending records.
        DeadLettersMayExpire = "dead_letters_may_expire",
            "Set `retention.ms=-1` and `retention.bytes=-1` on the topic.";
        /// Dead-letter records block more aggregates or events than allowed.
        DeadLetterLimitReached = "dead_letter_limit_reached", see "dead-letter-queue.md#ordering-by-aggregate",
            "Replay them, or discard those that no consumer needs.";
        /// A replayed event is already marked as sent, so Kafka may have it twice.
        ReplayMayDuplicate = "replay_may_duplicate",
            "No action is needed if consumers ignore duplicates.";
        /// Delivered rows are not marked as sent.
        MarkingIncomplete = "marking_incomplete",
            "Cleanup keeps those rows, and a polling relay would send them again. Run `walpost check`, and look for a \
             transaction that locks outbox rows.";
    }

    "Kafka" {
        /// A broker is down, has closed the connection, or has timed out.
        KafkaUnreachable = "kafka_unreachable", see "troubleshooting.md#kafka-is-unreachable",
            "Check the brokers, their `advertised.listeners` and the network. Delivery resumes by itself.";
        /// Kafka rejects the credentials or the SASL mechanism.
        KafkaAuthenticationFailed = "kafka_authentication_failed", see "kafka.md#sasl-and-tls",
            "Correct `sasl.mechanism` and `sasl.jaas.config`, or the client certificate.";
        /// The TLS handshake with Kafka has failed.
        KafkaTlsFailed = "kafka_tls_failed", see "kafka.md#sasl-and-tls",
            "Check `security.protocol`, trust the broker's CA certificate, and check its hostname.";
        /// The principal lacks an ACL.
        KafkaAclMissing = "kafka_acl_missing", see "kafka.md#acls",
            "Grant the ACL that the message names.";
        /// Kafka enforces a quota or a policy.
        KafkaThrottled = "kafka_throttled",
            "Check the cluster's quotas and policies, such as a limit on partitions.";
        /// A replication factor asks for more brokers than are registered.
        KafkaTooFewBrokers = "kafka_too_few_brokers", see "kafka.md#topics-and-replication-factor",
            "Start the missing brokers, or lower the replication factor.";
        /// A partition has no leader, or too few in-sync replicas.
        KafkaPartitionUnavailable = "kafka_partition_unavailable",
            "Start the brokers that hold its replicas. Delivery resumes by itself.";
        /// The broker keeps closing the connection on a large request.
        KafkaRequestTooLarge = "kafka_request_too_large", see "kafka.md#large-records",
            "Raise the broker's `socket.request.max.bytes`, or set `producer.override.max.request.size` below it.";
        /// A read waits for another producer's open transaction.
        KafkaTransactionOpen = "kafka_transaction_open",
            "Wait for that transaction. `kafka-transactions find-hanging` finds abandoned ones. An abort discards \
             their records.";
        /// The Kafka client has reported an error that has no code of its own.
        KafkaError = "kafka_error",
            "If the error lasts, read the broker's log.";
        /// A topic of change events has gained partitions, or the partitioner has changed.
        PartitioningChanged = "partitioning_changed",
            "Added partitions need no action. Restore a changed partitioner, or [use new \
             topics](change-events-tables.md#partitions-of-a-topic). If keys move, consumers can keep outdated rows.";
        /// A topic does not exist.
        TopicMissing = "topic_missing", see "kafka.md#topics-and-replication-factor",
            "Create the topic, or correct its name.";
        /// Kafka rejects the settings of a new topic.
        TopicCreationRejected = "topic_creation_rejected", see "kafka.md#topics-and-replication-factor",
            "Correct the settings that the message names, or create the topic yourself.";
        /// A topic of walpost has the wrong `cleanup.policy` or number of partitions.
        TopicMisconfigured = "topic_misconfigured",
            "If the topic has another purpose, choose another. Otherwise, do as the message says.";
        /// The settings of a topic cannot be read, usually for lack of `DescribeConfigs`.
        TopicSettingsUnknown = "topic_settings_unknown",
            "Grant that ACL on the topic.";
        /// The transaction has timed out, or another process has the same transactional id.
        ProducerFenced = "producer_fenced", see "kafka.md#transactions",
            "That is expected after a takeover. Otherwise, raise `producer.override.transaction.timeout.ms`, or give \
             each connector its own transactional id.";
        /// Kafka has not acknowledged records in time.
        DeliveryStalled = "delivery_stalled",
            "walpost reconnects, and resumes from the stored offset. If it recurs, check the topic's leaders and \
             in-sync replicas.";
        /// A record was acknowledged without an offset, and is sent again.
        DeliveryUnconfirmed = "delivery_unconfirmed",
            "Nothing is lost, but consumers may get a duplicate.";
        /// Records may be out of order, usually because their topic was recreated.
        RecordsOutOfOrder = "records_out_of_order",
            "Check whether consumers [depend on the order](guarantees.md#ordering) of those events.";
    }

    "The schema registry" {
        /// The schema registry is down or overloaded, or has timed out.
        RegistryUnreachable = "registry_unreachable",
            "walpost retries, and loses nothing. Check the registry and the network.";
        /// The schema registry rejects the credentials, or denies permission.
        RegistryAccessDenied = "registry_access_denied",
            "Correct the converter's credentials and their permissions. `basic.auth.user.info` needs \
             `basic.auth.credentials.source=USER_INFO`.";
        /// The schema registry has returned an unexpected response.
        RegistryError = "registry_error",
            "Check the registry's URL, including its API path.";
        /// The subject or version is not registered.
        SchemaMissing = "schema_missing", see "avro.md#schemas",
            "Register the schema, also for heartbeat topics. If the subject exists, let the converter's user read \
             it.";
        /// A schema has data contract rules, or an id that the framing cannot hold.
        SchemaUnsupported = "schema_unsupported",
            "Use a subject without rules, or another [framing](avro.md#framing).";
        /// A schema id named another schema before.
        SchemaIdReused = "schema_id_reused",
            "Restore the registry's data. Until then, consumers misread the records with that id.";
        /// Values are left out or rounded, because the registered schema cannot hold them.
        SchemaLacksFields = "schema_lacks_fields", see "avro.md#writing-with-a-registered-schema",
            "Register a version with the field or a wider type. Update any schema id or version in the file, and \
             restart the connector.";
    }

    "Recovery and verification" {
        /// A recovery has closed a gap; the field `cause` names its origin.
        RecoveryCompleted = "recovery_completed",
            "Prevent the cause from recurring.";
        /// A recovery cannot run now, or cannot prove that it would be complete and in order.
        RecoveryRejected = "recovery_rejected", see "troubleshooting.md#a-recovery-is-rejected",
            "Nothing was published. Take the printed steps. `walpost recover --force` accepts losses, duplicates and a \
             wrong order.";
        /// A recovery continues although rows may be missing from it.
        RecoveryMayBeIncomplete = "recovery_may_be_incomplete",
            "Write any lost events again, or [reconcile](reconcile.md) the consumers.";
        /// The order of recovered events is not guaranteed.
        RecoveryOrderUnknown = "recovery_order_unknown",
            "Check the consumers of those events. For later recoveries, provide a version column, or set \
             `track_commit_timestamp = on`.";
        /// The open transactions cannot be read, so a recovery would read more rows.
        HorizonStalled = "horizon_stalled",
            "No event is lost. If the warning recurs, fix the error that it names.";
        /// Kafka has events whose rows a failover or a restore has removed.
        CommitsLost = "commits_lost", see "failover.md#lost-commits",
            "Correct the consumers that have applied those events.";
        /// Outbox rows cannot be compared with Kafka.
        RowsNotComparable = "rows_not_comparable",
            "Make the change that the message names. A comparison has \
             [requirements](recovery-reference.md#requirements).";
        /// Background verification could not run.
        VerificationFailed = "verification_failed",
            "A lost event would go unnoticed. Fix the error, and run `walpost check`.";
        /// Verification has found events that Kafka lacks.
        EventsMissing = "events_missing", see "verification.md#with-an-outbox",
            "Run `walpost verify --all --repair` before cleanup deletes their rows. A repaired event can follow later \
             events of its key.";
        /// Kafka may lack existing rows: the slot had no offset, or a snapshot was abandoned.
        ExistingRowsUnverified = "existing_rows_unverified",
            "Take the steps in the status. If consumers do not need those rows, run `walpost verify --dismiss`.";
        /// A repair could not publish every missing event.
        RepairFailed = "repair_failed",
            "Fix the cause, such as a pending dead-letter record of the same aggregate, and repeat the repair.";
    }

    "Sinks and reconciliation" {
        /// Kafka has deleted records before the sink applied them, or a topic was deleted and created again.
        SinkRecordsDeleted = "sink_records_deleted",
            "Run the printed command to continue after the loss. Then publish the lost events again, or \
             [reconcile](reconcile.md) the read model.";
        /// The sink cannot tell where to resume.
        SinkPositionAmbiguous = "sink_position_ambiguous", see "sink-offsets.md#set-offsets",
            "Run the printed command with the first offset that was not applied. A later one skips events.";
        /// The sink must apply earlier records first, usually because a topic has gained partitions.
        SinkPartitionsAdded = "sink_partitions_added",
            "If the sink asks for it, run it with `tasks.max=1` until it has caught up.";
        /// The sink's database is being restored, or has lost its latest commits.
        SinkDatabaseRestored = "sink_database_restored", see "sink-offsets.md#offsets-and-restores",
            "The sink applies the lost events again, except replayed dead-letter records. Replay those again.";
        /// The inbox has no offsets of a sink that has run before.
        SinkOffsetsMissing = "sink_offsets_missing", see "sink-offsets.md#an-inbox-without-offsets",
            "The sink would apply every event again. Return to the old inbox, or rebuild the read model.";
        /// A new sink may have the statement, topics and inbox of a sink with another name.
        SinkPossiblyRenamed = "sink_possibly_renamed", see "sink-offsets.md#rename-a-sink",
            "Complete the rename, or confirm a second sink, with the printed commands.";
        /// A topic of the sink was recreated, truncated or replaced by a copy.
        SinkTopicReplaced = "sink_topic_replaced",
            "The sink finds its position by itself. If Kafka may have lost events, [reconcile](reconcile.md) the \
             read model.";
        /// The records lack the header with the id or the version that the sink expects.
        SinkRecordsMismatch = "sink_records_mismatch",
            "Let the source [send that header](../connector-configs/inbox-headers.json), or correct the sink's file. \
             Until then, events can be applied twice or out of order.";
        /// The inbox has ids from another header than `apply.id.header`.
        SinkIdHeaderChanged = "sink_id_header_changed",
            "Unless both headers have the same value, do not resend earlier events or rewind the sink, which would \
             apply them again.";
        /// A crash of Postgres would empty a table of the sink.
        SinkTableUnlogged = "sink_table_unlogged",
            "Run `ALTER TABLE … SET LOGGED`. After a crash, [rebuild the read \
             model](sink-offsets.md#rebuild-a-read-model).";
        /// The topics may not have every event that a reset should apply again.
        SinkResetIncomplete = "sink_reset_incomplete", see "sink-offsets.md#rebuild-a-read-model",
            "Rebuild the read model from the source database instead.";
        /// Another sink or process uses the same consumer group or instance id.
        ConsumerGroupConflict = "consumer_group_conflict", see "sink-offsets.md#rename-a-sink",
            "Give each sink its own `consumer.override.group.id`, and each process its own `group.instance.id`. After \
             a rename, run the printed `walpost offsets adopt`.";
        /// A batch took longer than `max.poll.interval.ms`.
        ConsumerPollIntervalExceeded = "consumer_poll_interval_exceeded",
            "Lower `batch.size`, or raise `consumer.override.max.poll.interval.ms`.";
        /// A rebalance has timed out, and the sink rejoins its consumer group.
        ConsumerRebalanceTimedOut = "consumer_rebalance_timed_out",
            "If it recurs, check the brokers, and look for a slow statement in another task.";
        /// The consumer group's offsets cannot be committed, so its lag is wrong.
        ConsumerCommitFailed = "consumer_commit_failed",
            "Fix the broker's error. No event is lost.";
        /// Old rows cannot be deleted from the inbox.
        InboxCleanupFailed = "inbox_cleanup_failed", see "inbox.md#retention",
            "Fix the error in the message, or the inbox keeps growing.";
        /// `apply.inbox.keep.ms` is shorter than the retention of a topic.
        InboxRetentionTooShort = "inbox_retention_too_short",
            "A duplicate could be applied again. Raise the property to the topic's retention, or remove it.";
        /// A reconciliation cannot find the offsets of the sink's consumer group.
        ReconcileGroupUnknown = "reconcile_group_unknown",
            "Set `consumer.override.group.id` to the group that applies the events, or start that consumer.";
        /// A reconciliation cannot tell missing events from deleted ones.
        ReconcileCutoffUnknown = "reconcile_cutoff_unknown",
            "Take the printed step, or set `reconcile.log.retention.ms`.";
        /// A repair statement was rejected, or has changed no row.
        ReconcileRepairFailed = "reconcile_repair_failed", see "reconcile.md#repairs",
            "Run the reconciliation again. If the keys still differ, correct the statement.";
    }

    "Problems that only the status reports" {
        /// Another worker, or the status topic, reports a problem without a known code.
        CauseUnknown = "cause_unknown",
            "Read the log of the worker that runs the connector.";
        /// The connector's worker does not report its status, or reports one that this version cannot read.
        StatusUnavailable = "status_unavailable", see "high-availability.md#cluster-mode",
            "Check that the workers can reach each other's REST API, and run the same version.";
        /// The connector is starting.
        ConnectorStarting = "connector_starting",
            "If that lasts, read its log to see what it waits for.";
        /// The connector is stopping.
        ConnectorStopping = "connector_stopping",
            "Wait until it has stopped.";
        /// An operator has paused or stopped the connector.
        ConnectorPaused = "connector_paused",
            "Resume it in the web UI or the [REST API](rest-api.md). Until then, a source's slot retains WAL.";
        /// The connector fails the readiness check, for a cause that has no code of its own.
        ConnectorNotReady = "connector_not_ready",
            "Fix the reason that the status gives. Until then, retries can publish duplicates.";
        /// The connector's thread fails the liveness check.
        ConnectorUnresponsive = "connector_unresponsive", see "monitoring.md#health-probes",
            "Restart the process. No event is lost.";
        /// The cluster has a connector that walpost does not run.
        ConnectorUnsupported = "connector_unsupported", see "migrating-from-debezium.md#the-whole-cluster",
            "Run it in Kafka Connect, or delete it.";
        /// The connector waits for Postgres, without an error so far.
        PostgresAwaited = "postgres_awaited",
            "Check the server and the network, and look for a slow query or a lock in `pg_stat_activity`.";
        /// The connector waits for Kafka, without an error so far.
        KafkaAwaited = "kafka_awaited", see "troubleshooting.md#kafka-is-unreachable",
            "Check the brokers and the network.";
        /// A topic has not been found yet.
        TopicAwaited = "topic_awaited", see "kafka.md#topics-and-replication-factor",
            "Create the topic. If it exists, check the brokers.";
        /// The connector waits for its offsets file.
        OffsetAwaited = "offset_awaited",
            "Check the disk or volume that holds the file.";
        /// Postgres is decoding retained WAL to check the stored offset.
        OffsetCheckSlow = "offset_check_slow", see "troubleshooting.md#a-restart-is-slow",
            "Wait until the check has finished.";
        /// The lag exceeds a minute, or keeps growing.
        EventsLate = "events_late", see "troubleshooting.md#lag-grows",
            "Find out whether Kafka or Postgres is the bottleneck.";
        /// librdkafka has been the limit for some minutes, and the batching transport would do better.
        TransportAdvised = "transport_advised",
            "Try `producer.override.transport=auto`, and keep it if the lag shrinks.";
        /// An incident may have lost outbox events, and no comparison has cleared it.
        EventsMayBeMissing = "events_may_be_missing", see "verification.md#what-ends-a-warning",
            "Fix the cause that the status names, and take its steps.";
        /// Change events may be missing after a gap or a skipped row.
        TopicsMayDiffer = "topics_may_differ", see "verification.md#after-a-lost-slot",
            "Fix the cause of any skipped row, and run `walpost verify --repair`.";
        /// An incremental snapshot is waiting.
        IncrementalSnapshotWaiting = "incremental_snapshot_waiting", see "incremental-snapshots.md#progress",
            "If the cause lasts, fix it. Changes are published meanwhile.";
        /// The number of pending dead-letter records is unknown.
        DeadLettersUncounted = "dead_letters_uncounted",
            "If that lasts, run `walpost dlq list`, which needs the same access to the topic.";
        /// A sink applies no records, without an error so far.
        SinkStalled = "sink_stalled",
            "Check the sink's database, and look for a lock in `pg_stat_activity`. `stalls` in `/status` gives each \
             cause.";
        /// A record violates a foreign key, and waits for its parent.
        SinkParentAwaited = "sink_parent_awaited",
            "Publish the parent row's event. If the message names another partition, find out why it is stalled.";
        /// An event waits for an earlier version of its aggregate.
        SinkVersionAwaited = "sink_version_awaited",
            "Replay that version from the dead-letter queue, or [resend](outbox.md#resend-events) it. If it will \
             never arrive, skip it with [`inbox_repair`](inbox.md#versions).";
        /// The last reconciliation has found differences.
        ReconcileFoundDifferences = "reconcile_found_differences", see "reconcile.md#repairs",
            "Run the printed commands, which list and repair the keys.";
    }
}
