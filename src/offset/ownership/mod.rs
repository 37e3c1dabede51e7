//! Tracks the tables that a source reads by OID, and stores them with the offset. A rename changes a
//! table's name but not its OID.

mod codec;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::common::lsn::Lsn;
use crate::common::table::{Oid, TableName};
pub(crate) use codec::is_complete;
pub(super) use codec::{decode, decode_roots};

/// Why a table counts as one of the connector's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Own {
    /// The configuration matches this name, which the table has or had before a rename.
    Table(TableName),
    /// The table is, or was, a partition or `INHERITS` child of the table with this OID.
    PartitionOf(Oid),
}

impl Own {
    /// The configured name, unless the table belongs to another.
    pub(crate) fn name(&self) -> Option<&TableName> {
        match self {
            Own::Table(name) => Some(name),
            Own::PartitionOf(_) => None,
        }
    }
}

/// For each table OID, the schema and name of every table that it has been a partition of.
pub(super) type Roots = BTreeMap<Oid, BTreeSet<TableName>>;

/// The connector's tables, by OID.
pub(crate) type OwnTables = BTreeMap<Oid, Own>;

/// Ends the search for a root, in case entries of different times form a cycle.
const DEPTH_MAX: usize = 32;

/// The connector's known tables, shared by the stream, the catalog checks and the offset store. Cheap to
/// clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ownership(Arc<Mutex<OwnershipState>>);

#[derive(Debug, Default)]
struct OwnershipState {
    tables: TrackedTables,
    past: TableHistory,
    /// There are changes that are not stored yet.
    dirty: bool,
    /// The cached encoding; empty after a change.
    encoded: OnceCell<Arc<str>>,
}

/// What an attempt knows of the tables. Each attempt starts from the stored offset.
#[derive(Debug, Default)]
struct TrackedTables {
    own: OwnTables,
    /// Tables that were dropped, detached or unpublished. They can only have rows before `until`.
    former: OwnTables,
    /// The former partition roots under which changes before `until` were written.
    pending_roots: Roots,
    until: Option<Lsn>,
    /// The tables in `own` that the stream has shown, and no catalog check has found yet.
    unlisted: BTreeSet<Oid>,
    /// Tables that are not partitioned. [`Own::PartitionOf`] such a table means inheritance.
    unpartitioned: BTreeSet<Oid>,
}

/// What the process remembers of the tables over all attempts.
#[derive(Debug, Default)]
struct TableHistory {
    /// The former tables whose last rows were delivered.
    departed: BTreeSet<Oid>,
    /// The partition roots that tables had before a detach or a rename. The column masks and
    /// filters for those roots still apply.
    lost_roots: Roots,
    /// Renamed tables that were warned about.
    renamed: BTreeSet<Oid>,
}

impl Ownership {
    /// Resets the tables to those of the stored offset.
    pub(crate) fn recall(&self, stored: OwnTables) {
        let mut state = self.0.lock();
        state.tables = TrackedTables {
            own: stored,
            ..TrackedTables::default()
        };
        state.dirty = false;
        state.encoded.take();
    }

    /// Adds the former partition roots that the stored offset lists. Call this after
    /// [`Ownership::recall`].
    pub(super) fn recall_roots(&self, stored: Roots) {
        let mut state = self.0.lock();
        for (oid, roots) in stored {
            for root in roots {
                state.lose_root(oid, root);
            }
        }
    }

