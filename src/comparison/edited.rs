//! Finds delivered rows whose payload an update or a migration has changed since.
//!
//! Unless an id is a UUID, its record must also have the row's value, so such rows look absent. But a
//! record with the same id and key may also be another table's, or be from before a sequence restarted.
//!
//! Unless history has forked, such a record may be the row's. If the times do not prove that, the
//! recovery needs `--force`.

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
        if !rules.ids_are_stable {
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
        // By identity, the timestamp of the newest record.
        let mut newest_ms: HashMap<u64, Option<i64>> = HashMap::new();
        self.for_each_row(|row, id| {
            newest_ms.extend(identity_of(row, id).map(|it| (it, None)));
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
                if let Some(ms) = newest_ms.get_mut(&identity(record.topic(), id, key)) {
                    *ms = (*ms).max(record.timestamp().to_millis().or(Some(i64::MAX)));
                }
            });
        let newest_ms = reading.await?;
        let has_dates = self.topics.dates_records();
        self.for_each_row(|row, id| {
            let table = &table_rules[row.table];
            let Some(record_ms) = identity_of(row, id).and_then(|it| *newest_ms.get(&it)?) else {
                return;
            };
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
