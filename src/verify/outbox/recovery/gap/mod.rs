//! Chooses the rows that close a gap, if there is evidence that they do.

mod bound;
mod completeness;
mod deletes;
mod restore;
mod slot;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure, Restart};
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;
use crate::common::xid::{FullXid, XidTime};
use crate::offset::Checkpoint;
use crate::offset::{Mode, NextStep, RowScope, Witness};
use crate::source::{ComparedTable, Condition, FoundRow, Selection};
use crate::start::{GapRequest, SlotContent, WalHistory};
use crate::verify::outbox::decision::Rules;
use crate::verify::outbox::fingerprints::is_uuid;
use crate::verify::outbox::judge::compare;
use crate::verify::outbox::pending::SlotEvents;
use crate::verify::outbox::{
    AbsenceReason, Comparison, ComparisonReport, PendingRows, last_routing_change,
};
use bound::select_gap;
use completeness::Completeness;
pub(crate) use completeness::find_loss_of_snapshot;
use deletes::count_records_without_row;
pub(crate) use restore::lacks_transactions;
use slot::SlotBacklog;

/// Finds the outbox rows that a recovery must publish, because Kafka lacks them and the replication
/// slot cannot deliver them.
pub(crate) struct GapSearch<'a> {
    comparison: &'a mut Comparison,
    /// The events that the slot could still deliver before its gap.
    before_gap: SlotEvents,
    /// Where the comparison's snapshot ends, if a slot has exported it.
    pub(crate) snapshot_lsn: Option<Lsn>,
    /// Set by [`GapSearch::find_gap`] if it has left the events after the gap to the stream, which must then
    /// begin at this LSN.
    pub(crate) slot_from: Option<Lsn>,
    /// Set by [`GapSearch::find_gap`] if the recovery may lack events of the gap, and no operator has accepted that.
    /// It stays set if the recovery is then refused for another reason.
    pub(crate) possible_loss: Option<String>,
}

impl<'a> GapSearch<'a> {
    pub(crate) fn new(comparison: &'a mut Comparison) -> Self {
        Self {
            comparison,
            before_gap: SlotEvents::default(),
            snapshot_lsn: None,
            slot_from: None,
            possible_loss: None,
        }
    }

    /// Limits the recovery to the tables that are in the publication. Any other table is recovered
    /// once it is added.
    pub(crate) fn keep_published_tables(&mut self) {
        self.comparison
            .tables
            .retain_mut(ComparedTable::keep_published);
    }

