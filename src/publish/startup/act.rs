//! Sets up the publication and the slot as the plan says, and then publishes the rows that precede the stream.
//!
//! The publication is created before the slot. pgoutput looks up the publication as of each change, so a
//! publication newer than the slot would be missing for the first rows.

use std::ops::ControlFlow;

use tokio::time::Instant;
use tracing::info;

use super::close_gap::PendingRecovery;
use super::open_stream::{StreamOrigin, read_slot};
use super::snapshot::TableView;
use super::table_wait::{self, deleted_rows};
use super::{Prepared, catch_up, slot_creation, slot_replay, snapshot, snapshot_gap, source_time};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::ResumePoint;
use crate::common::table::Oid;
use crate::config::SnapshotMode;
use crate::offset::{Horizon, Mode, Partial, PossibleLoss, RowScope, with_repair_of_deletes};
use crate::postgres::SessionPermit;
use crate::publish::context::{Context, Learned};
use crate::publish::incremental::{
    StreamStart, adopt_tables, follow_publication, remove_hidden_keys,
};
use crate::publish::pipeline::dead_letters::ReadFrom;
use crate::publish::tasks::publication;
use crate::publish::{Recovered, possible_loss};
use crate::source::{Replication, ReplicationSlot, check_snapshot};
use crate::start::{Decision, GapRequest, Plan, SlotAction, SlotFate, Start};
use crate::verify::outbox::begin_with_snapshot;

/// What follows once the publication and the slot exist.
pub(super) enum Next {
    Stream(StreamOrigin),
    Snapshot(PendingSnapshot),
    Recovery(Box<PendingRecovery>),
}

/// The attempt continues with the stream, or ends as [`Started::Finished`](super::Started::Finished).
pub(super) type AfterRows = ControlFlow<Option<Box<Recovered>>, StreamOrigin>;

impl Next {
    /// Publishes the rows of the snapshot or the recovery, if there is one.
    pub(super) async fn publish_rows(
        self,
        context: &Context,
        learned: &mut Learned,
        ready: &mut Prepared,
    ) -> Result<AfterRows, Failure> {
        match self {
            Self::Stream(from) => Ok(ControlFlow::Continue(from)),
            Self::Snapshot(snapshot) => snapshot.publish(context, learned, ready).await,
            Self::Recovery(recovery) => recovery.publish(context, learned, ready).await,
        }
    }
}

