//! Which columns a table's change events have before the transforms, for finding the migrations that alter them.

use super::with_record_key;
use crate::config::internal::SourceConnector;
use crate::records::columns::Table;
use crate::records::null_defaults;
use crate::source::ColumnRule;
use crate::source::row::{Relation, TableFacts};
use crate::source::tables::RecordShape;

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
    RecordShape {
        value: table.columns.iter().map(|it| it.index).collect(),
        key: table.key.iter().map(|it| it.index).collect(),
        key_schemas: table.key.iter().map(|it| it.schema.json(false)).collect(),
        replaces_null: has_nullable_default && !null_defaults::remedies(connector).is_empty(),
    }
}
