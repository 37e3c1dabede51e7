//! The incidents that may have lost outbox events, while they await a comparison of their rows after their end.
//!
//! The offset has the oldest one, which stands for all of them after a restart. An incident that a comparison
//! cannot rule out becomes a [`LastingLoss`].

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::info;

use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::common::lasting_losses::{Incident, LastingLoss, UnprovenReason};
use crate::common::table::Oid;
use crate::common::xid::{FullXid, XidTime};
use crate::observability::{PossibleLossReport, Telemetry, describe_incident};
use crate::offset::{HorizonTracker, OutboxLoss, OutboxLossKind, PossibleLosses};
use crate::publish::requests::SourceRequests;
use crate::source::{Coverage, LateTable};
use crate::verify::outbox::{FinishedRun, STATISTICS_DELAY, TableDoubts};

/// How many tables the text of an ended cause names.
const NAMED_TABLES: usize = 5;

/// The offset is written many times a second, so it gets only this much of the OIDs and the names of tables.
const STORED_OIDS: usize = 20;
const STORED_CHARS: usize = 300;

/// How many dismissed late tables the offset stores. A restart may report further ones again.
const DISMISSED_MAX: usize = 100;

/// The incidents that may have lost a connector's events, until verification clears them. Clones share their
/// state.
#[derive(Clone)]
pub(in crate::publish) struct OutboxLosses {
    state: Arc<Mutex<OpenCauses>>,
    horizon: HorizonTracker,
    telemetry: Telemetry,
    losses: PossibleLosses,
    requests: SourceRequests,
}

#[derive(Default)]
struct OpenCauses {
    causes: Vec<Cause>,
    /// A possible loss that is noticed from now on began after this point; `None` before the first check of
    /// the publication.
    checked: Option<XidTime>,
    /// When the last finished check of the publication began.
    check_began: Option<Instant>,
    /// The rows that verification runs could not account for, by table. A possible loss can be noticed after
    /// a run has compared its rows.
    doubts: HashMap<String, TableDoubts>,
    /// The memberships of the late tables that a restart would report.
    recent_late: Vec<Oid>,
    /// The problems that the last check has found. A cause has only their text, as the offset stores it.
    problems: Vec<Diagnostic>,
}

struct Cause {
    kind: OutboxLossKind,
    noticed: Instant,
    /// The OIDs of the tables that the cause is known to affect.
    tables: Vec<Oid>,
    /// The cause may affect every outbox table.
    concerns_all: bool,
    /// The `schema.table` of some of the tables that the publication has lacked.
    labels: Vec<String>,
    /// A table that seems to have entered the publication late has a column list there.
    has_column_list: bool,
    since: XidTime,
    /// When the possible loss ended; `None` while it is going on.
    ended: Option<Instant>,
    /// The possible loss affects no transaction from this one on. Set by the first run after the cause has
    /// ended.
    xmax: Option<FullXid>,
    error: Option<RunError>,
}

/// Why the last verification run has failed.
struct RunError {
    message: String,
    is_retriable: bool,
}

impl Cause {
    /// A cause that has just ended, and affects no table unless the caller adds some.
    fn ended(kind: OutboxLossKind, since: XidTime) -> Self {
        Self {
            kind,
            noticed: Instant::now(),
            tables: Vec::new(),
            concerns_all: false,
            labels: Vec::new(),
            has_column_list: false,
            since,
            ended: Some(Instant::now()),
            xmax: None,
            error: None,
        }
    }

    fn incident(&self) -> Incident {
        match &self.kind {
            OutboxLossKind::LostLog { topic } => Incident::LostLog(topic.clone()),
            OutboxLossKind::PublishedLate { tables } => Incident::PublishedLate(tables.clone()),
            OutboxLossKind::Problem { .. } => Incident::Unpublished(self.labels.clone()),
        }
    }

    /// Describes the cause for an operator. A problem's own message is in the present tense and has a remedy,
    /// so it is shown only while the problem lasts.
    fn description(&self) -> String {
        match &self.kind {
            OutboxLossKind::Problem { message } if self.ended.is_none() => message.clone(),
            _ => describe_incident(&self.incident(), self.has_column_list),
        }
    }

    fn to_lasting(&self, reason: UnprovenReason) -> LastingLoss {
        let incident = match self.incident() {
            Incident::PublishedLate(tables) => {
                Incident::PublishedLate(tables.chars().take(STORED_CHARS).collect())
            }
            incident => incident,
        };
        LastingLoss::Unproven {
            incident,
            oids: self.tables.iter().copied().take(STORED_OIDS).collect(),
            reason,
            has_column_list: self.has_column_list,
        }
    }