/// Returns `None` if nothing is left to do.
pub(super) async fn set_up(
    context: &Context,
    learned: &mut Learned,
    ready: &mut Prepared,
    plan: Plan,
) -> Result<Option<Next>, Failure> {
    if !plan.start.streams()
        && let Some((_, failure)) = ready.outdated.take()
    {
        return Err(failure);
    }
    if let Some((until, _)) = &ready.outdated {
        info!(
            %until,
            "the database no longer matches the configuration; delivering the earlier rows, then \
             stopping the stream"
        );
    }
    Box::pin(remove_hidden_keys(ready)).await?;
    context.observers.begin_attempt(ready, &plan.start).await?;
    // Without an offset nothing shows the gap, and a first start would hide it.
    if matches!(plan.start, Start::Decided(Decision::Create { .. }))
        && let Some(failure) = learned.dropped_slot.take()
    {
        return Err(failure);
    }
    let slot = &context.connector.slot.name;
    if let SlotAction::Advance(to) = plan.slot {
        warn!(
            LogCode::SlotAdvanced,
            lsn = %to,
            "advancing the slot to the stored offset (offset.mismatch.strategy)"
        );
        ReplicationSlot::new(&ready.session, slot)
            .advance(to)
            .await?;
    }
    Ok(Some(match plan.start {
        Start::Recover(recovery) => {
            let pending = PendingRecovery::set_up(context, ready, *recovery, plan.slot).await?;
            Next::Recovery(Box::new(pending))
        }
        Start::Decided(Decision::Create { snapshot: false }) => {
            Next::Stream(use_new_slot(context, ready, plan.slot).await?)
        }
        Start::Decided(Decision::Create { snapshot: true }) => {
            Next::Snapshot(PendingSnapshot::set_up(context, ready, plan.slot).await?)
        }
        Start::Decided(Decision::SnapshotAgain { slot, reason }) => {
            if plan.fills_topics && plan.raises_gap_loss {
                warn_of_earlier_records(reason);
            } else if plan.fills_topics || matches!(plan.slot, SlotAction::Supplement(_)) {
                info!("{reason}");
            } else {
                log_repeated_snapshot(context, reason, slot, plan.gap);
            }
            // The snapshot's first offset replaces the evidence, so it must have the result.
            let mut gap = plan.snapshot_gap;
            if let Some(request) = &gap
                && snapshot_gap::raise_loss(ready, request, None).await?
            {
                gap = None;
            }
            let mut pending = PendingSnapshot::set_up(context, ready, plan.slot).await?;
            pending.unsettled_gap = gap.map(|gap| (gap, Instant::now()));
            Next::Snapshot(pending)
        }
        Start::Decided(Decision::Adopt { at }) => {
            info!(
                slot,
                lsn = %at.lsn(),
                "no stored offset: streaming from the slot's confirmed LSN; rows older than the \
                 slot are not published"
            );
            // Without an offset, the next start could take the slot for a gap, also if the database is idle.
            ready.store.write_requests().add();
            Next::Stream(use_existing_slot(context, ready, at, None, false).await?)
        }
        Start::Decided(Decision::Resume { at, partial, .. }) => {
            let store = ready.store.describe();
            info!(lsn = %at.lsn(), store, "resuming from the stored offset");
            // A crash or a command has left the slot behind. Only a write lets the stream confirm the offset, and an
            // idle server may never cause one.
            if ready.facts.confirmed() < Some(at.lsn()) {
                ready.store.write_requests().add();
            }
            Next::Stream(use_existing_slot(context, ready, at, partial, true).await?)
        }
        Start::Decided(Decision::Done) => {
            info!(
                "the snapshot is already complete; nothing is left to do in snapshot.mode=initial_only"
            );
            return Ok(None);
        }
        Start::Decided(Decision::Stop(_) | Decision::Wait { .. }) => {
            return Err(Failure::internal("the plan allows no start"));
        }
    }))
}

fn warn_of_earlier_records(reason: String) {
    let repair = Step::walpost(
        "Once the connector streams, publish any missing deletes",
        &["verify", "--repair"],
    );
    let warning = Diagnostic::new(reason)
        .detail(
            "The topics have had records. If the slot is newer than those, the deletes in between are missing, \
             also after the snapshot.",
        )
        .step(repair.once_streaming());
    warn!(LogCode::SnapshotRepeated, message = warning.as_field());
}

fn log_repeated_snapshot(context: &Context, reason: String, slot: SlotFate, gap: Option<LogCode>) {
    let keeps_slot = matches!(slot, SlotFate::Keep(_));
    let mut message = Diagnostic::new(reason);
    if context.connector.change_events.is_some() && (gap.is_some() || !keeps_slot) {
        message = with_repair_of_deletes(message);
    }
    if context.connector.snapshot.mode == SnapshotMode::Always && keeps_slot {
        info!("{message}");
    } else {
        warn!(
            gap.unwrap_or(LogCode::SnapshotRepeated),
            message = message.as_field()
        );
    }
}

