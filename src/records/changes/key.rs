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
        let path = format!("{}.{}.{}", relation.schema, relation.table, column.name);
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