    /// Applies the result of a catalog check that started from `known`: `own` are the current
    /// tables, and `former` can still have rows up to `until`. Tables learned during the
    /// check are kept.
    pub(crate) fn settle(
        &self,
        known: &OwnTables,
        mut own: OwnTables,
        former: OwnTables,
        until: Lsn,
    ) {
        let state = &mut *self.0.lock();
        let tables = &mut state.tables;
        state.dirty |= own.iter().any(|(oid, new)| tables.find(*oid) != Some(new));
        tables.unlisted.retain(|oid| !known.contains_key(oid));
        for (oid, learned) in &tables.own {
            if !known.contains_key(oid) {
                own.insert(*oid, learned.clone());
            }
        }
        if tables.own != own || tables.former != former {
            state.encoded.take();
        }
        let mut earlier_roots = BTreeMap::new();
        for oid in own.keys().chain(former.keys()) {
            let root = match (tables.root(*oid), own.get(oid)) {
                // A new partition may have been written before its root was renamed.
                (None, Some(Own::PartitionOf(parent))) => {
                    tables.root(*parent).or_else(|| tables.name(*parent))
                }
                (root, _) => root,
            };
            earlier_roots.extend(root.map(|root| (*oid, root)));
        }
        tables.own = own;
        tables.former = former;
        tables.until = Some(until);
        let lost_roots = &mut state.past.lost_roots;
        lost_roots.retain(|oid, _| tables.find(*oid).is_some());
        for (oid, root) in earlier_roots {
            if state.tables.root(oid).as_ref() != Some(&root) {
                state.lose_root(oid, root);
            }
        }
    }

    /// Records that the former tables have no rows after `end`. A catalog check only knows the server's insert
    /// position, which a stream may not reach before it ends.
    pub(crate) fn end_former_tables_at(&self, end: Lsn) {
        let mut state = self.0.lock();
        state.tables.until = state.tables.until.min(Some(end));
        state.dirty |= !state.tables.former.is_empty();
    }

    /// Whether the slot may still have rows of another table than `oid` with the `schema.table` of `label`.
    pub(crate) fn has_predecessor(&self, oid: Oid, label: &str) -> bool {
        let tables = self.all();
        !is_complete(&tables)
            || tables.iter().any(|(other, own)| {
                *other != oid && own.name().is_some_and(|name| name.to_string() == label)
            })
    }

    /// Records which tables are not partitioned.
    pub(crate) fn add_unpartitioned(&self, tables: impl IntoIterator<Item = Oid>) {
        self.0.lock().tables.unpartitioned.extend(tables);
    }

    /// The configured name of `oid`, if it is one of the connector's tables and not partitioned.
    pub(crate) fn unpartitioned_name(&self, oid: Oid) -> Option<TableName> {
        let tables = &self.0.lock().tables;
        tables.name(*tables.unpartitioned.get(&oid)?)
    }

    /// Adds a table that appeared in the stream, unless it is already known.
    pub(crate) fn learn(&self, oid: Oid, own: Own) {
        let mut state = self.0.lock();
        if state.tables.find(oid).is_none() {
            state.tables.own.insert(oid, own);
            state.tables.unlisted.insert(oid);
            state.dirty = true;
            state.encoded.take();
        }
    }

    /// Why the table is one of the connector's; `None` if it is not known as one.
    pub(crate) fn find(&self, oid: Oid) -> Option<Own> {
        self.0.lock().tables.find(oid).cloned()
    }

    /// Whether the table `oid` used to be one of the connector's, and the offset has passed its rows from
    /// that time.
    pub(crate) fn has_departed(&self, oid: Oid) -> bool {
        self.0.lock().past.departed.contains(&oid)
    }

    /// The configured `schema.table` of the table that `oid` is or belongs to.
    pub(crate) fn label(&self, oid: Oid) -> Option<String> {
        let tables = &self.0.lock().tables;
        let name = tables.find(tables.parent(oid).unwrap_or(oid))?.name()?;
        Some(name.to_string())
    }

    /// Whether the last catalog check has found the table that `oid` is or belongs to.
    pub(crate) fn is_listed(&self, oid: Oid) -> bool {
        let tables = &self.0.lock().tables;
        let table = tables.parent(oid).unwrap_or(oid);
        tables.own.contains_key(&table) && !tables.unlisted.contains(&table)
    }

    /// The names of the tables that `oid` is or was a partition of.
    pub(crate) fn roots(&self, oid: Oid) -> Vec<TableName> {
        let state = self.0.lock();
        let mut roots = state.past.lost_roots.get(&oid).cloned().unwrap_or_default();
        roots.extend(state.tables.root(oid));
        roots.into_iter().collect()
    }

