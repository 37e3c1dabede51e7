//! Finds a column that has lost its rule before its first record is made.
//!
//! A listing comes seconds after a migration, and never sees a name that came and went in a backlog. So the offset
//! keeps the names of each table that hides a column *as of its own position*, and each Relation message is compared
//! with them. They advance only with committed rows that were let through, so a restart repeats a stop.
//!
//! A listing supplies a table's first names, and the losses of columns that the stream has never shown. It replaces
//! or removes names only after the stream has passed it.

mod names;
mod origins;
mod review;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::loss::{LostRestriction, UnhiddenColumn};
use crate::common::lsn::Lsn;
use crate::config::SourceConnector;
use crate::source::resolved::{ResolvedTable, RuleNames};
use crate::source::row::Relation;
use crate::source::tables::{CapturedTable, CapturedTables};
use crate::source::{RouteTable, is_change_table};
pub(crate) use names::{GuardedNames, GuardedTables};
use review::Reviewer;
pub(crate) use review::{ExposedColumn, Review};

/// With `warn` the names only serve warnings, which must not push the tables record over Kafka's size limit.
const STORED_FOR_WARNINGS: usize = 1_000;

pub(crate) struct ColumnGuard {
    connector: Arc<SourceConnector>,
    routing: RouteTable,
    /// The names as of the last commit.
    tables: GuardedTables,
    is_unstored: bool,
    /// The names from the open transaction; `None` for a table that hides nothing.
    uncommitted: HashMap<u32, Option<Arc<GuardedNames>>>,
    /// The tables whose names the stream has changed since the last listing. The next listing may be older than that.
    streamed: HashSet<u32>,
    /// The stream's last position between two transactions.
    position: Option<Lsn>,
    /// By table OID, the columns that had lost a rule at the last listing.
    listed_losses: HashMap<u32, Vec<UnhiddenColumn>>,
    /// With `fail`, the names at the last listing that differed from those of the stream.
    listed_names: GuardedTables,
    /// What the last listing changes once the stream has reached its LSN.
    due: Option<(Lsn, Vec<Update>)>,
}

enum Update {
    Replace(u32, Option<Arc<GuardedNames>>),
    Dropped(u32),
}

impl ColumnGuard {
    pub(crate) fn new(connector: Arc<SourceConnector>, routing: RouteTable) -> Self {
        Self {
            connector,
            routing,
            tables: GuardedTables::new(),
            is_unstored: false,
            uncommitted: HashMap::new(),
            streamed: HashSet::new(),
            position: None,
            listed_losses: HashMap::new(),
            listed_names: GuardedTables::new(),
            due: None,
        }
    }

    /// Continues with the names of the stored offset.
    pub(crate) fn restore(&mut self, tables: GuardedTables) {
        self.tables = tables;
    }

    /// Returns the names for the next offset, if they have changed since the last call.
    pub(crate) fn take_unstored(&mut self) -> Option<GuardedTables> {
        if !std::mem::take(&mut self.is_unstored) {
            return None;
        }
        let limit = if self.connector.routing.columns.mismatch.fails {
            usize::MAX
        } else {
            STORED_FOR_WARNINGS
        };
        let oldest = self.tables.iter().take(limit);
        Some(oldest.map(|(oid, it)| (*oid, Arc::clone(it))).collect())
    }

