//! Replayed events that took effect after a later event of their key, and the warnings about that.
//!
//! The evidence is in the inbox: a row with the same `key_hash`, written between the dead letter and its
//! replay. Dead letters among these rows are compared by their order in the dead-letter topic instead.
//!
//! Today's `apply.versions` proves nothing, because the later event may have been applied without it.

use std::collections::{HashMap, HashSet};

use super::outline::LetterOutline;
use super::pending::PendingLetter;
use crate::common::error::Failure;
use crate::config::{Parameter, SinkConnector, SqlType, Statement, Versions};
use crate::postgres::{Transactional, literal, sqlstate};
use crate::sink::apply::inbox::{ATTEMPT, text_array};
use crate::sink::consume::event::Event;
use crate::sink::dlq::blocks::{self, Aggregate, LetterPosition};

/// Accompanies any advice to replay, where [`replay_may_reorder`].
pub(crate) const REPLAY_CAVEAT: &str = "a replay applies an event after the later events of its key, \
    and so can overwrite newer state";

const UNDEFINED_COLUMN: &str = "42703";

/// The planner expects a hundred events, and its statistics may be those of an empty inbox. Without these
/// settings it would compare every pair of rows.
const PLAN: &str =
    "SET LOCAL enable_nestloop = off; SET LOCAL enable_sort = off; SET LOCAL jit = off";

/// Selects `applied_at` of the event whose id is the expression `id`. Only the primary key gives this order
/// without a sort. With `=`, the index on `applied_at` can seem as cheap, and reads all rows of the consumer.
fn applied_at(consumer: &str, id: &str) -> String {
    format!(
        "SELECT applied_at FROM inbox WHERE consumer = {consumer} AND event_id >= {id} \
         AND event_id <= {id} ORDER BY event_id LIMIT 1"
    )
}

/// Whether nothing keeps later events of a key from overtaking its dead letter.
pub(crate) fn replay_may_reorder(sink: &SinkConnector) -> bool {
    sink.errors.dead_letters.is_some() && !blocks::is_enabled(sink)
}

/// The warning of `walpost check`.
pub(crate) fn order_warning(sink: &SinkConnector) -> Option<String> {
    (sink.errors.tolerate && replay_may_reorder(sink))
        .then(|| format!("{REPLAY_CAVEAT}; set errors.deadletterqueue.order=aggregate"))
}

/// The database's time in microseconds, to be compared with `inbox.applied_at`. The sink's own clock may
/// differ from it by more than the time between two events.
pub(in crate::sink) async fn database_time_us(db: &Transactional) -> Result<i64, Failure> {
    const ATTEMPT: &str = "read the database's time";
    const NOW: &str = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint";
    db.session().row(ATTEMPT, NOW).await
}

