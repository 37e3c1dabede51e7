//! The transforms of change events: their classes, and how their options are read.

use super::offered::{Columns, Offered, is_of_key, replaces_null};
use super::router::{adjustment, rewriter};
use super::unwrap;
use crate::config::problem::Findings;
use crate::config::properties::transforms as options;
use crate::config::settings::{Settings, View};
use crate::config::syntax::date_pattern::DatePattern;
use crate::config::validated::{
    ChangeTransform, FieldAction, Flatten, HashFunction, LogicalTable, Mask, PartitionRouting,
    TimestampConversion, TimestampTarget, Transform, TransformKind, ValueToKey,
};

/// What `change.events=true` adds to the supported transforms, or replaces.
pub(super) static FOR_CHANGE_EVENTS: &[Offered] = &[
    Offered {
        class: "io.debezium.transforms.ExtractNewRecordState",
        for_key_and_value: false,
        family: &options::EXTRACT_NEW_RECORD_STATE,
        columns: Columns::KeepNames { listed_in: &[] },
        read: |view, findings| {
            let unwrap = ChangeTransform::Unwrap(unwrap::read(view, findings));
            Some(TransformKind::Change(unwrap))
        },
    },
    Offered {
        class: "io.debezium.transforms.ByLogicalTableRouter",
        for_key_and_value: false,
        family: &options::BY_LOGICAL_TABLE_ROUTER,
        columns: Columns::Unknown,
        read: |view, findings| logical_table(view, findings).map(TransformKind::Change),
    },
    Offered {
        class: "io.debezium.transforms.ToLogicalTopicRouter",
        for_key_and_value: false,
        family: &options::TO_LOGICAL_TOPIC_ROUTER,
        columns: Columns::Unknown,
        read: |view, findings| logical_table(view, findings).map(TransformKind::Change),
    },
    Offered {
        class: "org.apache.kafka.connect.transforms.ValueToKey",
        for_key_and_value: false,
        family: &options::VALUE_TO_KEY,
        columns: Columns::KeepNames {
            listed_in: &["fields"],
        },
        read: |view, findings| {
            let options = ValueToKey {
                fields: fields(view, findings),
                null_to_default: view.flag("replace.null.with.default"),
            };
            Some(TransformKind::Change(ChangeTransform::ValueToKey(options)))
        },
    },
    Offered {
        class: "org.apache.kafka.connect.transforms.MaskField",
        for_key_and_value: true,
        family: &options::MASK_FIELD,
        columns: Columns::KeepNames { listed_in: &[] },
        read: |view, findings| Some(TransformKind::Change(mask(view, findings))),
    },
    Offered {
        class: "org.apache.kafka.connect.transforms.TimestampConverter",
        for_key_and_value: true,
        family: &options::TIMESTAMP_CONVERTER,
        columns: Columns::Unknown,
        read: |view, findings| timestamp(view, findings).map(TransformKind::Change),
    },
    Offered {
        class: "org.apache.kafka.connect.transforms.Flatten",
        for_key_and_value: true,
        family: &options::FLATTEN,
        columns: Columns::Unknown,
        read: |view, _| {
            Some(TransformKind::Change(ChangeTransform::Flatten(Flatten {
                of_key: is_of_key(view),
                delimiter: view.text("delimiter").trim().to_owned(),
                null_to_default: replaces_null(view),
            })))
        },
    },
    Offered {
        class: "io.debezium.transforms.partitions.PartitionRouting",
        for_key_and_value: false,
        family: &options::PARTITION_ROUTING,
        columns: Columns::Unknown,
        read: |view, findings| partition_routing(view, findings).map(TransformKind::Change),
    },
];

/// `fields`, without duplicates.
fn fields(view: &View<'_>, findings: &mut Findings) -> Vec<String> {
    let mut fields = Vec::new();
    for field in view.list("fields") {
        if !fields.contains(&field) {
            fields.push(field);
        }
    }
    if fields.is_empty() {
        view.problem("fields", "is required", findings);
    }
    fields
}

fn logical_table(view: &View<'_>, findings: &mut Findings) -> Option<ChangeTransform> {
    let mut read = |regex, replacement| {
        let is_set = view.required(regex, findings).is_some();
        view.required(replacement, findings).filter(|_| is_set)?;
        rewriter(view, regex, replacement, findings)
    };
    let topic = read("topic.regex", "topic.replacement");
    let key_value = match view.optional("key.field.regex") {
        Some(_) => Some(read("key.field.regex", "key.field.replacement")?),
        None => None,
    };
    let key_field = view.flag("key.enforce.uniqueness");
    Some(ChangeTransform::LogicalTable(Box::new(LogicalTable {
        topic: topic?,
        key_field: key_field.then(|| view.text("key.field.name")),
        key_value,
        schema_names: adjustment(view.choice("schema.name.adjustment.mode")),
    })))
}

fn mask(view: &View<'_>, findings: &mut Findings) -> ChangeTransform {
    let replacement = view.trimmed("replacement");
    if replacement.is_none() && view.configured("replacement").is_some() {
        let text = "must not be empty; remove it to mask text with an empty string";
        view.problem("replacement", text, findings);
    }
    ChangeTransform::Mask(Mask {
        of_key: is_of_key(view),
        fields: fields(view, findings),
        replacement,
        null_to_default: replaces_null(view),
        key_fields: Vec::new(),
    })
}

