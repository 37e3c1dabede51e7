//! Tracks the connector's outbox tables by OID and stores them with the offset. A rename changes a
//! table's name but not its OID.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::common::lsn::Lsn;
use crate::common::table::{Oid, TableName};

/// Why a table counts as an outbox table of the connector.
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

/// The connector's outbox tables, by OID.
pub(crate) type OwnTables = BTreeMap<Oid, Own>;

/// Maximum number of partitions stored; the newest are kept, because they receive the rows. With
/// [`TABLES_MAX`] it limits the list to a few kilobytes.
const PARTITIONS_MAX: usize = 1_000;

/// Maximum number of tables stored. Renamed tables come first, because nothing else identifies
/// them, then the newest.
const TABLES_MAX: usize = 250;

/// Ends the search for a root, in case entries of different times form a cycle.
const DEPTH_MAX: usize = 32;

/// The known outbox tables, shared by the stream, the catalog checks and the offset store. Cheap to
/// clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ownership(Arc<Mutex<OwnershipState>>);

#[derive(Debug, Default)]
struct OwnershipState {
    own: OwnTables,
    /// Tables that were dropped, detached or unpublished. They can only have rows before `until`.
    former: OwnTables,
    until: Option<Lsn>,
    /// The former tables whose last rows this process has delivered.
    departed: BTreeSet<Oid>,
    /// The tables in `own` that the stream has shown, and no catalog check has found yet.
    unlisted: BTreeSet<Oid>,
    /// Outbox tables that are not partitioned. [`Own::PartitionOf`] such a table means inheritance.
    unpartitioned: BTreeSet<Oid>,
    /// The partition roots that tables had before a detach or a rename. The column masks and
    /// filters for those roots still apply.
    lost_roots: Roots,
    /// The former partition roots under which changes before the LSN `until` were written. They are
    /// stored with the offset.
    pending_roots: Roots,
    /// There are changes that are not stored yet.
    dirty: bool,
    /// Renamed tables that were warned about.
    renamed: BTreeSet<Oid>,
    /// The cached encoding; `None` after a change.
    encoded: Option<Arc<str>>,
}

impl Ownership {
    /// Resets the tables to the ones in the stored offset.
    pub(crate) fn recall(&self, stored: OwnTables) {
        let mut state = self.0.lock();
        let renamed = std::mem::take(&mut state.renamed);
        let lost_roots = std::mem::take(&mut state.lost_roots);
        let departed = std::mem::take(&mut state.departed);
        *state = OwnershipState {
            own: stored,
            departed,
            lost_roots,
            renamed,
            ..OwnershipState::default()
        };
    }

    /// Adds the former partition roots that the stored offset lists. Call this after
    /// [`Ownership::recall`].
    pub(super) fn recall_roots(&self, stored: Roots) {
        let mut state = self.0.lock();
        for (oid, roots) in stored {
            roots
                .into_iter()
                .for_each(|root| state.lose_root(oid, root));
        }
    }

    /// Applies the result of a catalog check that started from `known`: `own` are the current
    /// outbox tables, and `former` can still have rows up to `until`. Tables learned during the
    /// check are kept.
    pub(crate) fn settle(
        &self,
        known: &OwnTables,
        mut own: OwnTables,
        former: OwnTables,
        until: Lsn,
    ) {
        let mut state = self.0.lock();
        state.dirty |= own
            .iter()
            .any(|(oid, new)| state.find(*oid).is_none_or(|old| old != new));
        state.unlisted.retain(|oid| !known.contains_key(oid));
        let added_meanwhile = state.own.iter().filter(|(oid, _)| !known.contains_key(oid));
        own.extend(added_meanwhile.map(|(oid, own)| (*oid, own.clone())));
        if (&state.own, &state.former) != (&own, &former) {
            state.encoded = None;
        }
        let tables: BTreeSet<Oid> = own.keys().chain(former.keys()).copied().collect();
        // A new partition may have been written before its root was renamed.
        let root_of_new = |oid: &Oid| match own.get(oid)? {
            Own::PartitionOf(parent) => state.root(*parent).or_else(|| state.name(*parent)),
            Own::Table(_) => None,
        };
        let with_root = |oid: &Oid| Some((*oid, state.root(*oid).or_else(|| root_of_new(oid))?));
        let earlier_roots = Vec::from_iter(tables.iter().filter_map(with_root));
        state.own = own;
        state.former = former;
        state.until = Some(until);
        state.lost_roots.retain(|oid, _| tables.contains(oid));
        for (oid, root) in earlier_roots {
            if state.root(oid).as_ref() != Some(&root) {
                state.lose_root(oid, root);
            }
        }
    }