    /// The names under which waiting changes may have been written into any partitioned table.
    pub(crate) fn root_names(&self) -> BTreeSet<TableName> {
        let tables = &self.0.lock().tables;
        let mut names: BTreeSet<_> = tables.pending_roots.values().flatten().cloned().collect();
        for (oid, own) in tables.own.iter().chain(&tables.former) {
            if let Own::PartitionOf(parent) = own
                && !tables.unpartitioned.contains(parent)
            {
                names.extend(tables.root(*oid));
            }
        }
        names
    }

    /// The current tables, and the former ones whose rows may still arrive.
    pub(crate) fn all(&self) -> OwnTables {
        self.0.lock().tables.all()
    }

    /// Whether there are changes that are not stored yet.
    pub(crate) fn is_owed(&self) -> bool {
        self.0.lock().dirty
    }

    /// Records that the table was renamed. Returns `true` the first time, so that the caller warns
    /// once.
    pub(crate) fn warn_of(&self, oid: Oid) -> bool {
        let mut state = self.0.lock();
        let is_new = state.past.renamed.insert(oid);
        if is_new {
            state.dirty = true;
            state.encoded.take();
        }
        is_new
    }

    /// Forgets the former tables and roots that no change after the offset `at` needs. The rest counts as
    /// stored: if the write fails, the next attempt starts from the stored tables anyway.
    pub(super) fn advance_to(&self, at: Option<Lsn>) {
        let state = &mut *self.0.lock();
        let tables = &mut state.tables;
        state.dirty = false;
        if tables.until.is_none() || at < tables.until {
            return;
        }
        tables.pending_roots.clear();
        if !tables.former.is_empty() {
            state.past.departed.extend(tables.former.keys());
            tables.former.clear();
            state.encoded.take();
        }
    }

    /// The stored form of the tables; `None` if there are none.
    pub(super) fn encoded_tables(&self) -> Option<Arc<str>> {
        let state = self.0.lock();
        let text = state
            .encoded
            .get_or_init(|| codec::encode(&state.tables.all(), &state.past.renamed).into());
        (&**text != codec::NO_TABLES).then(|| Arc::clone(text))
    }

    /// The stored form of the former partition roots; `None` if there are none.
    pub(super) fn encoded_roots(&self) -> Option<String> {
        let roots = &self.0.lock().tables.pending_roots;
        (!roots.is_empty()).then(|| codec::encode_roots(roots))
    }
}

impl OwnershipState {
    fn lose_root(&mut self, oid: Oid, root: TableName) {
        for roots in [&mut self.past.lost_roots, &mut self.tables.pending_roots] {
            roots.entry(oid).or_default().insert(root.clone());
        }
    }
}

impl TrackedTables {
    fn find(&self, oid: Oid) -> Option<&Own> {
        self.own.get(&oid).or_else(|| self.former.get(&oid))
    }

    fn name(&self, oid: Oid) -> Option<TableName> {
        self.find(oid)?.name().cloned()
    }

    fn parent(&self, oid: Oid) -> Option<Oid> {
        match self.find(oid)? {
            Own::PartitionOf(parent) => Some(*parent),
            Own::Table(_) => None,
        }
    }

    fn root(&self, oid: Oid) -> Option<TableName> {
        let ancestors = std::iter::successors(self.parent(oid), |child| self.parent(*child));
        self.name(ancestors.take(DEPTH_MAX).last()?)
    }

