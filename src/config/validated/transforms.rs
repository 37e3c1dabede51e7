//! What is done to an event before its converters: predicates, transforms, the Event Router.

use super::{ChangeTransform, DeleteHandling, NameAdjustment};
use crate::common::diagnostic::Step;
use crate::config::computed::ComputedColumn;
use crate::config::syntax::date_pattern::DatePattern;
use crate::config::syntax::rewriter::TopicRewriter;

/// One entry of `transforms`.
#[derive(Debug, Clone)]
pub(crate) struct Transform {
    /// Its alias; empty for the default router of a file that names Debezium's class.
    pub(crate) alias: String,
    /// `transforms.<alias>.predicate`, resolved.
    pub(crate) predicate: Option<Predicate>,
    /// What it does.
    pub(crate) kind: TransformKind,
}

/// The fields that a transform masks, removes or coarsens.
pub(crate) struct FieldsToHide<'t> {
    /// The property that lists them.
    pub(crate) property: String,
    pub(crate) fields: &'t [String],
    pub(crate) of_key: bool,
}

impl Transform {
    pub(crate) fn fields_to_hide(&self) -> Option<FieldsToHide<'_>> {
        let (option, fields, of_key) = match &self.kind {
            TransformKind::Change(ChangeTransform::Mask(mask)) => {
                ("fields", &mask.fields[..], mask.of_key)
            }
            TransformKind::Change(ChangeTransform::Timestamp(conversion))
                if conversion.coarsens() =>
            {
                ("field", conversion.field.as_slice(), conversion.of_key)
            }
            TransformKind::Fields(FieldTransform {
                of_key,
                action: FieldAction::ReplaceField { exclude, .. },
                ..
            }) => ("exclude", &exclude[..], *of_key),
            _ => return None,
        };
        Some(FieldsToHide {
            property: format!("transforms.{}.{option}", self.property_alias()),
            fields,
            of_key,
        })
    }

    /// Each field that it is to mask or to remove from the value, with its property.
    pub(crate) fn hidden_fields(&self) -> impl Iterator<Item = (String, &String)> {
        let (option, fields) = match &self.kind {
            TransformKind::Change(ChangeTransform::Mask(mask)) if !mask.of_key => {
                ("fields", &mask.fields[..])
            }
            TransformKind::Fields(FieldTransform {
                of_key: false,
                action: FieldAction::ReplaceField { exclude, .. },
                ..
            }) => ("exclude", &exclude[..]),
            _ => ("", &[][..]),
        };
        let property = move || format!("transforms.{}.{option}", self.property_alias());
        fields.iter().map(move |field| (property(), field))
    }

    pub(crate) fn adds_table_to_key(&self) -> bool {
        matches!(
            &self.kind,
            TransformKind::Change(ChangeTransform::LogicalTable(options)) if options.key_field.is_some()
        )
    }

    /// Alias under which the default router's options are set.
    pub(crate) const DEFAULT_ALIAS: &str = "outbox";

    /// The remedy for [`Transform::replaces_change_events`].
    pub(crate) const DECLARE_ROUTER: &str = "to keep Debezium's records, add change.events=true; if the \
        consumers expect outbox events, set transforms=outbox and \
        transforms.outbox.type=io.debezium.transforms.outbox.EventRouter";

    /// Whether this is the default router of a file with which Debezium publishes change events.
    pub(crate) fn replaces_change_events(&self) -> bool {
        self.alias.is_empty()
    }

    /// The `<alias>` in the names of its properties.
    pub(crate) fn property_alias(&self) -> &str {
        if self.replaces_change_events() {
            Self::DEFAULT_ALIAS
        } else {
            &self.alias
        }
    }
}

/// A predicate and whether it is negated.
#[derive(Debug, Clone)]
pub(crate) struct Predicate {
    /// `negate`.
    pub(crate) negate: bool,
    /// The condition.
    pub(crate) test: PredicateTest,
}