    /// Records that the former tables have no rows after `end`. A catalog check only knows the server's insert
    /// position, which a stream may not reach before it ends.
    pub(crate) fn end_former_tables_at(&self, end: Lsn) {
        let mut state = self.0.lock();
        state.until = state.until.min(Some(end));
        state.dirty |= !state.former.is_empty();
    }

    /// Whether the slot may still have rows of another table than `oid` with the `schema.table` of `label`.
    pub(crate) fn has_predecessor(&self, oid: Oid, label: &str) -> bool {
        let tables = self.all();
        let others = tables.iter().filter(|(other, _)| **other != oid);
        let mut names = others.filter_map(|(_, own)| own.name());
        !is_complete(&tables) || names.any(|name| name.to_string() == label)
    }

    /// Records which outbox tables are not partitioned.
    pub(crate) fn add_unpartitioned(&self, tables: impl IntoIterator<Item = Oid>) {
        self.0.lock().unpartitioned.extend(tables);
    }

    /// The configured name of `oid`, if it is an outbox table that is not partitioned.
    pub(crate) fn unpartitioned_name(&self, oid: Oid) -> Option<TableName> {
        let state = self.0.lock();
        state
            .name(oid)
            .filter(|_| state.unpartitioned.contains(&oid))
    }

    /// Adds an outbox table that appeared in the stream, unless it is already known.
    pub(crate) fn learn(&self, oid: Oid, own: Own) {
        let mut state = self.0.lock();
        if state.find(oid).is_none() {
            state.own.insert(oid, own);
            state.unlisted.insert(oid);
            state.dirty = true;
            state.encoded = None;
        }
    }

    /// Why the table is an outbox table; `None` if it is not known as one.
    pub(crate) fn find(&self, oid: Oid) -> Option<Own> {
        self.0.lock().find(oid).cloned()
    }

    /// Whether the table `oid` used to be an outbox table, and the offset has passed its rows from
    /// that time.
    pub(crate) fn has_departed(&self, oid: Oid) -> bool {
        self.0.lock().departed.contains(&oid)
    }

    /// The configured `schema.table` of the outbox table that `oid` is or belongs to.
    pub(crate) fn label(&self, oid: Oid) -> Option<String> {
        let state = self.0.lock();
        let own = match state.find(oid)? {
            Own::PartitionOf(root) => state.find(*root)?,
            table => table,
        };
        own.name().map(TableName::to_string)
    }

    /// Whether the last catalog check has found the outbox table that `oid` is or belongs to.
    pub(crate) fn is_listed(&self, oid: Oid) -> bool {
        let state = self.0.lock();
        let table = match state.find(oid) {
            Some(Own::PartitionOf(root)) => *root,
            _ => oid,
        };
        state.own.contains_key(&table) && !state.unlisted.contains(&table)
    }

    /// The names of the tables that `oid` is or was a partition of.
    pub(crate) fn roots(&self, oid: Oid) -> Vec<TableName> {
        let state = self.0.lock();
        let mut roots = state.lost_roots.get(&oid).cloned().unwrap_or_default();
        roots.extend(state.root(oid));
        Vec::from_iter(roots)
    }

    /// The names under which waiting changes may have been written into any partitioned table.
    pub(crate) fn root_names(&self) -> BTreeSet<TableName> {
        let state = self.0.lock();
        let is_partition = |own: &Own| match own {
            Own::PartitionOf(parent) => !state.unpartitioned.contains(parent),
            Own::Table(_) => false,
        };
        let tables = state.own.iter().chain(&state.former);
        let partitions = tables.filter(|(_, own)| is_partition(own));
        let roots = partitions.filter_map(|(oid, _)| state.root(*oid));
        let lost = state.pending_roots.values().flatten().cloned();
        roots.chain(lost).collect()
    }

    /// The current outbox tables, and the former ones whose rows may still arrive.
    pub(crate) fn all(&self) -> OwnTables {
        self.0.lock().all()
    }

    /// Whether there are changes that are not stored yet.
    pub(crate) fn is_owed(&self) -> bool {
        self.0.lock().dirty
    }

    /// Records that the table was renamed. Returns `true` the first time, so that the caller warns
    /// once.
    pub(crate) fn warn_of(&self, oid: Oid) -> bool {
        let mut state = self.0.lock();
        let is_new = state.renamed.insert(oid);
        if is_new {
            state.dirty = true;
            state.encoded = None;
        }
        is_new
    }

