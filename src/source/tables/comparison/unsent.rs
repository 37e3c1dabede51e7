//! Finds the tables and partitions that have rows which the stream has not sent.
//!
//! A table or partition without a membership gets a snapshot, unless it was created since the last listing, and no
//! catalog row that names or publishes it is newer than the table. Any doubt only costs duplicates.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::obstacles::snapshot_exclusion;
use crate::common::diagnostic::Diagnostic;
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::source::tables::known::KnownTables;
use crate::source::tables::known::entry::{Membership, fingerprint};
use crate::source::tables::known::published::Parent;
use crate::source::tables::listing::{CapturedTable, CapturedTables, Origin};

/// What to do about a table whose rows may be missing from Kafka.
#[derive(Debug, PartialEq)]
pub(crate) enum MissingRows {
    Snapshot(UnsentRows),
    /// The setting of this name rules out an automatic snapshot.
    ExcludedBy(&'static str),
    /// The file of a new table without a key was replaced. A streamed `TRUNCATE` before this LSN makes a snapshot
    /// unnecessary.
    AwaitTruncate(u64),
    /// No snapshot may read the table, because a mask or filter no longer applies to it.
    Withheld {
        cause: Diagnostic,
        /// Whether snapshots were allowed at the previous listing.
        was_readable: bool,
    },
}

#[derive(Debug, PartialEq)]
pub(crate) enum UnsentRows {
    All,
    /// The rows of the partitions with these OIDs.
    Partitions(Vec<Oid>),
}

/// The known tables at two successive listings.
pub(super) struct Interval<'k> {
    pub(super) before: &'k KnownTables,
    pub(super) now: &'k KnownTables,
}

impl Interval<'_> {
    pub(super) fn has_same_tables(&self) -> bool {
        let before = self.before.parts(|it| it.membership);
        before.eq(self.now.parts(|it| it.membership))
    }

    /// Whether the table or partition `part` is in both listings, but was not streamed for some time in between. A table
    /// that was [forgotten](KnownTables::forget) only needs a snapshot, and does not count.
    pub(super) fn has_returned(&self, part: &Origin) -> bool {
        self.before.membership(part.oid).is_some()
            && self.now.membership(part.oid).is_some()
            && !self.is_streamed(part)
    }

    /// Returns `None` if the stream has sent all rows of `table`.
    pub(super) fn missing_rows(
        &self,
        connector: &SourceConnector,
        table: &CapturedTable,
    ) -> Option<MissingRows> {
        let rows = self.unsent_rows(table)?;
        if table.chunk_key.is_err()
            && let Some(lsn) = self.only_rewritten_before(table)
        {
            return Some(MissingRows::AwaitTruncate(lsn));
        }
        // A wait ends with the first table, and later migrations create the others.
        let excluded_by = if !self.before.has(table) && self.now.is_newer_than_connector(table) {
            snapshot_exclusion(&connector.for_new_tables(), table)
        } else {
            snapshot_exclusion(connector, table)
        };
        Some(excluded_by.map_or(MissingRows::Snapshot(rows), MissingRows::ExcludedBy))
    }

    fn unsent_rows(&self, table: &CapturedTable) -> Option<UnsentRows> {
        let is_complete = |part: &Origin| {
            self.is_streamed(part) || (part.is_known_empty && self.has_same_lists())
        };
        if !is_complete(&table.origin) {
            return Some(UnsentRows::All);
        }
        let attached = table.partitions.iter().filter(|it| !is_complete(it));
        let oids = Vec::from_iter(attached.map(|it| it.oid));
        (!oids.is_empty()).then_some(UnsentRows::Partitions(oids))
    }

    /// If a new table needs a snapshot only because its data file was replaced, returns an LSN after the replacement.
    fn only_rewritten_before(&self, table: &CapturedTable) -> Option<u64> {
        if self.before.has(table) || !table.parts().all(|it| self.is_created_selected(it)) {
            return None;
        }
        table.parts().filter_map(|it| it.rewritten_before).max()
    }

    fn has_same_lists(&self) -> bool {
        self.before.scope.map(|it| it.lists) == self.now.scope.map(|it| it.lists)
    }

    /// Whether the table or partition was created after the first listing, and has been selected since its creation.
    ///
    /// A table that was also published from its creation gets a snapshot only if the catalog cannot prove that, as on a
    /// replica. Without a usable key, that snapshot fails.
    fn is_created_selected(&self, part: &Origin) -> bool {
        let is_new = self.before.scope.is_some_and(|it| part.oid > it.newest_oid);
        self.has_same_lists() && is_new && part.is_as_created
    }

    fn is_streamed(&self, part: &Origin) -> bool {
        let (Some(before), Some(now)) = (
            self.before.membership(part.oid),
            self.now.membership(part.oid),
        ) else {
            return self.is_created_selected(part)
                && part.is_published_from_start
                && part.rewritten_before.is_none();
        };
        let (xid_before, owner_before) = before.renamed;
        let (xid, owner) = now.renamed;
        // Unless its owner has changed, a table with another transaction id has had another name meanwhile.
        before.fingerprint == now.fingerprint && (xid == xid_before || owner != owner_before)
    }
}