    /// Chooses the outbox rows that a recovery publishes. Also returns each table's last delivered
    /// event whose row still exists, updated from that row.
    ///
    /// # Errors
    /// `Gap` without evidence that Kafka never had the skipped rows, or that the tables still have them. An
    /// automatic recovery continues without the latter if a stop could lose further events.
    pub(crate) async fn find_gap(
        &mut self,
        request: &GapRequest,
    ) -> Result<(ComparisonReport, BTreeMap<String, Witness>), Failure> {
        if let SlotContent::UntilGap(start) = &request.slot
            && !request.force
        {
            self.before_gap = self.comparison.read_slot_until_gap(start).await?;
        }
        let has_slot = matches!(request.slot, SlotContent::Intact(_));
        let mut completeness = Completeness::new(self.comparison, request);
        if request.horizon.samples.is_empty() && !has_slot && completeness.needs_evidence {
            warn!(
                LogCode::RecoveryMayBeIncomplete,
                "the offset does not record the delivered rows, so rows that were deleted from the gap may \
                 go unnoticed"
            );
        }
        let pending = match &request.slot {
            SlotContent::Intact(start) if request.all_tables => {
                self.comparison.read_slot(start).await?
            }
            _ => PendingRows::None,
        };
        let mut tables = Vec::new();
        let mut witnesses = BTreeMap::new();
        let mut from_ms = i64::MAX;
        for table in self.comparison.tables.clone() {
            let (conditions, mut rules) = select_gap(self.comparison, &table, request).await?;
            let has_gap = !has_slot || rules.gap.is_late;
            if has_gap {
                completeness
                    .add_table(self.comparison, &table, &rules, tables.len())
                    .await?;
            }
            if let Some((witness, row)) = rules.gap.witness.clone().zip(rules.gap.row) {
                let xid = row.xid.without_epoch();
                witnesses.insert(table.label.clone(), Witness { xid, ..witness });
            }
            from_ms = from_ms.min(rules.gap.sample.map_or(0, |sample| sample.began_ms));
            if has_gap || request.all_tables {
                // The stream skips the commits of a table whose gap is recovered.
                if !has_gap {
                    rules.pending = pending.clone();
                }
                let table = Arc::new(table);
                tables.push((Selection { table, conditions }, rules));
            }
        }
        // Reading Kafka would only delay this refusal.
        let may_accept_loss = self.may_accept_loss(request);
        if !may_accept_loss
            && !request.force
            && let Some(reason) = completeness.first_doubt()
        {
            self.refuse_unless_forced(request, reason)?;
        }
        if let Some(pending) = Box::pin(self.protect_slot(request)).await? {
            for (_, rules) in &mut tables {
                if !rules.gap.is_late {
                    rules.pending = pending.clone();
                }
            }
        }
        let has_lost_commits = matches!(
            request.history,
            WalHistory::Forked(_) | WalHistory::Restored
        ) && self.keeps_sent_rows().await?;
        if has_lost_commits {
            self.comparison.find_all_topics().await?;
        }
        let rules = Rules {
            scope: request.scope(),
            rerouted: last_routing_change(&self.comparison.connector, &request.horizon),
            checkpoints: request.checkpoints().to_vec(),
            publishes: true,
            is_recovery: true,
            is_default_recovery: request.is_automatic
                && !self.comparison.connector.recovery.requires_recovery(),
            force: request.force,
            ids_are_stable: request.history == WalHistory::Same,
            unmatched_from_ms: has_lost_commits.then_some(from_ms),
            ..Rules::default()
        };
        let mut report = compare(self.comparison, tables, &rules).await?;
        completeness
            .add_comparison(self.comparison, &report.tables_with_published)
            .await?;
        let is_dry_run = self.snapshot_lsn.is_none();
        match completeness.first_doubt() {
            Some(reason)
                if may_accept_loss && completeness.loses_by_waiting(self.comparison).await? =>
            {
                self.possible_loss = Some(reason.to_owned());
            }
            Some(reason) => self.refuse_unless_forced(request, reason)?,
            None if has_slot => {}
            None => {
                let counted = completeness.find_counted_deletes(self.comparison, !is_dry_run);
                self.possible_loss = counted.await?;
            }
        }
        if !self.before_gap.is_empty() && !self.comparison.has_rows_of(&self.before_gap).await? {
            self.refuse_unless_forced(
                request,
                "the slot has events whose rows are not in the outbox",
            )?;
        }
        refuse_doubtful_rows(request, &report).map_err(|failure| match &self.possible_loss {
            Some(reason) => failure.detail(format!("Events may also be lost: {reason}.")),
            None => failure,
        })?;
        let unmatched = self.comparison.topics.take_unmatched();
        report.removed_rows = count_records_without_row(self.comparison, unmatched).await?;
        Ok((report, witnesses))
    }