/// Connect's three predicates.
#[derive(Debug, Clone)]
pub(crate) enum PredicateTest {
    /// `TopicNameMatches`, already anchored to match the whole topic name.
    TopicNameMatches(fancy_regex::Regex),
    /// `HasHeaderKey`.
    HasHeaderKey(String),
    /// `RecordIsTombstone`.
    RecordIsTombstone,
}

/// What a transform does.
#[derive(Debug, Clone)]
pub(crate) enum TransformKind {
    /// `io.debezium.transforms.outbox.EventRouter`.
    EventRouter(Box<Router>),
    /// `DecodeLogicalDecodingMessageContent`.
    DecodeMessage {
        /// `fields.null.include`.
        nulls: EmptyMembers,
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
    /// `ExtractNewRecordState` without change events, where it affects only null values.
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
    /// A transform that needs `change.events=true`.
    Change(ChangeTransform),
}

impl TransformKind {
    /// Whether `replace.null.with.default=true` would put a column's default into the value.
    pub(crate) fn can_fill_value(&self) -> bool {
        match self {
            TransformKind::Change(ChangeTransform::Unwrap(unwrap)) => {
                unwrap.deletes == DeleteHandling::Rewrite
            }
            TransformKind::Change(ChangeTransform::Mask(mask)) => !mask.of_key,
            TransformKind::Change(ChangeTransform::Timestamp(timestamp)) => !timestamp.of_key,
            TransformKind::Change(ChangeTransform::Flatten(flatten)) => !flatten.of_key,
            TransformKind::Fields(fields) => !fields.of_key,
            _ => false,
        }
    }
}

/// Something with the members of the key, or of the value.
#[derive(Debug, Clone)]
pub(crate) struct FieldTransform {
    /// `$Key` rather than `$Value`.
    pub(crate) of_key: bool,
    /// `replace.null.with.default`.
    pub(crate) null_to_default: bool,
    /// What.
    pub(crate) action: FieldAction,
}

/// What a transform does with the members of a struct.
#[derive(Debug, Clone)]
pub(crate) enum FieldAction {
    /// `HeaderFrom`.
    HeaderFrom {
        /// `fields`.
        fields: Vec<String>,
        /// `headers`.
        headers: Vec<String>,
        /// `operation` is `move`.
        remove: bool,
    },
    /// `ReplaceField`.
    ReplaceField {
        /// `include`; empty means all.
        include: Vec<String>,
        /// `exclude`.
        exclude: Vec<String>,
        /// `renames`, old and new name.
        renames: Vec<(String, String)>,
    },
    /// `ExtractField`: `field`.
    ExtractField(String),
    /// `SetSchemaMetadata`.
    SetSchemaMetadata {
        /// `schema.name`.
        name: Option<String>,
        /// `schema.version`.
        version: Option<i32>,
    },
}

/// Options of the Event Router (`transforms.<alias>.*`).
#[derive(Debug, Clone)]
pub(crate) struct Router {
    /// `table.field.event.id`.
    pub(crate) id: String,
    /// `table.field.event.key`.
    pub(crate) key: String,
    /// `table.field.event.payload.id`: the key where the key column is NULL.
    pub(crate) key_fallback: Option<String>,
    /// `table.field.event.payload`.
    pub(crate) payload: String,
    /// `table.field.event.timestamp`.
    pub(crate) timestamp: Option<String>,
    /// `event.timestamp.strict`: only Debezium's type for that column, and no stand-in.
    pub(crate) timestamp_strict: bool,
    /// `table.field.event.schema.version`.
    pub(crate) schema_version: Option<String>,
    /// `route.by.field`.
    pub(crate) route_by: String,
    /// `route.topic.regex`, case-sensitive, and `route.topic.replacement`.
    pub(crate) topic: TopicRewriter,
    /// `table.fields.additional.placement`.
    pub(crate) placements: Vec<Placement>,
    /// `table.field.event.headers`.
    pub(crate) headers_column: Option<String>,
    /// `table.field.additional.missing` is `ignore`.
    pub(crate) ignore_missing: bool,
    /// The name of that option with the router's prefix.
    pub(crate) missing_property: String,
    /// `route.tombstone.on.empty.payload`.
    pub(crate) tombstone_on_empty: bool,
    /// The name of that option with the router's prefix.
    pub(crate) tombstone_property: String,
    /// `transforms` lists the router. The default router takes options only once it is listed.
    pub(crate) is_declared: bool,
    /// `replace.null.with.default`.
    pub(crate) null_to_default: bool,
    /// `table.op.invalid.behavior`.
    pub(crate) invalid_op: InvalidOp,
    /// `table.expand.json.payload` and its options.
    pub(crate) expand: Option<Expand>,
    /// `tracing.span.context.field`, with `tracing.propagate`.
    pub(crate) tracing: Option<String>,
    /// `computed.<kind>.<name>`.
    pub(crate) computed: Vec<ComputedColumn>,
}

impl Router {
    /// `None` if `table.field.event.key` is empty, which gives records a null key.
    pub(crate) fn key_column(&self) -> Option<&str> {
        Some(self.key.as_str()).filter(|key| !key.trim().is_empty())
    }

