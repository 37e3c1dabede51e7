//! What Kafka Connect itself reads from a source connector's configuration.

use super::{Family, Kind, no_effect, refused, works};

/// Connector properties of the framework.
#[rustfmt::skip] // one row per property
pub(in super::super) static FRAMEWORK: Family = Family {
    title: "Kafka Connect framework",
    intro: "Connector properties defined by Kafka Connect.",
    prefix: "",
    properties: &[
        works("name", Kind::Text, "", "Connector name, part of the offset key. Defaults to the file name without extension."),
        works("connector.class", Kind::Class, "io.debezium.connector.postgresql.PostgresConnector", "Class name of Debezium's Postgres connector, fully qualified or simple. Optional in a file."),
        no_effect("connector.plugin.version", Kind::Text, "", "Version of the plugin to load.", "there are no plugins"),
        no_effect("tasks.max", Kind::Number(1, i32::MAX as i64), "1", "Number of tasks.", "a source has one task, because a slot is one ordered stream"),
        no_effect("tasks.max.enforce", Kind::Flag, "true", "Enforce `tasks.max`.", "tasks.max is never exceeded"),
        works("key.converter", Kind::Class, "org.apache.kafka.connect.storage.StringConverter", "Converter of record keys. Worker-level options of a converter do not apply once the connector names one."),
        works("value.converter", Kind::Class, "org.apache.kafka.connect.storage.StringConverter", "Converter of record values."),
        works("header.converter", Kind::Class, "org.apache.kafka.connect.storage.SimpleHeaderConverter", "Converter of record headers."),
        no_effect("key.converter.plugin.version", Kind::Text, "", "Version of the plugin to load.", "there are no plugins"),
        no_effect("value.converter.plugin.version", Kind::Text, "", "Version of the plugin to load.", "there are no plugins"),
        no_effect("header.converter.plugin.version", Kind::Text, "", "Version of the plugin to load.", "there are no plugins"),
        works("transforms", Kind::List, "", "Aliases of the transforms, in order. Without any, the Event Router applies with its defaults, unless `change.events=true`."),
        works("predicates", Kind::List, "", "Aliases of the predicates."),
        no_effect("config.action.reload", Kind::Choice(&["none", "restart"]), "restart", "Action when an external secret changes.", "credentials and addresses are reread on reconnection; other values need a restart"),
        works("errors.tolerance", Kind::Choice(&["none", "all"]), "none", "`none`: a poison event stops the connector. `all`: it goes to the dead-letter topic or, without one, is skipped, counted and logged."),
        works("errors.retry.timeout", Kind::Number(-1, i64::MAX), "0", "Milliseconds to retry transient errors, such as an unavailable broker or database. 0 and -1 are unlimited."),
        works("errors.retry.delay.max.ms", Kind::Millis(0), "60000", "Maximum retry backoff, if below `retriable.restart.connector.wait.ms`; 0 uses that property."),
        no_effect("errors.log.enable", Kind::Flag, "false", "Log each failed event.", "failed events are always logged, with event id, table and LSN"),
        no_effect("errors.log.include.messages", Kind::Flag, "false", "Log the failed record too.", "payloads are never logged"),
        works("errors.deadletterqueue.topic.name", Kind::Text, "", "Dead-letter topic for `errors.tolerance=all`. Created if missing. Not for change events."),
        works("errors.deadletterqueue.topic.replication.factor", Kind::Number(-1, 32767), "3", "Replication factor of the dead-letter topic; -1 uses the broker default. If unset, the topic also gets `min.insync.replicas=2`, or the broker defaults on fewer than 3 brokers."),
        works("errors.deadletterqueue.context.headers.enable", Kind::Flag, "false", "Add `__connect.errors.*` headers to dead-letter records."),
        works("topic.creation.groups", Kind::List, "", "Groups of topics, each with its `topic.creation.<group>.*`, in order."),
        works("exactly.once.support", Kind::Choice(&["requested", "required"]), "requested", "`required`: start only if the worker has `exactly.once.source.support=enabled`."),
        works("transaction.boundary", Kind::Choice(&["poll", "interval", "connector"]), "poll", "When an exactly-once Kafka transaction commits. `poll`: when no event is waiting, at most every 20 ms; during a backlog, after ten times the last commit's duration, up to 2 s. `interval`: after `transaction.boundary.interval.ms`. `connector`: after each Postgres transaction."),
        works("transaction.boundary.interval.ms", Kind::Millis(1), "", "Commit interval for `transaction.boundary=interval`. Defaults to `offset.flush.interval.ms`; capped at half of `transaction.timeout.ms`."),
        no_effect("consumer.override.<setting…>", Kind::Secret, "", "Settings of the consumer, in a sink's file.", "a source has no consumer; offsets are read with the worker's own settings"),
        no_effect("admin.override.<setting…>", Kind::Secret, "", "Settings of topic administration.", "topics are created with the worker's own settings"),
        works("offsets.storage.topic", Kind::Text, "", "Offsets topic of this connector alone, instead of the worker's."),
    ],
};

