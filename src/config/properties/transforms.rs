//! Options of the transforms other than the Event Router.

use super::{Family, Kind, Property, no_effect, works};

const PREFIX: &str = "transforms.<alias>.";

const NULL_TO_DEFAULT: Property = works(
    "replace.null.with.default",
    Kind::Flag,
    "false",
    "Use a column's default where the value is NULL. For `$Key` the default is `true`.",
);

#[rustfmt::skip] // one row per property
pub(in crate::config) static REGEX_ROUTER: Family = Family {
    title: "RegexRouter",
    intro: "Options of `org.apache.kafka.connect.transforms.RegexRouter`.",
    prefix: PREFIX,
    properties: &[
        works("regex", Kind::Regex, "", "Expression that the whole topic must match. Required."),
        works("replacement", Kind::Text, "", "New topic, in the replacement syntax of Java. Required."),
    ],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static INSERT_HEADER: Family = Family {
    title: "InsertHeader",
    intro: "Options of `org.apache.kafka.connect.transforms.InsertHeader`.",
    prefix: PREFIX,
    properties: &[
        works("header", Kind::Text, "", "Name of the header. Required."),
        works("value.literal", Kind::Literal, "", "Header value; its type is inferred. Required."),
    ],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static DROP_HEADERS: Family = Family {
    title: "DropHeaders",
    intro: "Options of `org.apache.kafka.connect.transforms.DropHeaders`.",
    prefix: PREFIX,
    properties: &[works("headers", Kind::List, "", "Names of the headers to drop. Required.")],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static HEADER_FROM: Family = Family {
    title: "HeaderFrom",
    intro: "Options of `org.apache.kafka.connect.transforms.HeaderFrom$Value` and `$Key`.",
    prefix: PREFIX,
    properties: &[
        works("fields", Kind::List, "", "Fields to move or copy to headers. Required."),
        works("headers", Kind::List, "", "Header names, one for each field. Required."),
        works("operation", Kind::Choice(&["move", "copy"]), "", "Whether to move or copy the fields. Required."),
        NULL_TO_DEFAULT,
    ],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static FILTER: Family = Family {
    title: "Filter",
    intro: "`org.apache.kafka.connect.transforms.Filter` drops every record that matches its predicate, and \
            has no options of its own. Without a predicate it drops everything.",
    prefix: PREFIX,
    properties: &[],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static REPLACE_FIELD: Family = Family {
    title: "ReplaceField",
    intro: "Options of `org.apache.kafka.connect.transforms.ReplaceField$Value` and `$Key`, which need a struct: a change event, \
            a router's envelope, or an expanded payload.",
    prefix: PREFIX,
    properties: &[
        works("exclude", Kind::List, "", "Fields to exclude; takes precedence over `include`."),
        works("include", Kind::List, "", "Fields to include; by default all."),
        works("renames", Kind::List, "", "Fields to rename, as `old:new`. `exclude` and `include` mean the old names."),
        NULL_TO_DEFAULT,
    ],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static EXTRACT_FIELD: Family = Family {
    title: "ExtractField",
    intro: "Options of `org.apache.kafka.connect.transforms.ExtractField$Value` and `$Key`, which need a struct: a change event, \
            a router's envelope, or an expanded payload.",
    prefix: PREFIX,
    properties: &[
        works("field", Kind::Text, "", "Field that becomes the whole value. Required."),
        works("field.syntax.version", Kind::Choice(&["V1", "V2"]), "V1", "How `field` is read: `V1` is a plain name.")
            .refusing(&[("V2", "paths are not supported; extract one field after the other")]),
        NULL_TO_DEFAULT,
    ],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static TIMESTAMP_ROUTER: Family = Family {
    title: "TimestampRouter",
    intro: "Options of `org.apache.kafka.connect.transforms.TimestampRouter`, which puts the record's timestamp into the topic.",
    prefix: PREFIX,
    properties: &[
        works("topic.format", Kind::Text, "${topic}-${timestamp}", "New topic; `${topic}` and `${timestamp}` are replaced."),
        works("timestamp.format", Kind::DatePattern, "yyyyMMdd", "How the timestamp is written, in UTC: a \
               pattern of Java's `SimpleDateFormat`. Locale-dependent week letters (`w`, `W`, `F`, `Y`) are \
               rejected."),
    ],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static DECODE_MESSAGE: Family = Family {
    title: "DecodeLogicalDecodingMessageContent",
    intro: "Options of `io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent`, which precedes the \
            router when events are written with `pg_logical_emit_message` instead of a table.",
    prefix: PREFIX,
    properties: &[works("fields.null.include", Kind::Flag, "false", "Keep members of the message that are null. If unset, those inside its payload are kept when the converter writes no schema.")],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static SET_SCHEMA_METADATA: Family = Family {
    title: "SetSchemaMetadata",
    intro: "Options of `org.apache.kafka.connect.transforms.SetSchemaMetadata$Value` and `$Key`, which need a struct: a change event, \
            a router's envelope, or an expanded payload. A name or a version is required.",
    prefix: PREFIX,
    properties: &[
        works("schema.name", Kind::Text, "", "New name of the schema."),
        works("schema.version", Kind::Number(i32::MIN as i64, i32::MAX as i64), "", "New version of the schema."),
        NULL_TO_DEFAULT,
    ],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static EXTRACT_NEW_RECORD_STATE: Family = Family {
    title: "ExtractNewRecordState",
    intro: "Options of `io.debezium.transforms.ExtractNewRecordState`, which replaces a [change event](change-events.md#transforms) \
            with its row. Without `change.events=true` it must follow the router, where it affects only records with a null value: \
            by default it drops them.",
    prefix: PREFIX,
    properties: &[
        works("delete.tombstone.handling.mode", Kind::Choice(&["drop", "tombstone", "rewrite", "rewrite-with-tombstone", "delete-to-tombstone"]), "", "What \
               becomes of a delete; `tombstone` unless one of the next two options is set. Only `rewrite-with-tombstone` keeps tombstones."),
        works("delete.handling.mode", Kind::Text, "drop", "What becomes of a delete, as up to Debezium 3.1: `drop`, `none` or `rewrite`. \
               Ignored if `delete.tombstone.handling.mode` is set."),
        works("drop.tombstones", Kind::Flag, "true", "Drop records with a null value, if `delete.tombstone.handling.mode` is unset."),
        works("add.fields", Kind::List, "", "Fields of the envelope to add to the row, such as `op`, `table` or `source.ts_ms`; \
               `field:name` renames one."),
        works("add.fields.prefix", Kind::Text, "__", "Prefix of the added fields."),
        works("add.headers", Kind::List, "", "Fields of the envelope to add as headers, written as in `add.fields`. For a record with a \
               null value, `op` is `d`."),
        works("add.headers.prefix", Kind::Text, "__", "Prefix of the added headers."),
        works("route.by.field", Kind::Text, "", "Text column whose value becomes the topic, unless it is NULL or blank."),
        works("drop.fields.header.name", Kind::Text, "", "Header with a list of the fields to remove from the value."),
        works("drop.fields.from.key", Kind::Flag, "false", "Also remove the listed fields from the key."),
        works("drop.fields.keep.schema.compatible", Kind::Flag, "true", "Remove only optional fields."),
        no_effect("drop.fields.<setting…>", Kind::Text, "", "Any other setting.", "Debezium has no such setting"),
        works("replace.null.with.default", Kind::Flag, "false", "In the `rewrite` modes, use a column's default where the value is NULL. `route.by.field` does so unless this is set to `false`."),
    ],
};

/// The options of both names of the logical router, which differ in the default of `key.field.name`.
#[rustfmt::skip] // one row per property
const fn logical_router(key_field: &'static str) -> [Property; 9] {
    const CACHED: &str = "every table's schemas are cached";
    [
        works("topic.regex", Kind::Regex, "", "Expression that the whole topic must match. Required."),
        works("topic.replacement", Kind::Text, "", "New topic, in the replacement syntax of Java. Required."),
        works("key.enforce.uniqueness", Kind::Flag, "true", "Add a field with the original topic to the key, so that rows of different \
               tables have different keys."),
        works("key.field.name", Kind::Text, key_field, "Name of the added key field."),
        works("key.field.regex", Kind::Regex, "", "If the whole original topic matches, `key.field.replacement` gives the added key field's value."),
        works("key.field.replacement", Kind::Text, "", "Value of the added key field, in the replacement syntax of Java. Required with `key.field.regex`."),
        works("schema.name.adjustment.mode", Kind::Choice(&["none", "avro", "avro_unicode"]), "none", "How the new schema names are made valid for Avro."),
        no_effect("logical.table.cache.size", Kind::Number(0, i32::MAX as i64), "16", "Number of cached schemas.", CACHED),
        no_effect("logical.destination.cache.size", Kind::Number(0, i32::MAX as i64), "16", "Number of cached schemas.", CACHED),
    ]
}

pub(in crate::config) static BY_LOGICAL_TABLE_ROUTER: Family = Family {
    title: "ByLogicalTableRouter",
    intro: "Options of `io.debezium.transforms.ByLogicalTableRouter`, which sends several tables to one topic, and names their schemas \
            after it. It needs `change.events=true`.",
    prefix: PREFIX,
    properties: &logical_router("__dbz__physicalTableIdentifier"),
};

pub(in crate::config) static TO_LOGICAL_TOPIC_ROUTER: Family = Family {
    title: "ToLogicalTopicRouter",
    intro: "Options of `io.debezium.transforms.ToLogicalTopicRouter`, the newer name of ByLogicalTableRouter. Its `key.field.name` has \
            another default, so set that option when you change the class, or every key changes.",
    prefix: PREFIX,
    properties: &logical_router("__dbz__sourceIdentifier"),
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static VALUE_TO_KEY: Family = Family {
    title: "ValueToKey",
    intro: "Options of `org.apache.kafka.connect.transforms.ValueToKey`. It needs `change.events=true`, and fails on a null value.",
    prefix: PREFIX,
    properties: &[
        works("fields", Kind::List, "", "Fields of the value that become the key. Required."),
        works("replace.null.with.default", Kind::Flag, "true", "Use a column's default in the key where the value is NULL."),
    ],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static MASK_FIELD: Family = Family {
    title: "MaskField",
    intro: "Options of `org.apache.kafka.connect.transforms.MaskField$Value` and `$Key`. They need `change.events=true`, and fail on a \
            null value or key.",
    prefix: PREFIX,
    properties: &[
        works("fields", Kind::List, "", "Top-level fields to mask; other names are ignored. Required."),
        works("replacement", Kind::Text, "", "Replacement for text and numbers; by default the empty value of the field's type."),
        NULL_TO_DEFAULT,
    ],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static TIMESTAMP_CONVERTER: Family = Family {
    title: "TimestampConverter",
    intro: "Options of `org.apache.kafka.connect.transforms.TimestampConverter$Value` and `$Key`. They need `change.events=true`, and \
            keep only milliseconds.",
    prefix: PREFIX,
    properties: &[
        works("target.type", Kind::Choice(&["string", "unix", "Date", "Time", "Timestamp"]), "", "Type to convert to. Required."),
        works("field", Kind::Text, "", "Top-level field to convert; by default the whole key or value."),
        works("format", Kind::DatePattern, "", "How text is read and written, in UTC: a pattern of Java's `SimpleDateFormat`. Required \
               with `target.type=string`."),
        works("unix.precision", Kind::Choice(&["seconds", "milliseconds", "microseconds", "nanoseconds"]), "milliseconds", "Unit of a number \
               that is read or written. A `timestamp` column has microseconds by default."),
        NULL_TO_DEFAULT,
    ],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static FLATTEN: Family = Family {
    title: "Flatten",
    intro: "Options of `org.apache.kafka.connect.transforms.Flatten$Value` and `$Key`, which name the fields of nested structs by their \
            paths. They need `change.events=true`, and fail on a map.",
    prefix: PREFIX,
    properties: &[
        works("delimiter", Kind::Text, ".", "Text between the names of a path."),
        NULL_TO_DEFAULT,
    ],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static PARTITION_ROUTING: Family = Family {
    title: "PartitionRouting",
    intro: "Options of `io.debezium.transforms.partitions.PartitionRouting`, which chooses the partition of a change event by fields of its \
            envelope. It needs `change.events=true`, and must precede ExtractNewRecordState.",
    prefix: PREFIX,
    properties: &[
        works("partition.payload.fields", Kind::List, "", "Paths of the fields, such as `change.customer_id` or `source.table`. `change` is \
               `before` in a delete, and otherwise `after`. Null and missing fields do not count, nor does `key.id`, which \
               Debezium 3.8 reads from the key; write `change.id`. Required."),
        works("partition.topic.num", Kind::Number(1, i32::MAX as i64), "", "Number of partitions to choose from. Required."),
        works("partition.hash.function", Kind::Choice(&["java", "murmur"]), "java", "Hash of each value."),
    ],
};
