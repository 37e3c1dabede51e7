//! Whether the key of a table's change events stands for exactly one row. The start, `check` and the stream all ask here.

use super::{replaces_keys, with_record_key};
use crate::config::SourceConnector;
use crate::postgres::row::{Cell, Tuple};
use crate::records::publishes_changes;
use crate::source::ResolvedTable;
use crate::source::catalog::{LooseKey, Looseness, Table};
use crate::source::row::{Operation, Relation};

/// Why a record could replace or delete another row than its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyFlaw {
    /// Postgres does not log the old values of these key columns.
    OutsideIdentity(Vec<String>),
    /// A change has NULL in this key column, which the catalog does not allow now.
    NoValue(String),
    Loose(LooseKey),
}

/// The key of a table's change events.
#[derive(Debug)]
pub(crate) struct RecordKey {
    columns: Vec<KeyColumn>,
    /// `message.key.columns` names it, so the user answers for its uniqueness.
    pub(crate) is_named: bool,
    loose: Option<LooseKey>,
    /// Only the old row shows whether an update has changed the key.
    needs_old_row: bool,
    has_updates: bool,
    has_deletes: bool,
}

#[derive(Debug)]
struct KeyColumn {
    name: String,
    /// Its position in the relation.
    index: usize,
    is_logged: bool,
    is_nullable: bool,
}

impl RecordKey {
    /// `None` if no record has a key that comes from the table.
    pub(crate) fn of(
        connector: &SourceConnector,
        relation: &Relation,
        resolved: &ResolvedTable,
    ) -> Option<Self> {
        let options = connector.change_events.as_ref()?;
        // A key that lacks a column has its own error.
        if replaces_keys(connector)
            || !publishes_changes(connector, &relation.name)
            || resolved.unsent.iter().any(|column| column.is_key)
        {
            return None;
        }
        // Without an identity, Postgres rejects the updates and deletes.
        let has_identity = relation.columns.iter().any(|column| column.key);
        let facts = with_record_key(relation, &resolved.facts, options);
        let mut columns = Vec::new();
        for (index, (column, facts)) in relation.columns.iter().zip(&facts.columns).enumerate() {
            if facts.key.is_some() {
                columns.push(KeyColumn {
                    name: column.name.clone(),
                    index,
                    is_logged: column.key || !has_identity,
                    is_nullable: !facts.not_null,
                });
            }
        }
        let path = format!("{}.{}", relation.name, columns.first()?.name);
        let is_named = options
            .key_columns
            .iter()
            .any(|pattern| pattern.matches(&path));
        let has_updates = connector.routing.update_events;
        let has_deletes = connector.routing.delete_events;
        // Postgres accepts only a strict index as an identity, whatever the catalog has by now.
        let has_identity_index = has_identity
            && relation.replica_identity != b'f'
            && relation
                .columns
                .iter()
                .zip(&facts.columns)
                .all(|(column, facts)| !column.key || facts.key.is_some());
        let loose = match &resolved.loose_key {
            Some(loose) if !is_named && !has_identity_index => {
                let is_harmless =
                    loose.cause == Looseness::Deferrable && !has_updates && !has_deletes;
                (!is_harmless).then(|| loose.clone())
            }
            _ => None,
        };
        Some(Self {
            needs_old_row: columns.iter().any(|column| !column.is_logged),
            columns,
            is_named,
            loose,
            has_updates,
            has_deletes,
        })
    }

    /// Postgres logs a row under the identity of its partition, also if it sends it under the name of the root.
    pub(crate) fn use_identities_of(&mut self, leaves: &[&Table]) {
        for column in &mut self.columns {
            column.is_logged = leaves.iter().all(|leaf| {
                leaf.is_in_identity(leaf.identity, &column.name)
                    || !leaf
                        .identity_key(leaf.identity)
                        .is_some_and(|key| key.is_immediate)
            });
        }
        // An update without an old row is then older than the full identities.
        let stays_needed = self.needs_old_row && leaves.iter().all(|leaf| leaf.identity == 'f');
        self.needs_old_row = stays_needed || self.columns.iter().any(|column| !column.is_logged);
    }

    pub(crate) fn names(&self) -> Vec<&str> {
        self.columns
            .iter()
            .map(|column| column.name.as_str())
            .collect()
    }

    /// The flaw of the table, whatever changes it gets.
    pub(crate) fn flaw(&self) -> Option<KeyFlaw> {
        self.flaw_of_rows().or_else(|| self.identity_flaw())
    }

    /// The flaw that the rows of a snapshot have too.
    pub(crate) fn flaw_of_rows(&self) -> Option<KeyFlaw> {
        self.loose.clone().map(KeyFlaw::Loose)
    }

