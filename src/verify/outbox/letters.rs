//! The events that went to the dead-letter queue.
//!
//! A resent row is mistaken for its dead letter if the table has no time column. With a `timestamp` column, the
//! same holds for a resend within 14 hours, if the dead letter lacks that column.

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;

use super::RowState;
use super::decision::TableRules;
use super::fingerprints::is_uuid;
use super::rows::Row;
use super::topics::explain_missing_acl;
use crate::common::error::Failure;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::deadletter::{Action, Body, Letter, Log};
use crate::postgres::row::Cell;
use crate::records::timestamp_micros;
use crate::source::ComparedTable;

/// An event that is pending in the dead-letter queue, or was discarded from it. Replayed events are
/// left out, because they must be in their topics.
pub(super) struct LetteredEvent {
    pub(super) id: String,
    pub(super) table: Option<String>,
    pub(super) aggregate: Option<Vec<u8>>,
    pub(super) state: RowState,
    /// The dead-letter record has been deleted. Only the audit record of its discard is left, which
    /// cannot distinguish the event from a later row with the same id.
    pub(super) is_deleted: bool,
    insert: Insert,
}

/// The facts that distinguish the insert of a dead-lettered event from a later insert with the same
/// id, such as a resend.
#[derive(Clone, Copy)]
struct Insert {
    xid: Option<Xid>,
    /// The value of the row's time column, if the dead-letter record has it.
    time_us: Option<i64>,
    committed_by_ms: i64,
}

impl Insert {
    fn of(letter: &Letter, written_ms: Option<i64>, tables: &[ComparedTable]) -> Self {
        let time_us = || {
            let Body::Row { relation, new, .. } = &letter.body else {
                return None;
            };
            let label = letter.table()?;
            let table = tables.iter().find(|table| table.label == label)?;
            let name = table.columns.time.as_ref()?;
            let index = relation.columns.iter().position(|it| it.name == *name)?;
            match new.as_ref()?.as_tuple().cell(index) {
                Cell::Text(text) => timestamp_micros(text),
                Cell::Null | Cell::Unchanged => None,
            }
        };
        let committed_ms = letter.commit.map(|commit| commit.time_us / 1_000);
        Self {
            committed_by_ms: committed_ms.or(written_ms).unwrap_or(i64::MAX),
            xid: letter.commit.map(|commit| Xid::new(commit.xid)),
            time_us: time_us(),
        }
    }
}

impl LetteredEvent {
    pub(super) fn key(&self) -> u64 {
        letter_key(&self.id, self.table.as_deref(), self.aggregate.as_deref())
    }

    /// Whether a row with the event's id may be the one that was dead-lettered.
    pub(super) fn may_be_of(&self, row: &Row, table: &TableRules) -> bool {
        let own = self.insert;
        // A migration may have lowered the column's precision.
        let has_same_time = own
            .time_us
            .zip(row.order.time_us)
            .is_some_and(|(own, now)| {
                let mut units = (0..=6).map(|digits| 10_i64.pow(digits));
                units.any(|unit| {
                    own.saturating_add(unit / 2)
                        .div_euclid(unit)
                        .saturating_mul(unit)
                        == now
                })
            });
        let is_older = match own.time_us {
            Some(_) => row.order.time_us <= own.time_us,
            None => table.inserted_ms(&row.order) <= Some(own.committed_by_ms),
        };
        own.xid == Some(row.order.xid.without_epoch()) || has_same_time || is_older
    }
}

/// A hash that matches a row with its dead-letter record. Unless the id is a UUID, it includes the table and
/// the aggregate.
pub(super) fn letter_key(id: &str, table: Option<&str>, aggregate: Option<&[u8]>) -> u64 {
    FixedState::default().hash_one((id, (!is_uuid(id)).then_some((table, aggregate))))
}

/// Reads the connector's discarded events, and then its pending dead letters. Discards come from the audit
/// topic, which outlasts the dead-letter records.
pub(super) async fn read(
    connector: &SourceConnector,
    tables: &[ComparedTable],
) -> Result<Vec<LetteredEvent>, Failure> {
    let Some(topics) = &connector.errors.dead_letters else {
        return Ok(Vec::new());
    };
    let log = Log::new(&connector.name, topics, &connector.delivery.producer);
    let mut inserts = HashMap::new();
    let mut pending = Vec::new();
    let reading = log.read(async |found| {
        let table = found.letter.table();
        let letter = found.letter;
        let insert = Insert::of(&letter, found.time_ms, tables);
        let id = letter.event_id.filter(|_| found.settled.is_none());
        inserts.insert(found.id, insert);
        pending.extend(id.map(|id| LetteredEvent {
            id,
            table,
            aggregate: letter.aggregate,
            state: RowState::DeadLettered,
            is_deleted: false,
            insert,
        }));
        Ok(())
    });
    reading.await.map_err(explain_missing_acl)?;
    let audits = log
        .audits(Action::Discarded)
        .await
        .map_err(explain_missing_acl)?;
    let discarded = audits.into_iter().filter_map(|audit| {
        let of_letter = audit.letter.and_then(|letter| inserts.get(&letter));
        Some(LetteredEvent {
            insert: of_letter.copied().unwrap_or(Insert {
                xid: None,
                time_us: None,
                committed_by_ms: audit.time_ms,
            }),
            id: audit.event_id?,
            table: audit.table,
            aggregate: audit.aggregate,
            state: RowState::Dropped,
            is_deleted: of_letter.is_none(),
        })
    });
    Ok(discarded.chain(pending).collect())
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
    let pending = events.filter(|event| event.state == RowState::DeadLettered);
    Ok(pending.filter_map(|event| event.aggregate).collect())
}
