//! `walpost verify`.

pub(crate) mod findings;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::newer_records::{Conflicts, NewerRecords};
use super::recover::connect;
use crate::common::diagnostic::Step;
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, error, note, progress};
use crate::common::lsn::Lsn;
use crate::common::record::{Header, Record, wall_clock_ms};
use crate::common::xid::{FullXid, XidTime};
use crate::config::{Config, SnapshotMode, SourceConnector, Worker};
use crate::offset::{ExistingRowsLoss, Gap, Own, RowScope, SnapshotState, StoredLosses};
use crate::postgres::Session;
use crate::publish::produce::{self, flush, send};
use crate::records::{Item, Outcome, RecordBuilder, exposed_columns, verify_hidden};
use crate::registry::Resolver;
use crate::source::row::Event;
use crate::source::{OutboxReader, ReplicationSlot, ResolvedTable, SetupLock, TableSummary};
use crate::start::{Policy, Purpose, SlotFate, SlotStart, StartupFacts, gather};
use crate::verify::outbox::horizon::ServerReading;
use crate::verify::outbox::{
    Comparison, ComparisonReport, PendingRows, RowState, VerifyRequest, blocked_aggregates,
    log_progress, verify_period, wait_for_connector,
};
use findings::{Conclusion, Findings};

const RESEND_HEADER: &str = "resend";

pub(crate) struct Verified {
    pub(crate) report: ComparisonReport,
    pub(crate) tables: Vec<TableSummary>,
    pub(crate) slot: SlotStatus,
    /// Missing events that were published.
    pub(crate) repaired: u64,
    pub(crate) conflicts: Conflicts,
    /// Why Kafka may lack existing rows, according to the offset or to the next start.
    pub(crate) existing_rows_loss: Option<ExistingRowsLoss>,
    /// The offset also warns of skipped events that have no row, which no comparison disproves.
    pub(crate) needs_dismissal: bool,
    /// The id of the stored warning, if the comparison has covered all rows of all tables.
    warning_id: Option<String>,
}

impl Verified {
    /// The id of the connector's warning, if Kafka now has every row.
    pub(crate) fn disproved_warning(&self) -> Option<&str> {
        let findings = Findings::of(self);
        let (conclusion, _) = findings.conclusion();
        // An empty outbox proves nothing about deleted rows, but the warning about those may stay anyway.
        let has_all_rows = matches!(conclusion, Conclusion::Verified | Conclusion::Repaired)
            || (conclusion == Conclusion::NothingVerified && self.needs_dismissal);
        if has_all_rows && findings.unverified == 0 {
            self.warning_id.as_deref()
        } else {
            None
        }
    }

    /// Whether Kafka lacks rows that it may never have had, and that no repair publishes. A connector that has
    /// only skipped events has delivered the other rows, so retention explains their absence as usual.
    pub(crate) fn has_unproven_rows(&self) -> bool {
        let lacks_snapshot = self
            .existing_rows_loss
            .is_some_and(|loss| loss != ExistingRowsLoss::OffsetSet);
        lacks_snapshot && Findings::of(self).unverified > 0
    }

    /// Whether all rows were compared and none is left to repair or to deliver, so that another comparison
    /// would not clear the warning either.
    pub(crate) fn is_final(&self) -> bool {
        let (conclusion, _) = Findings::of(self).conclusion();
        self.warning_id.is_some()
            && !conclusion.is_failure()
            && self.report.count(RowState::Pending) == 0
    }
}

pub(crate) struct SlotStatus {
    pub(crate) fate: SlotFate,
    pub(crate) is_active: bool,
    /// Describes a gap that no process is recovering.
    pub(crate) gap: Option<String>,
}