/// Common to all transforms.
#[rustfmt::skip] // one row per property
pub(in super::super) static TRANSFORM: Family = Family {
    title: "Transforms",
    intro: "Options of every entry in `transforms`. Only the classes below are supported. \
            With an outbox, transforms that read the key, value or timestamp must follow the router.",
    prefix: "transforms.<alias>.",
    properties: &[
        works("type", Kind::Class, "", "Class of the transform, full or short."),
        works("predicate", Kind::Text, "", "Apply the transform only to records that match this predicate."),
        works("negate", Kind::Flag, "false", "Apply the transform to records that do not match the predicate."),
    ],
};

/// Options of one predicate.
#[rustfmt::skip] // one row per property
pub(in super::super) static PREDICATE: Family = Family {
    title: "Predicates",
    intro: "Options of an entry of `predicates`. Supported classes: `TopicNameMatches`, \
            `HasHeaderKey` and `RecordIsTombstone`.",
    prefix: "predicates.<alias>.",
    properties: &[
        works("type", Kind::Class, "", "Class of the predicate, full or short."),
        works("pattern", Kind::Regex, "", "`TopicNameMatches`: expression that the whole topic must match."),
        works("name", Kind::Text, "", "`HasHeaderKey`: the header that must be present."),
    ],
};

/// Options of the converters.
#[rustfmt::skip] // one row per property
pub(in super::super) static CONVERTER: Family = Family {
    title: "Converters",
    intro: "Options prefixed with `key.converter.`, `value.converter.` or `header.converter.`, and for a \
            delegate also with `delegate.converter.type.`. Supported classes: Connect's `StringConverter`, \
            `JsonConverter`, `ByteArrayConverter`, `SimpleHeaderConverter` (headers), `BooleanConverter`, \
            `ShortConverter`, `IntegerConverter`, `LongConverter`, `FloatConverter`, `DoubleConverter`, \
            Debezium's `BinaryDataConverter`, and the [Avro converters](#avro-converters).",
    prefix: "<key|value|header>.converter.",
    properties: &[
        works("schemas.enable", Kind::Flag, "true", "`JsonConverter`: wrap each value in its schema."),
        works("decimal.format", Kind::Choice(&["BASE64", "NUMERIC"]), "BASE64", "`JsonConverter`: how decimals are written."),
        works("replace.null.with.default", Kind::Flag, "false", "`JsonConverter`: write a column's default where the value is NULL. For keys and headers the default is `true`."),
        no_effect("schemas.cache.size", Kind::Number(0, i32::MAX as i64), "1000", "`JsonConverter`: number of cached schemas.", "schemas are cached until the table changes"),
        refused("schema.content", Kind::Text, "", "`JsonConverter`: a fixed schema for all values.", "a fixed schema is not supported"),
        refused("converter.encoding", Kind::Choice(&["UTF-8", "UTF8"]), "UTF-8", "`StringConverter`: character set.", "text is always written in UTF-8"),
        no_effect("converter.type", Kind::Choice(&["key", "value", "header"]), "", "What the converter is for.", "the property prefix determines it"),
        works("delegate.converter.type", Kind::Class, "", "`BinaryDataConverter`: converter for non-binary values."),
    ],
};

/// Options of one topic creation group.
#[rustfmt::skip] // one row per property
pub(in super::super) static TOPIC_GROUP: Family = Family {
    title: "Topic creation",
    intro: "With any of these and `topic.creation.enable`, walpost creates missing topics. The \
            group `default` covers topics that match no other group.",
    prefix: "topic.creation.<group>.",
    properties: &[
        works("replication.factor", Kind::Number(-1, 32767), "3", "Replication factor; -1 uses the broker default. If unset, the topic also gets `min.insync.replicas=2`, or the broker defaults on fewer than 3 brokers."),
        works("partitions", Kind::Number(-1, i32::MAX as i64), "-1", "Number of partitions; -1 uses the broker default."),
        works("include", Kind::Regexes, "", "Topics of the group."),
        works("exclude", Kind::Regexes, "", "Topics excluded from the group."),
        works("<topic setting…>", Kind::Text, "", "Any topic configuration, for example `cleanup.policy` or `retention.ms`."),
    ],
};
