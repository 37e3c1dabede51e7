//! Which columns a table's change events have before the transforms, for finding the migrations that alter them.

use super::with_record_key;
use crate::config::internal::SourceConnector;
use crate::records::columns::Table;
use crate::records::null_defaults;
use crate::source::ColumnRule;
use crate::source::row::{Relation, TableFacts};

pub(crate) struct RecordShape {
    /// The positions in the relation of the value's columns.
    pub(crate) value: Vec<usize>,
    /// The same for the key, in its order.
    pub(crate) key: Vec<usize>,
    /// The schemas of the key's fields, as `JsonConverter` writes them.
    pub(crate) key_schemas: String,
    /// A NULL in one of the columns is published as its default.
    pub(crate) replaces_null: bool,
}

impl RecordShape {
    pub(crate) fn of(
        connector: &SourceConnector,
        relation: &Relation,
        facts: &TableFacts,
        rules: &[ColumnRule],
    ) -> Self {
        let options = connector.change_events.as_ref();
        let keyed = options.map(|it| with_record_key(relation, facts, it));
        let table = Table::new(relation, keyed.as_ref().unwrap_or(facts), rules, connector);
        let mut columns = table.columns.iter();
        let has_nullable_default =
            columns.any(|it| !facts.columns[it.index].not_null && it.schema.default.is_some());
        Self {
            value: table.columns.iter().map(|it| it.index).collect(),
            key: table.key.iter().map(|it| it.index).collect(),
            key_schemas: table.key.iter().map(|it| it.schema.json(false)).collect(),
            replaces_null: has_nullable_default && !null_defaults::remedies(connector).is_empty(),
        }
    }
}
