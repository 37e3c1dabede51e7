//! What the columns of an outbox table mean for merging an update into a row.

use std::sync::Arc;

use crate::common::table::Oid;
use crate::config::Router;
use crate::postgres::row::Cell;
use crate::source::row::Relation;

/// An outbox table as the stream last described it. Columns are positions in its rows.
#[derive(Debug)]
pub(super) struct OutboxLayout {
    pub(super) relation: Arc<Relation>,
    /// The OID of the table that it is a partition of, or else its own.
    pub(super) root: Oid,
    /// The columns of the event id.
    pub(super) id: Vec<usize>,
    /// The columns that reach only the payload.
    pub(super) payload: Vec<usize>,
    /// The other columns that reach the record.
    pub(super) metadata: Vec<usize>,
}

impl OutboxLayout {
    pub(super) fn new(relation: Arc<Relation>, root: Oid, router: &Router) -> Self {
        let optional = [
            &router.key_fallback,
            &router.timestamp,
            &router.schema_version,
            &router.headers_column,
            &router.tracing,
        ];
        let metadata: Vec<usize> = [&router.id, &router.key, &router.route_by]
            .into_iter()
            .chain(optional.into_iter().flatten())
            .chain(router.placements.iter().map(|placement| &placement.column))
            .filter(|name| **name != router.payload)
            .flat_map(|name| positions(&relation, router, name))
            .collect();
        let mut payload = positions(&relation, router, &router.payload);
        payload.retain(|position| !metadata.contains(position));
        let id = positions(&relation, router, &router.id);
        Self {
            relation,
            root,
            id,
            payload,
            metadata,
        }
    }

    /// Whether the payload is NULL or has no bytes. `cell` reads a column of the row.
    pub(super) fn lacks_payload<'a>(&self, cell: impl Fn(usize) -> Cell<'a>) -> bool {
        !self.payload.is_empty()
            && self
                .payload
                .iter()
                .all(|position| is_empty(cell(*position)))
    }

    /// Whether its replica identity is a primary key or a unique index.
    pub(super) fn has_key(&self) -> bool {
        let relation = &self.relation;
        relation.replica_identity != b'f' && relation.columns.iter().any(|column| column.key)
    }
}

/// `\x` is the text of an empty `bytea`.
fn is_empty(cell: Cell<'_>) -> bool {
    matches!(cell, Cell::Null | Cell::Text(b"" | b"\\x"))
}

/// The stored column of this name, or those that the computed column of this name reads.
fn positions(relation: &Relation, router: &Router, name: &str) -> Vec<usize> {
    let names: Vec<&str> = match router.computed_column(name) {
        Some(computed) => computed.stored_columns().collect(),
        None => vec![name],
    };
    (0..relation.columns.len())
        .filter(|position| names.contains(&relation.columns[*position].name.as_str()))
        .collect()
}
