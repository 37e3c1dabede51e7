//! Finds the tables and partitions that have rows which the stream has not sent.
//!
//! - A table or partition that the offset does not list gets a snapshot, unless it was created since the last
//!   listing, and no catalog row that names or publishes it is newer than the table. Any doubt only costs
//!   duplicates.
//! - The same list has each table's restrictions (`source/restrictions`), and the excluded tables
//!   (`source/exclusions`). A table that has lost one is neither added nor read until it is restored or a
//!   request accepts that. A partitioned table has an entry of its own, for the partitions that it gains. A
//!   table whose column names, roots or restrictions differ from the last listing is listed again before it is
//!   read.
//! - The walsender of Postgres 14 does not notice that a table was attached. The list has the LSN from which a
//!   new stream has the partition.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::migrations::{ColumnMark, Migrations};
use super::published::{Parent, PublishedTables};
use crate::common::lsn::Lsn;
use crate::config::SnapshotMode;
use crate::config::internal::SourceConnector;
use crate::offset::{Own, OwnTables, TableWait};
use crate::source::incremental::{CapturedTable, CapturedTables, Origin, Renamed, Wanted};
use crate::source::{LastListing, LostRestriction, Restriction, UnprobedTables};

/// The offset's list of the tables that need no automatic snapshot, because their rows are in Kafka, will be, or
/// are not wanted.
#[derive(Serialize, Deserialize)]
pub(super) struct KnownTables {
    /// A hash of the include and exclude lists that selected the known tables.
    lists: u32,
    /// For each table or partition OID, a fingerprint that changes when the table is added to the publication again
    /// or gets another topic, and the table's last rename.
    tables: BTreeMap<u32, (u32, Renamed)>,
    /// The highest table OID when the tables were listed. An unlisted table up to this OID is not new, but was left
    /// out.
    newest_oid: u32,
    /// With `table.wait.enabled`, the OID above which a table counts as newer than the connector. A change of the
    /// include or exclude lists resets it, unless the connector is still waiting for its first table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    newest_oid_at_start: Option<u32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    restrictions: Vec<Restriction>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    unprobed: UnprobedTables,
    /// The highest column number and the data file of each table with change events, by OID. Only offsets of 0.5.0
    /// or earlier have entries.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    columns: BTreeMap<u32, ColumnMark>,
    /// For the OID of each newly attached partition, the LSN from which a new stream has its changes. Postgres 14
    /// may omit those changes from a stream that starts earlier.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    attached: BTreeMap<u32, u64>,
    /// The present and former tables with change events, which the caller of [`KnownTables::new`] carries over from the
    /// previous list. `None` in an offset of 0.5.0 or earlier.
    pub(super) published: Option<PublishedTables>,
    /// The stored table definitions and the marks of outdated topics, which the caller of [`KnownTables::new`] carries
    /// over from the previous list.
    #[serde(default)]
    pub(super) migrations: Migrations,
}

impl KnownTables {
    /// Lists the `captured` tables as needing no snapshot. A table in `losses` is left out, so that it gets a
    /// snapshot once its mask or filter is restored.
    pub(super) fn new(
        connector: &SourceConnector,
        captured: &CapturedTables,
        earlier: &LastListing,
        losses: &[LostRestriction],
    ) -> Self {
        let rules = &connector.routing.columns;
        let tables = captured.tables.iter();
        let tables = tables.filter(|table| loss_of(table, losses).is_none());
        let fingerprints = tables.flat_map(|table| {
            let entry = |it: &Origin, renamed| (it.oid, (fingerprint(it, table), renamed));
            let partitions = table
                .partitions
                .iter()
                .map(|it| entry(it, Renamed::default()));
            Vec::from_iter(partitions.chain([entry(&table.origin, table.origin.renamed)]))
        });
        Self {
            lists: hash_of_lists(connector),
            tables: fingerprints.collect(),
            newest_oid: captured.newest_oid,
            newest_oid_at_start: connector.waits_for_table.then_some(captured.newest_oid),
            columns: BTreeMap::new(),
            restrictions: captured.restrictions.to_remember(rules, earlier, losses),
            attached: BTreeMap::new(),
            unprobed: captured.restrictions.still_unprobed(earlier),
            published: None,
            migrations: Migrations::default(),
        }
    }

    /// Upgrades a table list of 0.5.0 or earlier with the table names and partition roots in `own`, which comes
    /// from the same offset.
    pub(super) fn upgrade(&mut self, own: &OwnTables) {
        if self.published.is_some() {
            return;
        }
        let name_of = |oid: &u32| match own.get(oid)? {
            Own::Table(schema, table) => Some((schema.clone(), table.clone())),
            Own::PartitionOf(_) => None,
        };
        let mut published = PublishedTables::default();
        // `columns` has exactly the tables whose names are in change events, but the oldest lists lack it.
        let is_sender = |oid: &&u32| self.columns.is_empty() || self.columns.contains_key(*oid);
        for oid in self.tables.keys().filter(is_sender) {
            self.unprobed.insert(*oid, name_of(oid));
            let root = match own.get(oid) {
                Some(Own::Table(..)) => continue,
                Some(Own::PartitionOf(root)) => name_of(root)
                    .map(|(schema, table)| Parent::Root(*root, format!("{schema}.{table}"))),
                // `own` is limited in size.
                None => None,
            };
            published.add_unnamed(*oid, root.unwrap_or(Parent::Unknown));
        }
        self.published = Some(published);
    }