    fn is_due(&self) -> bool {
        self.ended.is_some() && self.is_clearable()
    }

    /// After an error that is not retriable, only the next start of the connector compares again.
    fn is_clearable(&self) -> bool {
        self.error.as_ref().is_none_or(|error| error.is_retriable)
    }

    /// From when the server's statistics count every row that was deleted during the cause; `None` while the cause
    /// is going on.
    fn counted_from(&self) -> Option<Instant> {
        match self.kind {
            OutboxLossKind::LostLog { .. } => self.ended,
            _ => self.ended.map(|ended| ended + STATISTICS_DELAY),
        }
    }

    fn is_compared_by(&self, run: &FinishedRun) -> bool {
        self.tables
            .iter()
            .all(|oid| run.tables.iter().any(|table| table.oids.contains(oid)))
    }

    /// Why the rows from the time of the cause do not account for all its events.
    fn find_unproven_rows(&self, doubts: &HashMap<String, TableDoubts>) -> Option<UnprovenReason> {
        doubts
            .values()
            .filter(|table| {
                self.concerns_all || self.tables.iter().any(|oid| table.oids.contains(oid))
            })
            .find_map(|table| {
                if table.deleted_until_ms > Some(self.since.time_ms) {
                    Some(UnprovenReason::RowsDeleted(table.label.clone()))
                } else if table.unknown_xid >= Some(self.since.xid) {
                    Some(UnprovenReason::RowsUnknown(table.label.clone()))
                } else {
                    None
                }
            })
    }
}

impl OpenCauses {
    /// The description of `cause`, in parts if it is one of the present problems.
    fn message_of(&self, cause: &Cause) -> Diagnostic {
        let text = cause.description();
        let problem = self
            .problems
            .iter()
            .find(|problem| problem.to_string() == text);
        problem.cloned().unwrap_or_else(|| text.into())
    }

    /// The point before which a cause that is noticed now cannot have begun.
    fn earliest_start(&self) -> XidTime {
        self.checked.unwrap_or_default()
    }

    /// Adds a cause. If an equal cause is open already, that one takes the new end and needs a new comparison.
    fn add(&mut self, mut cause: Cause) {
        if let Some(known) = self
            .causes
            .iter_mut()
            .find(|known| known.kind == cause.kind)
        {
            known.ended = cause.ended;
            known.xmax = None;
            return;
        }
        cause.labels.truncate(NAMED_TABLES);
        self.causes.push(cause);
    }
}

impl OutboxLosses {
    pub(in crate::publish) fn new(
        horizon: HorizonTracker,
        telemetry: Telemetry,
        losses: PossibleLosses,
        requests: SourceRequests,
    ) -> Self {
        telemetry.loss_causes(Vec::new());
        Self {
            state: Arc::default(),
            horizon,
            telemetry,
            losses,
            requests,
        }
    }

    /// Restores the possible loss that the stored offset has. Call this at each start, before the publication
    /// is checked.
    pub(in crate::publish) fn recall(&self) {
        let (_, horizon) = self.horizon.current();
        let mut state = self.state.lock();
        let sample = horizon.samples.last().map(|sample| sample.oldest_open());
        state.checked = state.checked.or(sample);
        if let Some(stored) = horizon.open_cause {
            let since = stored.since.min(state.earliest_start());
            state.checked = Some(since);
            if !state
                .causes
                .iter()
                .any(|cause| cause.kind.is_stored_as(&stored.kind))
            {
                state.add(Cause {
                    concerns_all: true,
                    labels: stored.tables,
                    tables: stored.oids,
                    ..Cause::ended(stored.kind, since)
                });
            }
        }
    }

    /// The current point in the server's history, to pass to [`OutboxLosses::checked`] after the next check of
    /// the publication.
    pub(in crate::publish) fn now(&self) -> Option<XidTime> {
        self.horizon
            .newest_sample()
            .map(|sample| sample.oldest_open())
    }

    /// Records that a check of the publication, which started at `began`, has reported every possible loss from
    /// before `now`.
    pub(in crate::publish) fn checked(&self, began: Instant, now: Option<XidTime>) {
        let mut state = self.state.lock();
        state.checked = now;
        state.check_began = Some(began);
    }

    /// Whether a check of the publication has begun after `moment`, and has finished.
    pub(super) fn has_checked_since(&self, moment: Instant) -> bool {
        self.state.lock().check_began > Some(moment)
    }