    /// Makes sure that the stream skips no event that only the slot has. Returns the events after the gap if the
    /// stream is to deliver them.
    async fn protect_slot(&mut self, request: &GapRequest) -> Result<Option<PendingRows>, Failure> {
        // The stream always skips the commits of a late table, because its missing rows can lie between them.
        let mut late = HashSet::new();
        for table in &self.comparison.tables {
            if request
                .horizon
                .late
                .iter()
                .any(|join| join.table == table.label)
            {
                late.extend(table.member_oids().chain([table.oid()]));
            }
        }
        let (start, has_gap) = match &request.slot {
            SlotContent::AfterGap(start) => (start, true),
            SlotContent::Intact(start) if !late.is_empty() => (start, false),
            _ => return Ok(None),
        };
        let backlog = SlotBacklog::read(self.comparison, start, self.snapshot_lsn, |table| {
            has_gap || late.contains(&table)
        })
        .await?;
        let has_only_copy = !backlog.only_in_slot.is_empty();
        if !backlog.only_in_slot.is_disjoint(&late) || (has_only_copy && backlog.is_undecodable) {
            self.refuse_unless_forced(
                request,
                "the slot has events whose rows are not in the outbox",
            )?;
        }
        if !has_gap || backlog.is_undecodable {
            return Ok(None);
        }
        // The stream has the commit order, but it would repeat what was delivered. After a restore or a move, or
        // beside a polling relay, that need not show in the topics.
        let connector = &self.comparison.connector;
        let is_new = !backlog.events.is_empty()
            && !backlog.is_partly_delivered
            && matches!(request.history, WalHistory::Same | WalHistory::Forked(_))
            && connector.recovery.unsent_condition.is_none();
        if !is_new && !has_only_copy {
            return Ok(None);
        }
        if backlog.is_partly_delivered
            && connector.delivery.exactly_once.is_some()
            && !request.force
        {
            return Err(Failure::gap(
                "Kafka already has some of the slot's events, and others have no row in the outbox",
            )
            .step(NextStep::forced_recovery(
                "Let the connector deliver all of the slot's events, with duplicates",
                request.since().as_deref(),
            ))
            .see("docs/troubleshooting.md#gaps-exit-code-3")
            .coded(LogCode::RecoveryRejected));
        }
        self.slot_from = Some(start.offset);
        Ok(Some(PendingRows::InSlot(Arc::new(backlog.events))))
    }

    /// The step to advise if the tables may lack events of the gap.
    fn step_if_rows_are_gone(&self, request: &GapRequest) -> NextStep {
        match &request.if_rows_are_gone {
            NextStep::DeliverUntilGap if self.before_gap.is_empty() => request.forced(),
            step => step.clone(),
        }
    }

    /// Whether the connector may give up the gap's deleted rows by itself, because no step could deliver them.
    fn may_accept_loss(&self, request: &GapRequest) -> bool {
        request.is_automatic
            && matches!(
                self.step_if_rows_are_gone(request),
                NextStep::ForceRecovery { .. } | NextStep::SetOffset(_)
            )
    }

    /// Fails because the tables may lack events of the gap, for this `reason`.
    fn refuse_unless_forced(&self, request: &GapRequest, reason: &str) -> Result<(), Failure> {
        if request.force {
            warn!(
                LogCode::RecoveryMayBeIncomplete,
                "events may be lost: {reason}"
            );
            return Ok(());
        }
        let step = self.step_if_rows_are_gone(request);
        if request.is_automatic && matches!(step, NextStep::DeliverSlot | NextStep::DeliverUntilGap)
        {
            let mut failure = Failure::gap(reason);
            if step == NextStep::DeliverSlot {
                failure = failure.step(NextStep::repair_of_rows());
            }
            return Err(failure
                .coded(LogCode::RecoveryRejected)
                .restarting(Restart::WithoutRecovery));
        }
        let message = step.advise(Diagnostic::new(reason), Mode::Outbox);
        Err(Failure::of(Class::Gap, message).coded(LogCode::RecoveryRejected))
    }

