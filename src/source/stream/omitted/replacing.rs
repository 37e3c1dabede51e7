//! Which changes of a row are certain to have a record with the topic, partition and key of its earlier records.
//! Only such a change can replace a placeholder.
//!
//! That needs a key with no columns beyond the row's identity. It differs from a key with all of those columns, which
//! `tables/comparison/obstacles` requires so that two rows have two keys.

use crate::config::{
    ChangeTransform, DeleteHandling, IdentityEffect, PredicateTest, SourceConnector, TransformKind,
};
use crate::source::row::Relation;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Replacing {
    pub(super) inserts: bool,
    pub(super) updates: bool,
    pub(super) deletes: bool,
}

impl Replacing {
    /// Assumes that every transform applies to the table.
    pub(super) fn of(connector: &SourceConnector, relation: &Relation) -> Self {
        let Some(options) = &connector.change_events else {
            return Self::default();
        };
        let routing = &connector.routing;
        let mut keeps_key = relation
            .columns
            .iter()
            .all(|column| column.key || !relation.is_configured_key(Some(options), &column.name));
        let mut has_delete = true;
        let mut has_tombstone = options.tombstones;
        for transform in &routing.transforms {
            let test = transform
                .predicate
                .as_ref()
                .map(|predicate| &predicate.test);
            match (&transform.kind, test) {
                (TransformKind::Change(ChangeTransform::ValueToKey(key)), _) => {
                    keeps_key &= key.fields.iter().all(|field| {
                        let mut columns = relation.columns.iter();
                        columns.any(|column| column.key && column.name == *field)
                    });
                    // They have no value to take the key from.
                    (has_delete, has_tombstone) = (false, false);
                }
                (TransformKind::Change(ChangeTransform::Unwrap(unwrap)), _) => {
                    has_delete &= unwrap.deletes != DeleteHandling::Drop;
                    has_tombstone &= unwrap.keeps_tombstones;
                }
                (TransformKind::Filter, Some(PredicateTest::RecordIsTombstone)) => {
                    // An unwrapped delete may be a tombstone too.
                    has_delete &= !routing
                        .transforms
                        .iter()
                        .any(|step| step.kind.unwraps_envelope());
                    has_tombstone = false;
                }
                (TransformKind::Filter, Some(PredicateTest::HasHeaderKey(_))) => keeps_key = false,
                _ => {}
            }
            keeps_key &= transform.kind.effects().identity != IdentityEffect::RoutesByContent;
        }
        Self {
            inserts: keeps_key && routing.insert_events,
            updates: keeps_key && routing.update_events,
            deletes: keeps_key && routing.delete_events && (has_delete || has_tombstone),
        }
    }
}
