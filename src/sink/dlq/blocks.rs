//! The keys that dead letters block, with `errors.deadletterqueue.order=aggregate`.
//!
//! A block is a row of `inbox` under a reserved consumer name, one for each dead-lettered event. Its
//! `event_id` is `aggregate:letter id`, and its `digest` says where the dead-letter record is. It is
//! inserted with the offset that passes the event, and deleted with the event's effect. The row's lock
//! thus decides between concurrent replays and discards.
//!
//! - Rows of `inbox` need no change of the schema or the privileges.
//! - The record is written first. The row names that copy, which gives the order of a replay even after a crash
//!   or restore has left other copies.
//! - A replay fails if the row is gone. A discard writes its audit record first.
//! - The check for blocked keys shares the round trip of the batch. A batch that meets one is rolled back, and
//!   repeated by partition.
//! - To catch up with a busy key, a replay pauses the sink with a row that expires. A lock would not work
//!   through a pooler, or would keep a transaction open while it waits for Kafka.

use std::collections::{BTreeSet, HashSet};
use std::fmt;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::common::error::Failure;
use crate::config::{Parameter, SinkConnector, SqlType, Statement};
use crate::deadletter::LetterId;
use crate::postgres::{Transactional, literal};

const READ: &str = "read the blocked keys from the inbox";
const WRITE: &str = "store the blocked keys in the inbox";

/// The `event_id` of the row with which a replay pauses the sink. Its `applied_at` ends the pause.
const PAUSE: &str = "'pause'";
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// Whether the running sink blocks keys.
pub(in crate::sink) fn is_enabled(sink: &SinkConnector) -> bool {
    sink.errors
        .letters_in_use()
        .is_some_and(|topics| topics.by_aggregate)
}

/// The consumer name of the sink's blocks, as an SQL literal.
pub(in crate::sink) fn consumer(sink: &SinkConnector) -> String {
    literal(&format!("__walpost.blocks:{}", sink.name))
}

/// A hash of a record's key. It covers the key's bytes, so that it outlasts a correction of
/// `key.converter`. A `u128` would double the size of an `Option`, of which each pending letter has three.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::sink) struct Aggregate([u8; 16]);

impl Aggregate {
    pub(in crate::sink) fn of(key: &[u8]) -> Self {
        let digest = Sha256::digest(key);
        Self(std::array::from_fn(|at| digest[at]))
    }

    fn parse(text: &str) -> Option<Self> {
        let number = u128::from_str_radix(text, 16).ok()?;
        Some(Self(number.to_be_bytes()))
    }
}

impl fmt::Display for Aggregate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// Where a record is in the dead-letter topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::sink) struct LetterPosition {
    pub(in crate::sink) offset: i64,
    pub(in crate::sink) partition: i32,
}

/// A dead-lettered event that blocks its key.
#[derive(Debug, Clone)]
pub(in crate::sink) struct Block {
    pub(in crate::sink) aggregate: Aggregate,
    pub(in crate::sink) letter: LetterId,
    /// Of the copy that was committed. A crash or a restore leaves other copies, in any order.
    pub(in crate::sink) position: LetterPosition,
    /// Its [printable](Self::printable) id.
    pub(in crate::sink) event: String,
}

impl Block {
    pub(super) fn new(
        aggregate: Aggregate,
        (letter, position): (LetterId, LetterPosition),
        event_id: &str,
    ) -> Self {
        Self {
            aggregate,
            letter,
            position,
            event: Self::printable(event_id),
        }
    }

    /// An event id in ASCII, which any database can store.
    pub(super) fn printable(event_id: &str) -> String {
        event_id.escape_default().to_string()
    }

    fn key(&self) -> String {
        format!("'{}:{}'", self.aggregate, self.letter)
    }

    fn parse(key: &str, value: &str) -> Option<Self> {
        let (aggregate, letter) = key.split_once(':')?;
        let mut values = value.splitn(3, ' ');
        Some(Self {
            aggregate: Aggregate::parse(aggregate)?,
            letter: letter.parse().ok()?,
            position: LetterPosition {
                partition: values.next()?.parse().ok()?,
                offset: values.next()?.parse().ok()?,
            },
            event: values.next()?.to_owned(),
        })
    }
}

/// What a transaction requires of the blocks, and changes in them.
#[derive(Default)]
pub(in crate::sink) struct BlockChanges {
    /// None of these may be blocked.
    pub(in crate::sink) unblocked: Vec<Aggregate>,
    pub(in crate::sink) add: Vec<Block>,
    /// All of these must still exist.
    pub(super) release: Vec<Block>,
}

impl BlockChanges {
    /// Sends its statements at once, so they share the round trip of the transaction's other ones.
    /// Fails with `Poison` if an aggregate is blocked.
    pub(in crate::sink) async fn write(
        &self,
        db: &Transactional,
        sink: &SinkConnector,
    ) -> Result<(), Failure> {
        let (blocked, added, released) = tokio::join!(biased;
            blocked(db, sink, &self.unblocked),
            insert(db, sink, &self.add),
            delete(db, sink, &self.release),
        );
        if !blocked?.is_empty() {
            return Err(Failure::poison("a dead letter blocks a key of the batch"));
        }
        added?;
        if released? == self.release.len() {
            Ok(())
        } else {
            Err(Failure::config(
                "another replay or discard is in progress for the same dead letters; wait for it to \
                 end, and replay what is still pending",
            ))
        }
    }
}

