//! Closes a gap: publishes the rows that Kafka lacks, under the snapshot from which the stream continues.
//! The stored offset stays until that is complete, so an interrupted recovery starts over and finds its
//! own records in Kafka.
//!
//! - A recovery is a filtered, sorted snapshot through the usual pipeline. It never predicts that a row is
//!   poison, but lets the pipeline decide.
//! - For a table that was published late, the stream skips only that table's commits, so that other tables keep
//!   their commit order and their deleted rows.
//! - Such a recovery is postponed while the role cannot read every outbox table, because waiting for the grant
//!   would stop the other tables.
//!
//! The old offset gets a mark that preserves the gap's cause, which the new slot would hide. An existing slot is
//! dropped only if it is invalidated, because Patroni would recreate it. Otherwise a temporary slot provides the
//! snapshot. The stream then delivers the slot's own events after the recovered rows, or skips to the snapshot's LSN
//! if the rows stand for all of them (`GapSearch`).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::act::AfterRows;
use super::open_stream::StreamOrigin;
use super::{Prepared, slot_creation, slot_replay, snapshot};
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, progress, warn};
use crate::common::lsn::{Lsn, ResumePoint};
use crate::offset::{Ending, ExistingRowsLoss, Horizon, SkippedRows, Witness};
use crate::postgres::{Session, SessionPermit};
use crate::publish::context::{Context, Learned};
use crate::publish::pipeline::dead_letters::ReadFrom;
use crate::publish::possible_loss;
use crate::publish::tasks::publication;
use crate::source::{CreatedSlot, Replication, ReplicationSlot, TableSummary};
use crate::start::{Recovery, RecoveryCause, SlotAction, SlotFate, WalHistory};
use crate::verify::outbox::horizon::LateTables;
use crate::verify::outbox::recovery::GapSearch;
use crate::verify::outbox::{AbsenceReason, Comparison, ComparisonReport, RowState};

/// A finished recovery, or one that a dry run would make.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) cause: RecoveryCause,
    pub(crate) report: ComparisonReport,
    /// Whether the recovery has to create, replace or keep the replication slot.
    pub(crate) slot: SlotFate,
    /// See [`Recovery::previous_slot`].
    pub(crate) previous_slot: Option<String>,
    /// The last time that the stored offset knows of.
    pub(crate) offset_ms: Option<i64>,
    pub(crate) tables: Vec<TableSummary>,
    /// The offset still has a warning that Kafka may lack rows.
    pub(crate) may_lack_rows: bool,
    /// The offset warns of skipped events that have no row.
    pub(crate) needs_dismissal: bool,
    /// Why the gap may have had events that no row is left of. The status then warns until a dismissal.
    pub(crate) possible_loss: Option<String>,
}

/// A recovery whose snapshot is exported.
pub(super) struct PendingRecovery {
    recovery: Recovery,
    created: CreatedSlot,
    /// The snapshot and a temporary slot last as long as this connection.
    exporter: Replication,
    permit: SessionPermit,
}

impl PendingRecovery {
    /// Creates the connector's slot or a temporary one.
    pub(super) async fn set_up(
        context: &Context,
        ready: &mut Prepared,
        mut recovery: Recovery,
        action: SlotAction,
    ) -> Result<Self, Failure> {
        progress!(
            cause = recovery.cause.label(),
            "{}; comparing the outbox with Kafka",
            recovery.reason
        );
        let permit = slot_creation::wait_for_permit(context).await;
        publication::prepare(context, ready, false).await?;
        ready.sampler.sample(&ready.session).await?;
        recovery.add_late_tables(context.observers.horizon.current().1);
        ready
            .store
            .prepare_recovery(&recovery.interrupted_horizon());
        ready.pipeline.begin_snapshot().await?;
        slot_creation::drop_if_replaced(context, &ready.session, action).await?;
        let mut exporter = ready.connect_replication().await?;
        let created = slot_creation::create(context, &ready.session, &mut exporter, action)
            .await
            .map_err(|failure| recovery.stop_if_unmet(failure))?;
        Ok(Self {
            recovery,
            created,
            exporter,
            permit,
        })
    }