/// When each key of `events` has reached its current version, in microseconds. Call it before they are applied.
///
/// An event that is rejected when an earlier version releases it becomes a dead letter before that version is
/// committed. That transaction must not pass for a later event.
pub(super) async fn predecessor_times(
    db: &Transactional,
    sink: &SinkConnector,
    events: &[&Event<'_>],
) -> Result<HashMap<String, i64>, Failure> {
    if sink.versions == Versions::None {
        return Ok(HashMap::new());
    }
    let mut keys = HashSet::new();
    for event in events {
        // Postgres cannot store a NUL, so no such key has a version.
        if let Some(key) = &event.key
            && event.version.is_some()
            && !key.contains('\0')
        {
            keys.insert(&**key);
        }
    }
    let consumer = literal(&sink.name);
    let sql = format!(
        "{PLAN}; SELECT aggregate, (extract(epoch FROM ({})) * 1000000)::bigint FROM inbox_aggregate a \
         WHERE consumer = {consumer} AND aggregate = ANY ({})",
        applied_at(&consumer, "a.event_id"),
        text_array(keys)
    );
    let rows: Vec<(String, Option<i64>)> = db.rows(ATTEMPT, &sql).await?;
    let times = rows
        .into_iter()
        .filter_map(|(key, time)| Some((key, time?)));
    Ok(times.collect())
}

/// A replayed event that took effect.
struct AppliedEvent {
    id: String,
    key_hash: i32,
    aggregate: Option<Aggregate>,
    position: LetterPosition,
    since_us: i64,
    /// See [`predecessor_times`].
    predecessor_us: Option<i64>,
}

/// What one replay has applied.
#[derive(Default)]
pub(super) struct AppliedEvents {
    events: Vec<AppliedEvent>,
    /// The first dead letter of each event of earlier replays.
    replayed_before: HashMap<String, (Option<Aggregate>, LetterPosition)>,
}

impl AppliedEvents {
    pub(super) fn after(replayed: Vec<LetterOutline>) -> Self {
        let entries = replayed
            .into_iter()
            .rev()
            .map(|outline| (outline.event_id, (outline.key_hash, outline.position)));
        Self {
            events: Vec::new(),
            replayed_before: entries.collect(),
        }
    }

    pub(super) fn add(
        &mut self,
        letter: &PendingLetter,
        event: &Event<'_>,
        predecessor_times: &HashMap<String, i64>,
    ) {
        if let Some(key_hash) = event.key_hash {
            let predecessor_us = match (&event.key, &event.version) {
                (Some(key), Some(_)) => predecessor_times.get(&**key).copied(),
                _ => None,
            };
            self.events.push(AppliedEvent {
                id: event.id.to_string(),
                key_hash,
                aggregate: letter.aggregate,
                position: letter.position,
                since_us: letter.since_us,
                predecessor_us,
            });
        }
    }

    /// A line for each event that a later one of its key has overtaken.
    pub(super) async fn warnings(&self, db: &Transactional, sink: &SinkConnector) -> Vec<String> {
        if self.events.is_empty() {
            return Vec::new();
        }
        let (overtaken, unknown) = match self.overtaken_in_inbox(db, sink).await {
            Ok(overtaken) => (overtaken, None),
            Err(failure) => (HashSet::new(), Some(unknown_order(&failure))),
        };
        let applied: HashSet<&str> = self.events.iter().map(|event| &*event.id).collect();
        let mut last_replayed = HashMap::new();
        for (id, (aggregate, position)) in &self.replayed_before {
            // A restore has undone that replay.
            if !applied.contains(&**id) {
                let last = last_replayed.entry(aggregate).or_insert(position);
                *last = position.max(*last);
            }
        }
        let named = self.events.iter().filter(|event| {
            overtaken.contains(&event.id)
                || last_replayed
                    .get(&event.aggregate)
                    .is_some_and(|last| **last > event.position)
        });
        let lines = named.map(|event| {
            format!(
                "event {:?} was applied after a later event of its key, and may have overwritten \
                 newer state",
                event.id
            )
        });
        lines.chain(unknown).collect()
    }

    /// Reads the inbox rows since the oldest of the dead letters once.
    async fn overtaken_in_inbox(
        &self,
        db: &Transactional,
        sink: &SinkConnector,
    ) -> Result<HashSet<String>, Failure> {
        let consumer = literal(&sink.name);
        let sql = format!(
            "WITH replayed AS MATERIALIZED (SELECT item ->> 0 AS id, (item ->> 1)::int AS hash, \
             timestamptz 'epoch' + (item ->> 2)::bigint * interval '1 microsecond' AS since, \
             timestamptz 'epoch' + (item ->> 3)::bigint * interval '1 microsecond' AS predecessor_at, \
             ({}) AS applied_at FROM jsonb_array_elements($1) AS events (item)), \
             later AS MATERIALIZED (SELECT event_id, key_hash, applied_at FROM inbox \
             WHERE consumer = {consumer} AND applied_at > (SELECT min(since) FROM replayed) \
             AND key_hash IN (SELECT hash FROM replayed) \
             AND event_id NOT IN (SELECT jsonb_array_elements_text($2))) \
             SELECT id FROM replayed WHERE EXISTS (SELECT FROM later WHERE key_hash = hash \
             AND later.applied_at > since AND later.applied_at < replayed.applied_at \
             AND later.applied_at IS DISTINCT FROM predecessor_at)",
            applied_at(&consumer, "(item ->> 0)")
        );
        let events = self.events.iter();
        let events: Vec<_> = events
            .map(|it| (&it.id, it.key_hash, it.since_us, it.predecessor_us))
            .collect();
        let letters = events
            .iter()
            .map(|(id, ..)| *id)
            .chain(self.replayed_before.keys());
        // `json!` would first build a tree that takes ten times the text's memory.
        let not_encoded = |error| Failure::internal("encode the replayed events").caused_by(error);
        let values = [
            serde_json::to_string(&events).map_err(not_encoded)?,
            serde_json::to_string(&letters.collect::<Vec<_>>()).map_err(not_encoded)?,
        ];
        let parameters = ["events", "letters"].map(|name| Parameter::new(name, SqlType::Jsonb));
        let parameters = parameters.to_vec();
        let query = db.unnamed(ATTEMPT, Statement { sql, parameters });
        let rows = db
            .transact(async {
                db.session().run(ATTEMPT, PLAN).await?;
                query.rows(&[Some(&values[0]), Some(&values[1])]).await
            })
            .await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }
}

fn unknown_order(failure: &Failure) -> String {
    let cause = match sqlstate(failure) {
        Some(UNDEFINED_COLUMN) => {
            "the inbox has no keys, because an older inbox.sql is installed".to_owned()
        }
        _ => failure.to_string(),
    };
    format!("it is unknown whether an event was applied after a later one of its key: {cause}")
}
