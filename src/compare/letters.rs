//! The events that went to the dead-letter queue.

use std::collections::HashSet;
use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;

use super::State;
use super::fingerprints::is_uuid;
use super::topics::explain_missing_acl;
use crate::config::SourceConnector;
use crate::deadletter::{Action, Log};
use crate::error::Failure;

/// A pending or discarded event. A replayed one belongs in its topic.
pub(super) struct LetteredEvent {
    pub(super) id: String,
    pub(super) table: Option<String>,
    pub(super) aggregate: Option<Vec<u8>>,
    pub(super) state: State,
}

/// Matches a row with its letter. Tables count their sequence ids separately.
pub(super) fn letter_key(id: &str, table: Option<&str>, aggregate: Option<&[u8]>) -> u64 {
    FixedState::default().hash_one((id, (!is_uuid(id)).then_some((table, aggregate))))
}

/// Discarded events come first, and from the audit topic, which outlasts their letters.
pub(super) async fn read(connector: &SourceConnector) -> Result<Vec<LetteredEvent>, Failure> {
    let Some(topics) = &connector.errors.dead_letters else {
        return Ok(Vec::new());
    };
    let log = Log::new(&connector.name, topics, &connector.delivery.producer);
    let (sender, pending) = std::sync::mpsc::channel();
    let reading = log.read(move |found| {
        let (table, letter) = (found.letter.table(), found.letter);
        if let Some(id) = letter.event_id.filter(|_| found.settled.is_none()) {
            // The receiver is gone only if the comparison was cancelled.
            let _ = sender.send(LetteredEvent {
                id,
                table,
                aggregate: letter.aggregate,
                state: State::DeadLettered,
            });
        }
    });
    reading.await.map_err(explain_missing_acl)?;
    let audits = log
        .audits(Action::Discarded)
        .await
        .map_err(explain_missing_acl)?;
    let discarded = audits.into_iter().filter_map(|audit| {
        Some(LetteredEvent {
            id: audit.event_id?,
            table: audit.table,
            aggregate: audit.aggregate,
            state: State::Dropped,
        })
    });
    Ok(discarded.chain(pending.try_iter()).collect())
}

/// The aggregates whose events must wait behind a pending dead-letter record.
pub(crate) async fn blocked_aggregates(
    connector: &SourceConnector,
) -> Result<HashSet<Vec<u8>>, Failure> {
    if !connector
        .errors
        .letters_in_use()
        .is_some_and(|topics| topics.by_aggregate)
    {
        return Ok(HashSet::new());
    }
    let events = read(connector).await?.into_iter();
    let pending = events.filter(|event| event.state == State::DeadLettered);
    Ok(pending.filter_map(|event| event.aggregate).collect())
}
