//! What a new offset keeps of the one that it replaces. No I/O.
//!
//! `offsets reset` [keeps](super::kept) only `topics` and `hidden_names`, and also deletes the unfinished snapshots of
//! earlier names. `init --start-over` keeps only `topics`.
//! `offsets adopt` keeps every member, except for the time and the host in the stamp.
//!
//! | Member | A start | `offsets set` | Either, in another cluster or database |
//! |---|---|---|---|
//! | Position | Kept | The operator's | A gap for a start |
//! | `identity` | This server's | This server's | This server's |
//! | `wal_evidence` | Kept unless there is a gap | Dropped | Dropped |
//! | `publications` | Kept, then the configured one is added | Kept | The same |
//! | `former_databases` | Kept, with the old name after a rename | The same | Kept, with the other database's name |
//! | `stamp` | New | Kept (1), with this host | As for a start |
//! | `tables`, `lost_roots` | Kept | Kept | Dropped |
//! | `snapshots.known` | Kept | Kept | Only the outdated topics count, by the names of their tables |
//! | `hidden_names` | Kept | Kept | Kept, without OIDs and column numbers |
//! | `snapshots.work` | Kept | Kept | The same |
//! | `topics` | Kept | Kept | The same |
//! | `source_time_us` | Kept | Dropped if the LSN advances | The same |
//! | `possible_losses` | Kept | Kept; raised if the new LSN skips events, or if the tables of change events are lost | The same |
//! | `lasting_losses` | Kept | Kept | The same |
//! | `horizon` | Kept | Only what verification needs (1), and which rows are skipped | Left to the recovery, or dropped except for its possible loss and the skipped rows |
//! | `stopped_behind` | Checked, then dropped | Dropped | Dropped |
//! | `table_wait` | Kept until the snapshot ends | Dropped | The same |
//! | Unknown members | Kept only while a recovery is unfinished | Dropped | The same |
//!
//! (1) If the slot and the timeline are the same too; otherwise as in another cluster.
//!
//! An offset that is supplied through the REST API follows `offsets set`, and fills in the members that
//! would be absent, except for the source time. It brings its own `wal_evidence` and `horizon`, which count
//! only if it has this server's identity.

use super::draft::Draft;
use super::hidden_names::CurrentNames;
use super::lineage::StartStamp;
use super::source_time::SourceTime;
use super::{
    HiddenNames, Horizon, Metadata, Mode, Offset, OffsetIdentity, OffsetState, OwnTables,
    Ownership, PossibleLoss, PossibleLosses, SnapshotLog, StoredOffset, codec, ownership,
};
use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::xid::FullXid;
use crate::kafka::TopicLedger;

/// What an adopted offset must say about the topics of its new connector.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Adoption {
    /// They lack the existing rows.
    pub(crate) needs_snapshot: bool,
    /// They have change events, and may lack the deletes that have followed those.
    pub(crate) has_gap: bool,
}

impl Offset {
    /// Encodes the offset for the connector that adopts it, and whose next start would have `stamp`.
    pub(super) fn adopted(&self, stamp: StartStamp, adoption: Adoption) -> Draft {
        let losses = PossibleLosses::recalled(self.metadata.possible_losses.clone());
        if adoption.has_gap {
            losses.raise(PossibleLoss::Gap);
        }
        let changes = Metadata {
            stamp: StartStamp {
                started_ms: stamp.started_ms,
                host: stamp.host,
                ..self.metadata.stamp
            },
            possible_losses: losses.stored(),
            ..Metadata::default()
        };
        let mut draft = codec::encode_again(self, changes);
        if adoption.needs_snapshot {
            codec::mark_snapshot_unfinished(&mut draft);
        }
        draft
    }
}

