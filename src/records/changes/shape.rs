//! Which columns a table's change events have, for finding the migrations that alter them and the values that they hide.

use super::destination::PublishedTable;
use super::identity::transform_refusal;
use super::with_record_key;
use crate::config::{IdentityEffect, SourceConnector, Transform};
use crate::records::columns::Table;
use crate::records::{null_defaults, raw_topic, transform};
use crate::source::row::{Relation, TableFacts};
use crate::source::tables::RecordShape;
use crate::source::{ColumnRule, Hiding, RuleNames};

/// The columns before the transforms.
pub(crate) fn record_shape(
    connector: &SourceConnector,
    relation: &Relation,
    facts: &TableFacts,
    rules: &[ColumnRule],
) -> RecordShape {
    let options = connector.change_events.as_ref();
    let keyed = options.map(|it| with_record_key(relation, facts, it));
    let table = Table::new(relation, keyed.as_ref().unwrap_or(facts), rules, connector);
    let mut columns = table.columns.iter();
    let has_nullable_default =
        columns.any(|it| !facts.columns[it.index].not_null && it.schema.default.is_some());
    let published = options.map(|options| PublishedTable {
        connector,
        settings: &options.destination,
        relation,
        facts,
        rules,
        table: &table,
    });
    let (destination, keys_by_partitioner) = published
        .map(|table| table.destination())
        .unwrap_or_default();
    let key: Vec<usize> = table.key.iter().map(|column| column.index).collect();
    let chain = transform::possible_transforms(&connector.routing.transforms, table.topic.clone());
    let mut final_key = key.clone();
    for transform in &chain {
        if transform.kind.effects().identity == IdentityEffect::TakesKeyFromValue {
            final_key = transform::key_columns(connector, relation, facts);
            final_key.retain(|at| Hiding::of(&rules[*at]) == Hiding::Nothing);
        } else if transform_refusal(transform, final_key.len()).is_some() {
            final_key.clear();
            break;
        }
    }
    RecordShape {
        final_key,
        has_table_in_key: chain.into_iter().any(Transform::adds_table_to_key),
        destination,
        keys_by_partitioner,
        value: table.columns.iter().map(|it| it.index).collect(),
        key,
        key_schemas: table.key.iter().map(|it| it.schema.json(false)).collect(),
        replaces_null: has_nullable_default && !null_defaults::remedies(connector).is_empty(),
    }
}

/// Whether a rule or a transform may keep one of the `columns` out of both the key and the value.
pub(crate) fn hides_any_column(
    connector: &SourceConnector,
    relation: &Relation,
    facts: &TableFacts,
    names: &RuleNames,
    columns: &[String],
) -> bool {
    let options = connector.change_events.as_ref();
    let keyed = options.map(|it| with_record_key(relation, facts, it));
    let keyed = keyed.as_ref().unwrap_or(facts);
    let has_transforms = !connector.routing.transforms.is_empty();
    let transformed = if has_transforms {
        transform::hidden_columns(connector, relation, facts)
    } else {
        vec![Hiding::Nothing; relation.columns.len()]
    };
    let topic = raw_topic(connector, &relation.name);
    let key_columns = keyed
        .columns
        .iter()
        .filter(|column| column.key.is_some())
        .count();
    let may_replace_key = transform::possible_transforms(&connector.routing.transforms, topic)
        .into_iter()
        .any(|transform| transform_refusal(transform, key_columns).is_some());
    let all = relation.columns.iter().enumerate();
    all.filter(|(_, column)| columns.contains(&column.name))
        .any(|(index, column)| {
            let rule = names.rule(&connector.routing.columns, &column.name);
            let has_rule = Hiding::of(&rule) > Hiding::Nothing;
            if keyed.columns[index].key.is_some() {
                // Rules do not apply to the key, but a transform may replace it.
                transformed[index] == Hiding::All || (has_rule && may_replace_key)
            } else {
                has_rule || transformed[index] > Hiding::Nothing
            }
        })
}
