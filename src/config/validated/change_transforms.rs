//! The transforms that need `change.events=true`.

use super::NameAdjustment;
use crate::config::syntax::date_pattern::DatePattern;
use crate::config::syntax::rewriter::TopicRewriter;

/// A transform that only a connector with change events has.
#[derive(Debug, Clone)]
pub(crate) enum ChangeTransform {
    /// `ExtractNewRecordState`.
    Unwrap(Unwrap),
    /// `ByLogicalTableRouter` or `ToLogicalTopicRouter`.
    LogicalTable(Box<LogicalTable>),
    ValueToKey(ValueToKey),
    /// `MaskField`.
    Mask(Mask),
    /// `TimestampConverter`.
    Timestamp(TimestampConversion),
    Flatten(Flatten),
    /// `PartitionRouting`.
    Partition(PartitionRouting),
}

/// Options of `ExtractNewRecordState`.
#[derive(Debug, Clone)]
pub(crate) struct Unwrap {
    pub(crate) deletes: DeleteHandling,
    pub(crate) keeps_tombstones: bool,
    /// `add.fields`.
    pub(crate) fields: Vec<AddedField>,
    /// `add.headers`.
    pub(crate) headers: Vec<AddedField>,
    /// `route.by.field`.
    pub(crate) route_by: Option<String>,
    pub(crate) drop_fields: Option<DropFields>,
    /// `replace.null.with.default`, which only [`DeleteHandling::Rewrite`] reads.
    pub(crate) null_to_default: bool,
    /// The same for `route.by.field`. It is true if unset, so that a row stays in the topic that Debezium chooses.
    pub(crate) routes_null_by_default: bool,
}

/// What `ExtractNewRecordState` makes of a delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeleteHandling {
    Drop,
    /// A null value with the row's schema, which JsonConverter writes as `null`.
    Null,
    /// Kafka's null.
    Tombstone,
    /// The old row. Every row gets the field `__deleted`.
    Rewrite,
}

/// One entry of `add.fields` or `add.headers`.
#[derive(Debug, Clone)]
pub(crate) struct AddedField {
    /// The envelope's field that contains it; `None` for a field of the envelope itself.
    pub(crate) parent: Option<String>,
    pub(crate) field: String,
    /// The name in the record, with its prefix.
    pub(crate) name: String,
}

/// `drop.fields.*`.
#[derive(Debug, Clone)]
pub(crate) struct DropFields {
    /// The header that lists the fields.
    pub(crate) header: String,
    pub(crate) from_key: bool,
    /// `drop.fields.keep.schema.compatible`.
    pub(crate) only_optional: bool,
}

/// Options of `ByLogicalTableRouter`.
#[derive(Debug, Clone)]
pub(crate) struct LogicalTable {
    pub(crate) topic: TopicRewriter,
    /// `key.field.name`, if `key.enforce.uniqueness` is true.
    pub(crate) key_field: Option<String>,
    /// `key.field.regex` and `key.field.replacement`.
    pub(crate) key_value: Option<TopicRewriter>,
    pub(crate) schema_names: NameAdjustment,
}

/// Options of `ValueToKey`.
#[derive(Debug, Clone)]
pub(crate) struct ValueToKey {
    pub(crate) fields: Vec<String>,
    pub(crate) null_to_default: bool,
}

/// Options of `MaskField`.
#[derive(Debug, Clone)]
pub(crate) struct Mask {
    pub(crate) of_key: bool,
    pub(crate) fields: Vec<String>,
    pub(crate) replacement: Option<String>,
    pub(crate) null_to_default: bool,
    /// The fields that get their default in any case, because ValueToKey makes a key of the result.
    pub(crate) key_fields: Vec<String>,
}

/// Options of `TimestampConverter`.
#[derive(Debug, Clone)]
pub(crate) struct TimestampConversion {
    pub(crate) of_key: bool,
    /// `None` converts the whole key or value.
    pub(crate) field: Option<String>,
    pub(crate) target: TimestampTarget,
    pub(crate) format: Option<DatePattern>,
    /// `unix.precision`: 1, 1000, and so on.
    pub(crate) units_per_second: i64,
    pub(crate) null_to_default: bool,
    /// The fields that get their default in any case, because ValueToKey makes a key of the result.
    pub(crate) key_fields: Vec<String>,
}

impl TimestampConversion {
    /// Whether the result lacks a part of the date or of the time of day.
    pub(crate) fn coarsens(&self) -> bool {
        match self.target {
            TimestampTarget::Date | TimestampTarget::Time => true,
            TimestampTarget::String => self
                .format
                .as_ref()
                .is_some_and(|format| !format.has_day_and_second()),
            TimestampTarget::Unix | TimestampTarget::Timestamp => false,
        }
    }
}

/// `target.type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimestampTarget {
    String,
    Unix,
    Date,
    Time,
    Timestamp,
}

/// Options of `Flatten`.
#[derive(Debug, Clone)]
pub(crate) struct Flatten {
    pub(crate) of_key: bool,
    pub(crate) delimiter: String,
    pub(crate) null_to_default: bool,
}

/// Options of `PartitionRouting`.
#[derive(Debug, Clone)]
pub(crate) struct PartitionRouting {
    /// Dotted paths in the envelope.
    pub(crate) fields: Vec<String>,
    /// At least 1.
    pub(crate) partitions: i32,
    pub(crate) hash: HashFunction,
}

/// `partition.hash.function`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HashFunction {
    Java,
    Murmur,
}
