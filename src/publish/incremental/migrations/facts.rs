//! The stored facts of a table, and which differences from them leave its records outdated. Pure.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::common::hash::fnv1a;
use crate::config::Converter;
use crate::config::internal::SourceConnector;
use crate::observability::MarkCause;
use crate::postgres::row::Column;
use crate::records::RecordShape;
use crate::source::row::{Change, Relation};
use crate::source::{ColumnState, TableDefinition};

/// The type OIDs of `bigint`, `smallint` and `integer`.
const INTEGERS: [u32; 3] = [20, 21, 23];
const TEXTS: [u32; 2] = [25, 1043];
const TEXT_ARRAYS: [u32; 2] = [1009, 1015];
const NUMERIC: u32 = 1700;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ColumnType {
    pub(super) oid: u32,
    pub(super) modifier: i32,
}

impl ColumnType {
    /// Whether every value of the type `before` keeps its encoding in records after the column changes to this
    /// type.
    fn keeps_values_of(self, before: Self) -> bool {
        let is_limited = self.modifier >= 0;
        let is_wider = !is_limited || (0..=self.modifier).contains(&before.modifier);
        // The low half of a numeric's modifier has the scale.
        let has_same_scale = is_limited && (self.modifier & 0xffff) == (before.modifier & 0xffff);
        let is_alike = self.are_both_in(before, &TEXTS)
            || self.are_both_in(before, &TEXT_ARRAYS)
            || (self.are_both_in(before, &[NUMERIC]) && has_same_scale);
        self == before || (is_alike && is_wider)
    }

    /// Whether record keys stay equal after a key column changes from the type `before` to this type. The key's
    /// schema is compared separately.
    fn keeps_keys_of(self, before: Self) -> bool {
        self.keeps_values_of(before) || self.are_both_in(before, &INTEGERS)
    }

    fn are_both_in(self, other: Self, oids: &[u32]) -> bool {
        oids.contains(&self.oid) && oids.contains(&other.oid)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ColumnFact {
    /// The [`short_hash`] of the column's name.
    pub(super) name: u16,
    /// The column's type, or `ColumnType::default()` if the column is dropped or Postgres does not stream it.
    pub(super) column_type: ColumnType,
}

impl ColumnFact {
    pub(super) fn of(column: &Column) -> Self {
        Self {
            name: short_hash(&column.name),
            column_type: ColumnType {
                oid: column.type_oid,
                modifier: column.type_modifier,
            },
        }
    }

    fn is_sent(self) -> bool {
        self.column_type != ColumnType::default()
    }

    fn keeps_keys_of(self, before: Self) -> bool {
        self.name == before.name && self.column_type.keeps_keys_of(before.column_type)
    }
}

/// Returns the FNV-1a hash of `text`, folded to 16 bits because every offset stores a hash for each column.
pub(super) fn short_hash(text: &str) -> u16 {
    let hash = fnv1a(text.as_bytes());
    ((hash >> 16) ^ hash) as u16
}

pub(super) fn name_hash(relation: &Relation) -> u32 {
    fnv1a(format!("{}\0{}", relation.schema, relation.table).as_bytes())
}

/// The number of an enum's labels, and their hash in the order of their creation.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct EnumFact {
    pub(super) count: usize,
    pub(super) hash: u32,
}

impl EnumFact {
    pub(super) fn of(labels: &[String]) -> Self {
        Self {
            count: labels.len(),
            hash: fnv1a(labels.join("\0").as_bytes()),
        }
    }

    /// Whether `labels` still begins with the enum type's stored labels, so that no label was renamed.
    pub(super) fn is_kept_by(self, labels: &[String]) -> bool {
        labels.get(..self.count).map(Self::of) == Some(self)
    }
}

/// What release 0.5.0 stored instead of [`StoredTable`]: a table's highest column number, and the number of its
/// data file.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(in crate::publish::incremental) struct ColumnMark(pub(super) i16, pub(super) u32);

/// The parts of a table's definition that its records depend on, as stored in the offset. For a partitioned table
/// whose partitions are published under their own names, only `partitions` is set.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct StoredTable {
    pub(super) file: u32,
    /// Whether a column of the table is masked or excluded, or was when the values in its topic became stale.
    pub(super) hides_columns: bool,
    /// The table's columns, ordered by `attnum`. A dropped column keeps its name, because earlier records still
    /// have that field.
    pub(super) columns: Vec<ColumnFact>,
    pub(super) key: Vec<ColumnFact>,
    /// A hash of the schemas of the table's record key; see [`RecordShape::key_schemas`].
    pub(super) key_schemas: u16,
    pub(super) partitions: Vec<u32>,
}

/// The columns that a table had in a streamed change, kept until they can be compared with the catalog.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Layout {
    pub(super) oid: u32,
    /// The [`name_hash`] of the table's schema and name.
    pub(super) name: u32,
    pub(super) lsn: u64,
    pub(super) columns: Vec<ColumnFact>,
    /// The columns of the record key, in no particular order. Empty unless the Relation message identifies that
    /// key.
    pub(super) key: Vec<ColumnFact>,
    /// Whether a query of the catalog has begun since the replication stream showed the table with these columns. The
    /// offset does not store this flag.
    pub(super) precedes_listing: bool,
}

