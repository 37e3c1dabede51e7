//! The state of the tables that the offset keeps between two listings of the catalog.

pub(super) mod all_types;
pub(super) mod column_history;
pub(super) mod destination;
pub(super) mod doubts;
pub(super) mod entry;
pub(super) mod facts;
pub(super) mod key_history;
pub(super) mod layouts;
pub(super) mod marks;
mod moved;
pub(super) mod options;
pub(super) mod published;
pub(super) mod tally;
#[cfg(test)]
mod tests;
pub(super) mod verification;

use std::collections::{BTreeMap, BTreeSet};

use super::codec::{ReleasedNames, ReleasedRestriction};
use super::listing::CapturedTable;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::observability::{LastComparison, MarkCause};
use crate::offset::{Own, OwnTables, StoredLosses, TableWait};
use crate::source::catalog::PublicationRows;
use all_types::AllTypes;
use doubts::Doubts;
use entry::{Membership, TableEntry, Unprobed, hash_of_lists};
use facts::{StoredTable, TypeFact};
use layouts::Layouts;
use options::PublicationOptions;
use published::{Parent, PublishedTables};
use tally::{StatisticsWait, UpdateTally};

/// How many column layouts from the stream the offset stores until they are compared with the catalog.
pub(super) const MAX_LAYOUTS: usize = 50;

/// The last listing of the catalog, with what the stream and the operator have added since.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct KnownTables {
    /// `None` before the first listing, as with Debezium's offset.
    pub(super) scope: Option<ListingScope>,
    /// There was a listing, but the offset has lost it. The next listing records that for each table.
    is_lost: bool,
    /// The name of the publication at the last listing.
    pub(super) publication: String,
    /// `None` in an offset of 0.8.0 or earlier.
    pub(super) options: Option<PublicationOptions>,
    /// `None` if columns of unknown types were left out.
    pub(crate) all_types: Option<AllTypes>,
    /// `None` if the server's statistics cannot be trusted, and in an offset of 0.9.0 or earlier.
    pub(super) tally: Option<UpdateTally>,
    /// What the next comparison knows about a pending tally. It is not stored.
    pub(crate) statistics_wait: StatisticsWait,
    /// The entry of each table, by OID.
    pub(super) entries: BTreeMap<Oid, TableEntry>,
    /// The OIDs of the detached partitions that the lists still select, and that are no longer published.
    pub(super) detached: BTreeSet<Oid>,
    /// How many entries have a mark. The status asks after each chunk of a snapshot.
    mark_count: usize,
    /// The OIDs of the tables whose restrictions an operator must confirm, because the offset has lost them.
    pub(super) unconfirmed: BTreeSet<Oid>,
    /// By `schema.table`, the causes of the outdated topics from another database, until a listing has their tables.
    pub(crate) moved: BTreeMap<String, BTreeSet<MarkCause>>,
    /// What an earlier release has hidden, until the next listing.
    pub(super) released: ReleasedNames,
    /// The history of names. It is no part of the entries, because a name and its topic pass from table to table.
    pub(crate) published: PublishedTables,
    /// Whether this state comes from 0.5.0 or earlier, and [`Self::upgrade`] has not added the names yet.
    pub(super) lacks_names: bool,
    /// The enums and composite types in the columns, by OID. An offset of 0.9.0 or earlier has only enums.
    pub(super) types: BTreeMap<Oid, TypeFact>,
    /// The column layouts from the stream that wait for the next listing, oldest first.
    pub(super) layouts: Layouts,
    pub(crate) last_comparison: Option<LastComparison>,
    pub(crate) doubts: Doubts,
}

/// Which tables a listing has considered.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct ListingScope {
    /// A hash of the include and exclude lists.
    pub(super) lists: u32,
    /// The highest table OID when the tables were listed. An unlisted table up to this OID is not new, but was left
    /// out.
    pub(super) newest_oid: Oid,
    /// With `table.wait.enabled`, the OID above which a table counts as newer than the connector. A change of the
    /// include or exclude lists resets it, unless the connector is still waiting for its first table.
    pub(super) newest_oid_at_start: Option<Oid>,
}

impl KnownTables {
    pub(super) fn new(scope: ListingScope) -> Self {
        Self {
            scope: Some(scope),
            ..Self::default()
        }
    }

    /// Whether the catalog has ever been listed.
    pub(crate) fn is_listed(&self) -> bool {
        self.scope.is_some()
    }

    /// The rows of the publications, if an alteration awaits the server's statistics.
    pub(crate) fn pending_rows(&self) -> Option<&PublicationRows> {
        let tally = self.tally.as_ref()?;
        tally.is_pending.then_some(&tally.rows)
    }

