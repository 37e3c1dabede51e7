//! The properties that can change a record's key, partition or topic, or which changes are published.
//!
//! The test lists every other property of a source, so a new one fails it until its effects are declared.

#[cfg(test)]
mod tests;

use super::transforms::{
    BY_LOGICAL_TABLE_ROUTER, EXTRACT_FIELD, EXTRACT_NEW_RECORD_STATE, FLATTEN, HEADER_FROM,
    MASK_FIELD, PARTITION_ROUTING, REGEX_ROUTER, REPLACE_FIELD, SET_SCHEMA_METADATA,
    TIMESTAMP_CONVERTER, TIMESTAMP_ROUTER, TO_LOGICAL_TOPIC_ROUTER, VALUE_TO_KEY,
};
use super::{
    APICURIO_AVRO, AVRO, CONFLUENT_AVRO, CONNECTOR, CONVERTER, FRAMEWORK, Family, LIBRDKAFKA, OWN,
    PREDICATE, ROUTER, TOPIC_GROUP, TRANSFORM, WORKER,
};
use Effect::{Changes, Key, Partition, Topic};
use Hashing::{ForKeyColumns, ForNullDefaults, Outcome, Unhashed, Value};

/// What a property can change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Key,
    Partition,
    Topic,
    /// Which changes are published.
    Changes,
}

/// How a property enters the hashes of a table's [destination](crate::source::tables::Destination).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hashing {
    /// With its value, unless that is the default.
    Value,
    /// As `Value`, if it changes the name or the type of one of the table's key fields.
    ForKeyColumns,
    /// If it is set to `false`, and one of the table's key fields can be NULL and has a default.
    ForNullDefaults,
    /// Only its outcome for the table counts, such as the topic's name or whether deletes are dropped, because that
    /// depends on other properties too.
    Outcome,
    /// It concerns only an outbox or a topic that does not exist yet, or the listing of the catalog shows its effect.
    Unhashed,
}

#[derive(Debug)]
pub(in crate::config) struct Row {
    family: &'static Family,
    pub(in crate::config) names: &'static [&'static str],
    pub(in crate::config) effects: &'static [Effect],
    pub(in crate::config) hashing: Hashing,
}

const fn row(
    family: &'static Family,
    effects: &'static [Effect],
    hashing: Hashing,
    names: &'static [&'static str],
) -> Row {
    Row {
        family,
        names,
        effects,
        hashing,
    }
}

const EVERYTHING: &[Effect] = &[Key, Partition, Topic, Changes];
const NULL_TO_DEFAULT: &[&str] = &["replace.null.with.default"];