    /// Encodes the tables to store with the offset `at`; `None` if there are none. Marks them as
    /// stored: if the write fails, the next attempt starts from the stored tables anyway.
    pub(super) fn encode_for_offset(&self, at: Option<Lsn>) -> Option<Arc<str>> {
        let mut state = self.0.lock();
        if at >= state.until && !state.former.is_empty() {
            let former = std::mem::take(&mut state.former);
            state.departed.extend(former.into_keys());
            state.encoded = None;
        }
        state.dirty = false;
        if state.encoded.is_none() {
            state.encoded = Some(encode(&state.all(), &state.renamed).into());
        }
        state.encoded.clone().filter(|text| &**text != NO_TABLES)
    }

    /// Encodes the former partition roots that changes after the offset `at` may still need; `None`
    /// if there are none.
    pub(super) fn encode_roots_for_offset(&self, at: Option<Lsn>) -> Option<String> {
        let mut state = self.0.lock();
        if state.until.is_some() && at >= state.until {
            state.pending_roots.clear();
        }
        let roots = &state.pending_roots;
        (!roots.is_empty()).then(|| encode_roots(roots))
    }
}

impl OwnershipState {
    fn find(&self, oid: Oid) -> Option<&Own> {
        self.own.get(&oid).or_else(|| self.former.get(&oid))
    }

    fn name(&self, oid: Oid) -> Option<TableName> {
        self.find(oid)?.name().cloned()
    }

    fn root(&self, oid: Oid) -> Option<TableName> {
        let parent = |own: &Own| match own {
            Own::PartitionOf(parent) => self.find(*parent),
            Own::Table(_) => None,
        };
        let ancestors = std::iter::successors(self.find(oid).and_then(parent), |own| parent(own));
        ancestors.take(DEPTH_MAX).last()?.name().cloned()
    }

    fn lose_root(&mut self, oid: Oid, root: TableName) {
        self.lost_roots.entry(oid).or_default().insert(root.clone());
        self.pending_roots.entry(oid).or_default().insert(root);
    }

    fn all(&self) -> OwnTables {
        let mut all = self.former.clone();
        all.extend(self.own.clone());
        all
    }
}

/// The result of [`encode`] for no tables.
const NO_TABLES: &str = "[]";

/// Encodes `[[oid, schema, table, partition, …], …]` as a string, because Connect allows no lists
/// in an offset. Each partition is the difference from the previous OID, starting with the table's:
/// OIDs are long, and partitions are usually created consecutively.
fn encode(tables: &OwnTables, renamed: &BTreeSet<Oid>) -> String {
    let mut partitions: BTreeMap<Oid, Vec<Oid>> = BTreeMap::new();
    let newest = tables.iter().rev().filter_map(|(oid, own)| match own {
        Own::PartitionOf(root) => Some((*oid, *root)),
        Own::Table(_) => None,
    });
    for (oid, root) in newest.take(PARTITIONS_MAX) {
        partitions.entry(root).or_default().push(oid);
    }
    let mut named: Vec<_> = tables
        .iter()
        .rev()
        .filter_map(|(oid, own)| Some((oid, own.name()?)))
        .collect();
    named.sort_by_key(|(oid, _)| !renamed.contains(*oid));
    named.truncate(TABLES_MAX);
    let list: Vec<Value> = named
        .into_iter()
        .map(|(oid, name)| {
            let mut entry = vec![json!(oid), json!(name.schema), json!(name.table)];
            let mut before = i64::from(oid.0);
            for partition in partitions.remove(oid).unwrap_or_default().into_iter().rev() {
                entry.push(json!(i64::from(partition.0) - before));
                before = i64::from(partition.0);
            }
            Value::Array(entry)
        })
        .collect();
    Value::Array(list).to_string()
}

/// Whether a stored list is below the limits at which [`encode`] omits tables.
pub(crate) fn is_complete(tables: &OwnTables) -> bool {
    let named = tables
        .values()
        .filter(|own| matches!(own, Own::Table(_)))
        .count();
    named < TABLES_MAX && tables.len() - named < PARTITIONS_MAX
}