    /// Returns the entry of the table `oid`, which is created if needed.
    pub(super) fn entry(&mut self, oid: Oid) -> &mut TableEntry {
        self.entries.entry(oid).or_default()
    }

    /// Returns one `part` of each entry that has it, in the order of the OIDs.
    pub(super) fn parts<'k, T>(
        &'k self,
        part: impl Fn(&'k TableEntry) -> Option<T>,
    ) -> impl Iterator<Item = (Oid, T)> {
        let entries = self.entries.iter();
        entries.filter_map(move |(oid, entry)| Some((*oid, part(entry)?)))
    }

    pub(super) fn membership(&self, oid: Oid) -> Option<Membership> {
        self.entries.get(&oid)?.membership
    }

    pub(super) fn definition(&self, oid: Oid) -> Option<&StoredTable> {
        self.entries.get(&oid)?.definition.as_ref()
    }

    /// Whether `table` needs no automatic snapshot.
    pub(crate) fn has(&self, table: &CapturedTable) -> bool {
        self.membership(table.origin.oid).is_some()
    }

    /// Returns the OIDs of the tables and partitions that need no automatic snapshot; `None` before the first listing.
    pub(crate) fn oids(&self) -> Option<BTreeSet<Oid>> {
        let oids = self.parts(|it| it.membership).map(|(oid, _)| oid);
        self.is_listed().then(|| oids.collect())
    }

    /// Makes the next listing of the catalog queue snapshots of the tables and partitions in `oids`.
    pub(crate) fn forget(&mut self, oids: &BTreeSet<Oid>) {
        for oid in oids {
            if let Some(entry) = self.entries.get_mut(oid) {
                entry.membership = None;
            }
        }
        if let Some(scope) = &mut self.scope {
            scope.newest_oid = oids.iter().copied().fold(scope.newest_oid, Oid::max);
        }
    }

    /// Whether there was a listing, which the offset has lost.
    pub(super) fn is_lost(&self) -> bool {
        self.is_lost
    }

    pub(super) fn unconfirmed(&self) -> BTreeSet<Oid> {
        let released = self.released.tables().filter(|it| it.is_unconfirmed());
        let released = released.map(|it| it.oid);
        self.unconfirmed.iter().copied().chain(released).collect()
    }

    /// Takes from the offset's `mark` whether a missing listing was lost, or has never existed.
    pub(crate) fn note_loss(&mut self, mark: Option<&StoredLosses>) {
        self.is_lost = !self.is_listed() && mark.is_some_and(|it| it.has_lost_tables);
    }

    /// Accepts the present restrictions in place of those of a lost listing.
    pub(crate) fn dismiss_unknown_restrictions(&mut self) {
        self.unconfirmed.clear();
        self.released.restrictions.retain(
            |it| !matches!(it, ReleasedRestriction::Table(table) if table.is_unconfirmed()),
        );
    }

    /// Whether the present include and exclude lists of `connector` have selected the known tables. True before the
    /// first listing.
    pub(crate) fn has_lists_of(&self, connector: &SourceConnector) -> bool {
        self.scope
            .is_none_or(|it| it.lists == hash_of_lists(connector))
    }

    /// Makes every table that was created since the connector began to wait for its first table (`wait`) count as newer
    /// than the connector.
    pub(crate) fn start_at(&mut self, wait: &TableWait) {
        if let Some(scope) = &mut self.scope {
            scope.newest_oid_at_start = Some(wait.newest_oid);
        }
    }

    pub(crate) fn is_newer_than_connector(&self, table: &CapturedTable) -> bool {
        let start = self.scope.and_then(|it| it.newest_oid_at_start);
        start.is_some_and(|start| table.origin.oid > start)
    }

    /// Upgrades a table list of 0.5.0 or earlier with the table names and partition roots in `own`, which comes
    /// from the same offset.
    pub(crate) fn upgrade(&mut self, own: &OwnTables) {
        if !std::mem::take(&mut self.lacks_names) {
            return;
        }
        let name_of = |oid: &Oid| own.get(oid)?.name().cloned();
        // Exactly the tables whose names are in change events have a column mark, but the oldest lists have none.
        let has_column_marks = self.entries.values().any(|it| it.column_mark.is_some());
        for (oid, entry) in &mut self.entries {
            if entry.membership.is_none() || (has_column_marks && entry.column_mark.is_none()) {
                continue;
            }
            entry.unprobed = Some(Unprobed { name: name_of(oid) });
            let root = match own.get(oid) {
                Some(Own::Table(_)) => continue,
                Some(Own::PartitionOf(root)) => {
                    name_of(root).map(|name| Parent::Root(*root, name.to_string()))
                }
                // `own` is limited in size.
                None => None,
            };
            self.published
                .add_unnamed(*oid, root.unwrap_or(Parent::Unknown));
        }
    }
}