/// Returns `before` with the new fingerprints of the detached partitions that have never left the stream: they keep their
/// names, and the publication already had them without their roots at the last listing.
pub(super) fn follow_detached<'k>(
    connector: &SourceConnector,
    before: &'k KnownTables,
    captured: &CapturedTables,
) -> Cow<'k, KnownTables> {
    let mut followed = Cow::Borrowed(before);
    let has_same_publication = before.publication == connector.publication.name;
    let Some(scope) = before.scope.filter(|_| has_same_publication) else {
        return followed;
    };
    let published = before.published.present.iter();
    let partitions = published.filter(|it| matches!(it.parent, Parent::Root(..)));
    let names = BTreeMap::from_iter(partitions.map(|it| (it.oid, &it.name)));
    for table in &captured.tables {
        let oid = table.origin.oid;
        let since = captured.published_since.get(&oid);
        let fingerprint = fingerprint(&table.origin, table);
        if names.get(&oid) == Some(&&table.name)
            && since.is_some_and(|it| *it < scope.newest_oid)
            && let Some(membership) = before.membership(oid)
            && membership.fingerprint != fingerprint
        {
            followed.to_mut().entry(oid).membership = Some(Membership {
                fingerprint,
                ..membership
            });
        }
    }
    followed
}

/// Records in `now` the attached partitions that Postgres 14 may omit from a stream that began at `start`. Returns
/// `before` without the attached partitions that this stream does include, so that a snapshot makes up for what earlier
/// streams omitted.
pub(super) fn follow_attached<'k>(
    before: &'k KnownTables,
    now: &mut KnownTables,
    captured: &CapturedTables,
    start: Lsn,
) -> Cow<'k, KnownTables> {
    let mut attached = BTreeMap::from_iter(before.parts(|it| it.attached_before));
    let interval = Interval { before, now };
    for part in captured.tables.iter().flat_map(CapturedTable::parts) {
        if captured.attached.labels.contains_key(&part.oid) && !interval.is_streamed(part) {
            attached.insert(part.oid, captured.attached.before);
        }
    }
    attached.retain(|oid, _| now.membership(*oid).is_some());
    let mut before = Cow::Borrowed(before);
    for (oid, lsn) in attached {
        if lsn <= start.as_u64() {
            before.to_mut().forget(&BTreeSet::from([oid]));
        } else {
            now.entry(oid).attached_before = Some(lsn);
        }
    }
    before
}

/// Returns a warning for each newly attached partition whose changes Postgres 14 may not send on this connection.
pub(super) fn partition_warnings(
    known: &KnownTables,
    captured: &CapturedTables,
) -> BTreeSet<String> {
    let attached = known.parts(|it| it.attached_before);
    let labels = attached.filter_map(|(oid, _)| captured.attached.labels.get(&oid));
    let warning = |label| {
        format!(
            "{label} was attached as a partition, and Postgres 14 or earlier may not send its changes \
             on this connection; restart the connector once it has caught up, which repeats the partition's \
             snapshot"
        )
    };
    labels.map(warning).collect()
}