    fn all(&self) -> OwnTables {
        let mut all = self.former.clone();
        all.extend(self.own.clone());
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn table(name: &str) -> Own {
        Own::Table(TableName::new("public", name))
    }

    fn lsn(raw: u64) -> Lsn {
        Lsn::new(raw).unwrap()
    }

    fn stored(ownership: &Ownership, at: u64) -> OwnTables {
        ownership.advance_to(Lsn::new(at));
        decode(&ownership.encoded_tables().unwrap()).unwrap()
    }

    fn stored_roots(ownership: &Ownership, at: u64) -> Option<String> {
        ownership.advance_to(Lsn::new(at));
        ownership.encoded_roots()
    }

    #[test]
    fn what_is_learned_is_owed_until_it_is_stored() {
        let ownership = Ownership::default();
        ownership.recall(OwnTables::from([(Oid(1), table("outbox"))]));
        let known = ownership.all();
        ownership.settle(&known, known.clone(), OwnTables::new(), lsn(9));
        assert!(!ownership.is_owed(), "known before");
        ownership.learn(Oid(2), Own::PartitionOf(Oid(1)));
        assert!(ownership.is_owed());
        assert_eq!(stored(&ownership, 5).len(), 2);
        assert!(!ownership.is_owed());
    }

    #[test]
    fn the_catalog_overrules_what_it_was_asked_about_and_nothing_that_was_learned_meanwhile() {
        let ownership = Ownership::default();
        ownership.recall(OwnTables::from([
            (Oid(1), table("outbox")),
            (Oid(2), table("old")),
        ]));
        let known = ownership.all();
        assert_eq!(stored(&ownership, 5), known);
        ownership.learn(Oid(3), Own::PartitionOf(Oid(1)));
        assert_eq!(stored(&ownership, 5).len(), 3);
        let now = OwnTables::from([(Oid(1), table("outbox")), (Oid(4), table("new"))]);
        ownership.settle(&known, now, OwnTables::new(), lsn(9));
        assert!(ownership.is_owed(), "table 4 is new");
        let left: Vec<Oid> = stored(&ownership, 10).into_keys().collect();
        assert_eq!(left, [Oid(1), Oid(3), Oid(4)]);
    }

    #[test]
    fn a_renamed_table_is_warned_of_once_over_all_attempts() {
        let ownership = Ownership::default();
        let tables = OwnTables::from([(Oid(1), table("outbox"))]);
        ownership.recall(tables.clone());
        assert!(ownership.warn_of(Oid(1)));
        assert!(ownership.is_owed(), "renamed ones are stored first");
        assert!(!ownership.warn_of(Oid(1)));
        ownership.recall(tables);
        assert!(!ownership.warn_of(Oid(1)));
    }

    #[test]
    fn a_lost_root_is_stored_until_the_offset_has_passed_its_changes() {
        let root = TableName::new("public", "item");
        let attached =
            OwnTables::from([(Oid(1), table("item")), (Oid(2), Own::PartitionOf(Oid(1)))]);
        let detached = OwnTables::from([(Oid(1), table("item")), (Oid(2), table("item_a"))]);
        let renamed =
            OwnTables::from([(Oid(1), table("other")), (Oid(2), Own::PartitionOf(Oid(1)))]);
        for now in [detached, renamed] {
            let first = Ownership::default();
            first.recall(attached.clone());
            first.settle(&attached, now.clone(), OwnTables::new(), lsn(100));
            let text = stored_roots(&first, 50).unwrap();
            assert_eq!(text, r#"[[["public","item"],[2]]]"#);

            let next = Ownership::default();
            next.recall(now.clone());
            next.recall_roots(decode_roots(&text).unwrap());
            // As for an operator's offset, which no check of the catalog precedes.
            assert!(stored_roots(&next, 500).is_some());
            next.settle(&now, now.clone(), OwnTables::new(), lsn(200));
            assert!(stored_roots(&next, 199).is_some());
            assert_eq!(stored_roots(&next, 200), None);
            assert!(next.roots(Oid(2)).contains(&root));
        }
        assert_eq!(decode_roots("[1]"), None);
    }

    #[test]
    fn a_former_table_is_ours_until_its_last_row_is_stored() {
        let ownership = Ownership::default();
        let own = OwnTables::from([(Oid(1), table("outbox"))]);
        let former = OwnTables::from([(Oid(2), Own::PartitionOf(Oid(1)))]);
        ownership.settle(&OwnTables::new(), own.clone(), former, lsn(100));
        assert_eq!(stored(&ownership, 99).len(), 2);
        assert_eq!(ownership.find(Oid(2)), Some(Own::PartitionOf(Oid(1))));
        assert_eq!(stored(&ownership, 100), own);
        assert_eq!(ownership.find(Oid(2)), None);
        assert!(ownership.has_departed(Oid(2)) && !ownership.has_departed(Oid(1)));
    }
}
