//! Counts a connector's pending dead-letter records, and notices when Kafka loses them.
//!
//! The count comes from the two topics alone, so it covers every task, process and command. They are read
//! once, and then from the last offsets. Only a deletion makes the monitor read them again in full. A listing
//! of a source's queue makes the monitor read on at once, and then reads only the records that it shows.
//!
//! A source's monitor begins at the last checkpoint, and writes the next one. The commands alone would not
//! do, because the running connector adds an audit record for each aggregate that they release.
//!
//! Records that were lost while no process ran cannot be counted. The only sign of such a loss is an audit
//! topic without its dead-letter topic, which causes a warning.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use rdkafka::Message as _;
use rdkafka::message::BorrowedMessage;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::info;

use super::replay_counter::ReplayCounter;
use super::source::write_checkpoint;
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::config::{Connector, DeadLetters, Definition, Worker};
use crate::deadletter::{Action, Audit, LetterCheckpoint, LetterTally, Log, loss_warning};
use crate::kafka::{Offsets, ScanStart, ScannedPartition};
use crate::observability::{DeadLetterOutcomes, Telemetry};
use crate::offset::PossibleLosses;
use crate::outbound::credentials::{CredentialSource, Credentials};
use crate::publish::requests::LetterQuery;
use crate::sink::{self, LostReplays};

/// Short enough to keep the shared Kafka client, so that idle topics cost no new connection.
const INTERVAL: Duration = Duration::from_secs(2);
/// Reading new records takes a new client, so the interval doubles up to this while they keep arriving.
const BUSY_INTERVAL: Duration = Duration::from_secs(8);
/// Brokers log each denied request.
const DENIED_INTERVAL: Duration = Duration::from_secs(30);
const FULL_INTERVAL: Duration = Duration::from_secs(600);
/// A broker may call an existing topic unknown for a moment.
const CONFIRM_MISSING_AFTER: Duration = Duration::from_secs(5);
/// Each takes about 60 bytes.
const MAX_ENTRIES: usize = 1_000_000;

/// Counts on its own thread until it is dropped.
pub(crate) struct Monitor {
    _stop_on_drop: [DropGuard; 2],
}

impl Monitor {
    /// `None` if the connector has no dead-letter topic, or if the thread cannot start.
    pub(crate) fn start(
        worker: &Arc<Worker>,
        connector: &Connector,
        definition: &Definition,
        telemetry: &Telemetry,
        losses: &PossibleLosses,
        queries: mpsc::Receiver<LetterQuery>,
    ) -> Option<Self> {
        let (errors, credentials) = match connector {
            Connector::Source(source) => (&source.errors, Credentials::of_source(worker, source)),
            Connector::Sink(sink) => (&sink.errors, Credentials::of_sink(sink)),
            Connector::Reconciliation(_) => return None,
        };
        telemetry.replay_may_reorder(
            matches!(connector, Connector::Sink(sink) if sink::replay_may_reorder(sink)),
        );
        let cancel = CancellationToken::new();
        let counter = Counter {
            topics: errors.dead_letters.clone()?,
            worker: Arc::clone(worker),
            connector: connector.clone(),
            credentials: CredentialSource::new(definition.clone(), credentials),
            telemetry: telemetry.clone(),
            losses: losses.clone(),
            cancel: cancel.clone(),
            seen: Seen::default(),
            replay_counter: ReplayCounter::new(telemetry),
            no_checkpoint_until: Instant::now(),
        };
        let thread = crate::common::background::spawn("dlq-monitor", async move || {
            counter.run(queries).await
        });
        let thread = thread.map_err(|failure| telemetry.dead_letters_pending(Err(&failure)));
        Some(Self {
            _stop_on_drop: [thread.ok()?, cancel.drop_guard()],
        })
    }
}

struct Counter {
    topics: DeadLetters,
    worker: Arc<Worker>,
    connector: Connector,
    credentials: Arc<CredentialSource>,
    telemetry: Telemetry,
    /// Only a source stores its lost records.
    losses: PossibleLosses,
    /// Ends a scan, which blocks the thread.
    cancel: CancellationToken,
    seen: Seen,
    replay_counter: ReplayCounter,
    /// An attempt that fails may have read both topics in full.
    no_checkpoint_until: Instant,
}

