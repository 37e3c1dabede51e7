//! Counts a connector's pending dead-letter records, and notices when Kafka loses them.
//!
//! The count comes from the two topics alone, so it covers every task, process and command. They are read
//! once, and then from the last offsets. Only a deletion or a truncation makes the monitor read them again in full.
//! A listing of a source's queue makes the monitor read on at once, and then reads only the records that it shows.
//!
//! A source's monitor begins at the last checkpoint, and writes the next one. The commands alone would not
//! do, because the running connector adds an audit record for each aggregate that they release.
//!
//! Records that were lost while no process ran cannot be counted. The only sign of such a loss is an audit
//! topic without its dead-letter topic, which causes a warning.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::Message as _;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::info;

use super::replay_counter::ReplayCounter;
use super::source::write_checkpoint;
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::common::text::counted;
use crate::config::{Connector, Definition, Worker};
use crate::deadletter::{Action, LetterCheckpoint, LetterPlaces, Log, loss_warning};
use crate::kafka::{Anchors, TopicChange};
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
            topic: errors.dead_letters.as_ref()?.topic.clone(),
            worker: Arc::clone(worker),
            connector: connector.clone(),
            credentials: CredentialSource::new(definition.clone(), credentials),
            telemetry: telemetry.clone(),
            losses: losses.clone(),
            cancel: cancel.clone(),
            progress: LetterCheckpoint::default(),
            missing: LetterPlaces::new(),
            replays: HashMap::new(),
            lost_replays: LostReplays::default(),
            replay_counter: ReplayCounter::new(telemetry),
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
    topic: String,
    worker: Arc<Worker>,
    connector: Connector,
    credentials: Arc<CredentialSource>,
    telemetry: Telemetry,
    /// Only a source stores its lost records.
    losses: PossibleLosses,
    /// Ends a scan, which blocks the thread.
    cancel: CancellationToken,
    replay_counter: ReplayCounter,
    progress: LetterCheckpoint,
    /// Records that were pending before the topics lost records, and have not been read again since.
    missing: LetterPlaces,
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
            let records_read = self.progress.tally.records_read;
            let audit_records = self.progress.tally.audit_records;
            let count = self.count(&log).await;
            self.telemetry.dead_letters_pending(count.as_ref().copied());
            if let (Err(failure), false) = (&count, has_failed || self.cancel.is_cancelled()) {
                info!("cannot count the pending dead-letter records: {failure}");
            }
            has_failed = count.is_err();
            let tally = &self.progress.tally;
            let is_busy = records_read > 0 && records_read != tally.records_read;
            if let (Some(query), false) = (query.take(), has_failed) {
                // The request may have timed out.
                let _ = query.send(tally.ledger.sample(super::MAX_LISTED_RECORDS));
            }
            // One checkpoint after a burst of audit records is enough.
            if !has_failed && audit_records == tally.audit_records {
                self.checkpoint_if_due(&log).await;
            }
            pause = match count {
                _ if self.is_full() => {
                    self.missing.clear();
                    self.start_over();
                    FULL_INTERVAL
                }
                Err(failure) if failure.is_about_rights() => DENIED_INTERVAL,
                Err(failure) if failure.class() != Class::Retriable => BUSY_INTERVAL,
                Ok(_) if is_busy => (pause * 2).min(BUSY_INTERVAL),
                _ => INTERVAL / 2,
            };
            query = tokio::select! {
                () = sleep(pause.max(INTERVAL)) => None,
                Some(query) = queries.recv() => Some(query),
            };
        }
    }

    async fn checkpoint_if_due(&mut self, log: &Log) {
        if let (Connector::Source(source), true) = (&self.connector, self.progress.is_due()) {
            let progress = self.progress.clone();
            self.progress.tally.audit_records = 0;
            if let Err(failure) = write_checkpoint(&self.worker, source, log, progress).await {
                info!("cannot write a checkpoint of the dead letters: {failure}");
            }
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
        loop {
            let mut change = self.read_on(log)?;
            if change == TopicChange::Deleted {
                sleep(CONFIRM_MISSING_AFTER).await;
                change = self.read_on(log)?;
            }
            if change == TopicChange::Grown {
                break;
            }
            self.missing.append(&mut self.progress.tally.ledger.pending);
            self.start_over();
        }
        let lost = std::mem::take(&mut self.missing).len();
        if lost > 0 {
            self.report_loss(lost as u64);
        }
        let tally = &self.progress.tally;
        let mut count = tally.ledger.pending.len();
        if let Connector::Sink(sink) = &self.connector {
            count += self
                .lost_replays
                .count(sink, log, tally, &self.replays)
                .await?;
        } else {
            self.telemetry.dead_letter_outcomes(DeadLetterOutcomes {
                replayed: tally.replayed,
                unpublished: tally.discarded + count as u64,
            });
        }
        Ok(count)
    }

    /// Reads the new records of both topics. Blocks.
    fn read_on(&mut self, log: &Log) -> Result<TopicChange, Failure> {
        let topics = log.topic_names();
        // This also fails without the ACL to read an empty topic.
        let ids = log.reader()?.topic_ids(&topics)?;
        let is_sink = matches!(self.connector, Connector::Sink(_));
        let progress = &mut self.progress;
        // A checkpoint would skip missing records that have been settled since.
        if !is_sink
            && progress.letters.partitions.is_empty()
            && self.missing.is_empty()
            && ids.len() == topics.len()
            && let Some(checkpoint) = log.last_checkpoint()?
        {
            *progress = checkpoint;
        }
        let cancel = self.cancel.child_token();
        let anchors = Anchors::OfGrownLogs;
        let change = progress.read_on(log, &topics, anchors, &cancel, &mut |tally, record| {
            if record.topic() == self.topic {
                let decoded = if is_sink {
                    sink::decode_letter(record, self.connector.name()).map(|(id, _)| (id, ()))
                } else {
                    log.decode(record).map(|(id, _)| (id, ()))
                };
                if let Some(found) = tally.read_letter(record, decoded) {
                    self.missing.remove(&found.place());
                }
            } else if let Some(audit) = tally.read_audit(log, record) {
                let topic_id = ids.get(record.topic()).copied();
                self.replay_counter
                    .count(&audit, topic_id, record.partition(), record.offset());
                if is_sink
                    && audit.action == Action::Replayed
                    && audit.letter.is_some()
                    && let Some(event) = audit.event_id
                {
                    self.replays.entry(event).or_insert(audit.time_ms);
                }
            }
            if tally.ledger.size() + self.replays.len() > MAX_ENTRIES {
                cancel.cancel();
            }
        });
        if self.is_full() {
            return Err(Failure::config(format!(
                "dead-letter topic {:?} has more than {MAX_ENTRIES} records",
                self.topic
            ))
            .detail(
                "Replay or discard them, and then delete old records from it and its audit topic. \
                 Deleting a pending record loses its event.",
            )
            .see("docs/dead-letter-queue.md"));
        }
        change
    }

    fn start_over(&mut self) {
        self.progress = LetterCheckpoint::default();
        self.replays = HashMap::new();
        self.lost_replays = LostReplays::default();
    }

    fn is_full(&self) -> bool {
        self.progress.tally.ledger.size() + self.replays.len() > MAX_ENTRIES
    }

    fn report_loss(&self, lost: u64) {
        let records = counted(
            lost,
            "pending dead-letter record is",
            "pending dead-letter records are",
        );
        let warning = loss_warning(format!(
            "{records} lost: the topic was deleted, or retention or a truncation removed records"
        ));
        warn!(
            LogCode::DeadLettersLost,
            topic = self.topic,
            message = warning.as_field()
        );
        match self.connector {
            Connector::Sink(_) => self.telemetry.sink_lost_dead_letters(lost),
            _ => self.losses.add_lost_dead_letters(lost),
        }
    }
}
