//! What only walpost has.

use super::{Family, Kind, Property, works};

/// Sinks have it too.
pub(super) const UNKNOWN: Property = works(
    "unknown.properties",
    Kind::Choice(&["refuse", "warn"]),
    "refuse",
    "Whether an unknown property is rejected, or ignored with a warning. If unset in a file that names \
     Debezium's class, only probable typos and properties that may hide values are rejected.",
);

/// Walpost's own properties.
pub(in super::super) static OWN: Family = Family {
    title: "Walpost's own",
    intro: "Properties that neither Debezium nor Kafka Connect knows; both ignore them.",
    prefix: "",
    properties: &[
        UNKNOWN,
        works(
            "change.events",
            Kind::Flag,
            "false",
            "Publish whatever no router takes as Debezium's [change events](change-events.md), and run \
             `transforms` exactly as written, without a default router. In a worker file it covers the connectors \
             with Debezium's class that have no declared router and no outbox offset.",
        ),
        works(
            "column.rule.mismatch.strategy",
            Kind::Choice(&["fail", "warn"]),
            "fail",
            "With `fail`, the connector leaves out [undecided columns](change-events-tables.md#undecided-columns), and stops if it cannot. With `warn`, it publishes them.",
        ),
        works(
            "column.rule.mismatch.accept.list",
            Kind::Regexes,
            "",
            "Columns, as `schema.table.column`, that may be published although they would be left out or stop the connector. A \
             `schema.table` may be published without its row filter or its exclusion.",
        ),
        works(
            "column.rule.absent.list",
            Kind::Regexes,
            "",
            "Entries of exclusions, column rules and transforms that are meant for a former or a future name, and so \
             [need not match a name](hide-columns.md#a-rule-matches-no-column).",
        ),
        works(
            "migration.strategy",
            Kind::Choice(&["report", "snapshot", "log"]),
            "snapshot",
            "With change events, what follows a [migration that leaves a topic outdated](table-changes.md#changes-without-events): \
             the status asks for attention, stale values and a renamed topic also get an incremental snapshot, or only a \
             warning is logged.",
        ),
        works(
            "migration.snapshot.max.rows",
            Kind::Number(0, i64::MAX),
            "1000000",
            "A table with more rows gets no automatic snapshot for its stale values and no automatic comparison, and is only reported.",
        ),
        works(
            "migration.pruned.tables",
            Kind::Regexes,
            "",
            "Partitioned tables, as `schema.table`, whose old partitions are \
             [dropped or detached on purpose](change-events-tables.md#partition-retention), so that their topics do not \
             count as outdated.",
        ),
        works(
            "partitioning.confirmed",
            Kind::List,
            "",
            "With change events, the changes that may [move keys to other partitions](change-events-tables.md#partitions-of-a-topic): \
             `topic:count` for a topic that has gained partitions, or the name of a new partitioner. A consumer that \
             reads the earlier records may then end with wrong rows.",
        ),
        works(
            "database.target.session.attrs",
            Kind::Choice(&[
                "any",
                "read-write",
                "read-only",
                "primary",
                "standby",
                "prefer-standby",
            ]),
            "",
            "Required server type, as in libpq. Defaults to `primary` with several hosts, `any` \
             with one. A standby needs Postgres 16 and an existing slot and publication.",
        ),
        works(
            "slot.wal.sender.timeout.ms",
            Kind::Number(0, i32::MAX as i64),
            "",
            "`wal_sender_timeout` of the replication connection; 0 disables it. It is also how long a \
             standby waits for the slot of a lost host. When absent: the server's setting, capped at 15 s.",
        ),
        works(
            "slot.retained.wal.warn.bytes",
            Kind::Number(0, i64::MAX),
            "0",
            "Retained WAL at which to log a warning; 0 disables it.",
        ),
        works(
            "slot.retained.wal.unready.bytes",
            Kind::Number(0, i64::MAX),
            "0",
            "Retained WAL at which the readiness probe fails, except in cluster mode; 0 disables it.",
        ),
        works(
            "slot.retained.wal.drop.bytes",
            Kind::Number(0, i64::MAX),
            "0",
            "Retained WAL at which to [drop the slot](postgres.md#when-walpost-drops-its-slot) and exit with code 3. \
             Undelivered events are lost unless they are recovered. 0 disables it. Only for an outbox.",
        ),
        works(
            "slot.retained.wal.drop.after.ms",
            Kind::Millis(0),
            "60000",
            "How long retained WAL must stay at or above `slot.retained.wal.drop.bytes`, without \
             shrinking, before the slot is dropped.",
        ),
        works(
            "slot.streaming",
            Kind::Flag,
            "true",
            "Receive [large transactions](postgres.md#large-transactions) while they run, with pgoutput \
             protocol version 2, so that they delay other events less.",
        ),
        works(
            "outbox.transaction.buffer.bytes",
            Kind::Number(1, i64::MAX),
            "16777216",
            "How many bytes of a transaction's changes are held in memory, from its first outbox row, to merge \
             its updates into its inserts. The rest is [spilled](outbox-reference.md#large-transactions) to a \
             temporary file.",
        ),
        works(
            "offset.gap.strategy",
            Kind::Choice(&["stop", "recover"]),
            "recover",
            "What an outbox connector does when its slot can no longer provide every event: exit with code 3, or \
             [publish the rows that Kafka lacks](recovery.md) and continue. If the property is not set, a recovery \
             [only replaces that exit](recovery-reference.md#automatic-recovery). Change events reject `recover`.",
        ),
        works(
            "verify.interval.ms",
            Kind::Millis(0),
            "60000",
            "Interval at which an outbox connector [compares its new rows with \
             Kafka](verification.md#in-the-background); 0 disables it. If the property is not set, an \
             unmet requirement turns verification off instead of being an error.",
        ),
        works(
            "outbox.version.column",
            Kind::Text,
            "",
            "Column that orders the events of a key in a recovery. By default, the integer column that \
             is sent as `version`, or has such a name.",
        ),
        works(
            "outbox.sequence.column",
            Kind::Text,
            "",
            "Column that increases with each insert, and orders a recovery without versions and commit \
             timestamps, except on a compacted topic. Set it only if each transaction locks its aggregate \
             before it inserts the event. Text sorts by its collation.",
        ),
        works(
            "outbox.time.column",
            Kind::Text,
            "",
            "`timestamptz` or `timestamp` column with the time of the insert, for `recover` and \
             `verify`. By default, one with a name like `created_at`.",
        ),
        works(
            "mark.sent.statement",
            Kind::Text,
            "",
            "`UPDATE` or `DELETE` that [marks delivered rows as sent](outbox-reference.md#mark-rows-as-sent). `:ids` is an array \
             of their event ids.",
        ),
        works(
            "mark.unsent.condition",
            Kind::Text,
            "",
            "SQL condition that holds for unsent rows, such as `sent_at IS NULL`. Snapshots and \
             recoveries publish only those.",
        ),
        works(
            "record.timestamp",
            Kind::Choice(&["commit", "processing"]),
            "commit",
            "Record timestamp when no column provides one: commit time, or processing time as in \
             Debezium.",
        ),
        works(
            "event.timestamp.strict",
            Kind::Flag,
            "false",
            "As in Debezium, require `table.field.event.timestamp` to be a `timestamp` from 1970 \
             on. Otherwise `timestamptz` and `date` work too, and values outside 1970 to 9999 \
             fall back to `record.timestamp` and are counted.",
        ),
        works(
            "snapshot.existing.slot",
            Kind::Choice(&["stream", "snapshot"]),
            "stream",
            "With a slot but no stored offset: stream from the slot, or snapshot as Debezium \
             does, which misses rows deleted before the snapshot. If unset, an outbox publishes the \
             rows that the slot lacks, or has a gap if its topics have had records. With change \
             events, the connector first publishes the slot's changes and the existing rows.",
        ),
        works(
            "snapshot.method",
            Kind::Choice(&["transaction", "incremental"]),
            "transaction",
            "How the initial snapshot of change events is read: in one transaction before streaming, \
             or in resumable chunks while streaming. An outbox and `snapshot.mode=initial_only` \
             always use a transaction.",
        ),
        works(
            "include.partitions",
            Kind::Flag,
            "true",
            "Include the partitions of an included table, and the tables that inherit from an outbox. With \
             `false`, as in Debezium, only the published table name is matched.",
        ),
        works(
            "publication.mismatch.strategy",
            Kind::Choice(&["stop", "warn"]),
            "stop",
            "Action when the publication does not publish an outbox's inserts, or an operation that \
             change events need. With `warn` those events are lost.",
        ),
        works(
            "allow.reordering",
            Kind::Flag,
            "false",
            "Ignore, instead of rejecting, producer settings that can reorder or lose events: `acks` below `all`, no \
             idempotence, more than five requests in flight.",
        ),
        works(
            "tracing.propagate",
            Kind::Flag,
            "false",
            "Copy `traceparent`, `tracestate` and `baggage` from `tracing.span.context.field` to \
             record headers, as Debezium does with OpenTelemetry installed.",
        ),
        works(
            "transaction.max.records",
            Kind::Number(1, 1_000_000_000),
            "500000",
            "With exactly-once delivery, split a Postgres transaction that has more events than \
             this or exceeds half of `transaction.timeout.ms`.",
        ),
        works(
            "in.flight.max.bytes",
            Kind::Number(65_536, 4_294_967_296),
            "16777216",
            "Maximum unacknowledged bytes; reading pauses at the limit.",
        ),
        works(
            "in.flight.max.records",
            Kind::Number(1, 10_000_000),
            "32000",
            "Maximum unacknowledged records.",
        ),
        works(
            "errors.deadletterqueue.order",
            Kind::Choice(&["none", "aggregate"]),
            "aggregate",
            "`aggregate`: after a dead-letter record, later events of its aggregate also go to \
             the dead-letter topic until it is replayed or discarded. `none`: they are \
             published, so a replay can overwrite newer state.",
        ),
    ],
};