impl OffsetState {
    /// Continues from the offset that has `stored` and `metadata`, for a start or an operator's change.
    pub(super) fn recall(
        &mut self,
        ownership: Ownership,
        stored: Option<&StoredOffset>,
        metadata: Metadata,
    ) {
        if let Some(here) = &self.identity {
            self.former_databases = metadata.databases_before(&here.database);
        }
        let place = |of: &OffsetIdentity| (of.system_id.clone(), of.database.clone());
        let here = self.identity.as_ref().map(place);
        let stored_here = stored.filter(|stored| stored.identity.as_ref().map(place) == here);
        let hidden_names =
            HiddenNames::decode(metadata.hidden_names.as_deref(), stored_here.is_some());
        self.hidden_names = CurrentNames::recalled(hidden_names);
        // Every field is named, so that a new one cannot be forgotten.
        let Metadata {
            publications,
            lost_roots,
            mut snapshots,
            topics,
            source_time_us,
            possible_losses,
            lasting_losses,
            former_databases: _,
            hidden_names: _,
            // `stored` has these.
            identity: _,
            tables: _,
            // Each start sets these.
            mode: _,
            stamp: _,
            // A start checks these against the server first.
            wal_evidence: _,
            horizon: _,
            stopped_behind: _,
            table_wait: _,
        } = metadata;
        match stored_here {
            Some(stored) => {
                ownership.recall(stored.tables.clone());
                let roots = lost_roots.as_deref().and_then(ownership::decode_roots);
                ownership.recall_roots(roots.unwrap_or_default());
            }
            // The OIDs of another database do not apply.
            None => {
                ownership.recall(OwnTables::new());
                snapshots.note_other_database();
            }
        }
        let at = stored.and_then(|stored| stored.position);
        self.ownership = ownership;
        self.snapshots = SnapshotLog::recalled(snapshots);
        self.possible_losses
            .recall(self.mode, possible_losses, lasting_losses);
        self.source_time = SourceTime::recalled(source_time_us, at.map(ResumePoint::lsn));
        self.topics = TopicLedger::decode(topics);
        self.publications = publications;
    }

    /// Encodes the offset that replaces `loaded` for `offsets set`.
    pub(super) fn set(&mut self, loaded: Option<&Offset>, at: Lsn) -> Draft {
        self.note_move(loaded, Some(at));
        self.keep_for_verification(loaded);
        if let Some(loaded) = loaded.filter(|loaded| self.has_identity_of(loaded)) {
            self.snapshots = SnapshotLog::recalled(loaded.metadata.snapshots.clone());
        }
        self.encode(ResumePoint::restored(at, None), None)
    }

    /// Keeps the part of the horizon with which a verification finds the events that a new offset skips.
    fn keep_for_verification(&self, loaded: Option<&Offset>) {
        let Some(loaded) = loaded else {
            return;
        };
        let earlier = loaded.horizon();
        if self.has_identity_of(loaded) {
            let horizon = Horizon {
                scope: earlier.scope,
                checkpoints: earlier.checkpoints,
                verified: earlier.verified,
                uncompared: earlier.uncompared,
                vanished_ms: earlier.vanished_ms,
                skipped: self.horizon.current().1.skipped.or(earlier.skipped),
                open_cause: earlier.open_cause,
                routing: earlier.routing,
                ..Horizon::default()
            };
            self.horizon.reset(horizon, None);
        } else if let Some(mut loss) = earlier.open_cause {
            // This server's transaction ids may be unrelated.
            loss.since.xid = FullXid::ZERO;
            self.horizon
                .update(|horizon| horizon.open_cause = Some(loss));
        }
    }

    /// Encodes the valid offset that an operator has `supplied` to replace `loaded`.
    pub(super) fn put(&mut self, loaded: Option<&Offset>, supplied: Offset) -> Draft {
        let at = supplied.lsn();
        self.note_move(loaded, at);
        // An offset that was read from this server and edited keeps the part of its horizon that holds.
        if self.has_identity_of(&supplied) {
            let mut horizon = supplied.horizon();
            horizon.skipped = self.horizon.current().1.skipped.or(horizon.skipped);
            self.horizon.reset(horizon, at);
        } else {
            self.keep_for_verification(loaded);
        }
        codec::encode_supplied(supplied, self.advance_to(at))
    }

    /// An operator replaces `loaded` with an offset at `to`, which may skip changes.
    fn note_move(&mut self, loaded: Option<&Offset>, to: Option<Lsn>) {
        let Some(loaded) = loaded.filter(|loaded| loaded.stored.is_ok()) else {
            return;
        };
        // An operator's write is no start, so the offset keeps its place among those of its slot. But it
        // confirms that this host is no clone.
        if self.has_identity_of(loaded) {
            self.stamp = StartStamp {
                host: loaded.metadata.stamp.host.and(self.stamp.host),
                ..loaded.metadata.stamp
            };
        }
        if self.mode == Mode::ChangeEvents && to > loaded.lsn() {
            // A killed run may have published some of the skipped changes, with later times.
            self.source_time.forget();
            self.possible_losses.raise(PossibleLoss::Gap);
        }
    }

    fn has_identity_of(&self, offset: &Offset) -> bool {
        offset.stored.is_ok() && offset.metadata.identity == self.identity
    }
}

#[cfg(test)]
#[path = "carry_over_tests.rs"]
mod tests;