    pub(super) fn listing(&self) -> LastListing {
        LastListing {
            restrictions: self.restrictions.clone(),
            tables: Some(self.tables.keys().copied().collect()),
            unprobed: self.unprobed.clone(),
        }
    }

    /// Returns the stored masks and filters to compare with those of `captured`. A table that may have been renamed
    /// from an unrecorded name counts as having lost a transform, because any predicate may have matched that name.
    pub(super) fn listing_for(
        &self,
        connector: &SourceConnector,
        captured: &CapturedTables,
    ) -> LastListing {
        let mut listing = self.listing();
        let transforms = &connector.routing.transforms;
        if transforms.iter().all(|it| it.predicate.is_none()) {
            return listing;
        }
        for table in captured.tables.iter().filter(|it| !it.is_outbox) {
            let oid = table.origin.oid;
            if self.unprobed.get(&oid).is_some_and(Option::is_none)
                && let Some((before, _)) = self.tables.get(&oid)
                && *before != fingerprint(&table.origin, table)
            {
                listing.add_unknown_rename(oid, &table.label);
            }
        }
        listing
    }

    /// Removes the tables and partitions in `oids`, so that the next listing of the catalog queues snapshots of
    /// them.
    pub(super) fn forget(&mut self, oids: &BTreeSet<u32>) {
        self.tables.retain(|oid, _| !oids.contains(oid));
        self.newest_oid = oids.iter().copied().fold(self.newest_oid, u32::max);
    }

    /// Records in `now` the attached partitions that Postgres 14 may omit from a stream that began at `start`. A
    /// partition that this stream does include is forgotten, so that a snapshot makes up for what earlier streams
    /// omitted.
    pub(super) fn pass_attached(&mut self, now: &mut Self, captured: &CapturedTables, start: Lsn) {
        let mut attached = std::mem::take(&mut self.attached);
        let tables = captured.tables.iter();
        for part in tables.flat_map(|it| it.partitions.iter().chain([&it.origin])) {
            if captured.attached.labels.contains_key(&part.oid) && !self.is_streamed(now, part) {
                attached.insert(part.oid, captured.attached.before);
            }
        }
        attached.retain(|oid, _| now.tables.contains_key(oid));
        let sent = attached.extract_if(.., |_, before| *before <= start.as_u64());
        self.forget(&sent.map(|(oid, _)| oid).collect());
        now.attached = attached;
    }

    /// Returns a warning for each newly attached partition whose changes Postgres 14 may not send on this
    /// connection.
    pub(super) fn unsent_partitions(&self, captured: &CapturedTables) -> BTreeSet<String> {
        let labels = &captured.attached.labels;
        let labels = self.attached.keys().filter_map(|oid| labels.get(oid));
        let warning = |label| {
            format!(
                "{label} was attached as a partition, and Postgres 14 or earlier may not send its changes \
                 on this connection; restart the connector once it has caught up, which repeats the partition's \
                 snapshot"
            )
        };
        labels.map(warning).collect()
    }

    pub(super) fn oids(&self) -> BTreeSet<u32> {
        self.tables.keys().copied().collect()
    }

    pub(super) fn has(&self, table: &CapturedTable) -> bool {
        self.tables.contains_key(&table.origin.oid)
    }

    /// Makes every table that was created since the connector began to wait for its first table (`wait`) count as newer
    /// than the connector.
    pub(super) fn start_at(&mut self, wait: &TableWait) {
        self.newest_oid_at_start = Some(wait.newest_oid);
    }

    /// Copies from `before` the OID above which a table counts as newer than the connector, unless the include or
    /// exclude lists have changed.
    pub(super) fn keep_start_of(&mut self, before: &Self) {
        if let (Some(start), Some(earlier)) =
            (&mut self.newest_oid_at_start, before.newest_oid_at_start)
            && self.lists == before.lists
        {
            *start = earlier;
        }
    }

    pub(super) fn is_newer_than_connector(&self, table: &CapturedTable) -> bool {
        self.newest_oid_at_start
            .is_some_and(|start| table.origin.oid > start)
    }

    pub(super) fn has_lists_of(&self, connector: &SourceConnector) -> bool {
        self.lists == hash_of_lists(connector)
    }

    pub(super) fn has_same_tables(&self, other: &Self) -> bool {
        self.tables == other.tables
    }