impl Layout {
    pub(super) fn of(connector: &SourceConnector, change: &Change<'_>) -> Self {
        let relation: &Relation = change.relation;
        let mut patterns = connector
            .change_events
            .iter()
            .flat_map(|it| &it.key_columns);
        let path = |it: &Column| format!("{}.{}.{}", relation.schema, relation.table, it.name);
        let has_configured_key =
            patterns.any(|pattern| relation.columns.iter().any(|it| pattern.matches(&path(it))));
        let shows_key = relation.replica_identity == b'd' && !has_configured_key;
        let key = relation.columns.iter().filter(|it| shows_key && it.key);
        Self {
            oid: relation.oid,
            name: name_hash(relation),
            lsn: change.lsn.as_u64(),
            columns: relation.columns.iter().map(ColumnFact::of).collect(),
            key: key.map(ColumnFact::of).collect(),
            precedes_listing: false,
        }
    }

    /// Whether the columns and the key that a streamed change had are those of the stored definition `table`.
    pub(super) fn is_that_of(&self, table: &StoredTable) -> bool {
        let sent = table.columns.iter().filter(|it| it.is_sent());
        sent.eq(&self.columns) && self.has_key(&table.key)
    }

    fn has_key(&self, key: &[ColumnFact]) -> bool {
        let is_kept = |before: &ColumnFact| key.iter().any(|now| now.keeps_keys_of(*before));
        self.key.is_empty() || (self.key.len() == key.len() && self.key.iter().all(is_kept))
    }
}

/// A reason why a table's topic is outdated, with the affected column, if any, for the warning.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Finding {
    pub(super) cause: MarkCause,
    pub(super) column: Option<String>,
}

impl Finding {
    pub(super) fn of_table(cause: MarkCause) -> Self {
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
    shape: RecordShape,
    key_has_schema: bool,
}

impl<'d> ListedTable<'d> {
    pub(super) fn new(connector: &SourceConnector, definition: &'d TableDefinition) -> Self {
        Self {
            shape: RecordShape::of(
                connector,
                &definition.relation,
                &definition.facts,
                &definition.rules,
            ),
            key_has_schema: match &connector.routing.converters.key {
                Converter::Json(options) => options.schemas,
                Converter::Avro(_) => true,
                _ => false,
            },
            definition,
        }
    }

    pub(super) fn replaces_null(&self) -> bool {
        self.shape.replaces_null
    }

    /// Returns the table definition that replaces `before` in the offset. The caller fills in the partitions.
    pub(super) fn to_stored(&self, before: Option<&StoredTable>) -> StoredTable {
        let definition = self.definition;
        let mut columns = before.map(|it| it.columns.clone()).unwrap_or_default();
        for column in &mut columns {
            column.column_type = ColumnType::default();
        }
        let count = usize::from(definition.last_number.unsigned_abs()).max(columns.len());
        columns.resize(count, ColumnFact::default());
        for (column, state) in definition.relation.columns.iter().zip(&definition.columns) {
            columns[index(state)] = ColumnFact::of(column);
        }
        StoredTable {
            file: definition.file,
            hides_columns: definition.hides_columns,
            columns,
            key: self.key(),
            key_schemas: short_hash(&self.shape.key_schemas),
            partitions: Vec::new(),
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
    /// `relabeled` has the OIDs of the enum types with a renamed label.
    pub(super) fn changes_since(
        &self,
        before: &StoredTable,
        relabeled: &BTreeSet<u32>,
    ) -> Vec<Finding> {
        let is_relabeled =
            |it: &ColumnState| it.enum_oid.is_some_and(|oid| relabeled.contains(&oid));
        let is_rewritten = before.file != self.definition.file;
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
            Some(_) => is_relabeled(state).then_some(MarkCause::LabelRenamed),
        });
        let mut key = self
            .shape
            .key
            .iter()
            .map(|at| &self.definition.columns[*at]);
        let is_replaced = |it: &ColumnState| index(it) >= before.columns.len();
        if !self.has_key_of(before) || key.any(|it| is_replaced(it) || is_relabeled(it)) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wider_text_or_numeric_keeps_its_values() {
        let of = |oid, modifier| ColumnType { oid, modifier };
        let numeric = |precision: i32, scale: i32| of(NUMERIC, (precision << 16) + scale + 4);
        for (before, now, is_kept) in [
            (of(1043, 14), of(1043, 24), true),
            (of(1043, 14), of(25, -1), true),
            (of(1043, 24), of(1043, 14), false),
            (of(25, -1), of(1043, 14), false),
            (of(1042, 14), of(1042, 24), false),
            (of(23, -1), of(20, -1), false),
            (numeric(8, 2), numeric(10, 2), true),
            (numeric(8, 2), numeric(10, 3), false),
            (numeric(8, 2), of(NUMERIC, -1), false),
        ] {
            assert_eq!(now.keeps_values_of(before), is_kept, "{before:?} {now:?}");
        }
    }

    #[test]
    fn each_hash_of_a_fact_has_its_released_value() {
        let relation = Relation {
            oid: 1,
            schema: "a".to_owned(),
            table: "b".to_owned(),
            replica_identity: b'd',
            columns: Vec::new(),
        };
        assert_eq!(short_hash("a"), 0xcd20);
        assert_eq!(name_hash(&relation), 0x10f3_abd2);
        assert_eq!(
            EnumFact::of(&[relation.schema, relation.table]).hash,
            0x10f3_abd2
        );
    }
}