    /// Publishes the outbox rows that the stream has skipped. The stream follows, unless the recovery is run by
    /// `walpost recover`.
    pub(super) async fn publish(
        self,
        context: &Context,
        learned: &mut Learned,
        ready: &mut Prepared,
    ) -> Result<AfterRows, Failure> {
        let Self {
            mut recovery,
            created,
            exporter,
            permit,
        } = self;
        let consistent_point = created.consistent_point;
        let mut loss = None;
        let comparing = async {
            let exported = Some((created.snapshot_name.as_str(), consistent_point));
            let comparison = Comparison::open(&ready.session, &context.connector, exported).await;
            // This also drops a temporary slot, which would retain WAL.
            exporter.close().await;
            let mut comparison = comparison?;
            let _progress = comparison.log_progress();
            let mut search = GapSearch::new(&mut comparison);
            search.keep_published_tables();
            search.snapshot_lsn = Some(consistent_point.lsn());
            let found = search.find_gap(&recovery.request).await;
            loss = search.possible_loss;
            let (report, witnesses) = found?;
            let slot_from = search.slot_from;
            Ok((comparison, report, witnesses, slot_from))
        };
        let compared = comparing.await;
        let (comparison, report, witnesses, slot_from) = match compared {
            Ok(compared) => compared,
            // As after an interruption, the next recovery finds the slot, and the mark in the offset.
            Err(failure) if loss.is_some() && recovery.creates_slot() => {
                return Err(recovery.explain(failure).detail(
                    "Rows are being deleted, so the new slot stays, and keeps the later events.",
                ));
            }
            Err(failure) => return Err(undo(ready, &recovery, failure).await),
        };
        if let Some(from) = slot_from {
            recovery.resume = Some((ResumePoint::slot_start(from), None));
        }
        let (at, partial) = recovery.resume.unwrap_or((consistent_point, None));
        if let (SlotFate::Keep(from), None) = (recovery.slot, recovery.resume) {
            slot_replay::before_jump(ready, from, at.lsn()).await;
        }
        let horizon = recovery.next_horizon(consistent_point.lsn(), witnesses);
        context
            .observers
            .horizon
            .replace_keeping_new_samples(horizon);
        if recovery.request.history != WalHistory::Same {
            // The rows of lost commits would look deleted to background verification.
            context.observers.horizon.stop_counting_events();
        }
        if recovery.request.force {
            // The operator accepts the loss of what the recovery cannot publish.
            context.observers.causes.dismiss();
            possible_loss::end(&ready.store, Ending::ForcedRecovery);
        }
        if let Some(reason) = &loss {
            possible_loss::raise_incomplete_gap(&ready.store, reason);
        }
        if recovery.accounts_for_all_rows(&report) {
            // An interrupted recovery stores the old offset again, with its warning.
            possible_loss::end(&ready.store, Ending::AllRowsPublished);
        }
        let may_lack_rows = ready.store.possible_losses().may_lack_existing_rows();
        let read_from = match recovery.resume {
            Some(_) => ReadFrom::Stream(at.lsn(), partial),
            None => ReadFrom::Recovery(at.lsn()),
        };
        ready.pipeline.open_dead_letters(context, read_from).await?;
        let tables = comparison.summary();
        warn_about_order(&report);
        let mut rows = comparison.into_rows_to_publish().await?;
        let Some(stored) =
            snapshot::publish(context, learned, ready, &mut rows, (at, partial)).await?
        else {
            return Ok(ControlFlow::Break(None));
        };
        context.telemetry.recovered(
            recovery.cause.label(),
            report.count(RowState::Missing),
            report.removed_rows,
        );
        log_result(recovery.cause.label(), &report, at);
        drop(rows);
        drop(permit);
        if context.recover_once.is_some() {
            let recovered = Box::new(Recovered {
                may_lack_rows,
                needs_dismissal: context
                    .losses
                    .stored()
                    .is_some_and(|stored| stored.has_deleted_rows_loss()),
                ..recovery.result(report, tables, loss)
            });
            return Ok(ControlFlow::Break(Some(recovered)));
        }
        Ok(ControlFlow::Continue(StreamOrigin {
            replication: ready.connect_replication().await?,
            at,
            partial,
            stored: Some(stored),
        }))
    }
}

/// After a refusal that can wait, leaves no new slot that retains WAL, and no mark in the offset.
async fn undo(ready: &Prepared, recovery: &Recovery, failure: Failure) -> Failure {
    let is_repeated = recovery.request.horizon.recovering.is_some();
    let undoing = async {
        if recovery.creates_slot() {
            ReplicationSlot::of(&ready.session, &ready.connector)
                .drop()
                .await?;
        }
        if is_repeated {
            Ok(())
        } else {
            ready.store.cancel_recovery().await
        }
    };
    if failure.class() != Class::Retriable
        && let Err(second) = undoing.await
    {
        warn!(second.code(), error = %second, "could not undo the recovery's preparations");
    }
    recovery.explain(failure)
}

impl Recovery {
    /// Reports what a recovery would publish, by comparing a new snapshot of the outbox with Kafka.
    /// Changes nothing.
    pub(crate) async fn dry_run(
        mut self,
        session: &Session,
        late_tables: &LateTables,
    ) -> Result<Recovered, Failure> {
        let compared = self.compare(session, late_tables).await;
        compared.map_err(|failure| self.explain(failure))
    }

    /// As [`Recovery::dry_run`], with an error that does not name the gap.
    pub(super) async fn compare(
        &mut self,
        session: &Session,
        late_tables: &LateTables,
    ) -> Result<Recovered, Failure> {
        late_tables.find(session).await?;
        self.add_late_tables(late_tables.horizon.current().1);
        let mut comparison = Comparison::open(session, &late_tables.connector, None).await?;
        let _progress = comparison.log_progress();
        let mut search = GapSearch::new(&mut comparison);
        let (report, _) = search.find_gap(&self.request).await?;
        let loss = search.possible_loss;
        Ok(self.result(report, comparison.summary(), loss))
    }

