//! The events that went to the dead-letter queue.

use std::collections::{HashMap, HashSet};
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
    transaction: Transaction,
}

/// What is known of the transaction of a lettered event.
#[derive(Clone, Copy)]
struct Transaction {
    xid: Option<u32>,
    /// It had committed by this time.
    committed_by_ms: i64,
}

impl LetteredEvent {
    pub(super) fn key(&self) -> u64 {
        letter_key(&self.id, self.table.as_deref(), self.aggregate.as_deref())
    }

    /// False for a row with the same id that was inserted afterwards, as by a resend.
    pub(super) fn may_be_of(&self, xid: u64, inserted_ms: Option<i64>) -> bool {
        let own = self.transaction;
        own.xid == Some(xid as u32) || inserted_ms <= Some(own.committed_by_ms)
    }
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
    let (sender, letters) = std::sync::mpsc::channel();
    let reading = log.read(move |found| {
        let (table, letter) = (found.letter.table(), found.letter);
        let committed_ms = letter.commit.map(|commit| commit.time_us / 1_000);
        let transaction = Transaction {
            xid: letter.commit.map(|commit| commit.xid),
            committed_by_ms: committed_ms.or(found.time_ms).unwrap_or(i64::MAX),
        };
        let id = letter.event_id.filter(|_| found.settled.is_none());
        let pending = id.map(|id| LetteredEvent {
            id,
            table,
            aggregate: letter.aggregate,
            state: State::DeadLettered,
            transaction,
        });
        // The receiver is gone only if the comparison was cancelled.
        let _ = sender.send(((found.id, transaction), pending));
    });
    reading.await.map_err(explain_missing_acl)?;
    let (transactions, pending): (HashMap<_, _>, Vec<_>) = letters.try_iter().unzip();
    let audits = log
        .audits(Action::Discarded)
        .await
        .map_err(explain_missing_acl)?;
    let discarded = audits.into_iter().filter_map(|audit| {
        let of_letter = audit.letter.and_then(|letter| transactions.get(&letter));
        Some(LetteredEvent {
            transaction: of_letter.copied().unwrap_or(Transaction {
                xid: None,
                committed_by_ms: audit.time_ms,
            }),
            id: audit.event_id?,
            table: audit.table,
            aggregate: audit.aggregate,
            state: State::Dropped,
        })
    });
    Ok(discarded.chain(pending.into_iter().flatten()).collect())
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
