//! Warns of records that a sink would consume although they lack what it needs.
//!
//! A warning applies if none of a topic's records has met the need, or the last 20 have not, and ends with
//! the next record that meets it. For a strict need, one record is enough, and the warning lasts until the
//! connector restarts.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use rdkafka::Message as _;
use rdkafka::message::OwnedMessage;
use tokio_util::sync::CancellationToken;

use super::needs::{self, Need};
use crate::common::check_result::{Outcome, name_topics};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::{CodedMessage, LogCode};
use crate::config::SinkConnector;
use crate::kafka::{Offsets, scan_ranges, spawn_detached};
use crate::sink::consume::event::{Decoder, Event};
use crate::sink::consume::group::settings;
use crate::sink::consume::offset_client::OffsetClient;
use crate::sink::position::history::IdSuffix;

const SAMPLE_TIMEOUT: Duration = Duration::from_secs(10);
const SAMPLED_PARTITIONS: usize = 100;
const SAMPLED_OFFSETS: i64 = 20;
/// A partition's sample ends with the record that exceeds its share of this.
const SAMPLED_BYTES: usize = 8 << 20;

/// What the events so far, and the catalog, have shown.
pub(in crate::sink) struct Mismatches {
    /// Each need, and whether its warning was logged.
    needs: Vec<(Need, bool)>,
    /// For each topic, one tally per need.
    topics: BTreeMap<String, Vec<Tally>>,
    /// Of `targets::durability_warning`.
    pub(in crate::sink) durability: Option<Diagnostic>,
    /// Of `id_header::change_warning`.
    pub(in crate::sink) id_header: Option<String>,
}

/// How the records of one topic have met one need.
#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    was_met: bool,
    /// The records that have failed it: all if the need is strict, or else those since it was last met.
    failures: i64,
}

impl Tally {
    fn add(&mut self, is_met: bool, is_strict: bool) {
        self.was_met |= is_met;
        match (is_met, is_strict) {
            (false, _) => self.failures += 1,
            (true, false) => self.failures = 0,
            (true, true) => {}
        }
    }

    /// A topic may mix records with and without a part. If a whole sample lacks the part, its producer has
    /// stopped sending it.
    fn is_unmet(self, is_strict: bool) -> bool {
        self.failures >= SAMPLED_OFFSETS || self.failures > 0 && (is_strict || !self.was_met)
    }
}

impl Mismatches {
    pub(in crate::sink) fn new(sink: &SinkConnector) -> Self {
        Self {
            needs: needs::of(sink).into_iter().map(|it| (it, false)).collect(),
            topics: BTreeMap::new(),
            durability: None,
            id_header: None,
        }
    }