/// Reads what [`encode`] wrote; `None` for anything else.
pub(super) fn decode(text: &str) -> Option<OwnTables> {
    let list: Vec<Vec<Value>> = serde_json::from_str(text).ok()?;
    let mut tables = OwnTables::new();
    for entry in &list {
        let [
            oid,
            Value::String(schema),
            Value::String(table),
            partitions @ ..,
        ] = &entry[..]
        else {
            return None;
        };
        let mut last = oid.as_i64()?;
        let root = Oid(u32::try_from(last).ok()?);
        tables.insert(root, Own::Table(TableName::new(schema, table)));
        for distance in partitions {
            last = last.checked_add(distance.as_i64()?)?;
            tables.insert(Oid(u32::try_from(last).ok()?), Own::PartitionOf(root));
        }
    }
    Some(tables)
}

/// Encodes `[[[schema, table], [partition, …]], …]` as a string.
fn encode_roots(roots: &Roots) -> String {
    let mut partitions: BTreeMap<&TableName, Vec<Oid>> = BTreeMap::new();
    for (oid, names) in roots.iter().rev().take(PARTITIONS_MAX) {
        for name in names {
            partitions.entry(name).or_default().push(*oid);
        }
    }
    json!(Vec::from_iter(partitions)).to_string()
}

/// Reads what [`encode_roots`] wrote; `None` for anything else.
pub(super) fn decode_roots(text: &str) -> Option<Roots> {
    let list: Vec<(TableName, Vec<Oid>)> = serde_json::from_str(text).ok()?;
    let mut roots = Roots::new();
    for (name, partitions) in list {
        for oid in partitions {
            roots.entry(oid).or_default().insert(name.clone());
        }
    }
    Some(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(name: &str) -> Own {
        Own::Table(TableName::new("public", name))
    }

    fn lsn(raw: u64) -> Lsn {
        Lsn::new(raw).unwrap()
    }

    fn stored(ownership: &Ownership, at: u64) -> OwnTables {
        decode(&ownership.encode_for_offset(Lsn::new(at)).unwrap()).unwrap()
    }

    #[test]
    fn tables_and_partitions_survive_their_text() {
        let tables = OwnTables::from([
            (Oid(20), Own::PartitionOf(Oid(100))),
            (Oid(100), table("out\"box.Événements")),
            (Oid(107), Own::PartitionOf(Oid(100))),
            (Oid(u32::MAX), Own::PartitionOf(Oid(100))),
            (Oid(200), table("other")),
        ]);
        let text = encode(&tables, &BTreeSet::new());
        assert_eq!(decode(&text), Some(tables));
        assert!(text.contains("-80,87,"), "{text}");
        assert_eq!(encode(&OwnTables::new(), &BTreeSet::new()), NO_TABLES);
        for damaged in ["", "{}", "[1]", "[[1,2,3]]", r#"[[1,"a","b",-5]]"#] {
            assert_eq!(decode(damaged), None, "{damaged:?}");
        }
    }

    #[test]
    fn of_very_many_partitions_the_youngest_are_stored_in_little_room() {
        let mut tables = OwnTables::from([(Oid(1), table("outbox"))]);
        tables.extend((0..5_000).map(|n| (Oid(4_000_000_000 + n * 7), Own::PartitionOf(Oid(1)))));
        let text = encode(&tables, &BTreeSet::new());
        assert!(text.len() < 4_096, "{} bytes", text.len());
        let back = decode(&text).unwrap();
        assert_eq!(back.len(), 1 + PARTITIONS_MAX);
        assert!(!is_complete(&back));
        assert!(back.contains_key(&Oid(4_000_000_000 + 4_999 * 7)));
    }

    #[test]
    fn of_very_many_tables_the_renamed_ones_are_stored_first() {
        let tables: OwnTables = (1..=5_000).map(|oid| (Oid(oid), table("outbox"))).collect();
        let back = decode(&encode(&tables, &BTreeSet::from([Oid(3)]))).unwrap();
        assert_eq!(back.len(), TABLES_MAX);
        assert!(back.contains_key(&Oid(3)) && back.contains_key(&Oid(5_000)));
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
            let text = first.encode_roots_for_offset(Lsn::new(50)).unwrap();
            assert_eq!(text, r#"[[["public","item"],[2]]]"#);

            let next = Ownership::default();
            next.recall(now.clone());
            next.recall_roots(decode_roots(&text).unwrap());
            // As for an operator's offset, which no check of the catalog precedes.
            assert!(next.encode_roots_for_offset(Lsn::new(500)).is_some());
            next.settle(&now, now.clone(), OwnTables::new(), lsn(200));
            assert!(next.encode_roots_for_offset(Lsn::new(199)).is_some());
            assert_eq!(next.encode_roots_for_offset(Lsn::new(200)), None);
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
