//! Options of the transforms other than the Event Router.

use super::{Family, Kind, Property, no_effect, works};

const PREFIX: &str = "transforms.<alias>.";

const NULL_TO_DEFAULT: Property = works(
    "replace.null.with.default",
    Kind::Flag,
    "true",
    "Use a column's default where the value is NULL.",
);

/// In the order of the documentation.
pub(super) static ALL: &[&Family] = &[
    &REGEX_ROUTER,
    &INSERT_HEADER,
    &DROP_HEADERS,
    &HEADER_FROM,
    &FILTER,
    &REPLACE_FIELD,
    &EXTRACT_FIELD,
    &SET_SCHEMA_METADATA,
    &EXTRACT_NEW_RECORD_STATE,
    &TIMESTAMP_ROUTER,
    &DECODE_MESSAGE,
];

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
    intro: "Options of `org.apache.kafka.connect.transforms.ReplaceField$Value` and `$Key`, which need a struct: an envelope, or an \
            expanded payload.",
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
    intro: "Options of `org.apache.kafka.connect.transforms.ExtractField$Value` and `$Key`, which need a struct: an envelope, or an \
            expanded payload.",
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
    properties: &[works("fields.null.include", Kind::Flag, "false", "Keep members of the message that are null.")],
};

#[rustfmt::skip] // one row per property
pub(in crate::config) static SET_SCHEMA_METADATA: Family = Family {
    title: "SetSchemaMetadata",
    intro: "Options of `org.apache.kafka.connect.transforms.SetSchemaMetadata$Value` and `$Key`, which need a struct: an envelope, or \
            an expanded payload. A name or a version is required.",
    prefix: PREFIX,
    properties: &[
        works("schema.name", Kind::Text, "", "New name of the schema."),
        works("schema.version", Kind::Number(i32::MIN as i64, i32::MAX as i64), "", "New version of the schema."),
        NULL_TO_DEFAULT,
    ],
};

const UNWRAPPED: &str = "the Event Router has already unwrapped the change event";

#[rustfmt::skip] // one row per property
pub(in crate::config) static EXTRACT_NEW_RECORD_STATE: Family = Family {
    title: "ExtractNewRecordState",
    intro: "Options of `io.debezium.transforms.ExtractNewRecordState`. It must follow the router, where it affects only records with a \
            null value: by default it drops them.",
    prefix: PREFIX,
    properties: &[
        works("delete.tombstone.handling.mode", Kind::Choice(&["drop", "tombstone", "rewrite", "rewrite-with-tombstone", "delete-to-tombstone"]), "", "Only `rewrite-with-tombstone` keeps records with a null value."),
        works("drop.tombstones", Kind::Flag, "true", "Drop records with a null value, if `delete.tombstone.handling.mode` is unset."),
        works("add.headers", Kind::List, "", "`op` or `op:name` adds a header with the value `d` to records with a null value."),
        works("add.headers.prefix", Kind::Text, "__", "Prefix of the added headers."),
        no_effect("delete.handling.mode", Kind::Text, "drop", "Handling of delete events.", UNWRAPPED),
        no_effect("add.fields", Kind::List, "", "Metadata fields to add.", UNWRAPPED),
        no_effect("add.fields.prefix", Kind::Text, "__", "Prefix of the added fields.", UNWRAPPED),
        no_effect("route.by.field", Kind::Text, "", "Column with the topic.", UNWRAPPED),
        no_effect("drop.fields.<setting…>", Kind::Text, "", "Fields to drop.", UNWRAPPED),
        no_effect("replace.null.with.default", Kind::Flag, "true", "Use column defaults for NULL.", UNWRAPPED),
    ],
};