/// Compares the rows since a time, or all, with Kafka. With `force`, a repair also publishes events whose order is
/// unknown.
pub(crate) async fn verify(
    config: &Config,
    since_ms: Option<i64>,
    repairs: bool,
    force: bool,
) -> Result<Verified, Failure> {
    let configured = config.single_source("verify")?;
    if configured.change_events.is_some() {
        return Err(Failure::config(format!(
            "connector {:?}: this way to verify is not available with change.events=true, because change \
             events have no event id",
            configured.name
        )).step(Step::walpost("Compare its topics on the command line", &["verify"])));
    }
    let (session, connector) = connect(config, configured, "verify").await?;
    let newer = if repairs {
        Some(NewerRecords::watch(&connector).await?)
    } else {
        None
    };
    let mut comparison = Comparison::open(&session, &connector, None).await?;
    let (mut facts, pending, slot) = await_snapshot(
        &config.worker,
        &connector,
        &session,
        &mut comparison,
        SlotUse::IfIdle,
    )
    .await?;
    let existing_rows_loss = facts.existing_rows_loss(&connector, &session).await?;
    // The file asks for every row, so none counts as older than the connector.
    if existing_rows_loss.is_some()
        && connector.snapshot.mode != SnapshotMode::NoData
        && connector.has_unfiltered_snapshot()
    {
        facts.horizon.scope = RowScope::All;
    }
    let covers_all = since_ms.is_none() && selects_stored_tables(&connector, &facts);
    let request = VerifyRequest {
        since_ms,
        horizon: &facts.horizon,
        pending,
        has_gap: facts.gap(&Policy::of(&connector))?.0.is_some(),
        repairs,
        force,
    };
    let progress = comparison.log_progress();
    let report = verify_period(&mut comparison, &request).await?;
    drop(progress);
    let tables = comparison.summary();
    let (repaired, conflicts) = match newer.filter(|_| !report.missing_ids.is_empty()) {
        Some(newer) => {
            let rows = comparison.into_rows_to_publish().await?;
            repair(&config.worker, &connector, &session, rows, newer).await?
        }
        None => Default::default(),
    };
    if repaired > 0 {
        crate::mark::mark_published(&connector).await;
    }
    Ok(Verified {
        report,
        tables,
        slot,
        repaired,
        conflicts,
        existing_rows_loss,
        needs_dismissal: facts
            .possible_losses
            .as_ref()
            .is_some_and(StoredLosses::has_deleted_rows_loss),
        warning_id: facts
            .possible_losses
            .filter(|_| covers_all)
            .map(|mark| mark.id),
    })
}

/// Whether the command's file has every table of the running connector.
fn selects_stored_tables(connector: &SourceConnector, facts: &StartupFacts) -> bool {
    facts.stored_tables().all().values().all(|own| match own {
        Own::Table(name) => connector.tables.names(name),
        Own::PartitionOf(_) => true,
    })
}

/// Whether a comparison may decode the slot to look for a gap. The connector cannot start meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotUse {
    IfIdle,
    Never,
}

/// Waits for a running connector to deliver what has committed so far. Returns the rows that it has yet to
/// deliver, and the slot's status.
pub(super) async fn await_snapshot(
    worker: &Worker,
    connector: &SourceConnector,
    session: &Session,
    comparison: &mut Comparison,
    slot_use: SlotUse,
) -> Result<(StartupFacts, PendingRows, SlotStatus), Failure> {
    let end = ServerReading::take(
        session,
        &connector.publication.name,
        session.version().await?,
    );
    let end: Lsn = end.await?.lsn;
    let confirmed = async || {
        let slot = ReplicationSlot::of(session, connector).state().await?;
        Ok(slot.and_then(|slot| slot.active_pid.and(slot.confirmed)))
    };
    let progress =
        log_progress(|seconds| progress!(seconds, "waiting for the connector to catch up"));
    let slot = ReplicationSlot::of(session, connector);
    slot.begin_wait().await?;
    wait_for_connector(end, confirmed).await?;
    slot.end_wait().await?;
    drop(progress);
    let purpose = Purpose::VerifyOutbox {
        may_decode_slot: slot_use == SlotUse::IfIdle,
    };
    let mut facts = gather(worker, connector, session, purpose).await?;
    let (gap, fate) = facts.gap(&Policy::of(connector))?;
    if matches!(gap, Some(Gap::Foreign { .. })) {
        facts.horizon.forget_transaction_ids();
    }
    // An interrupted recovery leaves its mark in the offset, but nothing delivers its rows.
    let is_recovering = facts.horizon.recovering.is_some()
        && SetupLock::is_held(session, &connector.slot.name).await?;
    let all_rows = PendingRows::From(FullXid::ZERO);
    let pending = match &facts.stored {
        Some(stored) if stored.snapshot == SnapshotState::Unfinished => all_rows,
        None if facts.has_waited => all_rows,
        None if facts.slot.is_none() && connector.snapshot.mode == SnapshotMode::NoData => {
            facts.horizon.scope = RowScope::From(XidTime::MAX);
            PendingRows::None
        }
        Some(_) if gap.is_some() && !is_recovering => PendingRows::None,
        Some(_) if gap.is_none() && facts.offset() >= Some(end) => PendingRows::None,
        _ => match fate {
            SlotFate::Keep(confirmed)
                if slot_use == SlotUse::IfIdle && !facts.is_slot_active() && !is_recovering =>
            {
                pending_in_idle_slot(comparison, &facts, confirmed).await
            }
            _ => pending_by_horizon(&facts),
        },
    };
    // Without an offset, an invalidated slot is the only sign of a gap.
    let invalidated = facts
        .slot
        .as_ref()
        .filter(|slot| fate == SlotFate::Replace && slot.confirmed.is_some())
        .and_then(|slot| slot.invalidation_reason.clone().or(slot.wal_status.clone()));
    let needs_slot = connector.snapshot.mode != SnapshotMode::InitialOnly;
    let at = facts.stored.as_ref().and_then(|stored| stored.position);
    let slot = SlotStatus {
        fate,
        is_active: facts.is_slot_active(),
        gap: gap
            .or(invalidated.map(Gap::Invalidated))
            .filter(|_| needs_slot && !is_recovering)
            .map(|gap| gap.explain(&connector.slot.name, facts.server.wal_position, at)),
    };
    Ok((facts, pending, slot))
}

