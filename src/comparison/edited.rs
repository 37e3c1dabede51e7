//! Finds delivered rows whose payload an update or a migration has changed since.
//!
//! Unless an id is a UUID, its record must also have the row's value, so such rows look absent. But a
//! record with the same id and key may also be another table's, or be from before a sequence restarted.
//!
//! Unless history has forked, such a record may be the row's. If the times do not prove that, the
//! recovery needs `--force`. Background verification calls the row unknown, unless the record precedes it.
//! It does so too for an updated row whose id has a record with another topic or key.

use std::collections::HashMap;
use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;
use rdkafka::Message as _;

use super::Comparison;
use super::decision::{Rules, TableRules};
use super::fingerprints::{Fingerprints, is_uuid};
use super::rows::{Row, topic_and_key};
use super::state::{Reason, RowDecision, State};
use crate::common::error::Failure;
use crate::source::RowId;

/// How far a time column may be ahead of the server's clock.
const CLOCK_SKEW_MS: i64 = 60_000;

/// How far the clock of a record's timestamp may be behind the server's, beyond what is known.
const RECORD_SKEW_MS: i64 = 1_000;

/// The most rows whose records are looked for, which bounds memory.
const CAPACITY: usize = 1_000_000;

impl Comparison {
    /// The decisions of the absent rows that a record with their id and key may stand for. A record that
    /// is much older than a new row cannot.
    pub(super) async fn find_edited(
        &mut self,
        absent: &Fingerprints,
        table_rules: &[TableRules],
        rules: &Rules,
    ) -> Result<HashMap<RowId, RowDecision>, Failure> {
        let mut decisions = HashMap::new();
        if !(rules.ids_are_stable || rules.is_continuous) {
            return Ok(decisions);
        }
        let names = self.router.topic_names().to_vec();
        let identity_of = |row: &Row, id: &str| {
            let record = row.record().filter(|_| {
                !row.is_published(absent) && !is_uuid(id) && !rules.is_known_missing(row)
            })?;
            Some(identity(&names[record.topic], id, record.key))
        };
        let is_only_table = self.tables.len() == 1;
        // The second reading confirms a loss.
        let looks_anywhere = rules.is_continuous && rules.reads_from_start;
        let anywhere_of = |row: &Row, id: &str| {
            let is_absent = !row.is_published(absent) && !rules.is_known_missing(row);
            (looks_anywhere && is_absent && (is_only_table || is_uuid(id))).then(|| anywhere(id))
        };
        // By identity, the timestamp of the newest record.
        let mut newest_ms: HashMap<u64, Option<i64>> = HashMap::new();
        self.for_each_row(|row, id| {
            let anywhere = anywhere_of(row, id).filter(|_| newest_ms.len() < CAPACITY);
            let identities = identity_of(row, id).into_iter().chain(anywhere);
            newest_ms.extend(identities.map(|it| (it, None)));
        })
        .await?;
        if newest_ms.is_empty() {
            return Ok(decisions);
        }
        let topics = names.clone();
        let from_ms = self.topics.last_start_ms;
        let reading = self
            .topics
            .read(topics, from_ms, newest_ms, |newest_ms, record, id, _| {
                let key = record.key().map(|key| topic_and_key(record.topic(), key));
                for identity in [identity(record.topic(), id, key), anywhere(id)] {
                    if let Some(ms) = newest_ms.get_mut(&identity) {
                        *ms = (*ms).max(record.timestamp().to_millis().or(Some(i64::MAX)));
                    }
                }
            });
        let newest_ms = reading.await?;
        let has_dates = self.topics.dates_records();
        let skew_ms = self.topics.clock_lag_ms + RECORD_SKEW_MS;
        self.for_each_row(|row, id| {
            let table = &table_rules[row.table];
            let newest = |identity: Option<u64>| *newest_ms.get(&identity?)?;
            let same_key_ms = newest(identity_of(row, id));
            let Some(record_ms) = same_key_ms.or(newest(anywhere_of(row, id))) else {
                return;
            };
            if rules.is_continuous {
                let committed_ms = table.committed_from_ms(&row.order).filter(|_| has_dates);
                let decision = if committed_ms > Some(record_ms.saturating_add(skew_ms)) {
                    State::Missing.into()
                } else if same_key_ms.is_some() {
                    Reason::MayBeEdited.into()
                } else if table.has_original_xid(&row.order) {
                    State::Missing.into()
                } else {
                    Reason::Rerouted.into()
                };
                decisions.insert(row.id, decision);
                return;
            }
            let inserted_ms = table.inserted_ms(&row.order);
            let inserted_ms = inserted_ms.filter(|_| has_dates && !table.time_is_local);
            let witness_ms = table.gap.witness.as_ref().map(|witness| {
                let row_ms = witness.row_time_us.map(|us| us.div_euclid(1_000));
                row_ms.map_or(witness.commit_ms, |ms| ms.max(witness.commit_ms))
            });
            let is_new = inserted_ms > witness_ms;
            if is_new && inserted_ms > Some(record_ms.saturating_add(CLOCK_SKEW_MS)) {
                return;
            }
            let existed = !is_new && inserted_ms.is_some_and(|ms| ms <= record_ms);
            let decision = if existed && is_only_table {
                State::Published.into()
            } else if rules.force {
                return;
            } else {
                RowDecision::needing_force(Reason::MayBeEdited)
            };
            decisions.insert(row.id, decision);
        })
        .await?;
        Ok(decisions)
    }
}

fn identity(topic: &str, id: &str, key: Option<u64>) -> u64 {
    FixedState::default().hash_one((topic, id, key))
}

/// The identity of an id in any topic, and with any key.
fn anywhere(id: &str) -> u64 {
    identity("", id, None)
}