/// Offsets store hashes of these names, in this order. A new property goes to the end of its row.
#[rustfmt::skip] // one row per group of properties
static ROWS: &[Row] = &[
    row(&CONNECTOR, &[Key, Topic], Outcome, &["topic.prefix", "topic.delimiter"]),
    row(&CONNECTOR, &[Key], Outcome, &["schema.name.adjustment.mode"]),
    row(&CONNECTOR, &[Key], ForKeyColumns, &["binary.handling.mode", "decimal.handling.mode", "time.precision.mode",
        "interval.handling.mode", "hstore.handling.mode", "money.fraction.digits", "field.name.adjustment.mode"]),
    // These reach a key only through ValueToKey.
    row(&CONNECTOR, &[Key], Outcome, &["column.mask.with.<n>.chars", "column.truncate.to.<n>.chars",
        "column.propagate.source.type", "datatype.propagate.source.type"]),
    row(&CONNECTOR, &[Key], Unhashed, &["message.key.columns", "replica.identity.autoset.values", "include.unknown.datatypes"]),
    row(&CONNECTOR, &[Topic], Unhashed, &["publish.via.partition.root", "topic.heartbeat.prefix", "topic.heartbeat.name",
        "topic.transaction", "transaction.topic"]),
    row(&CONNECTOR, &[Changes], Unhashed, &["slot.name", "slot.drop.on.stop", "slot.stream.params", "publication.name",
        "publication.autocreate.mode", "schema.include.list", "schema.exclude.list", "table.include.list", "table.exclude.list",
        "table.ignore.builtin", "snapshot.mode", "snapshot.select.statement.overrides",
        "snapshot.select.statement.overrides.<schema.table…>", "snapshot.include.collection.list", "offset.mismatch.strategy",
        "skipped.operations", "skip.messages.without.change", "message.prefix.include.list",
        "message.prefix.exclude.list", "signal.data.collection"]),
    // This decides whether an unwrap that keeps only tombstones leaves any record for a delete.
    row(&CONNECTOR, &[Changes], Outcome, &["tombstones.on.delete"]),
    row(&OWN, EVERYTHING, Unhashed, &["change.events"]),
    row(&OWN, &[Changes], Unhashed, &["include.partitions", "publication.mismatch.strategy", "snapshot.existing.slot",
        "mark.sent.statement", "mark.unsent.condition"]),
    row(&FRAMEWORK, &[Key, Topic], Outcome, &["name"]),
    row(&FRAMEWORK, &[Key], Outcome, &["key.converter"]),
    row(&FRAMEWORK, EVERYTHING, Outcome, &["transforms", "predicates"]),
    row(&FRAMEWORK, &[Changes], Unhashed, &["errors.tolerance"]),
    row(&WORKER, &[Key], Outcome, &["key.converter"]),
    row(&OWN, &[Partition], Unhashed, &["partitioning.confirmed"]),
    row(&TOPIC_GROUP, &[Partition], Unhashed, &["partitions"]),
    row(&LIBRDKAFKA, &[Partition], Outcome, &["partitioner"]),

    row(&CONVERTER, &[Key], Outcome, &["schemas.enable", "decimal.format", "replace.null.with.default", "delegate.converter.type"]),
    row(&AVRO, &[Key], Outcome, &["connect.meta.data", "ignore.default.for.nullables"]),
    row(&CONFLUENT_AVRO, &[Key], Outcome, &["auto.register.schemas", "normalize.schemas", "use.schema.id", "use.latest.version",
        "key.subject.name.strategy", "scrub.invalid.names"]),
    row(&APICURIO_AVRO, &[Key], Outcome, &["apicurio.registry.url.version", "apicurio.registry.auto-register",
        "apicurio.registry.find-latest", "apicurio.registry.artifact-resolver-strategy", "apicurio.registry.artifact.group-id",
        "apicurio.registry.artifact.artifact-id", "apicurio.registry.artifact.version", "apicurio.registry.headers.enabled",
        "apicurio.registry.use-id", "apicurio.registry.as-confluent", "apicurio.registry.id-handler"]),

    row(&TRANSFORM, EVERYTHING, Outcome, &["type", "predicate", "negate"]),
    row(&PREDICATE, EVERYTHING, Outcome, &["type", "pattern", "name"]),
    row(&ROUTER, &[Key], Unhashed, &["table.field.event.key", "table.field.event.payload.id"]),
    row(&ROUTER, &[Partition], Unhashed, &["table.fields.additional.placement"]),
    row(&ROUTER, &[Topic], Unhashed, &["route.by.field", "route.topic.regex", "route.topic.replacement"]),
    row(&ROUTER, &[Key, Partition, Topic], Unhashed, &["computed.text.<name>", "computed.json.<name>", "computed.base64.<name>"]),
    row(&REGEX_ROUTER, &[Topic], Value, &["regex", "replacement"]),
    row(&HEADER_FROM, &[Key], Value, &["fields", "operation"]),
    row(&HEADER_FROM, &[Key], ForNullDefaults, NULL_TO_DEFAULT),
    row(&REPLACE_FIELD, &[Key], Value, &["exclude", "include", "renames"]),
    row(&REPLACE_FIELD, &[Key], ForNullDefaults, NULL_TO_DEFAULT),
    row(&EXTRACT_FIELD, &[Key], Value, &["field", "field.syntax.version"]),
    row(&EXTRACT_FIELD, &[Key], ForNullDefaults, NULL_TO_DEFAULT),
    row(&SET_SCHEMA_METADATA, &[Key], Value, &["schema.name", "schema.version"]),
    row(&SET_SCHEMA_METADATA, &[Key], ForNullDefaults, NULL_TO_DEFAULT),
    row(&EXTRACT_NEW_RECORD_STATE, &[Key], Value, &["drop.fields.header.name", "drop.fields.from.key",
        "drop.fields.keep.schema.compatible"]),
    row(&EXTRACT_NEW_RECORD_STATE, &[Topic], Value, &["route.by.field"]),
    row(&EXTRACT_NEW_RECORD_STATE, &[Changes], Outcome, &["delete.tombstone.handling.mode", "delete.handling.mode", "drop.tombstones"]),
    row(&TIMESTAMP_ROUTER, &[Topic], Value, &["topic.format", "timestamp.format"]),
    row(&BY_LOGICAL_TABLE_ROUTER, &[Topic], Value, &["topic.regex", "topic.replacement"]),
    row(&BY_LOGICAL_TABLE_ROUTER, &[Key], Outcome, &["key.enforce.uniqueness", "key.field.name", "key.field.regex",
        "key.field.replacement", "schema.name.adjustment.mode"]),
    row(&VALUE_TO_KEY, &[Key], Value, &["fields"]),
    row(&VALUE_TO_KEY, &[Key], ForNullDefaults, NULL_TO_DEFAULT),
    row(&MASK_FIELD, &[Key], Value, &["fields", "replacement"]),
    row(&MASK_FIELD, &[Key], ForNullDefaults, NULL_TO_DEFAULT),
    row(&TIMESTAMP_CONVERTER, &[Key], Value, &["target.type", "field", "format", "unix.precision"]),
    row(&TIMESTAMP_CONVERTER, &[Key], ForNullDefaults, NULL_TO_DEFAULT),
    row(&FLATTEN, &[Key], Value, &["delimiter"]),
    row(&FLATTEN, &[Key], ForNullDefaults, NULL_TO_DEFAULT),
    row(&PARTITION_ROUTING, &[Partition], Value, &["partition.payload.fields", "partition.topic.num", "partition.hash.function"]),
];

pub(in crate::config) fn rows_of(family: &'static Family) -> impl Iterator<Item = &'static Row> {
    // The two names of the logical router have the same options.
    let family = if std::ptr::eq(family, &TO_LOGICAL_TOPIC_ROUTER) {
        &BY_LOGICAL_TABLE_ROUTER
    } else {
        family
    };
    ROWS.iter()
        .filter(move |row| std::ptr::eq(row.family, family))
}

/// The sentence that the reference adds to the property `name`, if it has an effect.
pub(super) fn sentence(family: &'static Family, name: &str) -> Option<String> {
    let row = rows_of(family).find(|row| row.names.contains(&name))?;
    let effects = Vec::from_iter(row.effects.iter().map(|effect| match effect {
        Key => "key",
        Partition => "partition",
        Topic => "topic",
        Changes => "published changes",
    }));
    Some(format!("*Affects: {}.*", effects.join(", ")))
}
