//! Whether the unique index that gives change events their key tells all rows apart at every moment.

use super::{Key, Table};

/// A unique index under which two rows can have the same values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LooseKey {
    pub(crate) index: String,
    pub(crate) columns: Vec<String>,
    pub(crate) is_primary: bool,
    pub(crate) cause: Looseness,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Looseness {
    /// It is partial or invalid.
    SomeRows,
    /// These columns allow NULL.
    Nullable(Vec<String>),
    Deferrable,
}

impl LooseKey {
    /// `None` if the `chosen` index, or another one among its columns, identifies a row.
    pub(super) fn of(table: &Table, chosen: &Key) -> Option<Self> {
        let cause = looseness(table, chosen)?;
        let has_strict_index = table.keys.iter().any(|other| {
            looseness(table, other).is_none()
                && other
                    .key_columns()
                    .all(|name| chosen.key_columns().any(|own| own == name))
        });
        if has_strict_index {
            return None;
        }
        Some(Self {
            index: chosen.name.clone(),
            columns: chosen.key_columns().cloned().collect(),
            is_primary: chosen.is_primary,
            cause,
        })
    }
}

fn looseness(table: &Table, key: &Key) -> Option<Looseness> {
    // The primary key of a partitioned table is invalid until each partition's index is attached.
    if key.is_partial || !(key.is_valid || key.is_primary) {
        return Some(Looseness::SomeRows);
    }
    let nullable: Vec<String> = key
        .key_columns()
        .filter(|name| !key.is_primary && !table.column(name).is_some_and(|own| own.not_null))
        .cloned()
        .collect();
    if !nullable.is_empty() {
        Some(Looseness::Nullable(nullable))
    } else if key.is_immediate {
        None
    } else {
        Some(Looseness::Deferrable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::catalog::Column;

    fn index(columns: &[&str]) -> Key {
        Key {
            columns: columns.iter().map(ToString::to_string).collect(),
            key_count: columns.len(),
            is_immediate: true,
            is_valid: true,
            ..Key::default()
        }
    }

    /// The first of the `keys` is the chosen one. Only `id` is NOT NULL.
    fn cause(keys: Vec<Key>) -> Option<Looseness> {
        let columns = ["id", "code"].map(|name| Column {
            name: name.to_owned(),
            not_null: name == "id",
            ..Column::default()
        });
        let table = Table {
            columns: columns.into(),
            keys,
            ..Table::default()
        };
        LooseKey::of(&table, &table.keys[0]).map(|loose| loose.cause)
    }

    #[test]
    fn a_key_is_loose_unless_an_index_among_its_columns_is_strict() {
        let deferrable = Key {
            is_immediate: false,
            ..index(&["id"])
        };
        let partial = Key {
            is_partial: true,
            ..index(&["id"])
        };
        let covering = Key {
            key_count: 1,
            ..index(&["id", "code"])
        };
        assert_eq!(cause(vec![index(&["id"])]), None);
        assert_eq!(cause(vec![covering]), None);
        assert_eq!(cause(vec![partial]), Some(Looseness::SomeRows));
        assert_eq!(cause(vec![deferrable.clone()]), Some(Looseness::Deferrable));
        assert_eq!(cause(vec![deferrable, index(&["id"])]), None);
        assert_eq!(cause(vec![index(&["code", "id"]), index(&["id"])]), None);
        assert_eq!(
            cause(vec![index(&["code"]), index(&["id"])]),
            Some(Looseness::Nullable(vec!["code".to_owned()]))
        );
    }
}
