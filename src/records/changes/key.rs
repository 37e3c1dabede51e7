//! Which columns are the key of a table's change events.

use crate::config::{ChangeEvents, ChangeTransform, SourceConnector, TransformKind};
use crate::source::row::{Relation, TableFacts};

/// The facts with the key that the records have: the columns of `message.key.columns`, or else the
/// primary key.
pub(in crate::records) fn with_record_key(
    relation: &Relation,
    facts: &TableFacts,
    options: &ChangeEvents,
) -> TableFacts {
    let mut facts = facts.clone();
    // Under the default identity, the stream says what the primary key was when the row was written.
    if relation.replica_identity == b'd' && relation.columns.iter().any(|column| column.key) {
        for (column, facts) in relation.columns.iter().zip(&mut facts.columns) {
            facts.not_null |= column.key;
            facts.key = column.key.then(|| facts.key.unwrap_or(usize::MAX));
        }
    }
    let configured = relation.columns.iter().map(|column| {
        let path = format!("{}.{}", relation.name, column.name);
        options
            .key_columns
            .iter()
            .position(|pattern| pattern.matches(&path))
    });
    let configured: Vec<Option<usize>> = configured.collect();
    if configured.iter().any(Option::is_some) {
        for (facts, place) in facts.columns.iter_mut().zip(configured) {
            facts.key = place;
        }
    }
    facts
}

/// Whether the records of a table without a key may have one.
pub(crate) fn may_supply_keys(connector: &SourceConnector) -> bool {
    let options = connector.change_events.as_ref();
    options.is_some_and(|options| !options.key_columns.is_empty())
        || connector.routing.transforms.iter().any(|transform| {
            matches!(
                transform.kind,
                TransformKind::Change(ChangeTransform::ValueToKey(_))
            )
        })
}

/// Whether no record keeps the key of its table.
pub(crate) fn replaces_keys(connector: &SourceConnector) -> bool {
    connector.routing.transforms.iter().any(|transform| {
        transform.predicate.is_none()
            && matches!(
                transform.kind,
                TransformKind::Change(ChangeTransform::ValueToKey(_))
            )
    })
}