    /// Whether every table with `mark.unsent.condition` has a row that is marked as sent. If sent
    /// rows are deleted instead, a Kafka record without a row does not show that Postgres has lost
    /// a commit.
    async fn keeps_sent_rows(&mut self) -> Result<bool, Failure> {
        for table in self
            .comparison
            .tables
            .iter()
            .filter(|table| table.unsent_condition.is_some())
        {
            if !self
                .comparison
                .router
                .reader
                .has_row(table, &Condition::Sent)
                .await?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl GapRequest {
    /// The earlier end offsets of the topics that the stored offset lists, unless their transaction
    /// ids are those of another Postgres cluster.
    pub(crate) fn checkpoints(&self) -> &[Checkpoint] {
        match self.history {
            WalHistory::OtherCluster => &[],
            _ => &self.horizon.checkpoints,
        }
    }

    /// Which rows the connector is responsible for, without a transaction id from another cluster.
    pub(crate) fn scope(&self) -> RowScope {
        match (self.horizon.scope, self.history) {
            (RowScope::From(start), WalHistory::OtherCluster) => {
                RowScope::From(XidTime::new(FullXid::ZERO, start.time_ms))
            }
            (scope, _) => scope,
        }
    }
}

/// Fails if the report has rows that a recovery may publish only with `--force`.
fn refuse_doubtful_rows(request: &GapRequest, report: &ComparisonReport) -> Result<(), Failure> {
    let Some(worst) = report.needing_force.keys().next() else {
        return Ok(());
    };
    let doubts: Vec<String> = report
        .needing_force
        .iter()
        .map(|(reason, doubtful)| {
            let rows = reason.describe_rows(doubtful.count);
            let id = &doubtful.ids[0];
            format!("{rows}, such as event {id:?}")
        })
        .collect();
    let mut failure = Failure::gap(format!("Kafka lacks {}", doubts.join(", and ")));
    if !request.has_offset && matches!(request.slot, SlotContent::AfterGap(_)) {
        failure = failure.detail(
            "The slot's previous reader may have published these rows, and Kafka may have removed their records \
             since. If that reader has stored an offset, correct name, topic.prefix or offset.storage.topic \
             instead. To stream without these rows, set snapshot.existing.slot=stream for one start.",
        );
    }
    if matches!(
        worst,
        AbsenceReason::MayOverwrite | AbsenceReason::MayReorder | AbsenceReason::UnknownOrder
    ) {
        failure = failure.caveat(
            "A forced recovery lists these rows. Afterwards, resend the newest \
                 event of their keys.",
        );
    }
    if report
        .needing_force
        .contains_key(&AbsenceReason::UnknownOrder)
    {
        let advice = match &report.updated_table {
            Some(table) => format!(
                "Rows of table {table} are updated, so commit timestamps do not show their order. For a later \
                 gap, number each key's events in a column, and name it in outbox.version.column."
            ),
            None => "With track_commit_timestamp = on in Postgres, the events of a later gap have a known order, \
                     unless their rows are updated or a crash resets the statistics that would show it."
                .to_owned(),
        };
        failure = failure.detail(format!(
            "A forced recovery publishes rows of an unknown order in the order of their inserts. {advice}"
        ));
    }
    if let Some(table) = &report.updated_table
        && report
            .needing_force
            .contains_key(&AbsenceReason::MayDuplicate)
    {
        failure = failure.detail(format!(
            "Rows of table {table} are updated, so only a time column such as created_at can show that a row is new."
        ));
    }
    if let Some(column) = &report.unnamed_sequence {
        failure = failure.detail(format!(
            "If each transaction locks its aggregate before it inserts the event, set \
             outbox.sequence.column={column}, and start again."
        ));
    }
    Err(failure
        .step(NextStep::forced_recovery(
            "Publish them anyway",
            request.since().as_deref(),
        ))
        .see("docs/troubleshooting.md#gaps-exit-code-3")
        .coded(LogCode::RecoveryRejected))
}

/// Whether `row` is certainly the row of the delivered event `witness`. An equal id proves that
/// only for a UUID, because a restored sequence reuses its ids; otherwise the time column must
/// match.
fn is_same_row(witness: &Witness, row: Option<FoundRow>) -> bool {
    let has_same_time = |row: FoundRow| row.time_us.is_some() && row.time_us == witness.row_time_us;
    row.is_some_and(|row| is_uuid(&witness.id) || has_same_time(row))
}
