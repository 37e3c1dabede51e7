//! From Kafka to a read model.

use super::connector::{ERRORS_MAX_RETRIES, RESTART_WAIT};
use super::own::UNKNOWN;
use super::{Family, Kind, refused, works};

const IN_THE_STATEMENT: &str = "a sink applies no transforms; use `apply.statement`";

/// What only sinks have, or have with another meaning.
#[rustfmt::skip] // one row per property
pub(in super::super) static SINK: Family = Family {
    title: "Sink",
    intro: "A file with `topics` or `topics.regex` is a [sink](sink.md). It also takes \
            `consumer.override.*`, the converters and `errors.*`.",
    prefix: "",
    properties: &[
        works("topics", Kind::List, "", "Topics with the events to apply."),
        works("topics.regex", Kind::Regex, "", "Pattern for whole topic names, instead of `topics`."),
        works("connection.url", Kind::Secret, "", "Read model database: `jdbc:postgresql://host:port/database` or `postgresql://…`, with one or more hosts. Required. Parameters: `sslmode`, `sslrootcert` (makes `verify-full` the default), `sslcert`, `sslkey`, `sslfactory`, `channel_binding`, `require_auth`, `ssl_min_protocol_version`, `ssl_max_protocol_version`, `currentSchema`, `options` (`-c name=value`; `TimeZone` defaults to UTC), `connectTimeout`, `socketTimeout` (seconds per statement, default 600), `targetServerType`, `connect_timeout`, `target_session_attrs`."),
        works("connection.username", Kind::Text, "", "Role. Required unless the URL names it."),
        works("connection.password", Kind::Secret, "", "Password of the role."),
        works("apply.statement", Kind::Text, "", "One SQL statement, run once for each event. Parameters: `:id`, `:key`, `:type`, `:topic` (text), `:version` (bigint), `:payload`, `:headers` (jsonb) and `:value` (bytea). Required."),
        works("apply.id.header", Kind::Text, "id", "Header with the event's id, by which duplicates are recognized."),
        works("apply.type.header", Kind::Text, "eventType", "Header with the event's type."),
        works("apply.version.header", Kind::Text, "version", "Header with the event's version."),
        works("apply.versions", Kind::Choice(&["none", "delta", "snapshot"]), "none", "`delta`: apply events in `version` header order, without gaps; early events wait. `snapshot`: events carry the full state; older ones are skipped. Both need exactly one topic."),
        works("apply.inbox.keep.ms", Kind::Millis(1), "", "Inbox retention for unversioned events; a later duplicate is applied again. At least the topics' `retention.ms`; by default one day longer."),
        works("apply.foreign.key.timeout.ms", Kind::Millis(0), "30000", "Minimum time for which an event that violates a foreign key is retried. It is poison only once no other partition can hold its parent."),
        works("errors.deadletterqueue.order", Kind::Choice(&["none", "aggregate"]), "aggregate", "`aggregate`: a dead letter blocks its key, and later events of the key follow it until it is replayed or discarded. `none`: they are applied, so a replay can overwrite newer state."),
        works("offset.gap.strategy", Kind::Choice(&["stop", "skip"]), "stop", "What to do when Kafka has deleted records that were not applied, or a topic was deleted and created again: exit with code 3, or log a warning and continue."),
        works("batch.size", Kind::Number(1, 100_000), "4000", "Maximum events per transaction. Batches exceed 500 only while transactions are short."),
        works("tasks.max", Kind::Number(1, 1000), "1", "Number of consumers, each with its own database connection."),
        ERRORS_MAX_RETRIES,
        RESTART_WAIT,
        UNKNOWN,
        works("connector.class", Kind::Choice(&["walpost.Sink"]), "walpost.Sink", "Connector class; optional in a file."),
        refused("transforms", Kind::List, "", "Aliases of the transforms.", IN_THE_STATEMENT),
        refused("predicates", Kind::List, "", "Aliases of the predicates.", IN_THE_STATEMENT),
    ],
};
