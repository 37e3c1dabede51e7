//! `walpost resend`: publishes named outbox rows again, as a repair does.
//!
//! One refused event stops all of them, because the others could overtake it, and so that a corrected command
//! publishes no duplicates.

use std::collections::BTreeMap;

use super::newer_records::{Conflicts, NewerRecords};
use super::recover::connect;
use super::verify::{SlotUse, await_snapshot, repair};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::note;
use crate::common::text::some_of;
use crate::config::{Config, SourceConnector, Worker};
use crate::dry_run::backlog::Backlog;
use crate::postgres::Session;
use crate::records::id_header;
use crate::source::{ReplicationSlot, SetupLock};
use crate::start::StartupFacts;
use crate::verify::outbox::{Comparison, Refusal, plan_resend};

/// The most ids that an error lists for each reason.
const SHOWN_IDS: usize = 20;

#[derive(Default)]
pub(crate) struct Resent {
    pub(crate) requested: u64,
    /// The events that Kafka has acknowledged.
    pub(crate) published: u64,
    /// The events that may follow a later event of their key.
    pub(crate) overtaken: Vec<String>,
    pub(crate) has_compacted_topic: bool,
    pub(crate) conflicts: Conflicts,
}

pub(crate) async fn resend(config: &Config, ids: &[String]) -> Result<Resent, Failure> {
    let worker = &config.worker;
    let (session, connector) = connect(config, config.single_source("resend")?, "resend").await?;
    let newer = NewerRecords::watch(&connector).await?;
    let mut comparison = Comparison::open(&session, &connector, None).await?;
    let (facts, pending, slot) = await_snapshot(
        worker,
        &connector,
        &session,
        &mut comparison,
        SlotUse::IfIdle,
    )
    .await?;
    if let Some(gap) = slot.gap {
        let summary =
            format!("nothing was resent, because it could overtake the events of a gap: {gap}");
        return Err(Failure::gap(summary).step(Step::walpost("Close the gap first", &["recover"])));
    }
    let progress = comparison.log_progress();
    let mut plan = plan_resend(&mut comparison, ids, &facts.horizon, &pending).await?;
    drop(progress);
    let pending = still_pending(worker, &connector, &facts, plan.maybe_pending).await?;
    plan.refused
        .extend(pending.into_iter().map(|id| (Refusal::Pending, id)));
    if !plan.refused.is_empty() {
        return Err(refusal_error(&plan.refused));
    }
    let _lock = match &plan.compacted_topic {
        Some(topic) => Some(keep_stopped(&session, &connector, topic).await?),
        None => None,
    };
    let rows = comparison.into_rows_to_publish().await?;
    let (published, conflicts) = repair(worker, &connector, &session, rows, newer).await?;
    plan.overtaken.retain(|id| !conflicts.withheld.contains(id));
    Ok(Resent {
        requested: plan.events,
        published,
        overtaken: plan.overtaken,
        has_compacted_topic: plan.compacted_topic.is_some(),
        conflicts,
    })
}

/// Removes the events that a stopped connector's slot provably lacks. An update, such as marking, gives a
/// delivered row a transaction id that the stream has not reached.
async fn still_pending(
    worker: &Worker,
    connector: &SourceConnector,
    facts: &StartupFacts,
    mut ids: Vec<String>,
) -> Result<Vec<String>, Failure> {
    // A backlog knows its events only by the header `id`, and lacks the rows of a recovery.
    let is_recovering = facts.horizon.recovering.is_some();
    if ids.is_empty() || facts.is_slot_active() || is_recovering || id_header(connector)? != "id" {
        return Ok(ids);
    }
    match Backlog::search(worker, connector, facts, ids.iter().cloned().collect()).await {
        Ok(backlog) => {
            let stops = backlog.poison.is_some() && !connector.errors.tolerate;
            if backlog.is_complete() && !stops {
                ids.retain(|id| backlog.reached.contains(id));
            }
        }
        Err(error) => note!(%error, "cannot look for the events in the slot"),
    }
    Ok(ids)
}

/// Fails if the connector runs. A start waits until the session with the returned lock has ended.
async fn keep_stopped(
    session: &Session,
    connector: &SourceConnector,
    topic: &str,
) -> Result<SetupLock, Failure> {
    let lock = SetupLock::try_acquire(session, &connector.slot.name).await?;
    let slot = ReplicationSlot::of(session, connector).state().await?;
    let is_active = slot.is_some_and(|slot| slot.active_pid.is_some());
    lock.filter(|_| !is_active).ok_or_else(|| {
        Failure::config(format!(
            "nothing was resent: topic {topic:?} is compacted, or may be and the DescribeConfigs ACL is missing"
        ))
        .detail("A resent event could overwrite a newer one, so stop the connector first.")
    })
}

fn refusal_error(refused: &[(Refusal, String)]) -> Failure {
    let mut by_reason: BTreeMap<Refusal, Vec<String>> = BTreeMap::new();
    for (reason, id) in refused {
        by_reason
            .entry(*reason)
            .or_default()
            .push(format!("{id:?}"));
    }
    let mut message = Diagnostic::new("nothing was resent");
    for (reason, ids) in &by_reason {
        let shown = some_of(ids, SHOWN_IDS);
        message = message.detail(format!("Event id {shown}: {}.", explain(*reason)));
    }
    if by_reason.contains_key(&Refusal::DeadLettered) || by_reason.contains_key(&Refusal::Blocked) {
        message = message.step(Step::walpost(
            "List the pending dead-letter records",
            &["dlq", "list"],
        ));
    }
    if by_reason.contains_key(&Refusal::Poison) {
        Failure::of(Class::Poison, message)
    } else {
        Failure::of(Class::Config, message)
    }
}

fn explain(refusal: Refusal) -> &'static str {
    match refusal {
        Refusal::NoRow => "no row has this id, or the publication's row filter excludes it",
        Refusal::SeveralRows => {
            "several rows have this id; if they are in different tables, use a copy of the file whose \
             table.include.list has only one"
        }
        Refusal::Dropped => "a transform or skipped.operations drops the event",
        Refusal::DeadLettered => "the event has a pending dead-letter record; replay or discard it",
        Refusal::Blocked => {
            "its aggregate is blocked by a pending dead-letter record; replay or discard that first"
        }
        Refusal::Poison => {
            "the row is poison: it cannot be converted, or its record is too large or lacks the key that a \
             compacted topic needs"
        }
        Refusal::SharedKey => {
            "a compacted topic keeps one record per key; name only the newest event of each key"
        }
        Refusal::Superseded => "it would overwrite a later event of its key on a compacted topic",
        Refusal::Pending => {
            "the event is pending, and the connector will deliver it; start the connector, or let it catch up"
        }
    }
}
