//! The stored facts of a table that its records depend on.
//!
//! The offset has only a short hash of each column's name, so one in 65,536 renames goes unnoticed.

use super::column_history::ColumnHistory;
use super::destination::StoredDestination;
use crate::common::hash::fnv1a;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::postgres::row::Column;
use crate::source::catalog::TypeMembers;
use crate::source::row::{Change, Relation};

/// The type OIDs of `bigint`, `smallint` and `integer`.
const INTEGERS: [Oid; 3] = [Oid(20), Oid(21), Oid(23)];
const TEXTS: [Oid; 2] = [Oid(25), Oid(1043)];
const TEXT_ARRAYS: [Oid; 2] = [Oid(1009), Oid(1015)];
const NUMERIC: Oid = Oid(1700);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ColumnType {
    pub(crate) oid: Oid,
    pub(crate) modifier: i32,
}

impl ColumnType {
    /// Whether every value of the type `before` keeps its encoding in records after the column changes to this
    /// type.
    pub(crate) fn keeps_values_of(self, before: Self) -> bool {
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

    fn are_both_in(self, other: Self, oids: &[Oid]) -> bool {
        oids.contains(&self.oid) && oids.contains(&other.oid)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ColumnFact {
    /// The [`short_hash`] of the column's name.
    pub(crate) name: u16,
    /// The column's type, or `ColumnType::default()` if the column is dropped or Postgres does not stream it.
    pub(crate) column_type: ColumnType,
}

impl ColumnFact {
    pub(crate) fn of(column: &Column) -> Self {
        Self {
            name: short_hash(&column.name),
            column_type: ColumnType {
                oid: column.type_oid,
                modifier: column.type_modifier,
            },
        }
    }

    pub(crate) fn is_sent(self) -> bool {
        self.column_type != ColumnType::default()
    }

    pub(crate) fn keeps_keys_of(self, before: Self) -> bool {
        self.name == before.name && self.column_type.keeps_keys_of(before.column_type)
    }
}

/// Returns the FNV-1a hash of `text`, folded to 16 bits because every offset stores a hash for each column.
pub(crate) fn short_hash(text: &str) -> u16 {
    let hash = fnv1a(text.as_bytes());
    ((hash >> 16) ^ hash) as u16
}

pub(crate) fn name_hash(relation: &Relation) -> u32 {
    fnv1a(format!("{}\0{}", relation.name.schema, relation.name.table).as_bytes())
}

/// The number and the hash of a type's [`TypeMembers::members`].
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct TypeFact {
    pub(crate) count: usize,
    pub(crate) hash: u32,
}

impl TypeFact {
    pub(crate) fn of(members: &[String]) -> Self {
        Self {
            count: members.len(),
            hash: fnv1a(members.join("\0").as_bytes()),
        }
    }

    /// Whether the type's existing values still have the same text. A new label changes none of them, but a new
    /// attribute adds a field to each.
    pub(crate) fn is_kept_by(self, now: &TypeMembers) -> bool {
        (now.is_enum || now.members.len() == self.count)
            && now.members.get(..self.count).map(Self::of) == Some(self)
    }
}

/// What release 0.5.0 stored instead of [`StoredTable`]: a table's highest column number, and the number of its
/// data file.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ColumnMark(pub(crate) i16, pub(crate) u32);

/// The parts of a table's definition that its records depend on, as stored in the offset. For a partitioned table
/// whose partitions are published under their own names, only `partitions` is set.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct StoredTable {
    pub(crate) file: u32,
    /// Whether a column of the table is masked or excluded, or was when the values in its topic became stale.
    pub(crate) hides_columns: bool,
    /// The table's columns, ordered by `attnum`. A dropped column keeps its name, because earlier records still
    /// have that field.
    pub(crate) columns: Vec<ColumnFact>,
    pub(crate) key: Vec<ColumnFact>,
    /// A hash of the schemas of the table's record key.
    pub(crate) key_schemas: u16,
    pub(crate) partitions: Vec<Oid>,
    /// `None` in an offset of 0.8.0 or earlier.
    pub(crate) destination: Option<StoredDestination>,
    /// `None` in an offset of 0.9.0 or earlier.
    pub(crate) history: Option<ColumnHistory>,
}

/// The columns that a table had in a streamed change, kept until they can be compared with the catalog.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Layout {
    pub(crate) oid: Oid,
    /// The [`name_hash`] of the table's schema and name.
    pub(crate) name: u32,
    pub(crate) lsn: u64,
    pub(crate) columns: Vec<ColumnFact>,
    /// The columns of the record key, in no particular order. Empty unless the Relation message identifies that
    /// key.
    pub(crate) key: Vec<ColumnFact>,
    /// Whether a query of the catalog has begun since the replication stream showed the table with these columns. The
    /// offset does not store this flag.
    pub(crate) precedes_listing: bool,
}

impl Layout {
    pub(crate) fn of(connector: &SourceConnector, change: &Change<'_>) -> Self {
        let relation: &Relation = change.relation;
        let has_configured_key = relation.has_configured_key(connector.change_events.as_ref());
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
    pub(crate) fn is_that_of(&self, table: &StoredTable) -> bool {
        let sent = table.columns.iter().filter(|it| it.is_sent());
        sent.eq(&self.columns) && self.has_key(&table.key)
    }

    pub(crate) fn has_key(&self, key: &[ColumnFact]) -> bool {
        let is_kept = |before: &ColumnFact| key.iter().any(|now| now.keeps_keys_of(*before));
        self.key.is_empty() || (self.key.len() == key.len() && self.key.iter().all(is_kept))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::table::TableName;

    #[test]
    fn only_a_wider_text_or_numeric_keeps_its_values() {
        let of = |oid, modifier| ColumnType { oid, modifier };
        let numeric = |precision: i32, scale: i32| of(NUMERIC, (precision << 16) + scale + 4);
        for (before, now, is_kept) in [
            (of(Oid(1043), 14), of(Oid(1043), 24), true),
            (of(Oid(1043), 14), of(Oid(25), -1), true),
            (of(Oid(1043), 24), of(Oid(1043), 14), false),
            (of(Oid(25), -1), of(Oid(1043), 14), false),
            (of(Oid(1042), 14), of(Oid(1042), 24), false),
            (of(Oid(23), -1), of(Oid(20), -1), false),
            (numeric(8, 2), numeric(10, 2), true),
            (numeric(8, 2), numeric(10, 3), false),
            (numeric(8, 2), of(NUMERIC, -1), false),
        ] {
            assert_eq!(now.keeps_values_of(before), is_kept, "{before:?} {now:?}");
        }
    }

    #[test]
    fn only_a_new_label_keeps_the_text_of_an_altered_type() {
        let members = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        for (is_enum, before, now, is_kept) in [
            (true, "sad", "sad glad", true),
            (true, "sad", "blue glad", false),
            (false, "false true", "false true", true),
            (false, "", "false", false),
            (false, "false", "false false", false),
            (false, "false false", "false true", false),
            (false, "false false", "false true false", false),
            // The records from between the two statements have the attribute.
            (false, "false", "false true", false),
        ] {
            let altered = TypeMembers {
                oid: Oid(1),
                is_enum,
                members: members(now),
                used_by: Vec::new(),
            };
            let fact = TypeFact::of(&members(before));
            assert_eq!(fact.is_kept_by(&altered), is_kept, "{before} to {now}");
        }
    }

    #[test]
    fn each_hash_of_a_fact_has_its_released_value() {
        let relation = Relation {
            oid: Oid(1),
            name: TableName::new("a", "b"),
            replica_identity: b'd',
            columns: Vec::new(),
        };
        assert_eq!(short_hash("a"), 0xcd20);
        assert_eq!(name_hash(&relation), 0x10f3_abd2);
        assert_eq!(
            TypeFact::of(&[relation.name.schema, relation.name.table]).hash,
            0x10f3_abd2
        );
    }
}
