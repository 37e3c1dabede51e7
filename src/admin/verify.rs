//! `walpost verify`.

use std::borrow::Cow;

use super::produce::{self, flush, send};
use super::recover::connect;
use crate::config::{Config, SnapshotMode, SourceConnector, Worker};
use crate::error::{Class, Failure};
use crate::lsn::Lsn;
use crate::offset::{Gap, Policy, Scope, SnapshotState};
use crate::outbox::{Item, Outbox, Outcome};
use crate::postgres::Session;
use crate::publish::Facts;
use crate::record::{Header, Record, wall_clock_ms};
use crate::recovery::{
    Comparison, KnownMissing, Report, VerifyRequest, blocked_aggregates, wait_for_connector,
};
use crate::registry::Resolver;
use crate::source::OutboxReader;
use crate::source::row::Event;

const RESEND_HEADER: &str = "resend";

pub(crate) struct Verified {
    pub(crate) report: Report,
    /// Missing events that were published.
    pub(crate) repaired: u64,
}

/// Compares the rows since a time, or all, with Kafka.
pub(crate) async fn verify(
    config: &Config,
    since_ms: Option<i64>,
    repairs: bool,
) -> Result<Verified, Failure> {
    let configured = super::single_source(config, "verify")?;
    let options = config.definition.recovery_options(configured);
    let (session, connector) = connect(config, configured, "verify").await?;
    let mut comparison = Comparison::open(&session, &connector, &options, None).await?;
    let (facts, pending_from) = await_snapshot(&config.worker, &connector, &session).await?;
    let request = VerifyRequest {
        since_ms,
        horizon: &facts.horizon,
        pending_from,
        has_gap: facts.gap(&Policy::of(&connector))?.0.is_some(),
        repairs,
    };
    let report = comparison
        .verify(&request, &mut KnownMissing::default())
        .await?;
    let repaired = match repairs && !report.missing_ids.is_empty() {
        true => {
            repair(
                &config.worker,
                &connector,
                &session,
                comparison.into_rows_to_publish(),
            )
            .await?
        }
        false => 0,
    };
    if repaired > 0 {
        crate::mark::mark_published(&connector, &options).await;
    }
    Ok(Verified { report, repaired })
}

/// Waits for a running connector to deliver what has committed so far. Returns the oldest transaction
/// whose rows it will still deliver, if there is one.
pub(super) async fn await_snapshot(
    worker: &Worker,
    connector: &SourceConnector,
    session: &Session,
) -> Result<(Facts, Option<u64>), Failure> {
    let end = session.read_horizon(&connector.publication.name, session.version().await?);
    let end: Lsn = end.await?.lsn;
    let confirmed = async || {
        let slot = session.slot(&connector.slot.name).await?;
        Ok(slot.and_then(|slot| slot.active_pid.and(slot.confirmed)))
    };
    wait_for_connector(end, confirmed).await?;
    let mut facts = Facts::read(worker, connector, session).await?;
    let (gap, _) = facts.gap(&Policy::of(connector))?;
    if matches!(gap, Some(Gap::Foreign { .. })) {
        facts.horizon.forget_transaction_ids();
    }
    // An interrupted recovery leaves its mark in the offset, but nothing delivers its rows.
    let is_recovering =
        facts.horizon.recovering.is_some() && session.is_setup_locked(&connector.slot.name).await?;
    let pending_from = match &facts.stored {
        Some(stored) if stored.snapshot == SnapshotState::Unfinished => Some(0),
        None if facts.slot.is_none() && connector.snapshot.mode == SnapshotMode::NoData => {
            facts.horizon.scope = Scope::From(u64::MAX, i64::MAX);
            None
        }
        Some(_) if gap.is_some() && !is_recovering => None,
        Some(_) if gap.is_none() && facts.offset() >= Some(end) => None,
        _ => Some(facts.oldest_unread_xid(connector, session).await?),
    };
    Ok((facts, pending_from))
}

/// Produces `rows`, and returns how many Kafka has acknowledged. Poison events stay missing.
async fn repair(
    worker: &Worker,
    connector: &SourceConnector,
    session: &Session,
    mut rows: OutboxReader,
) -> Result<u64, Failure> {
    let mut producer = produce::open(worker, connector, "verify")?;
    let mut outbox = Outbox::new(connector, &uuid::Uuid::new_v4().to_string());
    let mut resolver = Resolver::new(&connector.routing.converters);
    let (mut repaired, blocked) = (0, blocked_aggregates(connector).await?);
    while rows.ask().await? {
        let item = match rows.next_event()? {
            Some(Event::Change(change)) => Item::Change(change),
            Some(Event::Relation(relation)) => {
                outbox.bind(&relation, &session.facts(&relation).await?)?;
                continue;
            }
            _ => {
                rows.fill().await?;
                continue;
            }
        };
        let subject = outbox.subject(&item);
        if subject
            .aggregate
            .is_some_and(|aggregate| blocked.contains(&aggregate))
        {
            let event = subject.event_id;
            tracing::error!(
                event,
                "cannot repair an event while its aggregate has a pending dead-letter record"
            );
            continue;
        }
        let sent = match resolver
            .record_of(&mut outbox, &item, wall_clock_ms())
            .await?
        {
            Ok(Outcome::Record(mut record)) => {
                mark_as_resent(&mut record);
                producer.prepare_for(&record).await?;
                send(&mut producer, &record, None).await
            }
            Ok(Outcome::Dropped(_)) => continue,
            Err(poison) => Err(poison.into()),
        };
        match sent {
            Ok(()) => repaired += 1,
            Err(failure) if failure.class() == Class::Poison => {
                tracing::error!(error = %failure, "cannot repair an event");
            }
            Err(failure) => return Err(failure),
        }
    }
    flush(&mut producer).await?;
    Ok(repaired)
}

fn mark_as_resent(record: &mut Record<'_>) {
    record.headers.retain(|header| header.name != RESEND_HEADER);
    record.headers.push(Header {
        name: Cow::Borrowed(RESEND_HEADER),
        value: Some(Cow::Borrowed(b"true")),
    });
}
