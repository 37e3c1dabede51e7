//! `walpost locate`.

pub(crate) mod advice;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::dlq::{EarlierLetters, Queue};
use super::recover::connect;
use super::verify::{SlotUse, await_snapshot};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::note;
use crate::config::{Config, Connector, SinkConnector, SourceConnector, Worker};
use crate::dry_run::backlog::Backlog;
use crate::postgres::Session;
use crate::publish::with_working_steps;
use crate::sink::{self, SinkState};
use crate::start::{Purpose, RecoverOptions, StartupFacts, gather};
use crate::verify::outbox::{
    Comparison, EventQuery, LocateRequest, LocatedEvent, Locator, RowState,
};

pub(crate) struct Located {
    pub(crate) event: LocatedEvent,
    /// By the sink's name, in the order of the files.
    pub(crate) sinks: Vec<(String, SinkState)>,
    /// The stages whose time is known, such as `written`, with that time in milliseconds since the epoch.
    pub(crate) times: Vec<(String, i64)>,
    /// How to close the gap of the source's slot, if there is one.
    gap: Option<Diagnostic>,
    /// The dead letters that block the event's own dead letter, by the connector's name.
    earlier_letters: HashMap<String, EarlierLetters>,
}

impl Located {
    fn is_dead_letter_of(&self, connector: &Connector) -> bool {
        match connector {
            Connector::Sink(sink) => self
                .sinks
                .iter()
                .any(|(name, state)| *name == sink.name && *state == SinkState::DeadLettered),
            _ => self.event.state == RowState::DeadLettered,
        }
    }

    /// Whether the source, a topic or a sink has any trace of the event.
    fn has_evidence(&self) -> bool {
        let is_received = |(_, state): &(String, SinkState)| *state != SinkState::Unknown;
        self.event.has_row
            || self.event.state != RowState::Unknown
            || self.sinks.iter().any(is_received)
    }
}

/// How far each event that matches `query` has got in the configuration's source and sinks.
pub(crate) async fn locate(
    config: &Config,
    query: &EventQuery,
    slot_use: SlotUse,
) -> Result<Vec<Located>, Failure> {
    let (configured, sinks) = source_and_sinks(config)?;
    let (session, connector) = connect(config, configured, "locate").await?;
    let mut comparison = Comparison::open(&session, &connector, None).await?;
    let (facts, pending, slot) = await_snapshot(
        &config.worker,
        &connector,
        &session,
        &mut comparison,
        slot_use,
    )
    .await?;
    let request = LocateRequest {
        query,
        horizon: &facts.horizon,
        pending,
        subscriptions: sinks.iter().map(|sink| &sink.topics).collect(),
    };
    let _progress = comparison.log_progress();
    let mut events = Locator::new(&mut comparison).locate(&request).await?;
    find_poison(&config.worker, &connector, &facts, &mut events).await;
    let mut states = vec![Vec::new(); events.len()];
    for sink in sinks {
        let found = sink::locate(sink, &events).await;
        let found = found.map_err(|failure| failure.within(&format!("sink {:?}", sink.name)))?;
        for (states, state) in states.iter_mut().zip(found) {
            states.push((sink.name.clone(), state));
        }
    }
    let gap = match slot.gap {
        Some(_) => Some(gap_remedy(&config.worker, &connector, &session, slot_use).await),
        None => None,
    };
    let mut located: Vec<Located> = events
        .into_iter()
        .zip(states)
        .map(|(event, sinks)| Located {
            times: times(&connector, &event, &sinks),
            event,
            sinks,
            gap: gap.clone(),
            earlier_letters: HashMap::new(),
        })
        .collect();
    // The text may be a key, so without evidence it must not be presented as an event's id.
    if query.by_key {
        located.retain(Located::has_evidence);
    }
    for connector in &config.connectors {
        find_earlier_letters(&config.worker, connector, &mut located).await?;
    }
    Ok(located)
}

