//! Whether the tables are published with their columns of types that Debezium's format lacks.
//!
//! Debezium, the releases up to 0.9.0 and `include.unknown.datatypes=false` leave those columns out, and none of them
//! stores [`AllTypes`]. Without it, every such column of a published table therefore counts as left out.

use std::collections::{BTreeSet, HashSet};

use serde::{Deserialize, Serialize};

use super::facts::short_hash;
use super::{KnownTables, MAX_LAYOUTS};
use crate::common::lsn::Lsn;
use crate::common::table::{Oid, TableName};
use crate::config::SourceConnector;
use crate::source::tables::listing::{CapturedTable, CapturedTables};

/// Records have columns of all types. The fields are what is left of a time without them. This is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct AllTypes {
    /// The WAL position at which the catalog was found to have no column that was left out. Earlier changes can
    /// still have one that was dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<u64>,
    /// The OIDs of the tables that were published earlier, and have not been captured at any start since.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unexamined: BTreeSet<Oid>,
}

impl AllTypes {
    /// What the offset stores after `stored`, for a connector whose start has found no column that was left out.
    pub(crate) fn following(stored: Option<&Self>, connector: &SourceConnector) -> Option<Self> {
        match connector.routing.values.include_unknown {
            None => Some(stored.cloned().unwrap_or_default()),
            Some(true) => Some(Self::default()),
            Some(false) => None,
        }
    }
}

/// The tables that may have been published without their columns of unknown types.
pub(crate) struct PartlyPublished<'k> {
    known: &'k KnownTables,
    /// The offset names no tables, as Debezium's does, so every table of the publication counts.
    has_every_table: bool,
    oids: BTreeSet<Oid>,
    /// A table that takes one of these names writes to the same topic.
    names: HashSet<&'k TableName>,
}

impl<'k> PartlyPublished<'k> {
    pub(crate) fn new(known: &'k KnownTables, has_offset: bool) -> Self {
        let mut tables = Self {
            known,
            has_every_table: false,
            oids: BTreeSet::new(),
            names: HashSet::new(),
        };
        if let Some(all_types) = &known.all_types {
            tables.oids.clone_from(&all_types.unexamined);
        } else if let Some(oids) = known.oids() {
            tables.oids = oids;
            for table in known.published.all() {
                tables.oids.insert(table.oid);
                tables.names.insert(&table.name);
            }
        } else {
            tables.has_every_table = has_offset;
        }
        tables
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.has_every_table && self.oids.is_empty()
    }

    /// Whether the column at `position` of the table's relation was left out, given that its type is unknown.
    pub(crate) fn has_left_out(&self, table: &CapturedTable, position: usize) -> bool {
        let oid = table.origin.oid;
        if !self.has_every_table && !self.oids.contains(&oid) && !self.names.contains(&table.name) {
            return false;
        }
        let known = self.known;
        let Some(stored) = known.definition(oid) else {
            return true;
        };
        // In these cases the offset does not show which columns the table had.
        if known.all_types.is_some()
            || stored.columns.is_empty()
            || known.layouts.len() >= MAX_LAYOUTS
        {
            return true;
        }
        let number = table.definition.columns[position].number;
        let listed = stored.columns.get(usize::from(number.unsigned_abs()) - 1);
        let name = short_hash(&table.definition.relation.columns[position].name);
        listed.is_some_and(|column| column.is_sent())
            || known.layouts.iter().any(|layout| {
                layout.oid == oid && layout.columns.iter().any(|column| column.name == name)
            })
    }

    /// What to store if no column of the `captured` tables was left out. The WAL ends at `position`.
    pub(crate) fn after_examining(&self, captured: &CapturedTables, position: Lsn) -> AllTypes {
        let mut unexamined = self.oids.clone();
        unexamined.retain(|oid| captured.restrictions.existing.contains(oid));
        for part in captured.tables.iter().flat_map(CapturedTable::parts) {
            unexamined.remove(&part.oid);
        }
        let since = match &self.known.all_types {
            Some(stored) => stored.since,
            None => Some(position.as_u64()),
        };
        AllTypes { since, unexamined }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::tables::known::ListingScope;

    #[test]
    fn the_member_survives_a_restart_and_a_move() {
        let mut known = KnownTables::new(ListingScope::default());
        known.all_types = Some(AllTypes {
            since: Some(50),
            unexamined: BTreeSet::from([Oid(7)]),
        });
        let text = known.encode().unwrap();
        assert!(text.contains(r#""all_types":{"since":50,"unexamined":[7]}"#));
        let restarted = KnownTables::decode(&text).unwrap();
        assert_eq!(restarted.all_types, known.all_types);
        assert!(!PartlyPublished::new(&restarted, true).is_empty());
        assert!(PartlyPublished::new(&known.in_other_database(), true).is_empty());
    }

    #[test]
    fn without_a_listing_only_an_offset_shows_that_tables_were_published() {
        let known = KnownTables::default();
        assert!(PartlyPublished::new(&known, false).is_empty());
        assert!(!PartlyPublished::new(&known, true).is_empty());
    }
}