    pub(crate) fn computed_column(&self, name: &str) -> Option<&ComputedColumn> {
        self.computed.iter().find(|column| column.name == name)
    }

    /// Whether a NULL payload would delete its key downstream, although the file does not ask for tombstones. In an
    /// envelope, it is only a null member.
    pub(crate) fn doubts_null_payloads(&self) -> bool {
        !self.tombstone_on_empty
            && self
                .placements
                .iter()
                .all(|placement| placement.place != Place::Envelope)
    }

    /// The step with which every NULL payload is published. Only the operator knows what the application means.
    pub(crate) fn tombstone_step(&self) -> Step {
        let mut instruction =
            "Only if every NULL or blank payload is meant to delete its key, set".to_owned();
        if !self.is_declared {
            instruction += " transforms=outbox and transforms.outbox.type=io.debezium.transforms.outbox.EventRouter, and add";
        }
        Step::setting(instruction, &self.tombstone_property, "true").manual()
    }

    /// Whether the payload is computed from one JSON member, and so is NULL for an event without that member.
    pub(crate) fn has_member_as_payload(&self) -> bool {
        self.computed_column(&self.payload)
            .and_then(ComputedColumn::sole_reference)
            .is_some_and(|reference| !reference.members.is_empty())
    }

    /// Whether `column` is the key, payload, routing or headers column, or has a placement.
    pub(crate) fn publishes(&self, column: &str) -> bool {
        [&self.key, &self.payload, &self.route_by]
            .into_iter()
            .chain(&self.headers_column)
            .chain(self.placements.iter().map(|placement| &placement.column))
            .any(|name| name == column)
    }
}

/// One entry of `table.fields.additional.placement`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Placement {
    /// Column.
    pub(crate) column: String,
    /// Where its value goes.
    pub(crate) place: Place,
    /// Name there; the column's name unless given.
    pub(crate) alias: String,
}

/// Where an additional column goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// A record header.
    Header,
    /// A field of the value's envelope.
    Envelope,
    /// The record's partition.
    Partition,
}

/// `table.op.invalid.behavior`: an UPDATE of an outbox row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InvalidOp {
    /// The property is absent: drop the change.
    Ignore,
    /// Log a warning, drop the change.
    Warn,
    /// Log an error, drop the change.
    Error,
    /// Stop.
    Fatal,
}

/// What JSON expansion does with members that are null, or with those that are empty arrays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EmptyMembers {
    /// They are kept if the converter writes no schema.
    Unset,
    Dropped,
    Kept,
}

/// Options of JSON expansion.
#[derive(Debug, Clone)]
pub(crate) struct Expand {
    /// `table.json.payload.null.behavior`.
    pub(crate) nulls: EmptyMembers,
    /// `table.json.payload.empty.array.behavior`.
    pub(crate) empty_arrays: EmptyMembers,
    /// `field.name.adjustment.mode` of the transform.
    pub(crate) field_names: NameAdjustment,
}