fn times(
    connector: &SourceConnector,
    event: &LocatedEvent,
    sinks: &[(String, SinkState)],
) -> Vec<(String, i64)> {
    let mut times = Vec::new();
    for (stage, time_ms) in event.times(connector) {
        times.push((stage.to_owned(), time_ms));
    }
    for (name, state) in sinks {
        if let SinkState::Applied { at_ms: Some(at_ms) } = state {
            times.push((format!("applied by {name}"), *at_ms));
        }
    }
    times
}

/// Advises `walpost recover`, or what its rejection would advise. The dry run may read the slot, so a search that must
/// not do so relies on the failed connector, which has made the same dry run.
async fn gap_remedy(
    worker: &Worker,
    connector: &Arc<SourceConnector>,
    session: &Session,
    slot_use: SlotUse,
) -> Diagnostic {
    let mut gap = Failure::gap("the slot has a gap")
        .step(Step::walpost("Close the slot's gap", &["recover"]));
    let purpose = Purpose::DryRecovery(RecoverOptions::default());
    if slot_use == SlotUse::IfIdle
        && let Ok(facts) = Box::pin(gather(worker, connector, session, purpose)).await
    {
        gap = Box::pin(with_working_steps(gap, session, &facts, connector)).await;
    }
    gap.diagnostic()
}

/// Notes which dead letters of `connector` block those of the `events`.
async fn find_earlier_letters(
    worker: &Worker,
    connector: &Connector,
    events: &mut [Located],
) -> Result<(), Failure> {
    let ids: HashSet<&str> = events
        .iter()
        .filter(|located| located.is_dead_letter_of(connector))
        .map(|located| located.event.id.as_str())
        .collect();
    if ids.is_empty() {
        return Ok(());
    }
    let blocked = Queue::of_connector(worker, connector)?
        .earlier_letters(&ids)
        .await?;
    for located in events {
        if let Some(letters) = blocked.get(&located.event.id) {
            let name = connector.name().to_owned();
            located.earlier_letters.insert(name, letters.clone());
        }
    }
    Ok(())
}

/// Marks the events that a start of the stopped connector would not deliver, because of a poison event.
async fn find_poison(
    worker: &Worker,
    connector: &SourceConnector,
    facts: &StartupFacts,
    events: &mut [LocatedEvent],
) {
    // The row of a poison event may have been deleted.
    let undelivered = events
        .iter()
        .filter(|it| matches!(it.state, RowState::Pending | RowState::Unknown));
    let ids: std::collections::BTreeSet<_> = undelivered.map(|event| event.id.clone()).collect();
    if ids.is_empty() || connector.errors.tolerate || facts.is_slot_active() {
        return;
    }
    let backlog = match Backlog::search(worker, connector, facts, ids).await {
        Ok(backlog) => backlog,
        Err(error) => return note!(%error, "cannot look for a poison event"),
    };
    let poison = backlog.poison.as_ref().and_then(|it| it.id.as_ref());
    for event in events {
        let is_reached = backlog.reached.contains(&event.id);
        if event.state == RowState::Unknown && (is_reached || poison == Some(&event.id)) {
            event.state = RowState::Pending;
        }
        if event.state == RowState::Pending && !is_reached {
            event.stopped_by = backlog.describe_poison(connector);
        }
    }
}

fn source_and_sinks(config: &Config) -> Result<(&SourceConnector, Vec<&SinkConnector>), Failure> {
    const USAGE: &str = "locate needs the file of one source, and takes any number of sinks' files";
    let mut found: Option<&SourceConnector> = None;
    let mut sinks: Vec<&SinkConnector> = Vec::new();
    for connector in &config.connectors {
        match connector {
            Connector::Source(source) if found.is_none() => found = Some(source),
            Connector::Sink(sink) => sinks.push(sink),
            other => return Err(Failure::config(format!("{}: {USAGE}", other.origin()))),
        }
    }
    Ok((found.ok_or_else(|| Failure::config(USAGE))?, sinks))
}