/// Prepares a stream from the existing slot. `resumes`: an earlier run has streamed from it.
async fn use_existing_slot(
    context: &Context,
    ready: &mut Prepared,
    at: ResumePoint,
    partial: Option<Partial>,
    resumes: bool,
) -> Result<StreamOrigin, Failure> {
    let connector = &context.connector;
    Box::pin(follow_publication(ready)).await?;
    adopt_tables(ready, StreamStart::ExistingSlot).await?;
    let report = publication::prepare(context, ready, false).await?;
    // The plan cannot know this, because only the attempt to change the publication shows it.
    if resumes && report.created {
        possible_loss::raise(&ready.store, PossibleLoss::Gap);
        let warning = Diagnostic::new(
            "changed the publication of an existing slot: rows that were written while it lacked their \
                 table are not sent",
        );
        let warning = match Mode::of(connector) {
            Mode::Outbox => warning.detail("Insert them again if they are needed."),
            Mode::ChangeEvents => with_repair_of_deletes(warning),
        };
        warn!(
            LogCode::TablePublishedLate,
            statements = report.statements.join("; "),
            message = warning.as_field()
        );
    }
    recheck_poison_event(context, ready, at).await?;
    #[cfg(debug_assertions)]
    crate::common::pause::at("startup_before_stream").await;
    let mut replication = match ready.replication.take() {
        Some(made) => made,
        None => Replication::connect_for(connector).await?,
    };
    replication.expect(&ready.facts.server).await?;
    let read_from = ReadFrom::Stream(at.lsn(), partial);
    ready.pipeline.open_dead_letters(context, read_from).await?;
    Ok(StreamOrigin {
        replication,
        at,
        partial,
        stored: None,
    })
}

/// If a poison event stopped the last run, fails if it is still poison, before anything is
/// produced. Releases the slot afterwards.
async fn recheck_poison_event(
    context: &Context,
    ready: &mut Prepared,
    at: ResumePoint,
) -> Result<(), Failure> {
    let behind = ready.store.stopped_behind();
    if behind.is_none() || context.connector.errors.tolerate {
        return Ok(());
    }
    let mut source = read_slot(context, ready, at, behind).await?;
    let pipeline = &mut ready.pipeline;
    pipeline.sender.producer.precheck_records();
    pipeline
        .verify_next_event(&mut source, &ready.session)
        .await?;
    source.stop().await
}

/// Creates the slot for a stream that follows no snapshot.
async fn use_new_slot(
    context: &Context,
    ready: &mut Prepared,
    action: SlotAction,
) -> Result<StreamOrigin, Failure> {
    publication::prepare(context, ready, false).await?;
    adopt_tables(ready, StreamStart::NewSlot).await?;
    reset_horizon(context, RowScope::Unknown);
    // A sample from before the slot is valid with the first offset.
    ready.sampler.sample(&ready.session).await?;
    let mut replication = ready.connect_replication().await?;
    source_time::advance_to_server(ready).await?;
    let created = slot_creation::create(context, &ready.session, &mut replication, action).await?;
    let at = created.consistent_point;
    let read_from = ReadFrom::Stream(at.lsn(), None);
    ready.pipeline.open_dead_letters(context, read_from).await?;
    Ok(StreamOrigin {
        replication,
        at,
        partial: None,
        stored: None,
    })
}

fn reset_horizon(context: &Context, scope: RowScope) {
    let earlier = context.observers.horizon.current().1;
    let horizon = Horizon {
        scope,
        // A snapshot lacks the rows that were deleted.
        open_cause: earlier.open_cause,
        vanished_ms: earlier.vanished_ms,
        ..Horizon::default()
    };
    context.observers.horizon.reset(horizon, None);
}

/// A snapshot whose slot exists.
pub(super) struct PendingSnapshot {
    action: SlotAction,
    /// The exported snapshot and a temporary slot last as long as this connection.
    replication: Replication,
    exported: Option<String>,
    at: ResumePoint,
    /// See [`snapshot::take`].
    time_us: Option<i64>,
    withheld: Vec<Oid>,
    /// A gap of an outbox whose last deletes the statistics may not have counted yet, and when it has ended.
    unsettled_gap: Option<(Box<GapRequest>, Instant)>,
    permit: SessionPermit,
}