/// Those of `aggregates` that are blocked. Call it in a transaction.
pub(in crate::sink) async fn blocked(
    db: &Transactional,
    sink: &SinkConnector,
    aggregates: &[Aggregate],
) -> Result<HashSet<Aggregate>, Failure> {
    if aggregates.is_empty() {
        return Ok(HashSet::new());
    }
    // Without any block, the last condition spares the server from looking at the keys. ORDER BY makes it
    // use the primary key, whatever the statistics say.
    let sql = format!(
        "SELECT key FROM unnest(string_to_array((SELECT $1), ',')) AS keys (key), \
         LATERAL (SELECT FROM inbox WHERE consumer = {consumer} AND event_id > key \
         AND event_id < key || ';' ORDER BY event_id LIMIT 1) AS block \
         WHERE (SELECT true FROM inbox WHERE consumer = {consumer} ORDER BY event_id LIMIT 1)",
        consumer = consumer(sink)
    );
    let distinct = BTreeSet::from_iter(aggregates).into_iter();
    let keys = distinct.map(ToString::to_string).collect::<Vec<_>>();
    let parameters = vec![Parameter::new("keys", SqlType::Text)];
    let query = db.unnamed(READ, Statement { sql, parameters });
    let rows = query.rows(&[Some(&keys.join(","))]).await?;
    let found = rows.iter().filter_map(|row| Aggregate::parse(row.get(0)));
    Ok(found.collect())
}

/// Call it in a transaction. An event that is dead-lettered again keeps its place in the order.
pub(in crate::sink) async fn insert(
    db: &Transactional,
    sink: &SinkConnector,
    blocks: &[Block],
) -> Result<(), Failure> {
    if blocks.is_empty() {
        return Ok(());
    }
    let rows = blocks.iter().map(|block| {
        let LetterPosition { partition, offset } = block.position;
        let value = format!("{partition} {offset} {}", block.event);
        format!("({}, {})", block.key(), literal(&value))
    });
    let sql = format!(
        "INSERT INTO inbox (consumer, event_id, digest, applied_at) \
         SELECT {}, key, convert_to(value, 'UTF8'), '9999-01-01' FROM (VALUES {}) AS blocks (key, value) \
         ON CONFLICT (consumer, event_id) DO NOTHING",
        consumer(sink),
        rows.collect::<Vec<_>>().join(", ")
    );
    db.session().run(WRITE, &sql).await
}

/// Call it in a transaction. Returns how many of `blocks` existed.
pub(in crate::sink) async fn delete(
    db: &Transactional,
    sink: &SinkConnector,
    blocks: &[Block],
) -> Result<usize, Failure> {
    if blocks.is_empty() {
        return Ok(0);
    }
    let sql = format!(
        "DELETE FROM inbox WHERE consumer = {} AND event_id IN ({}) RETURNING 1",
        consumer(sink),
        blocks.iter().map(Block::key).collect::<Vec<_>>().join(", ")
    );
    Ok(db.session().rows::<i32>(WRITE, &sql).await?.len())
}

/// The statement that deletes all blocks of a sink.
pub(in crate::sink) fn delete_all(sink: &SinkConnector) -> String {
    format!("DELETE FROM inbox WHERE consumer = {};", consumer(sink))
}

pub(in crate::sink) async fn read(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<Vec<Block>, Failure> {
    let sql = format!(
        "SET LOCAL enable_seqscan = off; SELECT event_id, convert_from(digest, 'UTF8') FROM inbox \
         WHERE consumer = {} AND event_id <> {PAUSE}",
        consumer(sink)
    );
    let rows: Vec<(String, Option<String>)> = db.rows(READ, &sql).await?;
    let blocks = rows.into_iter().map(|(key, value)| {
        value.and_then(|value| Block::parse(&key, &value)).ok_or_else(|| {
            Failure::config(format!(
                "{READ}: the row with event_id {key:?} is invalid; delete it, after which later events \
                 of its key can overtake a pending dead-letter record"
            ))
        })
    });
    blocks.collect()
}

/// The number of blocked aggregates, and of the dead letters that block them.
pub(in crate::sink) async fn count(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<(usize, usize), Failure> {
    let sql = format!(
        "SET LOCAL lock_timeout = '2s'; SET LOCAL enable_seqscan = off; \
         SELECT count(DISTINCT split_part(event_id, ':', 1)), count(*) FROM inbox \
         WHERE consumer = {} AND event_id <> {PAUSE}",
        consumer(sink)
    );
    db.query(READ, &sql).await?.row()
}

/// Makes the sink wait instead of adding to a blocked key, so that a replay can catch up.
pub(super) async fn pause(db: &Transactional, sink: &SinkConnector) -> Result<(), Failure> {
    let sql = format!(
        "INSERT INTO inbox (consumer, event_id, applied_at) VALUES ({}, {PAUSE}, now() + interval '{} s') \
         ON CONFLICT (consumer, event_id) DO UPDATE SET applied_at = excluded.applied_at",
        consumer(sink),
        MAX_PAUSE.as_secs()
    );
    db.query(WRITE, &sql).await.map(drop)
}

pub(in crate::sink) async fn resume(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<(), Failure> {
    let sql = format!(
        "DELETE FROM inbox WHERE consumer = {} AND event_id = {PAUSE}",
        consumer(sink)
    );
    db.query(WRITE, &sql).await.map(drop)
}

/// Call it in a transaction.
pub(in crate::sink) async fn is_paused(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<bool, Failure> {
    let sql = format!(
        "SELECT FROM inbox WHERE consumer = {} AND event_id = {PAUSE} AND applied_at > now()",
        consumer(sink)
    );
    db.session().has_rows(READ, &sql).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_of_an_aggregate_has_its_released_value() {
        let stored = "2c70e12b7a0646f92279f427c7b38e73";
        assert_eq!(Aggregate::of(b"key").to_string(), stored);
        assert_eq!(Aggregate::parse(stored), Some(Aggregate::of(b"key")));
    }
}