    /// Compares the columns of `relation` with the earlier ones of the table `oid`. `None` for an outbox, whose records
    /// have only the columns that the router names.
    pub(crate) fn review(
        &self,
        oid: u32,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Option<Review> {
        let name = (relation.schema.clone(), relation.table.clone());
        if !is_change_table(&self.connector, self.routing, &name) {
            return None;
        }
        let reviewer = Reviewer::new(&self.connector, self.routing, relation, table);
        let earlier = match self.uncommitted.get(&oid) {
            Some(names) => names.as_ref(),
            None => self.tables.get(&oid),
        };
        let mut review = match (earlier, table.root) {
            (Some(earlier), _) => reviewer.since(earlier),
            (None, Some(root)) => reviewer.beside(&self.family(root)),
            (None, None) => reviewer.alone(),
        };
        if review.exposed.is_empty() {
            let losses = self.listed_losses.get(&oid).into_iter().flatten();
            review.exposed = losses.filter_map(|it| reviewer.confirm(it)).collect();
        }
        if review.exposed.is_empty()
            && let Some(listed) = self.listed_names.get(&oid)
        {
            review.exposed = reviewer.hidden_only_as(listed, &review.names);
        }
        Some(review)
    }

    /// Call this when the first row with the reviewed columns is let through.
    pub(crate) fn admit(&mut self, oid: u32, review: Review) {
        let names = review.into_names();
        if self.tables.get(&oid) != names.as_ref() {
            self.streamed.insert(oid);
        }
        self.uncommitted.insert(oid, names);
    }

    /// Call this before the open transaction is read again.
    pub(crate) fn roll_back(&mut self) {
        self.uncommitted.clear();
    }

    /// Call this when the stream is between two transactions, at `at`.
    pub(crate) fn advance(&mut self, at: Lsn) {
        self.position = Some(at);
        self.apply_due();
        if !self.uncommitted.is_empty() {
            for (oid, names) in std::mem::take(&mut self.uncommitted) {
                self.set(oid, names);
            }
        }
    }

    /// Takes a listing and its `losses`. Returns the new columns, as in [`Review::added`].
    pub(crate) fn follow(
        &mut self,
        captured: &CapturedTables,
        losses: &[LostRestriction],
    ) -> Vec<String> {
        let Some(position) = captured.position else {
            return Vec::new();
        };
        self.listed_names.clear();
        self.listed_losses.clear();
        for loss in losses.iter().filter(|it| !it.columns.is_empty()) {
            self.listed_losses.insert(loss.sender, loss.columns.clone());
        }
        let hiding = captured
            .tables
            .iter()
            .filter(|it| it.definition.hides_columns);
        let hiding_roots: HashSet<u32> = hiding.filter_map(|it| it.exposure.root).collect();
        let known_roots: HashSet<u32> = self.tables.values().filter_map(|it| it.root).collect();
        let mut updates = Vec::new();
        let mut added = Vec::new();
        for table in &captured.tables {
            let oid = table.origin.oid;
            let is_under =
                |roots: &HashSet<u32>| table.exposure.root.is_some_and(|it| roots.contains(&it));
            let is_known = self.tables.contains_key(&oid) || is_under(&known_roots);
            if !(is_known || table.definition.hides_columns || is_under(&hiding_roots)) {
                continue;
            }
            let relation = &table.definition.relation;
            let resolved = self.resolve(table);
            let names = Arc::new(GuardedNames::of(relation, &resolved));
            if !is_known {
                self.set(oid, Some(names));
            } else if self.tables.get(&oid) != Some(&names)
                && let Some(mut review) = self.review(oid, relation, &resolved)
            {
                added.append(&mut review.added);
                if self.connector.routing.columns.mismatch.fails {
                    self.listed_names.insert(oid, names);
                }
                if review.exposed.is_empty() || !self.connector.routing.columns.mismatch.fails {
                    updates.push(Update::Replace(oid, review.into_names()));
                }
            }
        }
        let known = self.tables.keys().copied();
        let dropped = known.filter(|oid| captured.shows_dropped(*oid));
        updates.extend(dropped.map(Update::Dropped));
        self.schedule(position, updates);
        added
    }

    /// Applies the `updates` of a listing once the stream has reached its `position`.
    fn schedule(&mut self, position: Lsn, mut updates: Vec<Update>) {
        let streamed = std::mem::take(&mut self.streamed);
        updates.retain(|it| !matches!(it, Update::Replace(oid, _) if streamed.contains(oid)));
        self.due = Some((position, updates));
        self.apply_due();
    }

    fn apply_due(&mut self) {
        let reached = self.position;
        if let Some((_, updates)) = self.due.take_if(|(lsn, _)| Some(*lsn) <= reached) {
            for update in updates {
                match update {
                    Update::Replace(oid, _) if self.streamed.contains(&oid) => {}
                    Update::Replace(oid, names) => self.set(oid, names),
                    Update::Dropped(oid) => self.set(oid, None),
                }
            }
        }
    }

    fn resolve(&self, table: &CapturedTable) -> ResolvedTable {
        let definition = &table.definition;
        let relation = &definition.relation;
        let mut names = RuleNames::own(relation).into_names();
        names.extend(table.ancestor_labels());
        let names = RuleNames::from_names(names);
        let columns = definition.columns.iter().zip(&relation.columns);
        ResolvedTable {
            numbered_columns: columns
                .map(|(state, it)| (state.number, it.name.clone()))
                .collect(),
            root: table.exposure.root,
            ..ResolvedTable::new(&self.connector, relation, definition.facts.clone(), &names)
        }
    }

    /// Returns the names under which the partitions of `root` are published, oldest first.
    fn family(&self, root: u32) -> Vec<&GuardedNames> {
        let tables = self.tables.iter();
        let family = tables.filter(|(oid, names)| **oid == root || names.root == Some(root));
        family.map(|(_, names)| &**names).collect()
    }

    fn set(&mut self, oid: u32, names: Option<Arc<GuardedNames>>) {
        self.is_unstored |= self.tables.get(&oid) != names.as_ref();
        match names {
            Some(names) => self.tables.insert(oid, names),
            None => self.tables.remove(&oid),
        };
    }
}

impl CapturedTables {
    /// Whether the table `oid` was dropped before this listing.
    pub(crate) fn shows_dropped(&self, oid: u32) -> bool {
        oid <= self.newest_oid && !self.restrictions.existing.contains(&oid)
    }
}

impl Review {
    fn into_names(self) -> Option<Arc<GuardedNames>> {
        self.is_guarded.then(|| Arc::new(self.names))
    }
}