    fn creates_slot(&self) -> bool {
        matches!(self.slot, SlotFate::Create | SlotFate::Replace)
    }

    fn result(
        &self,
        report: ComparisonReport,
        tables: Vec<TableSummary>,
        possible_loss: Option<String>,
    ) -> Recovered {
        Recovered {
            cause: self.cause,
            report,
            slot: self.slot,
            previous_slot: self.previous_slot.clone(),
            offset_ms: self.request.offset_ms(),
            tables,
            may_lack_rows: false,
            needs_dismissal: false,
            possible_loss,
        }
    }

    /// Whether Kafka or the slot has every row of the outbox, once the missing ones are published. An
    /// empty outbox proves nothing, because its application may delete each row at once. After a move of the
    /// offset, the warning about such rows stays anyway, and a row that was delivered before the move is accounted for.
    fn accounts_for_all_rows(&self, report: &ComparisonReport) -> bool {
        let has_rows = RowState::ALL
            .into_iter()
            .any(|state| report.count(state) > 0);
        report.count(RowState::Unknown) == report.unknown_before_skip
            && self
                .request
                .existing_rows_loss
                .is_some_and(|loss| has_rows || loss == ExistingRowsLoss::OffsetSet)
    }

    fn explain(&self, failure: Failure) -> Failure {
        let failure = self.stop_if_unmet(failure.within("cannot recover"));
        failure.detail(format!("The reason for the recovery: {}.", self.reason))
    }

    /// The delivery history to store with the offset once a recovery has published the rows of its
    /// snapshot, which ends at `end`. `witnesses` has each table's last delivered event, if its row
    /// still exists.
    fn next_horizon(&self, end: Lsn, witnesses: BTreeMap<String, Witness>) -> Horizon {
        let mut horizon = self.request.horizon.clone();
        let late = std::mem::take(&mut horizon.late);
        horizon.scope = self.request.scope();
        horizon.checkpoints = self.request.checkpoints().to_vec();
        horizon
            .held
            .retain(|table, _| late.iter().all(|late| late.table != *table));
        if self.resume.is_none() || self.request.history != WalHistory::Same {
            horizon.recovered.clear();
        }
        if self.resume.is_some() {
            horizon
                .recovered
                .extend(late.into_iter().map(|late| (late.table, end.as_u64())));
        }
        horizon.recovered.dedup();
        if let Some(position) = &mut horizon.verified
            && self.request.history == WalHistory::OtherCluster
        {
            position.move_to_other_cluster();
        }
        if self.request.history != WalHistory::Same {
            let lsn = self.resume.map_or(end, |(at, _)| at.lsn());
            let moved = |(table, witness)| (table, vec![Witness { lsn, ..witness }]);
            horizon.witnesses = witnesses.into_iter().map(moved).collect();
            horizon.samples.clear();
            horizon.held.clear();
            horizon.skipped = horizon
                .skipped
                .as_ref()
                .map(SkippedRows::without_transaction_ids);
            horizon.marked_below = None;
        }
        horizon
    }
}

/// Warns if a recovery may publish events out of order. Call this before publishing, because a
/// repeated recovery counts the events of an interrupted one as delivered.
fn warn_about_order(report: &ComparisonReport) {
    if report.lower_versions > 0 {
        warn!(
            LogCode::RecoveryOrderUnknown,
            events = report.lower_versions,
            "the times of recovered events contradict the version column: in the order of their key, they follow \
             a higher version that Kafka already had"
        );
    }
    if report.unordered > 0 {
        warn!(
            LogCode::RecoveryOrderUnknown,
            events = report.unordered,
            "the order of recovered events is not guaranteed: nothing shows in which order their transactions were committed"
        );
    }
    if report.overtaken > report.superseded {
        let events = report.overtaken - report.superseded;
        warn!(
            LogCode::RecoveryOrderUnknown,
            events, "recovered events may follow a later event of their key that Kafka already had"
        );
    }
}

fn log_result(cause: &str, report: &ComparisonReport, at: ResumePoint) {
    if let Some(rows) = report.unknown.get(&AbsenceReason::BeforeGap) {
        warn!(
            LogCode::RecoveryMayBeIncomplete,
            rows = rows.count,
            "left out rows that Kafka lacks, because they are dated before the gap"
        );
    }
    if report.removed_rows > 0 {
        warn!(
            LogCode::CommitsLost,
            events = report.removed_rows,
            "Kafka has events whose rows the failover or restore has removed from the database; on a shared \
             topic, this count includes the events of other producers"
        );
    }
    warn!(
        LogCode::RecoveryCompleted,
        cause,
        published = report.count(RowState::Missing),
        already_in_kafka = report.count(RowState::Published),
        removed_rows = report.removed_rows,
        lsn = %at.lsn(),
        "recovered"
    );
}
