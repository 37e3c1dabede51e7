//! What `walpost check` finds in the latest records of a sink's topics, whether or not the sink has applied them.
//!
//! These findings only warn, since they show what the producer sends now. `trial` decides whether a record would
//! stop the sink.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use rdkafka::Message as _;
use rdkafka::message::OwnedMessage;
use tokio_util::sync::CancellationToken;

use super::mismatch::{Mismatches, repeated_versions};
use crate::common::check_result::Outcome;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::SinkConnector;
use crate::kafka::{Offsets, scan_ranges, spawn_detached};
use crate::sink::consume::event::{Decoder, Event};
use crate::sink::consume::group::settings;
use crate::sink::consume::needs;
use crate::sink::consume::offset_client::OffsetClient;
use crate::sink::position::history::IdSuffix;

const SAMPLE_TIMEOUT: Duration = Duration::from_secs(10);
const SAMPLED_PARTITIONS: usize = 100;
const SAMPLED_OFFSETS: i64 = 20;
/// A partition's sample ends with the record that exceeds its share of this.
const SAMPLED_BYTES: usize = 8 << 20;

/// The warnings for the latest records of the sink's topics.
pub(crate) async fn check_records(sink: &SinkConnector) -> Result<Vec<Outcome>, Failure> {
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
        let mut found = warnings(sink, &events);
        if undecodable > 0 {
            let warning = Diagnostic::new(format!(
                "{undecodable} of the latest records cannot be decoded, which makes an event poison"
            ))
            .detail(
                "Check the converters and apply.version.header, and read a value that is not JSON with \
                 :value instead of :payload.",
            );
            found.push(warning);
        }
        Ok(found.into_iter().map(Outcome::Warning).collect())
    };
    let checked = tokio::time::timeout(SAMPLE_TIMEOUT, checking).await;
    checked.unwrap_or_else(|_| {
        Err(Failure::retriable("sample the topics: timed out").coded(LogCode::KafkaUnreachable))
    })
}

fn warnings(sink: &SinkConnector, events: &[Event<'_>]) -> Vec<Diagnostic> {
    let mut unfit = BTreeSet::new();
    for event in events {
        if let Err(failure) = needs::require(sink, event) {
            let place = format!("a recent record of topic {:?} does not fit", event.topic);
            unfit.insert(failure.diagnostic().within(&place));
        }
    }
    let mut warnings: Vec<Diagnostic> = unfit.into_iter().collect();
    let all: Vec<&Event<'_>> = events.iter().collect();
    warnings.extend(Mismatches::new(sink).observe(&all).unwrap_or_default());
    warnings.extend(repeated_versions(sink, events));
    warnings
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