    /// The flaw of one change. `deleted` is the old row of a delete.
    pub(crate) fn flaw_of(
        &self,
        operation: &Operation<'_>,
        deleted: Option<Tuple<'_>>,
    ) -> Option<KeyFlaw> {
        match *operation {
            Operation::Truncate => None,
            Operation::Read { .. } => self.flaw_of_rows(),
            Operation::Insert { new } => self.flaw_of_new_row(new),
            Operation::Update { old, new } if self.has_updates || self.has_deletes => {
                let flaw = match old {
                    Some(old) => self.flaw_of_old_row(old),
                    None if self.needs_old_row => Some(self.unlogged_columns()),
                    None => None,
                };
                flaw.or_else(|| self.flaw_of_new_row(new))
            }
            Operation::Delete if self.has_deletes => self
                .flaw_of_rows()
                .or_else(|| self.flaw_of_old_row(deleted?)),
            Operation::Update { .. } | Operation::Delete => None,
        }
    }

    fn identity_flaw(&self) -> Option<KeyFlaw> {
        let is_flawed = (self.has_updates || self.has_deletes)
            && self.columns.iter().any(|column| !column.is_logged);
        is_flawed.then(|| self.unlogged_columns())
    }

    /// All columns, if only a change shows that some were not logged.
    fn unlogged_columns(&self) -> KeyFlaw {
        let is_known = self.columns.iter().any(|column| !column.is_logged);
        let names = self
            .columns
            .iter()
            .filter(|column| !is_known || !column.is_logged)
            .map(|column| column.name.clone());
        KeyFlaw::OutsideIdentity(names.collect())
    }

    /// Postgres sends NULL for a column outside the identity.
    fn flaw_of_old_row(&self, old: Tuple<'_>) -> Option<KeyFlaw> {
        let column = self.columns.iter().find(|column| {
            !(column.is_logged && column.is_nullable) && old.cell(column.index) == Cell::Null
        })?;
        Some(if column.is_logged {
            KeyFlaw::NoValue(column.name.clone())
        } else {
            self.unlogged_columns()
        })
    }

    /// A waiting change can be older than the NOT NULL that has made the key strict.
    fn flaw_of_new_row(&self, new: Tuple<'_>) -> Option<KeyFlaw> {
        if self.loose.is_some() || self.is_named {
            return self.flaw_of_rows();
        }
        let column = self
            .columns
            .iter()
            .find(|column| !column.is_nullable && new.cell(column.index) == Cell::Null)?;
        Some(KeyFlaw::NoValue(column.name.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::row::OwnedTuple;

    /// A key of one column.
    fn key(is_logged: bool, is_nullable: bool) -> RecordKey {
        RecordKey {
            columns: vec![KeyColumn {
                name: "id".to_owned(),
                index: 0,
                is_logged,
                is_nullable,
            }],
            is_named: false,
            loose: None,
            needs_old_row: !is_logged,
            has_updates: true,
            has_deletes: true,
        }
    }

    #[test]
    fn a_change_is_flawed_if_its_old_key_is_not_known() {
        let null = OwnedTuple::from_cells([Cell::Null].into_iter());
        let one = OwnedTuple::from_cells([Cell::Text(b"1")].into_iter());
        let new = one.as_tuple();
        let update = Operation::Update { old: None, new };
        let delete = |key: &RecordKey| key.flaw_of(&Operation::Delete, Some(null.as_tuple()));
        let outside = Some(KeyFlaw::OutsideIdentity(vec!["id".to_owned()]));

        let mut unlogged = key(false, true);
        assert_eq!(unlogged.flaw(), outside);
        assert_eq!(unlogged.flaw_of(&Operation::Insert { new }, None), None);
        assert_eq!(unlogged.flaw_of(&update, None), outside);
        assert_eq!(delete(&unlogged), outside);
        unlogged.has_deletes = false;
        assert_eq!(delete(&unlogged), None);
        assert_eq!(unlogged.flaw(), outside);
        unlogged.has_updates = false;
        assert_eq!(unlogged.flaw(), None);
        assert_eq!(unlogged.flaw_of(&update, None), None);

        assert_eq!(delete(&key(true, true)), None);
        assert_eq!(key(true, false).flaw_of(&update, None), None);
        let no_value = Some(KeyFlaw::NoValue("id".to_owned()));
        assert_eq!(delete(&key(true, false)), no_value);
    }

    #[test]
    fn the_identities_of_the_partitions_decide() {
        let full = Table {
            identity: 'f',
            ..Table::default()
        };
        let mut key = key(false, false);
        key.use_identities_of(&[&full]);
        assert_eq!(key.flaw(), None);
    }
}
