//! Finds the columns that cannot be left out of records, because more than the value depends on them.

use crate::config::{ChangeTransform, FieldAction, Router, SourceConnector, TransformKind};
use crate::source::TableRouting;
use crate::source::row::{Relation, TableFacts};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    /// Rules do not apply to the key of change events.
    Key,
    Router,
    Transform,
}

impl Usage {
    /// For the column of `relation` at `index`. A listing lacks `facts` if the file hides no column.
    pub(super) fn of(
        connector: &SourceConnector,
        routing: &TableRouting<'_>,
        relation: &Relation,
        facts: Option<&TableFacts>,
        index: usize,
    ) -> Option<Self> {
        let name = &relation.columns[index].name;
        if let TableRouting::Routed(router) = routing {
            return routes_by(router.options, name).then_some(Self::Router);
        }
        if is_in_key(connector, relation, facts, index) {
            return Some(Self::Key);
        }
        connector
            .routing
            .transforms
            .iter()
            .flat_map(|transform| needed_fields(&transform.kind))
            .any(|field| stands_for(field, name))
            .then_some(Self::Transform)
    }
}

fn is_in_key(
    connector: &SourceConnector,
    relation: &Relation,
    facts: Option<&TableFacts>,
    index: usize,
) -> bool {
    let options = connector.change_events.as_ref();
    if relation.is_configured_key(options, &relation.columns[index].name) {
        return true;
    }
    let is_in_own_key = (relation.replica_identity == b'd' && relation.columns[index].key)
        || facts.is_some_and(|facts| facts.columns[index].key.is_some());
    is_in_own_key && !relation.has_configured_key(options)
}

fn routes_by(router: &Router, column: &str) -> bool {
    let is_optional_column = [
        &router.key_fallback,
        &router.timestamp,
        &router.schema_version,
        &router.tracing,
    ]
    .iter()
    .any(|name| name.as_deref() == Some(column));
    let is_in_template = router
        .computed
        .iter()
        .any(|computed| computed.stored_columns().any(|name| name == column));
    router.id == column || router.publishes(column) || is_optional_column || is_in_template
}

/// The fields without which a transform fails, or gives a record another topic, partition, key or header.
fn needed_fields(transform: &TransformKind) -> Vec<&String> {
    match transform {
        TransformKind::Change(ChangeTransform::ValueToKey(key)) => key.fields.iter().collect(),
        TransformKind::Change(ChangeTransform::Partition(routing)) => {
            routing.fields.iter().collect()
        }
        TransformKind::Change(ChangeTransform::Unwrap(unwrap)) => {
            let added = unwrap.fields.iter().chain(&unwrap.headers);
            added
                .filter(|added| matches!(added.parent.as_deref(), Some("before" | "after")))
                .map(|added| &added.field)
                .chain(&unwrap.route_by)
                .collect()
        }
        TransformKind::Fields(transform) => match &transform.action {
            FieldAction::HeaderFrom { fields, .. } => fields.iter().collect(),
            FieldAction::ExtractField(field) => vec![field],
            // A later transform may need the field under its new name.
            FieldAction::ReplaceField { renames, .. } => {
                renames.iter().map(|(old, _)| old).collect()
            }
            FieldAction::SetSchemaMetadata { .. } => Vec::new(),
        },
        _ => Vec::new(),
    }
}

/// A field may have the path of its column in the envelope, and Avro's spelling.
fn stands_for(field: &str, column: &str) -> bool {
    let [field, column] =
        [field, column].map(|name| name.replace(|letter: char| !letter.is_alphanumeric(), "_"));
    field
        .strip_suffix(column.as_str())
        .is_some_and(|path| ["", "after_", "before_", "change_"].contains(&path))
}