/// What has been read of both topics.
#[derive(Default)]
struct Seen {
    topic_ids: BTreeMap<String, u128>,
    log_starts: Offsets,
    next: Offsets,
    tally: LetterTally,
    /// Records of the audit topic since the last checkpoint that this monitor has read or attempted.
    audit_records: usize,
    /// When each of a sink's events was first replayed.
    replays: HashMap<String, i64>,
    lost_replays: LostReplays,
}

impl Counter {
    async fn run(mut self, mut queries: mpsc::Receiver<LetterQuery>) {
        let mut query: Option<LetterQuery> = None;
        let mut pause = INTERVAL;
        let mut has_failed = false;
        if let (Connector::Sink(_), Some(log)) = (self.connector.clone(), self.log()) {
            // A source does this when it creates the topic. A sink creates it only for a poison event.
            // The count reports a failure.
            if log.warn_if_deleted().await.is_ok() {
                log.warn_of_retention(true).await;
            }
        }
        while let Some(log) = self.log() {
            let before = self.seen.next.clone();
            let audit_records = self.seen.audit_records;
            let count = self.count(&log).await;
            self.telemetry.dead_letters_pending(count.as_ref().copied());
            if let (Err(failure), false) = (&count, has_failed || self.cancel.is_cancelled()) {
                info!("cannot count the pending dead-letter records: {failure}");
            }
            has_failed = count.is_err();
            if let (Some(query), false) = (query.take(), has_failed) {
                // The request may have timed out.
                let _ = query.send(self.seen.tally.ledger.sample(super::MAX_LISTED_RECORDS));
            }
            // One checkpoint after a burst of audit records is enough.
            if !has_failed && audit_records == self.seen.audit_records {
                self.checkpoint_if_due(&log).await;
            }
            pause = match count {
                _ if self.seen.is_full() => {
                    self.seen = Seen::default();
                    FULL_INTERVAL
                }
                Err(failure) if failure.is_about_rights() => DENIED_INTERVAL,
                Err(failure) if failure.class() != Class::Retriable => BUSY_INTERVAL,
                Ok(_) if !before.is_empty() && before != self.seen.next => {
                    (pause * 2).min(BUSY_INTERVAL)
                }
                _ => INTERVAL / 2,
            };
            query = tokio::select! {
                () = sleep(pause.max(INTERVAL)) => None,
                Some(query) = queries.recv() => Some(query),
            };
        }
    }

    /// Reads the topics again from the last checkpoint, because the count misses a truncation if the
    /// partition has grown back between two scans.
    async fn checkpoint_if_due(&mut self, log: &Log) {
        let Connector::Source(source) = &self.connector else {
            return;
        };
        if !LetterCheckpoint::is_due(self.seen.audit_records, &self.seen.tally.ledger)
            || Instant::now() < self.no_checkpoint_until
        {
            return;
        }
        self.seen.audit_records = 0;
        let written = match log.read_pending(drop).await {
            Ok(news) => write_checkpoint(&self.worker, source, log, news).await,
            Err(failure) => Err(failure),
        };
        if let Err(failure) = written {
            info!("cannot write a checkpoint of the dead letters: {failure}");
            self.no_checkpoint_until = Instant::now() + FULL_INTERVAL;
        }
    }

    /// The topics, with the current credentials.
    fn log(&mut self) -> Option<Log> {
        let credentials = self.credentials.now();
        match &mut self.connector {
            Connector::Source(source) => credentials.apply_to_source(&mut self.worker, source),
            Connector::Sink(sink) => credentials.apply_to_sink(sink),
            Connector::Reconciliation(_) => {}
        }
        super::log_of(&self.connector).map(|(log, _)| log)
    }

