//! The events that went to the dead-letter queue.

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;

use super::State;
use super::fingerprints::is_uuid;
use super::rows::Order;
use super::topics::explain_missing_acl;
use crate::config::SourceConnector;
use crate::deadletter::{Action, Body, Letter, Log};
use crate::error::Failure;
use crate::outbox::timestamp_micros;
use crate::postgres::row::Cell;
use crate::source::ComparedTable;

/// A pending or discarded event. A replayed one belongs in its topic.
pub(super) struct LetteredEvent {
    pub(super) id: String,
    pub(super) table: Option<String>,
    pub(super) aggregate: Option<Vec<u8>>,
    pub(super) state: State,
    insert: Insert,
}

/// What tells the insert of a lettered event from a later one with the same id, such as a resend.
#[derive(Clone, Copy)]
enum Insert {
    /// From the letter: its transaction, and the value of its row's time column.
    Known {
        xid: Option<u32>,
        time_us: Option<i64>,
    },
    /// The letter has expired, and was discarded at this time.
    Before(i64),
}

impl Insert {
    fn of(letter: &Letter, tables: &[ComparedTable]) -> Self {
        let time_us = || {
            let Body::Row { relation, new, .. } = &letter.body else {
                return None;
            };
            let label = letter.table()?;
            let table = tables.iter().find(|table| table.label == label)?;
            let name = table.columns.time.as_ref()?;
            let index = relation.columns.iter().position(|it| it.name == *name)?;
            match new.as_ref()?.tuple().cell(index) {
                Cell::Text(text) => timestamp_micros(text),
                Cell::Null | Cell::Unchanged => None,
            }
        };
        Self::Known {
            xid: letter.commit.map(|commit| commit.xid),
            time_us: time_us(),
        }
    }
}

impl LetteredEvent {
    pub(super) fn key(&self) -> u64 {
        letter_key(&self.id, self.table.as_deref(), self.aggregate.as_deref())
    }

    /// Whether a row with the event's id may be the one that was dead-lettered.
    pub(super) fn may_be_of(&self, row: &Order, inserted_ms: Option<i64>) -> bool {
        match self.insert {
            Insert::Known { xid, time_us } => {
                xid == Some(row.xid as u32) || time_us.is_none() || time_us == row.time_us
            }
            Insert::Before(ms) => inserted_ms <= Some(ms),
        }
    }
}

/// Matches a row with its letter. Tables count their sequence ids separately.
pub(super) fn letter_key(id: &str, table: Option<&str>, aggregate: Option<&[u8]>) -> u64 {
    FixedState::default().hash_one((id, (!is_uuid(id)).then_some((table, aggregate))))
}

/// Discarded events come first, and from the audit topic, which outlasts their letters.
pub(super) async fn read(
    connector: &SourceConnector,
    tables: &[ComparedTable],
) -> Result<Vec<LetteredEvent>, Failure> {
    let Some(topics) = &connector.errors.dead_letters else {
        return Ok(Vec::new());
    };
    let log = Log::new(&connector.name, topics, &connector.delivery.producer);
    let (sender, letters) = std::sync::mpsc::channel();
    let tables = tables.to_vec();
    let reading = log.read(move |found| {
        let (table, letter) = (found.letter.table(), found.letter);
        let insert = Insert::of(&letter, &tables);
        let id = letter.event_id.filter(|_| found.settled.is_none());
        let pending = id.map(|id| LetteredEvent {
            id,
            table,
            aggregate: letter.aggregate,
            state: State::DeadLettered,
            insert,
        });
        // The receiver is gone only if the comparison was cancelled.
        let _ = sender.send(((found.id, insert), pending));
    });
    reading.await.map_err(explain_missing_acl)?;
    let (inserts, pending): (HashMap<_, _>, Vec<_>) = letters.try_iter().unzip();
    let audits = log
        .audits(Action::Discarded)
        .await
        .map_err(explain_missing_acl)?;
    let discarded = audits.into_iter().filter_map(|audit| {
        let of_letter = audit.letter.and_then(|letter| inserts.get(&letter));
        Some(LetteredEvent {
            insert: of_letter.copied().unwrap_or(Insert::Before(audit.time_ms)),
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
    let events = read(connector, &[]).await?.into_iter();
    let pending = events.filter(|event| event.state == State::DeadLettered);
    Ok(pending.filter_map(|event| event.aggregate).collect())
}
