//! Owns a source's possible losses, and decides what ends each. The status gets a copy after every change.
//!
//! They have two stored forms: `stored` has those that a comparison of all rows refers to by an id, and `list` has those
//! that no later check would find again. An outbox's incident is in the `horizon` until verification has examined it,
//! and then ends or joins the list.
//!
//! A possible loss is not tied to an LSN: it is raised before the offset that passes it, and storing it early only
//! warns early.

mod list;
mod stored;

use std::sync::Arc;

use parking_lot::Mutex;

use super::{ExistingRowsLoss, Mode};
use crate::common::lasting_losses::{LastingLoss, LossEntry};
use crate::observability::{Telemetry, warn_of_loss};
use list::LossList;
pub(crate) use stored::StoredLosses;

#[derive(Debug, Clone, Copy)]
pub(crate) enum PossibleLoss {
    /// The stream continues after changes that it has not read.
    Gap,
    /// A row that could not be published was skipped under `errors.tolerance=all`.
    SkippedRow,
    /// An operator has replaced an offset without its tables record, which listed the outdated topics and the
    /// lost masks.
    LostTables,
    ExistingRows(ExistingRowsLoss),
}

/// What can end a possible loss. A restart, a takeover and a move of the offset end none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// A comparison has found every row in Kafka, possibly after a repair. With change events, no row is stale or left
    /// over either. A row whose record may have expired is no proof.
    Proof,
    /// An initial snapshot of all rows begins, and the next offset marks it as unfinished.
    WholeSnapshot,
    /// A recovery or incremental snapshots have accounted for every row.
    AllRowsPublished,
    /// The operator accepts the loss of what a recovery cannot publish.
    ForcedRecovery,
    Dismissal,
}

#[derive(Debug, Clone, Copy)]
enum LossKind<'a> {
    /// Inserts, updates or deletes that the stream has passed.
    Changes,
    ExistingRows,
    /// The events that a move of the offset has skipped, and that have no row.
    DeletedRows,
    Unknown,
    Listed(&'a LastingLoss),
}

/// Clones share their state. The default reports to no status.
#[derive(Debug, Clone, Default)]
pub(crate) struct PossibleLosses {
    state: Arc<Mutex<LossState>>,
    telemetry: Option<Telemetry>,
}

#[derive(Debug, Default)]
struct LossState {
    mode: Mode,
    stored: Option<StoredLosses>,
    list: LossList,
    is_standby: bool,
}

impl LossState {
    fn may_lack_existing_rows(&self) -> bool {
        self.stored
            .as_ref()
            .is_some_and(|stored| stored.existing_rows_loss().is_some())
    }

    fn is_ended_by(&self, kind: LossKind<'_>, ending: Ending) -> bool {
        let is_proof = ending == Ending::Proof;
        let has_all_rows = matches!(
            ending,
            Ending::Proof | Ending::WholeSnapshot | Ending::AllRowsPublished
        );
        let has_change_events = self.mode == Mode::ChangeEvents;
        let is_ended = match kind {
            // A snapshot has no deletes.
            LossKind::Changes => is_proof,
            LossKind::ExistingRows => has_all_rows,
            // Postgres forgets its counts of deletes after a crash, a failover or a dropped partition, and a logical
            // message has no row at all. With change events, only an unfinished snapshot has raised this.
            LossKind::DeletedRows => has_change_events && has_all_rows,
            // A start that has just lost its offset may also have lost the slot, which no snapshot makes up for.
            LossKind::Listed(loss @ LastingLoss::LostOffset) => {
                is_proof
                    || (has_all_rows && self.may_lack_existing_rows())
                    || (ending == Ending::WholeSnapshot && self.list.is_stored(loss))
            }
            // The comparison of an outbox does not look for skipped events.
            LossKind::Listed(LastingLoss::SkippedEvents) => has_change_events && is_proof,
            LossKind::Listed(LastingLoss::Unproven { .. }) => ending == Ending::ForcedRecovery,
            LossKind::Unknown
            | LossKind::Listed(
                LastingLoss::DeletedBeforePublication { .. }
                | LastingLoss::IncompleteGap
                | LastingLoss::UnknownTable { .. }
                | LastingLoss::VanishedValue { .. }
                | LastingLoss::LostDeadLetters
                | LastingLoss::Unknown(_),
            ) => false,
        };
        is_ended || ending == Ending::Dismissal
    }
}

