//! Which differences in a table's columns and key leave its records outdated.

use std::collections::BTreeMap;

use crate::common::table::Oid;
use crate::config::{Converter, SourceConnector};
use crate::observability::MarkCause;
use crate::source::tables::known::facts::{
    ColumnFact, ColumnMark, ColumnType, Layout, StoredTable, short_hash,
};
use crate::source::tables::listing::{ColumnState, RecordShape, TableDefinition};

/// A reason why a table's topic is outdated, with the affected column, if any, for the warning.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Finding {
    pub(crate) cause: MarkCause,
    pub(crate) column: Option<String>,
}

impl Finding {
    pub(crate) fn of_table(cause: MarkCause) -> Self {
        Self {
            cause,
            column: None,
        }
    }
}

/// A table's present definition from the catalog, with the shape of the records that the connector makes of its
/// rows.
pub(super) struct ListedTable<'d> {
    definition: &'d TableDefinition,
    shape: &'d RecordShape,
    key_has_schema: bool,
    /// The undecided columns. They are stored as not sent, so that accepting one outdates the topic.
    left_out: &'d [String],
}

impl<'d> ListedTable<'d> {
    pub(super) fn new(
        connector: &SourceConnector,
        definition: &'d TableDefinition,
        left_out: &'d [String],
    ) -> Self {
        Self {
            left_out,
            shape: &definition.shape,
            key_has_schema: match &connector.routing.converters.key {
                Converter::Json(options) => options.schemas,
                Converter::Avro(_) => true,
                _ => false,
            },
            definition,
        }
    }

    /// Returns the table definition that replaces `before` in the offset. The caller fills in the partitions, the
    /// destination and the history.
    pub(super) fn to_stored(&self, before: Option<&StoredTable>) -> StoredTable {
        let definition = self.definition;
        let mut columns = before.map(|it| it.columns.clone()).unwrap_or_default();
        for column in &mut columns {
            column.column_type = ColumnType::default();
        }
        let count = usize::from(definition.last_number.unsigned_abs()).max(columns.len());
        columns.resize(count, ColumnFact::default());
        for (column, state) in definition.relation.columns.iter().zip(&definition.columns) {
            let mut fact = ColumnFact::of(column);
            if self.left_out.contains(&column.name) {
                fact.column_type = ColumnType::default();
            }
            columns[index(state)] = fact;
        }
        StoredTable {
            file: definition.file,
            hides_columns: definition.hides_columns,
            columns,
            key: self.key(),
            key_schemas: short_hash(&self.shape.key_schemas),
            partitions: Vec::new(),
            destination: None,
            history: None,
        }
    }

    fn key(&self) -> Vec<ColumnFact> {
        let columns = &self.definition.relation.columns;
        self.shape
            .key
            .iter()
            .map(|at| ColumnFact::of(&columns[*at]))
            .collect()
    }

    pub(super) fn has_key_of(&self, before: &StoredTable) -> bool {
        let key = self.key();
        key.len() == before.key.len()
            && key
                .iter()
                .zip(&before.key)
                .all(|(now, before)| now.keeps_keys_of(*before))
            && (!self.key_has_schema || short_hash(&self.shape.key_schemas) == before.key_schemas)
    }