/// Every row that the stored offset does not show to be delivered.
fn pending_by_horizon(facts: &StartupFacts) -> PendingRows {
    let sample = facts.horizon.samples.last();
    PendingRows::From(sample.map_or(FullXid::ZERO, |sample| sample.xmin))
}

/// Decoding a backlog takes time, so the horizon suffices if the stream has stored the offset and skipped nothing.
async fn pending_in_idle_slot(
    comparison: &mut Comparison,
    facts: &StartupFacts,
    confirmed: Lsn,
) -> PendingRows {
    if !facts.horizon.samples.is_empty() && facts.stored_existing_rows_loss().is_none() {
        return pending_by_horizon(facts);
    }
    let start = SlotStart {
        offset: facts.offset().unwrap_or(confirmed),
        tables: facts.stored_tables(),
    };
    match comparison.read_slot(&start).await {
        Ok(pending) => pending,
        Err(error) => {
            note!(%error, "cannot read the slot, so rows that Kafka lacks may count as pending");
            pending_by_horizon(facts)
        }
    }
}

/// Produces `rows`, and returns how many Kafka has acknowledged. Poison events stay missing.
pub(super) async fn repair(
    worker: &Worker,
    connector: &SourceConnector,
    session: &Session,
    mut rows: OutboxReader,
    mut newer: NewerRecords,
) -> Result<(u64, Conflicts), Failure> {
    let mut producer = produce::open(worker, connector, "verify")?;
    let mut record_builder = RecordBuilder::new(connector, &uuid::Uuid::new_v4().to_string());
    let mut resolver = Resolver::new(&connector.routing.converters);
    let blocked = blocked_aggregates(connector).await?;
    let repaired = Arc::new(AtomicU64::new(0));
    let _progress = log_progress({
        let sent = Arc::clone(&repaired);
        move |seconds| progress!(events = sent.load(Relaxed), seconds, "repair in progress")
    });
    while rows.ask().await? {
        let item = match rows.next_event()? {
            Some(Event::Change(change)) => Item::Change(change),
            Some(Event::Relation(relation)) => {
                let table = ResolvedTable::read(session, connector, &relation, None).await?;
                verify_hidden(connector, &exposed_columns(connector, &relation, &table))?;
                record_builder.bind_resolved(&relation, &table)?;
                continue;
            }
            _ => {
                rows.fill().await?;
                continue;
            }
        };
        let subject = record_builder.subject(&item);
        if subject
            .aggregate
            .is_some_and(|aggregate| blocked.contains(&aggregate))
        {
            let event = subject.event_id;
            error!(
                LogCode::RepairFailed,
                event,
                "cannot repair an event while its aggregate has a pending dead-letter record"
            );
            continue;
        }
        let sent = match resolver
            .record_of(&mut record_builder, &item, wall_clock_ms())
            .await?
        {
            Ok(Outcome::Record(mut record)) => {
                mark_as_resent(&mut record);
                producer.prepare_for(&record).await?;
                if newer.is_due(&record.topic).await? {
                    flush(&mut producer).await?;
                    newer.read(&record.topic).await?;
                }
                if !newer.admits(&record, &subject.event_id.unwrap_or_default()) {
                    continue;
                }
                send(&mut producer, &record, None).await
            }
            Ok(Outcome::Dropped(_)) => continue,
            Err(poison) => Err(poison.into()),
        };
        match sent {
            Ok(()) => _ = repaired.fetch_add(1, Relaxed),
            Err(failure) if failure.class() == Class::Poison => {
                error!(LogCode::RepairFailed, error = %failure, "cannot repair an event");
            }
            Err(failure) => return Err(failure),
        }
    }
    flush(&mut producer).await?;
    Ok((repaired.load(Relaxed), newer.finish().await?))
}

fn mark_as_resent(record: &mut Record<'_>) {
    record.headers.retain(|header| header.name != RESEND_HEADER);
    record.headers.push(Header {
        name: Cow::Borrowed(RESEND_HEADER),
        value: Some(Cow::Borrowed(b"true")),
    });
}
