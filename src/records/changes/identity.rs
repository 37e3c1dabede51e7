//! Whether a record's topic and key stand for exactly one row. Only then may walpost publish a delete that it
//! has not read from the WAL.
//!
//! A table is refused if its records have another key than its usable key, as by `message.key.columns` or
//! `ValueToKey`; if equal keys can differ in their text, as with `citext`, floats, a `numeric` without scale or a
//! nondeterministic collation; or if different keys can have one encoding. So is a table that shares its topic with
//! another table of the connector, whose records are routed by content or time, whose deletes are skipped or
//! dropped, or whose rows an Event Router takes.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::common::lsn::Lsn;
use crate::common::record::Record;
use crate::common::table::TableName;
use crate::config::{Converter, IdentityEffect, SourceConnector, Transform};
use crate::postgres::row::{Cell, OwnedTuple};
use crate::records::{Item, RecordBuilder, described, fixed_change_topic, raw_topic, transform};
use crate::source::incremental::Plan;
use crate::source::row::{Change, Details, Operation, Relation};
use crate::source::tables::CapturedTable;

/// Why a delete of a key of this table could miss its row, or hit another one. `tables` are all captured ones.
pub(crate) fn delete_refusal(
    connector: &SourceConnector,
    plan: &Plan,
    tables: &[CapturedTable],
) -> Option<String> {
    row_refusal(connector, plan, tables).or_else(|| {
        let mut builder = RecordBuilder::new(connector, "");
        match builder.bind_resolved(&plan.relation, &plan.resolved) {
            Ok(()) => probe_delete(&mut builder, &plan.relation).err(),
            Err(failure) => Some(failure.to_string()),
        }
    })
}

/// Why a record of this table may not stand for exactly one row. Its deletes may be dropped.
pub(crate) fn row_refusal(
    connector: &SourceConnector,
    plan: &Plan,
    tables: &[CapturedTable],
) -> Option<String> {
    let relation = &plan.relation;
    let topic = raw_topic(connector, &relation.name);
    transform::possible_transforms(&connector.routing.transforms, topic)
        .into_iter()
        .find_map(|transform| transform_refusal(transform, plan.key.len()))
        .or_else(|| record_refusal(connector, plan))
        .or_else(|| topic_refusal(connector, plan, tables))
}

/// What the records of one row have in common under two table names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyOverlap {
    /// They have different topics.
    None,
    /// A field of the key tells them apart.
    Topic,
    /// A consumer decodes the same key, but the schemas may differ, so compaction keeps both.
    DecodedKey,
    KeyBytes,
}

impl KeyOverlap {
    /// Passes a delete through the chain, under the table's own name and under `other`.
    pub(crate) fn of(connector: &SourceConnector, plan: &Plan, other: &TableName) -> Self {
        let own = &plan.relation;
        let topic = fixed_change_topic(connector, &own.name);
        if topic != fixed_change_topic(connector, other) {
            return Self::None;
        }
        let mut renamed = Arc::clone(own);
        Arc::make_mut(&mut renamed).name.clone_from(other);
        let keys = [own, &renamed].map(|it| probe_key(connector, it, plan));
        // This answer allows no delete on behalf of either table.
        let [Some(own_key), Some(other_key)] = keys else {
            return Self::DecodedKey;
        };
        let has_schema = match &connector.routing.converters.key {
            Converter::Json(options) => options.schemas,
            Converter::Avro(_) => true,
            _ => false,
        };
        if own_key["payload"] != other_key["payload"] {
            Self::Topic
        } else if has_schema && own_key["schema"] != other_key["schema"] {
            Self::DecodedKey
        } else {
            Self::KeyBytes
        }
    }
}

/// Whether a consumer could take a delete of the planned table for that of a row in another of the `tables`.
pub(crate) fn shares_keys(
    connector: &SourceConnector,
    plan: &Plan,
    tables: &[CapturedTable],
) -> bool {
    let others = tables
        .iter()
        .filter(|it| it.origin.oid != plan.oid && !it.is_outbox);
    let mut overlaps = others.map(|it| KeyOverlap::of(connector, plan, &it.name));
    overlaps.any(|it| matches!(it, KeyOverlap::DecodedKey | KeyOverlap::KeyBytes))
}

/// The `schema` and the `payload` of a delete's key. JSON stands in for the converters, which may need a registry.
fn probe_key(
    connector: &SourceConnector,
    relation: &Arc<Relation>,
    plan: &Plan,
) -> Option<serde_json::Value> {
    let mut connector = connector.clone();
    connector.routing.transaction_topic = None;
    let converters = &mut connector.routing.converters;
    for converter in [&mut converters.key, &mut converters.value] {
        *converter = Converter::json(true);
    }
    let mut builder = RecordBuilder::new(&connector, "");
    builder.bind_resolved(relation, &plan.resolved).ok()?;
    let delete = probe_delete(&mut builder, relation).ok()?;
    serde_json::from_slice(delete.key.as_deref()?).ok()
}

/// The last record of a delete in a bound table, or why it has none.
fn probe_delete(
    builder: &mut RecordBuilder,
    relation: &Arc<Relation>,
) -> Result<Record<'static>, String> {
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
    let mut converted = builder
        .convert_change_event(&delete, &details, 0)
        .map_err(|poison| format!("its deletes cannot be published: {}", poison.reason))?;
    let last = converted.records.pop().map(|it| it.record.into_owned());
    last.ok_or_else(|| "skipped.operations or a transform drops its deletes".to_owned())
}

pub(super) fn transform_refusal(transform: &Transform, key_columns: usize) -> Option<String> {
    let effect = match transform.kind.effects().identity {
        IdentityEffect::Keeps => return None,
        IdentityEffect::KeepsOneKeyField if key_columns <= 1 => return None,
        IdentityEffect::KeepsOneKeyField | IdentityEffect::MergesKeys => {
            "can give different rows the same key"
        }
        IdentityEffect::RoutesByContent => "routes records by their content or time",
        IdentityEffect::TakesKeyFromValue => "is a ValueToKey, so a key need not identify a row",
    };
    Some(format!("the transform {} {effect}", transform.alias))
}

/// Looks at the key of the bound table.
fn record_refusal(connector: &SourceConnector, plan: &Plan) -> Option<String> {
    let relation = &plan.relation;
    let mut builder = RecordBuilder::new(connector, "");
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
    None
}

fn topic_refusal(
    connector: &SourceConnector,
    plan: &Plan,
    tables: &[CapturedTable],
) -> Option<String> {
    let topic = fixed_change_topic(connector, &plan.relation.name)?;
    let shares_topic = |other: &&CapturedTable| {
        other.origin.oid != plan.oid
            && !other.is_outbox
            && fixed_change_topic(connector, &other.name).as_ref() == Some(&topic)
    };
    let other = tables.iter().find(shares_topic)?;
    Some(format!("it shares the topic {topic} with {}", other.label))
}