    async fn count(&mut self, log: &Log) -> Result<usize, Failure> {
        while !self.catch_up(log).await? {
            self.seen = Seen::default();
        }
        let seen = &mut self.seen;
        let mut count = seen.tally.ledger.pending().len();
        if let Connector::Sink(sink) = &self.connector {
            let read = (&seen.tally.ledger, &seen.next, &seen.replays);
            count += seen.lost_replays.count(sink, log, read).await?;
        } else {
            self.telemetry.dead_letter_outcomes(DeadLetterOutcomes {
                replayed: seen.tally.replayed,
                unpublished: seen.tally.discarded + count as u64,
            });
        }
        Ok(count)
    }

    /// Reads the new records. Returns `false` if earlier ones are gone, and reports those that were pending.
    async fn catch_up(&mut self, log: &Log) -> Result<bool, Failure> {
        let reader = log.reader()?;
        let seen = &mut self.seen;
        let topic = &self.topics.topic;
        let both = [topic.clone(), self.topics.audit_topic()];
        let mut ids = reader.topic_ids(&both)?;
        if matches!(self.connector, Connector::Source(_))
            && seen.topic_ids.is_empty()
            && ids.len() == both.len()
            && let Some(checkpoint) = log.last_checkpoint()?
        {
            *seen = Seen::at(checkpoint, &self.topics);
        }
        if seen.topic_ids.keys().any(|name| !ids.contains_key(name)) {
            sleep(CONFIRM_MISSING_AFTER).await;
            ids = reader.topic_ids(&both)?;
        }
        ids.retain(|name, id| seen.topic_ids.entry(name.clone()).or_insert(*id) == id);
        let intact: Vec<String> = ids.into_keys().collect();
        let start = ScanStart::Offsets(seen.next.clone());
        let cancel = self.cancel.child_token();
        let scanned = reader.scan(&intact, &start, &cancel, |record| {
            if record.topic() == topic {
                seen.read_letter(record, log, &self.connector);
            } else if let Some(audit) = seen.read_audit(record, log, &self.connector) {
                let topic_id = seen.topic_ids.get(record.topic()).copied();
                self.replay_counter
                    .count(&audit, topic_id, record.partition(), record.offset());
            }
            if seen.is_full() {
                cancel.cancel();
            }
        });
        if seen.is_full() {
            return Err(Failure::config(format!(
                "dead-letter topic {topic:?} has more than {MAX_ENTRIES} records"
            ))
            .detail(
                "Replay or discard them, and then delete old records from it and its audit topic. \
                 Deleting a pending record loses its event.",
            )
            .see("docs/dead-letter-reference.md"));
        }
        let scanned = scanned?;
        let is_scanned = |name: &String| scanned.iter().any(|one| one.topic == *name);
        if let Some(name) = intact.iter().find(|name| !is_scanned(name)) {
            return Err(
                Failure::retriable(format!("topic {name:?} has disappeared"))
                    .coded(LogCode::TopicMissing),
            );
        }
        let lost = seen.lost(topic, &scanned);
        if lost > 0 {
            let records = if lost == 1 {
                "record is"
            } else {
                "records are"
            };
            let warning = loss_warning(format!(
                "{lost} pending dead-letter {records} lost: the topic was deleted, or retention or a \
                 truncation removed records"
            ));
            warn!(
                LogCode::DeadLettersLost,
                topic,
                message = warning.as_field()
            );
            match self.connector {
                Connector::Sink(_) => self.telemetry.sink_lost_dead_letters(lost as u64),
                _ => self.losses.add_lost_dead_letters(lost as u64),
            }
        }
        Ok(seen.advance(scanned) && lost == 0 && intact.len() == seen.topic_ids.len())
    }
}

impl Seen {
    fn at(checkpoint: LetterCheckpoint, topics: &DeadLetters) -> Self {
        let mut seen = Self {
            tally: checkpoint.tally,
            ..Self::default()
        };
        for (topic, progress) in [
            (topics.topic.clone(), checkpoint.letters),
            (topics.audit_topic(), checkpoint.audit),
        ] {
            for (number, last) in progress.partitions {
                let partition = (topic.clone(), number);
                seen.log_starts.insert(partition.clone(), last.log_start);
                seen.next.insert(partition, last.offset + 1);
            }
            seen.topic_ids.insert(topic, progress.topic_id);
        }
        seen
    }

