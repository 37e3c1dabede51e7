//! Whether a record's topic and key stand for exactly one row. Only then may walpost publish a delete that it
//! has not read from the WAL.

use std::collections::BTreeSet;

use crate::common::lsn::Lsn;
use crate::config::internal::{SourceConnector, Transform, TransformKind};
use crate::config::{ChangeTransform, Converter, FieldAction, FieldTransform};
use crate::postgres::row::{Cell, OwnedTuple};
use crate::records::{Item, RecordBuilder, described, fixed_change_topic, raw_topic, transform};
use crate::source::incremental::{CapturedTable, Plan};
use crate::source::row::{Change, Details, Operation};

/// Why a delete of a key of this table could miss its row, or hit another one. `tables` are all captured ones.
pub(crate) fn delete_refusal(
    connector: &SourceConnector,
    plan: &Plan,
    tables: &[CapturedTable],
) -> Option<String> {
    let relation = &plan.relation;
    let topic = raw_topic(connector, &relation.schema, &relation.table);
    transform::possible_transforms(&connector.routing.transforms, topic)
        .into_iter()
        .find_map(|transform| transform_refusal(transform, plan.key.len()))
        .or_else(|| record_refusal(connector, plan))
        .or_else(|| topic_refusal(connector, plan, tables))
}

/// Whether these partitions are merged so that one of them can publish the deletes of a dropped sibling: neither
/// the topic nor a field of the key names the partition.
pub(crate) fn can_delete_for_siblings(
    connector: &SourceConnector,
    partitions: &[&CapturedTable],
) -> bool {
    let Some((first, others)) = partitions.split_first() else {
        return false;
    };
    let topic_of = |it: &CapturedTable| fixed_change_topic(connector, &it.name.0, &it.name.1);
    let Some(topic) = topic_of(first) else {
        return false;
    };
    let (schema, table) = &first.name;
    let raw = raw_topic(connector, schema, table);
    let is_merged = if others.is_empty() {
        topic != raw && !topic.contains(table.as_str())
    } else {
        others
            .iter()
            .all(|it| topic_of(it).as_ref() == Some(&topic))
    };
    let adds_table_to_key = |transform: &Transform| match &transform.kind {
        TransformKind::Change(ChangeTransform::LogicalTable(it)) => it.key_field.is_some(),
        _ => false,
    };
    let transforms = transform::possible_transforms(&connector.routing.transforms, raw);
    is_merged && !transforms.into_iter().any(adds_table_to_key)
}

fn transform_refusal(transform: &Transform, key_columns: usize) -> Option<String> {
    const BY_CONTENT: &str = "routes records by their content or time";
    const MERGES_KEYS: &str = "can give different rows the same key";
    let effect = match &transform.kind {
        TransformKind::TimestampRouter { .. } => BY_CONTENT,
        TransformKind::Fields(FieldTransform {
            of_key: true,
            action,
            ..
        }) => match action {
            FieldAction::HeaderFrom { remove: true, .. } => MERGES_KEYS,
            FieldAction::ExtractField(_) if key_columns > 1 => MERGES_KEYS,
            FieldAction::ReplaceField {
                include, exclude, ..
            } if !include.is_empty() || !exclude.is_empty() => MERGES_KEYS,
            _ => return None,
        },
        TransformKind::Change(change) => match change {
            ChangeTransform::ValueToKey(_) => "is a ValueToKey, so a key need not identify a row",
            ChangeTransform::Partition(_) => BY_CONTENT,
            ChangeTransform::Unwrap(it) if it.route_by.is_some() => BY_CONTENT,
            ChangeTransform::Unwrap(it) if it.drop_fields.iter().any(|it| it.from_key) => {
                MERGES_KEYS
            }
            ChangeTransform::Mask(it) if it.of_key => MERGES_KEYS,
            ChangeTransform::Timestamp(it) if it.of_key => MERGES_KEYS,
            _ => return None,
        },
        _ => return None,
    };
    Some(format!("the transform {} {effect}", transform.alias))
}

/// Looks at the bound table, and passes a delete through the chain.
fn record_refusal(connector: &SourceConnector, plan: &Plan) -> Option<String> {
    let relation = &plan.relation;
    let mut builder = RecordBuilder::for_run(connector, "");
    if let Err(failure) = builder.bind_resolved(relation, &plan.resolved) {
        return Some(failure.to_string());
    }
    let key = described(&builder.tables, &builder.by_oid, relation.oid)
        .map_or(&[][..], |bound| &bound.table.key);
    let positions = BTreeSet::from_iter(key.iter().map(|it| it.index));
    if positions != plan.key_positions.iter().copied().collect() {
        return Some(format!(
            "the key of its records is not the table's key ({}), because of message.key.columns or its \
             replica identity",
            plan.key.join(", ")
        ));
    }
    if let Some(column) = key.iter().find(|it| !it.codec.keeps_values_apart()) {
        return Some(format!(
            "different values of the key column {} can have the same encoding",
            column.name
        ));
    }
    if key.len() > 1 && matches!(connector.routing.converters.key, Converter::String) {
        return Some(
            "StringConverter can give different keys of several columns one text".to_owned(),
        );
    }
    let old = OwnedTuple::from_cells(relation.columns.iter().map(|_| Cell::Null));
    let delete = Item::Change(Change {
        relation,
        operation: Operation::Delete,
        lsn: Lsn::MIN,
        commit: None,
    });
    let details = Details {
        deleted: Some(old.as_tuple()),
        ..Details::default()
    };
    match builder.convert_change_event(&delete, &details, 0) {
        Ok(converted) if converted.records.is_empty() => {
            Some("skipped.operations or a transform drops its deletes".to_owned())
        }
        Ok(_) => None,
        Err(poison) => Some(format!(
            "its deletes cannot be published: {}",
            poison.reason
        )),
    }
}

fn topic_refusal(
    connector: &SourceConnector,
    plan: &Plan,
    tables: &[CapturedTable],
) -> Option<String> {
    let topic = fixed_change_topic(connector, &plan.relation.schema, &plan.relation.table)?;
    let shares_topic = |other: &&CapturedTable| {
        let (schema, table) = &other.name;
        other.origin.oid != plan.oid
            && !other.is_outbox
            && fixed_change_topic(connector, schema, table).as_ref() == Some(&topic)
    };
    let other = tables.iter().find(shares_topic)?;
    Some(format!("it shares the topic {topic} with {}", other.label))
}