    /// Replaces the ongoing possible losses with `problems`. These affect the unpublished tables and, with
    /// `concerns_all`, every other table.
    pub(in crate::publish) fn set_current(
        &self,
        problems: &[Diagnostic],
        coverage: &Coverage,
        concerns_all: bool,
    ) {
        let mut state = self.state.lock();
        for cause in &mut state.causes {
            cause.ended.get_or_insert_with(Instant::now);
        }
        let since = state.earliest_start();
        state.problems = problems.to_vec();
        for problem in problems {
            let kind = OutboxLossKind::Problem {
                message: problem.to_string(),
            };
            state.add(Cause {
                tables: coverage.unpublished.clone(),
                concerns_all,
                labels: coverage.unpublished_labels.clone(),
                ended: None,
                ..Cause::ended(kind, since)
            });
        }
        self.publish_and_request(&state);
    }

    /// Adds the cause that the tables named in `label` entered the publication late. `tables` has their OIDs;
    /// if it is empty, any table may be affected.
    pub(in crate::publish) fn add_late_table(&self, label: &str, tables: &[Oid]) {
        let mut state = self.state.lock();
        let is_open = |oid: &Oid| {
            let mut causes = state.causes.iter();
            causes.any(|cause| cause.tables.contains(oid) && cause.xmax.is_none())
                || self.losses.has_lasting(
                    |loss| matches!(loss, LastingLoss::Unproven { oids, .. } if oids.contains(oid)),
                )
        };
        if tables.is_empty() || !tables.iter().all(is_open) {
            let kind = OutboxLossKind::PublishedLate {
                tables: label.to_owned(),
            };
            let since = state.earliest_start();
            state.add(Cause {
                tables: tables.to_vec(),
                concerns_all: tables.is_empty(),
                ..Cause::ended(kind, since)
            });
        }
        self.publish_and_request(&state);
    }

    /// A run has found that the topic has lost records, and is about to compare its rows again.
    pub(super) fn add_lost_log(&self, topic: &str) {
        let mut state = self.state.lock();
        let kind = OutboxLossKind::LostLog {
            topic: topic.to_owned(),
        };
        if state.causes.iter().all(|cause| cause.kind != kind) {
            info!(
                topic,
                "the topic has lost records, or was replaced; comparing its rows again"
            );
            let since = state.earliest_start();
            state.add(Cause::ended(kind, since));
            self.publish(&state);
        }
    }

    pub(super) fn has_lost_log(&self) -> bool {
        self.state
            .lock()
            .causes
            .iter()
            .any(|cause| matches!(cause.kind, OutboxLossKind::LostLog { .. }))
            || self.losses.has_lasting(|loss| {
                matches!(
                    loss,
                    LastingLoss::Unproven {
                        incident: Incident::LostLog(_),
                        ..
                    }
                )
            })
    }

    /// Whether a cause waits for a comparison.
    pub(super) fn is_due(&self) -> bool {
        self.state.lock().causes.iter().any(Cause::is_due)
    }

    /// The tables that a comparison must cover; `None` for all.
    pub(super) fn due_tables(&self) -> Option<Vec<Oid>> {
        let state = self.state.lock();
        let due = state.causes.iter().filter(|cause| cause.is_due());
        let tables = due.map(|cause| (!cause.concerns_all).then_some(&cause.tables));
        Some(
            Option::<Vec<_>>::from_iter(tables)?
                .into_iter()
                .flatten()
                .copied()
                .collect(),
        )
    }

    /// Clears the possible losses that `run` has ruled out. The run began at `began`, and has compared the
    /// rows of all transactions below `settled`.
    pub(super) fn compared(&self, began: Instant, run: &FinishedRun, settled: FullXid) {
        let state = &mut *self.state.lock();
        for table in &run.tables {
            let known = state.doubts.entry(table.label.clone());
            let known = known.or_insert_with(|| table.clone());
            known.oids.extend(&table.oids);
            known.oids.sort_unstable();
            known.oids.dedup();
            known.deleted_until_ms = known.deleted_until_ms.max(table.deleted_until_ms);
            known.unknown_xid = known.unknown_xid.max(table.unknown_xid);
        }
        state.causes.retain_mut(|cause| {
            if let OutboxLossKind::LostLog { topic } = &cause.kind
                && let Some(log) = run.lost_logs.iter().find(|log| log.topic == *topic)
            {
                if let Some(reason) = log.doubt.clone() {
                    self.losses.raise_lasting(&cause.to_lasting(reason));
                }
                return false;
            }
            let has_ended = cause.ended.is_some_and(|ended| ended <= began);
            let unproven = if has_ended && !cause.is_compared_by(run) {
                Some(UnprovenReason::TableGone)
            } else {
                cause.find_unproven_rows(&state.doubts)
            };
            if let Some(reason) = unproven {
                // Also while the cause is going on, because no run after a restart would see these deletes again.
                self.losses.raise_lasting(&cause.to_lasting(reason));
                return !has_ended;
            }
            if !has_ended {
                return true;
            }
            cause.error = None;
            settled < *cause.xmax.get_or_insert(run.xmax) || cause.counted_from() > Some(began)
        });
        self.publish(state);
    }