    pub(super) fn column_mark(&self, oid: u32) -> Option<ColumnMark> {
        self.columns.get(&oid).copied()
    }

    /// Whether the table or partition `part` is both in this list of known tables and in the newer list `now`, but was
    /// not streamed for some time in between. A table that was [forgotten](Self::forget) only needs a snapshot, and
    /// does not count.
    pub(super) fn has_returned(&self, now: &Self, part: &Origin) -> bool {
        self.tables.contains_key(&part.oid)
            && now.tables.contains_key(&part.oid)
            && !self.is_streamed(now, part)
    }

    /// Returns which rows of `table` the stream has missed between this list and the newer list `now`: all rows,
    /// those of some partitions, or none.
    pub(super) fn unsent(&self, now: &Self, table: &CapturedTable) -> Vec<Wanted> {
        if !self.is_streamed(now, &table.origin) {
            return vec![Wanted::All];
        }
        let partitions = table.partitions.iter();
        let attached = partitions.filter(|it| !self.is_streamed(now, it));
        attached.map(|it| Wanted::Partition(it.oid)).collect()
    }

    /// Whether a new table needs no snapshot, because it is empty and the table lists have not changed.
    pub(super) fn has_only_streamed_rows(&self, now: &Self, table: &CapturedTable) -> bool {
        table.is_known_empty && self.lists == now.lists
    }

    /// If a new table needs a snapshot only because its data file was replaced, returns an LSN after the
    /// replacement. A streamed `TRUNCATE` before that LSN makes the snapshot unnecessary.
    pub(super) fn only_rewritten_before(&self, now: &Self, table: &CapturedTable) -> Option<u64> {
        let parts = || table.partitions.iter().chain([&table.origin]);
        if self.has(table) || !parts().all(|it| self.is_created_selected(now, it)) {
            return None;
        }
        parts().filter_map(|it| it.rewritten_before).max()
    }

    /// Whether the table or partition was created after this list was made, and has been selected since its
    /// creation.
    fn is_created_selected(&self, now: &Self, it: &Origin) -> bool {
        self.lists == now.lists && it.oid > self.newest_oid && it.is_as_created
    }

    fn is_streamed(&self, now: &Self, it: &Origin) -> bool {
        match self.tables.get(&it.oid).zip(now.tables.get(&it.oid)) {
            None => {
                self.is_created_selected(now, it)
                    && it.is_published_from_start
                    && it.rewritten_before.is_none()
            }
            // Unless its owner has changed, the table has had another name meanwhile.
            Some(((before, (xid, owner)), (after, renamed))) => {
                before == after && (*xid == renamed.0 || *owner != renamed.1)
            }
        }
    }
}

pub(super) fn loss_of<'l>(
    table: &CapturedTable,
    losses: &'l [LostRestriction],
) -> Option<&'l LostRestriction> {
    losses.iter().find(|loss| loss.sender == table.origin.oid)
}

/// Returns a hash that changes when a table or partition is added to the publication again, or when `sender`, the
/// table whose name its records have, is renamed.
fn fingerprint(origin: &Origin, sender: &CapturedTable) -> u32 {
    let (schema, table) = &sender.name;
    hash(origin.entry, &format!("{schema}.{table}"))
}

fn hash_of_lists(connector: &SourceConnector) -> u32 {
    let filter = &connector.tables;
    let lists = [&filter.schemas, &filter.tables].map(|names| {
        [&names.include, &names.exclude]
            .map(|list| Vec::from_iter(list.iter().map(|it| it.as_str())))
    });
    let text = serde_json::json!([lists, filter.partitions]).to_string();
    hash(0, &text)
}

fn hash(seed: u32, text: &str) -> u32 {
    text.bytes().fold(seed, |hash, byte| {
        hash.wrapping_mul(16_777_619) ^ u32::from(byte)
    })
}

/// Returns the name of the setting that rules out an automatic snapshot of `table`, if there is one.
pub(crate) fn exclusion(
    connector: &SourceConnector,
    table: &CapturedTable,
) -> Option<&'static str> {
    let wanted = &connector.change_events.as_ref()?.snapshot_tables;
    let name = &table.selected_as;
    let overrides = &connector.snapshot.select_overrides;
    if table.is_outbox {
        Some("the Event Router")
    } else if connector.snapshot.mode == SnapshotMode::NoData {
        Some("snapshot.mode")
    } else if !wanted.is_empty() && !wanted.iter().any(|pattern| pattern.matches(name)) {
        Some("snapshot.include.collection.list")
    } else {
        let is_overridden = overrides.contains_key(name) || overrides.contains_key(&table.label);
        is_overridden.then_some("snapshot.select.statement.overrides")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hash_of_a_listing_has_its_released_value() {
        let connector = SourceConnector::for_test(&[("include.partitions", "true")]);
        assert_eq!(hash_of_lists(&connector), 0x0db7_347a);
        assert_eq!(hash(16_384, "public.orders"), 0x168b_a3cc);
    }
}