    /// A scan that fails continues after `record`.
    fn pass(&mut self, record: &BorrowedMessage<'_>) {
        let partition = (record.topic().to_owned(), record.partition());
        self.next.insert(partition, record.offset() + 1);
    }

    fn read_letter(&mut self, record: &BorrowedMessage<'_>, log: &Log, of: &Connector) {
        self.pass(record);
        let id = if matches!(of, Connector::Sink(_)) {
            sink::decode_letter(record, of.name()).map(|(id, _)| id)
        } else {
            log.decode(record).map(|(id, _)| id)
        };
        if let Ok(id) = id {
            self.tally
                .ledger
                .add(id, record.partition(), record.offset());
        }
    }

    /// Returns the audit record if it is one of the connector's.
    fn read_audit(
        &mut self,
        record: &BorrowedMessage<'_>,
        log: &Log,
        of: &Connector,
    ) -> Option<Audit> {
        self.pass(record);
        self.audit_records += 1;
        let audit = log.audit(record.payload())?;
        self.tally.add_audit(&audit);
        if matches!(of, Connector::Sink(_))
            && audit.action == Action::Replayed
            && audit.letter.is_some()
            && let Some(event) = &audit.event_id
        {
            self.replays.entry(event.clone()).or_insert(audit.time_ms);
        }
        Some(audit)
    }

    fn is_full(&self) -> bool {
        self.tally.ledger.size() + self.replays.len() > MAX_ENTRIES
    }

    /// The number of pending records that the dead-letter topic no longer has.
    fn lost(&self, topic: &str, scanned: &[ScannedPartition]) -> usize {
        let partitions = scanned.iter().filter(|one| one.topic == topic);
        let retained: HashMap<_, _> = partitions
            .map(|one| (one.partition, one.log_start..one.end))
            .collect();
        let is_lost = |(partition, offset): &(i32, i64)| {
            retained
                .get(partition)
                .is_none_or(|offsets| !offsets.contains(offset))
        };
        self.tally.ledger.pending().filter(is_lost).count()
    }

    /// Moves to the end of a scan. Returns whether every partition has only grown.
    fn advance(&mut self, scanned: Vec<ScannedPartition>) -> bool {
        let mut has_only_grown = true;
        for one in scanned {
            let partition = (one.topic, one.partition);
            let start = self.log_starts.insert(partition.clone(), one.log_start);
            let next = self.next.insert(partition, one.end);
            has_only_grown &= start.is_none_or(|start| start == one.log_start);
            has_only_grown &= next.is_none_or(|next| next <= one.end);
        }
        has_only_grown
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deadletter::LetterId;

    fn scanned(topic: &str, log_start: i64, end: i64) -> Vec<ScannedPartition> {
        vec![ScannedPartition {
            topic: topic.to_owned(),
            partition: 0,
            log_start,
            from: 0,
            end,
        }]
    }

    #[test]
    fn a_pending_record_is_lost_outside_the_retained_offsets() {
        for (topic, log_start, end, lost, has_only_grown) in [
            ("dlq", 0, 9, 0, true),
            ("dlq", 3, 5, 0, false),
            ("dlq", 4, 5, 1, false),
            ("dlq", 0, 3, 2, false),
            ("dlq.audit", 0, 5, 2, true),
        ] {
            let mut seen = Seen::default();
            seen.tally.ledger.add(LetterId::of(&["a"]), 0, 3);
            seen.tally.ledger.add(LetterId::of(&["b"]), 0, 4);
            assert!(seen.advance(scanned("dlq", 0, 5)));
            let now = scanned(topic, log_start, end);
            assert_eq!(seen.lost("dlq", &now), lost, "{now:?}");
            assert_eq!(seen.advance(now), has_only_grown, "{log_start}..{end}");
        }
    }
}