impl PossibleLosses {
    pub(crate) fn reporting_to(telemetry: &Telemetry) -> Self {
        Self {
            state: Arc::default(),
            telemetry: Some(telemetry.clone()),
        }
    }

    pub(super) fn recalled(stored: Option<StoredLosses>) -> Self {
        let losses = Self::default();
        losses.state.lock().stored = stored;
        losses
    }

    pub(crate) fn stored(&self) -> Option<StoredLosses> {
        self.state.lock().stored.clone()
    }

    pub(crate) fn may_lack_existing_rows(&self) -> bool {
        self.state.lock().may_lack_existing_rows()
    }

    pub(crate) fn has_lasting(&self, matches: impl Fn(&LastingLoss) -> bool) -> bool {
        let state = self.state.lock();
        state
            .list
            .entries()
            .iter()
            .any(|entry| matches(&entry.loss))
    }

    pub(crate) fn raise(&self, loss: PossibleLoss) {
        self.change(|state| state.stored.get_or_insert_with(StoredLosses::now).add(loss));
    }

    /// Logs the warning of `loss` if it is new.
    pub(crate) fn raise_lasting(&self, loss: &LastingLoss) {
        if self.change(|state| state.list.raise(loss)) {
            warn_of_loss(loss);
        }
    }

    /// Counts poison or unroutable events that were skipped. `reason` becomes a metric label.
    pub(crate) fn add_skipped_events(&self, reason: &'static str, count: u64) {
        self.change(|state| state.list.add_count(LastingLoss::SkippedEvents, count));
        if let Some(telemetry) = &self.telemetry {
            telemetry.skipped(reason, count);
        }
    }

    pub(crate) fn add_lost_dead_letters(&self, count: u64) {
        self.change(|state| {
            // The active process counts the same records, and a dismissal reaches only that process.
            if !state.is_standby {
                state.list.add_count(LastingLoss::LostDeadLetters, count);
            }
        });
    }

    /// The attempt continues as a first start would, and verification then takes all earlier rows for older than the
    /// connector.
    pub(crate) fn raise_lost_offset(&self) {
        self.state.lock().list.on_offset_lost();
        self.raise_lasting(&LastingLoss::LostOffset);
    }

    pub(crate) fn end(&self, ending: Ending) {
        self.change(|state| {
            let mut ended: Vec<LossEntry> = state.list.entries().to_vec();
            ended.retain(|entry| state.is_ended_by(LossKind::Listed(&entry.loss), ending));
            let stored = state.stored.clone();
            state.stored =
                stored.and_then(|stored| stored.without(|kind| state.is_ended_by(kind, ending)));
            state.list.remove(|entry| ended.contains(entry));
        });
    }

    /// Forgets what the offset has, because the active process may end it.
    pub(crate) fn stand_by(&self) {
        self.change(|state| {
            state.is_standby = true;
            state.stored = None;
            state.list.recall(Vec::new());
        });
    }

    /// Continues from the possible losses of a loaded offset.
    pub(super) fn recall(&self, mode: Mode, stored: Option<StoredLosses>, entries: Vec<LossEntry>) {
        self.change(|state| {
            state.is_standby = false;
            state.mode = mode;
            state.stored = stored;
            state.list.recall(entries);
        });
    }

    /// Whether the list should be stored again, even if the offset's LSN has not moved.
    pub(super) fn has_unstored_changes(&self) -> bool {
        self.state.lock().list.has_unstored_changes()
    }

    /// The list for an offset that the caller is about to store.
    pub(super) fn list_for_offset(&self) -> Vec<LossEntry> {
        self.state.lock().list.for_offset()
    }

    /// Records that the offset that was encoded last is durable.
    pub(super) fn on_stored(&self) {
        self.state.lock().list.on_stored();
    }

    /// Keeps the lock while it reports, so that the status gets the copies of several threads in order.
    fn change<T>(&self, change: impl FnOnce(&mut LossState) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        if let Some(telemetry) = &self.telemetry {
            let reports = state.stored.iter().flat_map(StoredLosses::reports);
            telemetry.possible_losses(state.list.entries(), reports.collect());
        }
        result
    }
}
