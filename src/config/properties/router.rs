//! Options of the Event Router.

use super::{Family, Kind, no_effect, works};

/// Options of `io.debezium.transforms.outbox.EventRouter`.
pub(in crate::config) static ROUTER: Family = Family {
    title: "Event Router",
    intro: "Options of the transform `io.debezium.transforms.outbox.EventRouter`. A connector \
            without `transforms` gets this router with its defaults, unless it has `change.events=true`.",
    prefix: "transforms.<alias>.",
    properties: &[
        works(
            "table.field.event.id",
            Kind::Text,
            "id",
            "Column with the event id; becomes the header `id`.",
        ),
        works(
            "table.field.event.key",
            Kind::Text,
            "aggregateid",
            "Column whose value becomes the record key. With an empty value, records have a null key.",
        ),
        works(
            "table.field.event.headers",
            Kind::Text,
            "",
            "Column of type `json`, `jsonb` or `text` with a JSON object; each member becomes a \
             [header](routing.md#headers-from-a-json-column). Not in Debezium.",
        ),
        works(
            "table.field.event.payload.id",
            Kind::Text,
            "",
            "Debezium 1.x files only: key column if `table.field.event.key` is unset or its value is NULL.",
        ),
        no_effect(
            "table.field.event.type",
            Kind::Text,
            "type",
            "Column with the event type.",
            "Debezium declares this option and never reads it; use `type:header:eventType` in \
             `table.fields.additional.placement`",
        ),
        works(
            "table.field.event.payload",
            Kind::Text,
            "payload",
            "Column whose value becomes the record value.",
        ),
        works(
            "table.field.event.timestamp",
            Kind::Text,
            "",
            "Column of type `timestamp`, `timestamptz` or `date` with the record timestamp; without \
             it, and for NULL, `record.timestamp` decides. See `event.timestamp.strict`.",
        ),
        works(
            "table.field.event.schema.version",
            Kind::Text,
            "",
            "Integer column with the version of the envelope's schema; read only when there is an \
             envelope placement.",
        ),
        works(
            "table.fields.additional.placement",
            Kind::Placements,
            "",
            "Further columns and where they go: `header`, `envelope` or `partition`, with an \
             optional alias, for example `type:header:eventType,tenant:envelope`.",
        ),
        works(
            "table.field.additional.missing",
            Kind::Choice(&["error", "ignore"]),
            "error",
            "What to do when a column of `table.fields.additional.placement` does not exist.",
        ),
        works(
            "computed.text.<name>",
            Kind::Text,
            "",
            "Template of a [computed column](outbox-reference.md#computed-columns) with text, such as \
             `${headers.tenant}`. Not in Debezium.",
        ),
        works(
            "computed.json.<name>",
            Kind::Text,
            "",
            "Template of a computed column with a JSON document, such as \
             `{\"id\":${id},\"data\":${payload}}`. Not in Debezium.",
        ),
        works(
            "computed.base64.<name>",
            Kind::Text,
            "",
            "Template of a computed column whose text is decoded from base64 to bytes. Not in Debezium.",
        ),
        works(
            "table.expand.json.payload",
            Kind::Flag,
            "false",
            "Parse a JSON payload and publish it with an inferred schema.",
        ),
        works(
            "table.json.payload.null.behavior",
            Kind::Choice(&["ignore", "optional_bytes"]),
            "",
            "JSON nulls when expanding: leave the member out, or keep it as optional bytes. If unset, it is \
             left out only when the converter writes a schema.",
        ),
        works(
            "table.json.payload.empty.array.behavior",
            Kind::Choice(&["ignore", "optional_string"]),
            "",
            "Empty arrays when expanding: leave the member out, or keep it as an array of optional \
             strings (Debezium 3.7 and later). If unset, it is left out only when the converter writes a schema.",
        ),
        works(
            "field.name.adjustment.mode",
            Kind::Choice(&["none", "avro", "avro_unicode"]),
            "none",
            "How member names are adjusted when expanding.",
        ),
        works(
            "route.by.field",
            Kind::Text,
            "aggregatetype",
            "Text column with the routing value. If empty, `route.topic.replacement` is a fixed topic.",
        ),
        works(
            "route.topic.regex",
            Kind::Regex,
            "(?<routedByValue>.*)",
            "Expression that the whole routing value must match; otherwise the raw routing value is \
             the topic.",
        ),
        works(
            "route.topic.replacement",
            Kind::Text,
            "outbox.event.${routedByValue}",
            "Topic, in the replacement syntax of Java expressions.",
        ),
        works(
            "route.tombstone.on.empty.payload",
            Kind::Flag,
            "false",
            "Publish a tombstone when the payload is NULL or empty. Without it, a NULL payload is \
             [poison](outbox-reference.md#a-null-payload) if its computed member is absent, or if \
             updates are skipped or not published.",
        ),
        works(
            "replace.null.with.default",
            Kind::Flag,
            "false",
            "Use a column's default where the payload, or a column that is placed in a header or the \
             envelope, is NULL. The key and the id always do.",
        ),
        works(
            "table.op.invalid.behavior",
            Kind::Choice(&["warn", "error", "fatal"]),
            "warn",
            "What an UPDATE of an outbox row from an earlier transaction does, if the publication publishes updates: log a \
             warning, log an error, or stop. When absent, such an update is only counted.",
        ),
        works(
            "tracing.span.context.field",
            Kind::Text,
            "tracingspancontext",
            "Text column with a tracing context, as lines `name=value` of a properties file; read \
             with `tracing.propagate=true`. A table without it has no context.",
        ),
        no_effect(
            "tracing.operation.name",
            Kind::Text,
            "debezium-read",
            "Name of the processing span.",
            NO_SPANS,
        ),
        no_effect(
            "tracing.with.context.field.only",
            Kind::Flag,
            "true",
            "Trace only rows that carry a context. Debezium documents `false`; its router behaves \
             as with `true` when the option is absent.",
            NO_SPANS,
        ),
    ],
};

const NO_SPANS: &str = "spans have fixed names, and are created only for rows with a context";