impl PendingSnapshot {
    async fn set_up(
        context: &Context,
        ready: &mut Prepared,
        action: SlotAction,
    ) -> Result<Self, Failure> {
        let connector = &context.connector;
        let permit = slot_creation::wait_for_permit(context).await;
        let effective =
            snapshot::effective_connector(&ready.session, connector, &ready.facts).await?;
        check_snapshot(&ready.session, &effective).await?;
        slot_creation::drop_if_replaced(context, &ready.session, action).await?;
        publication::prepare(context, ready, true).await?;
        if ready.facts.has_waited
            && matches!(
                action,
                SlotAction::Create {
                    replaces: false,
                    ..
                }
            )
        {
            Box::pin(table_wait::verify_tables(&ready.session, connector)).await?;
        }
        let withheld = adopt_tables(ready, StreamStart::Snapshot).await?;
        let is_complete = connector.has_unfiltered_snapshot();
        reset_horizon(
            context,
            if is_complete {
                RowScope::All
            } else {
                RowScope::Unknown
            },
        );
        // A sample from before the slot is valid with the first offset.
        if let Some(now) = ready.sampler.sample(&ready.session).await? {
            begin_with_snapshot(connector, &context.observers.horizon, &now);
        }
        let mut replication = ready.connect_replication().await?;
        let has_all_tables = withheld.is_empty()
            && connector
                .change_events
                .iter()
                .all(|options| options.snapshot_tables.is_empty());
        possible_loss::on_snapshot(&ready.store, is_complete && has_all_tables);
        // Stored before the slot exists, so that after a crash the slot is not mistaken for one
        // that an operator prepared.
        ready.pipeline.begin_snapshot().await?;
        let time_us = source_time::advance_to_server(ready).await?;
        let (exported, at) = if let SlotAction::StreamFrom(at) | SlotAction::Supplement(at) = action
        {
            (None, ResumePoint::slot_start(at))
        } else {
            let created =
                slot_creation::create(context, &ready.session, &mut replication, action).await?;
            (Some(created.snapshot_name), created.consistent_point)
        };
        Ok(Self {
            action,
            replication,
            exported,
            at,
            time_us,
            withheld,
            unsettled_gap: None,
            permit,
        })
    }

    async fn publish(
        mut self,
        context: &Context,
        learned: &mut Learned,
        ready: &mut Prepared,
    ) -> Result<AfterRows, Failure> {
        let at = self.at;
        if let SlotAction::CatchUp(from) = self.action {
            slot_replay::before_jump(ready, from, at.lsn()).await;
            // Stores the evidence for the commits that the snapshot is about to publish.
            ready.pipeline.begin_snapshot().await?;
        }
        if ready.facts.has_waited {
            deleted_rows::report(context, &ready.session).await?;
        }
        let read_from = ReadFrom::Snapshot(at.lsn());
        ready.pipeline.open_dead_letters(context, read_from).await?;
        if let SlotAction::CatchUp(from) = self.action
            && !Box::pin(catch_up::publish(context, ready, from, at.lsn())).await?
        {
            return Ok(ControlFlow::Break(None));
        }
        let view = match (&self.exported, self.action) {
            (Some(name), _) => TableView::Exported(name),
            (None, SlotAction::Supplement(_)) => TableView::WithoutSlotRows,
            (None, _) => TableView::Current,
        };
        let stored = snapshot::take(
            context,
            learned,
            ready,
            view,
            at,
            self.time_us,
            &self.withheld,
        )
        .await?;
        drop(self.permit);
        if stored.is_none() {
            return Ok(ControlFlow::Break(None));
        }
        if context.connector.snapshot.mode == SnapshotMode::InitialOnly {
            info!("the snapshot is complete; stopping (snapshot.mode=initial_only)");
            return Ok(ControlFlow::Break(None));
        }
        if let Some((gap, closed)) = &self.unsettled_gap {
            snapshot_gap::raise_loss(ready, gap, Some(*closed)).await?;
        }
        if matches!(
            self.action,
            SlotAction::AddTemporary | SlotAction::CatchUp(_)
        ) {
            // Closing the connection drops the temporary slot, which releases its WAL.
            self.replication = ready.connect_replication().await?;
        }
        Ok(ControlFlow::Continue(StreamOrigin {
            replication: self.replication,
            at,
            partial: None,
            stored,
        }))
    }
}