    /// Returns the changes since the stored definition `before` that leave the table's records outdated.
    /// `altered_types` has the cause for each type whose values have another text now, by OID.
    pub(super) fn changes_since(
        &self,
        before: &StoredTable,
        altered_types: &BTreeMap<Oid, MarkCause>,
    ) -> Vec<Finding> {
        let altered_type = |column: &ColumnState| {
            column
                .contained_types
                .iter()
                .find_map(|oid| altered_types.get(oid).copied())
        };
        let is_rewritten = before.file != self.definition.file;
        let retyped = match &before.history {
            Some(history) => self.definition.stamps.rewritten_since(&history.stamps),
            None => Vec::new(),
        };
        let mut findings = self.in_values(|now, state| match before.columns.get(index(state)) {
            None if state.has_missing || (is_rewritten && state.has_default) => {
                Some(MarkCause::ColumnAdded)
            }
            None => {
                let is_reused = before.columns.iter().any(|it| it.name == now.name);
                is_reused.then_some(MarkCause::ColumnReplaced)
            }
            Some(old) if !old.is_sent() => Some(MarkCause::ColumnReplaced),
            Some(old) if old.name != now.name => Some(MarkCause::ColumnRenamed),
            Some(old) if !now.column_type.keeps_values_of(old.column_type) => {
                Some(MarkCause::ColumnRetyped)
            }
            Some(_) if retyped.contains(&index(state)) => Some(MarkCause::ColumnRetyped),
            Some(_) => altered_type(state),
        });
        let mut key = self
            .shape
            .key
            .iter()
            .map(|at| &self.definition.columns[*at]);
        // A wider integer is no exception, because `USING id * 100` looks the same.
        let is_replaced = |column: &ColumnState| {
            index(column) >= before.columns.len() || retyped.contains(&index(column))
        };
        if !self.has_key_of(before)
            || key.any(|column| is_replaced(column) || altered_type(column).is_some())
        {
            findings.push(Finding::of_table(MarkCause::KeyChanged));
        }
        findings
    }

    pub(super) fn changes_since_release(&self, before: ColumnMark) -> Vec<Finding> {
        let ColumnMark(last_number, file) = before;
        let is_rewritten = file != self.definition.file;
        self.in_values(|_, state| {
            let is_filled = state.has_missing || (is_rewritten && state.has_default);
            (state.number > last_number && is_filled).then_some(MarkCause::ColumnAdded)
        })
    }

    /// Returns the changes that leave the records streamed with `layout` outdated; `stored` is the table's present
    /// definition. The stream has no column numbers, so a column name that `stored` never had counts as the earlier
    /// name of any column that `layout` lacks.
    pub(super) fn changes_since_layout(
        &self,
        layout: &Layout,
        stored: &StoredTable,
    ) -> Vec<Finding> {
        let is_known = |old: &ColumnFact| stored.columns.iter().any(|it| it.name == old.name);
        let has_lost_name = !layout.columns.iter().all(is_known);
        let was_rewritten = self.definition.was_rewritten;
        let mut findings = if layout.oid == self.definition.relation.oid {
            self.in_values(|now, state| {
                match layout.columns.iter().find(|it| it.name == now.name) {
                    Some(old) if now.column_type.keeps_values_of(old.column_type) => None,
                    Some(_) => Some(MarkCause::ColumnRetyped),
                    None if has_lost_name => Some(MarkCause::ColumnRenamed),
                    None if state.has_missing || (was_rewritten && state.has_default) => {
                        Some(MarkCause::ColumnAdded)
                    }
                    None => None,
                }
            })
        } else {
            vec![Finding::of_table(MarkCause::Recreated)]
        };
        // The key of records omits a column of an unknown type, which the replica identity has.
        let identity = self.definition.relation.columns.iter().filter(|it| it.key);
        let identity = Vec::from_iter(identity.map(ColumnFact::of));
        let has_primary_key =
            self.definition.relation.replica_identity == b'd' && !identity.is_empty();
        let key = if has_primary_key {
            &identity
        } else {
            &stored.key
        };
        if !layout.has_key(key) {
            findings.push(Finding::of_table(MarkCause::KeyChanged));
        }
        findings
    }

    /// Calls `judge` for each column that appears in record values, and collects its reasons why the table's topic is
    /// outdated.
    fn in_values(
        &self,
        judge: impl Fn(ColumnFact, &ColumnState) -> Option<MarkCause>,
    ) -> Vec<Finding> {
        let mut findings = Vec::new();
        for at in &self.shape.value {
            let column = &self.definition.relation.columns[*at];
            let state = &self.definition.columns[*at];
            if !state.is_hidden_by_transform
                && !self.left_out.contains(&column.name)
                && let Some(cause) = judge(ColumnFact::of(column), state)
            {
                findings.push(Finding {
                    cause,
                    column: Some(column.name.clone()),
                });
            }
        }
        findings
    }
}

/// Returns the position of `column` in [`StoredTable::columns`].
fn index(column: &ColumnState) -> usize {
    usize::from(column.number.unsigned_abs()) - 1
}