    /// How long it takes until a run can clear a cause for which the run that began at `began` was too early.
    pub(super) fn wait_for_statistics(&self, began: Instant) -> Option<Duration> {
        let state = self.state.lock();
        let times = state.causes.iter().filter_map(Cause::counted_from);
        let next = times.filter(|time| *time > began).min()?;
        Some(next.saturating_duration_since(Instant::now()))
    }

    pub(super) fn failed(&self, began: Instant, failure: &Failure) {
        let mut state = self.state.lock();
        let has_ended = |cause: &&mut Cause| cause.ended.is_some_and(|ended| ended <= began);
        for cause in state.causes.iter_mut().filter(has_ended) {
            cause.error = Some(RunError {
                // The status shows the steps with the failed verification.
                message: failure.diagnostic().summary,
                is_retriable: failure.class() == Class::Retriable,
            });
        }
        self.publish(&state);
    }

    /// Forgets the causes that have ended, because an operator accepts what they may have lost.
    pub(in crate::publish) fn dismiss(&self) {
        let mut state = self.state.lock();
        state.causes.retain(|cause| cause.ended.is_none());
        state.doubts.clear();
        self.horizon
            .update(|horizon| horizon.dismissed_late.clone_from(&state.recent_late));
        self.publish(&state);
    }

    /// Whether an operator has accepted what `table` may have lost by entering the publication late.
    pub(in crate::publish) fn is_dismissed(&self, table: &LateTable) -> bool {
        let (_, horizon) = self.horizon.current();
        horizon.dismissed_late.contains(&table.membership)
    }

    /// Records the late `tables` of a finished check for a dismissal, and forgets the dismissals that no restart needs.
    pub(in crate::publish) fn checked_late_tables(&self, tables: &[LateTable]) {
        let recent = tables.iter().filter(|table| table.recent);
        let recent = Vec::from_iter(recent.map(|table| table.membership).take(DISMISSED_MAX));
        self.horizon
            .update(|horizon| horizon.dismissed_late.retain(|it| recent.contains(it)));
        self.state.lock().recent_late = recent;
        self.note_column_lists(tables);
    }

    fn note_column_lists(&self, tables: &[LateTable]) {
        let mut state = self.state.lock();
        let mut has_changed = false;
        for cause in &mut state.causes {
            if matches!(cause.kind, OutboxLossKind::PublishedLate { .. })
                && !cause.has_column_list
                && tables
                    .iter()
                    .any(|table| table.has_column_list && cause.tables == [table.oid])
            {
                cause.has_column_list = true;
                has_changed = true;
            }
        }
        if has_changed {
            self.publish(&state);
        }
    }

    /// Reports and stores the open possible losses again, since a standby withdraws them and a reloaded offset
    /// may lack them.
    pub(super) fn resume(&self) {
        self.publish(&self.state.lock());
    }

    fn publish_and_request(&self, state: &OpenCauses) {
        self.publish(state);
        if state
            .causes
            .iter()
            .any(|cause| cause.is_due() && cause.xmax.is_none())
        {
            self.requests.request_verification();
        }
    }

    fn publish(&self, state: &OpenCauses) {
        let shown = |cause: &Cause| PossibleLossReport {
            message: state.message_of(cause),
            noticed: cause.noticed,
            is_current: cause.ended.is_none(),
            is_clearable: cause.is_clearable(),
            existing_rows: false,
            is_offset_set: false,
            why_not: cause.error.as_ref().map(|error| error.message.clone()),
        };
        self.telemetry
            .loss_causes(state.causes.iter().map(shown).collect());
        let oids = BTreeSet::from_iter(state.causes.iter().flat_map(|cause| &cause.tables));
        let oldest = state
            .causes
            .iter()
            .min_by_key(|cause| cause.since)
            .map(|cause| OutboxLoss {
                kind: cause.kind.clone(),
                tables: cause.labels.clone(),
                oids: oids.into_iter().copied().take(STORED_OIDS).collect(),
                since: cause.since,
            });
        self.horizon.update(|horizon| horizon.open_cause = oldest);
    }
}