fn timestamp(view: &View<'_>, findings: &mut Findings) -> Option<ChangeTransform> {
    view.required("target.type", findings)?;
    let target = match view.choice("target.type") {
        "string" => TimestampTarget::String,
        "unix" => TimestampTarget::Unix,
        "Date" => TimestampTarget::Date,
        "Time" => TimestampTarget::Time,
        _ => TimestampTarget::Timestamp,
    };
    let format = match view.trimmed("format") {
        // An invalid one was found when the property was checked.
        Some(text) => Some(DatePattern::new(&text).ok()?),
        None => None,
    };
    if format.is_none() && target == TimestampTarget::String {
        view.problem("format", "is required with target.type=string", findings);
    }
    if format.as_ref().is_some_and(DatePattern::has_long_millis) {
        let text = "S counts milliseconds, as in Kafka Connect, however often it is repeated: .678 is \
                    written as .000678, and .678901 is read as 678,901 ms, which moves the time by 11 \
                    minutes; to write a fraction, use SSS";
        view.warn("format", text, findings);
    }
    Some(ChangeTransform::Timestamp(TimestampConversion {
        of_key: is_of_key(view),
        field: view.trimmed("field"),
        target,
        format,
        units_per_second: match view.choice("unix.precision") {
            "seconds" => 1,
            "microseconds" => 1_000_000,
            "nanoseconds" => 1_000_000_000,
            _ => 1000,
        },
        null_to_default: replaces_null(view),
        key_fields: Vec::new(),
    }))
}

fn partition_routing(view: &View<'_>, findings: &mut Findings) -> Option<ChangeTransform> {
    const FIELDS: &str = "partition.payload.fields";
    let has_fields = view.required(FIELDS, findings).is_some();
    view.required("partition.topic.num", findings)
        .filter(|_| has_fields)?;
    let fields = view.list(FIELDS);
    for path in &fields {
        let (first, rest) = path.split_once('.').unwrap_or((path.as_str(), ""));
        match first.trim() {
            "key" if !rest.is_empty() => {
                let text = format!(
                    "{path} is ignored, so records go to other partitions than with Debezium 3.8, which \
                     reads it from the record's key; write change.{}, which gives every record but a \
                     tombstone the same partition",
                    rest.trim()
                );
                view.warn(FIELDS, text, findings);
            }
            "change" if rest.starts_with("key.") => {
                let text = format!(
                    "{path} is ignored unless a column is called key; for a column of the primary key, \
                     write change.{}",
                    rest.trim_start_matches("key.")
                );
                view.warn(FIELDS, text, findings);
            }
            row @ ("before" | "after") => {
                let text = format!(
                    "{path} is poison in an event without {row}; write change instead of {row}"
                );
                view.warn(FIELDS, text, findings);
            }
            name if name == "change" || ENVELOPE_FIELDS.contains(&name) => {}
            _ => {
                let text = format!(
                    "the envelope of a change event has no field {path:?}, so it is ignored; for a \
                     column, write change.{path}"
                );
                view.warn(FIELDS, text, findings);
            }
        }
    }
    Some(ChangeTransform::Partition(PartitionRouting {
        fields,
        partitions: view.number::<i32>("partition.topic.num").max(1),
        hash: match view.choice("partition.hash.function") {
            "murmur" => HashFunction::Murmur,
            _ => HashFunction::Java,
        },
    }))
}

pub(in crate::config) const ENVELOPE_FIELDS: [&str; 8] = [
    "before",
    "after",
    "source",
    "transaction",
    "op",
    "ts_ms",
    "ts_us",
    "ts_ns",
];

/// Warns of transforms that name a column while every value is still an envelope. Connect ignores
/// such a name, and so publishes a column that was meant to be masked.
pub(super) fn warn_of_columns_in_envelopes(
    settings: &Settings,
    chain: &[Transform],
    findings: &mut Findings,
) {
    let is_column = |name: &&String| !ENVELOPE_FIELDS.contains(&name.as_str());
    for transform in chain {
        let (option, names, effect) = match &transform.kind {
            TransformKind::Change(ChangeTransform::Mask(mask)) if !mask.of_key => (
                "fields",
                &mask.fields[..],
                "is published unmasked; use column.mask.with.<n>.chars, or",
            ),
            TransformKind::Change(ChangeTransform::Timestamp(it)) if !it.of_key => {
                ("field", it.field.as_slice(), "is not converted;")
            }
            TransformKind::EventRouter(_) => return,
            kind if kind.unwraps_envelope() => return,
            TransformKind::Fields(fields) if !fields.of_key => match &fields.action {
                FieldAction::ExtractField(_) => return,
                FieldAction::ReplaceField { renames, .. } if !renames.is_empty() => return,
                _ => continue,
            },
            _ => continue,
        };
        for name in names.iter().filter(is_column) {
            findings.warn(
                settings.origin(),
                &format!("transforms.{}.{option}", transform.alias),
                format!(
                    "the envelope of a change event has no field {name:?}, so a column of that name \
                     {effect} put this transform after ExtractNewRecordState"
                ),
            );
        }
    }
}

/// `PartitionRouting` passes a record that is no longer an envelope, so it would do nothing.
pub(super) fn warn_of_late_partition_routing(
    settings: &Settings,
    chain: &[Transform],
    findings: &mut Findings,
) {
    let unwraps = |it: &Transform| it.predicate.is_none() && it.kind.unwraps_envelope();
    for transform in chain.iter().skip_while(|it| !unwraps(it)) {
        if let TransformKind::Change(ChangeTransform::Partition(_)) = transform.kind {
            findings.warn(
                settings.origin(),
                &format!("transforms.{}.type", transform.alias),
                "has no effect without the envelope; put it before ExtractNewRecordState and Flatten",
            );
        }
    }
}