    /// Returns `None` if `events` change no warning, or else those that arise for the first time.
    /// Tombstones prove nothing.
    pub(in crate::sink) fn observe(&mut self, events: &[&Event<'_>]) -> Option<Vec<Diagnostic>> {
        let mut has_changed = false;
        let count = self.needs.len();
        for run in events.chunk_by(|one, next| one.topic == next.topic) {
            let tallies = self
                .topics
                .entry(run[0].topic.to_string())
                .or_insert_with(|| vec![Tally::default(); self.needs.len()]);
            for ((need, _), tally) in self.needs.iter_mut().zip(tallies) {
                let before = tally.is_unmet(need.is_strict);
                for event in run.iter().filter(|event| !event.is_tombstone()) {
                    if let Some(is_met) = need.is_met_by(event) {
                        tally.add(is_met, need.is_strict);
                    }
                }
                has_changed |= before != tally.is_unmet(need.is_strict);
            }
        }
        let is_new = |index: usize| {
            let warning = self.warning(index)?;
            (!std::mem::replace(&mut self.needs[index].1, true)).then_some(warning)
        };
        has_changed.then(|| (0..count).filter_map(is_new).collect())
    }

    fn warning(&self, index: usize) -> Option<Diagnostic> {
        let need = &self.needs[index].0;
        let unmet = self
            .topics
            .iter()
            .filter(|(_, all)| all[index].is_unmet(need.is_strict));
        let topics = Vec::from_iter(unmet.map(|(topic, _)| topic.clone()));
        (!topics.is_empty()).then(|| Diagnostic {
            summary: format!(
                "records of {} {}",
                name_topics(&topics),
                need.problem.summary
            ),
            ..need.problem.clone()
        })
    }

    /// The warnings that apply now.
    pub(in crate::sink) fn current(&self) -> Vec<CodedMessage> {
        let of_records = (0..self.needs.len()).filter_map(|index| self.warning(index));
        let coded = |code: LogCode| move |text: String| CodedMessage::new(code, text);
        let durability = self.durability.clone();
        let id_header = self.id_header.clone();
        of_records
            .map(|warning| CodedMessage::new(LogCode::SinkRecordsMismatch, warning))
            .chain(durability.map(|warning| CodedMessage::new(LogCode::SinkTableUnlogged, warning)))
            .chain(id_header.map(coded(LogCode::SinkIdHeaderChanged)))
            .collect()
    }
}

/// The warnings for the latest records of the sink's topics.
pub(crate) async fn check_records(sink: &SinkConnector) -> Result<Vec<Outcome>, Failure> {
    let mut mismatches = Mismatches::new(sink);
    let cancel = CancellationToken::new();
    let _stops_reading = cancel.clone().drop_guard();
    let checking = async {
        let owned = sink.clone();
        let sampled = spawn_detached(move || sample(&owned, &cancel)).await;
        let records = sampled.map_err(|_| Failure::internal("sample the topics"))??;
        let mut decoder = Decoder::new(sink);
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut undecodable = 0_usize;
        for record in &records {
            decoder.fetch_schemas(sink, record).await?;
            // `trial` decides whether a record that cannot be decoded would stop the sink.
            if let Ok(event) = decoder.read(record, IdSuffix::default()) {
                // Avro can expand many times over.
                bytes += event.size();
                events.push(event);
            } else {
                undecodable += 1;
            }
            if bytes > 4 * SAMPLED_BYTES {
                break;
            }
        }
        mismatches.observe(&Vec::from_iter(&events));
        let warnings = (0..mismatches.needs.len()).filter_map(|index| mismatches.warning(index));
        let mut outcomes = Vec::from_iter(warnings.map(Outcome::Warning));
        if undecodable > 0 {
            let warning = Diagnostic::new(format!(
                "{undecodable} of the latest records cannot be decoded, which makes an event poison"
            ))
            .detail(
                "Check the converters and apply.version.header, and read a value that is not JSON with \
                 :value instead of :payload.",
            );
            outcomes.push(Outcome::Warning(warning));
        }
        Ok(outcomes)
    };
    let checked = tokio::time::timeout(SAMPLE_TIMEOUT, checking).await;
    checked.unwrap_or_else(|_| {
        Err(Failure::retriable("sample the topics: timed out").coded(LogCode::KafkaUnreachable))
    })
}

/// Reads the last records of some partitions, without waiting for open transactions. Blocks.
fn sample(sink: &SinkConnector, cancel: &CancellationToken) -> Result<Vec<OwnedMessage>, Failure> {
    let offset_client = OffsetClient::new(sink)?;
    let mut logs = Vec::from_iter(offset_client.logs(offset_client.partitions(sink)?)?);
    logs.retain(|(_, log)| log.first < log.end);
    // Covers as many topics as possible.
    logs.sort_by_key(|((_, partition), _)| *partition);
    let mut starts = Offsets::new();
    let mut ends = Offsets::new();
    for (topic_partition, log) in logs.into_iter().take(SAMPLED_PARTITIONS) {
        let start = log.first.max(log.end - SAMPLED_OFFSETS);
        starts.insert(topic_partition.clone(), start);
        ends.insert(topic_partition, log.end);
    }
    let mut settings = settings(sink, "search")?;
    settings.force("isolation.level", "read_uncommitted");
    let share = SAMPLED_BYTES / starts.len().max(1);
    let mut records = Vec::new();
    let mut sizes = BTreeMap::<_, usize>::new();
    let ranges = (&starts, &ends);
    scan_ranges(&settings, ranges, "sample the topics", cancel, |record| {
        let topic_partition = (record.topic().to_owned(), record.partition());
        let size = sizes.entry(topic_partition).or_default();
        *size += record.key_len() + record.payload_len();
        records.push(record.detach());
        if *size < share {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_need_is_unmet_if_it_is_strict_was_never_met_or_is_no_longer_met() {
        let stopped = format!("+{}", "-".repeat(20));
        for (records, is_strict, expected) in [
            ("", true, false),
            ("-", false, true),
            ("--+", false, false),
            ("+-+--", false, false),
            (&stopped[..20], false, false),
            (&stopped, false, true),
            (&format!("{stopped}+"), false, false),
            ("++", true, false),
            ("+-+", true, true),
        ] {
            let mut tally = Tally::default();
            records
                .chars()
                .for_each(|record| tally.add(record == '+', is_strict));
            assert_eq!(tally.is_unmet(is_strict), expected, "{records}");
        }
    }
}
