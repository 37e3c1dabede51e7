//! The Kafka side of a comparison: which records are there, and what may have removed others.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rdkafka::Message as _;
use rdkafka::message::{BorrowedMessage, Headers as _};
use tokio_util::sync::CancellationToken;

use super::WaitTimer;
use super::bounded::RangeMap;
use super::decision::{LastRecord, Partition, Topic};
use super::fingerprints::{Fingerprint, Fingerprints};
use super::rows::topic_and_key;
use crate::common::error::Failure;
use crate::common::event_id::decode_event_id;
use crate::common::log::{LogCode, warn};
use crate::common::record::wall_clock_ms;
use crate::config::{SourceConnector, TransformKind};
use crate::kafka::{
    BrokerSettings, ScanStart, ScannedPartition, TopicReader, TopicSettings, short_topic_id,
    spawn_detached,
};
use crate::offset::Checkpoint;

/// The most Kafka records without a selected outbox row that a comparison collects, which bounds
/// its memory.
const UNMATCHED_MAX: usize = 100_000;

/// How long to wait for a topic that a broker calls unknown, as one does that has just started or has stale
/// metadata.
const UNKNOWN_TOPIC_WAIT: Duration = Duration::from_secs(5);
const UNKNOWN_TOPIC_POLL: Duration = Duration::from_millis(250);

pub(super) struct Topics {
    reader: Arc<TopicReader>,
    pub(super) id_header: String,
    /// A marker shows which rows are unsent, so records are also hashed by [`content_fingerprint`].
    pub(super) compares_content: bool,
    /// A column sets the records' timestamps, so they say nothing about when a record was written.
    has_column_timestamps: bool,
    /// The lowest record timestamp that a column sets among the compared rows, if scans may start there.
    pub(super) earliest_column_ms: Option<i64>,
    /// The time by the Postgres server's clock when the comparison began.
    server_time_ms: i64,
    pub(super) clock_lag_ms: i64,
    scanned: Vec<ScannedPartition>,
    /// The time from which the last scan has read; `None` is the start of the topics.
    pub(super) last_start_ms: Option<i64>,
    /// The topics that a scan has found.
    existing: HashSet<String>,
    /// When the comparison began to wait for topics that a broker reports as unknown.
    waits_since: Option<Instant>,
    unmatched: HashMap<Fingerprint, String>,
    /// The topics in which a scan has found a record without an event id.
    without_id: HashSet<String>,
    /// The topics whose settings count as unknown without a request.
    pub(super) undescribed: HashSet<String>,
    /// Counts the records that are read.
    pub(super) progress: Arc<AtomicU64>,
    pub(super) wait_timer: WaitTimer,
}

/// The last record of a key in one partition.
pub(super) struct LastOfKey {
    pub(super) last: LastRecord,
    /// The record's event id and fingerprint; `None` if the record has no event id.
    pub(super) event: Option<(String, Fingerprint)>,
}

impl Topics {
    pub(super) fn open(
        connector: &SourceConnector,
        id_header: String,
        server_time_ms: i64,
    ) -> Result<Self, Failure> {
        let client_id = format!("walpost-compare-{}", connector.name);
        Ok(Self {
            reader: Arc::new(TopicReader::open(&connector.delivery.producer, &client_id)?),
            id_header,
            compares_content: connector.recovery.unsent_condition.is_some(),
            has_column_timestamps: has_column_timestamps(connector),
            earliest_column_ms: None,
            server_time_ms,
            clock_lag_ms: (server_time_ms - wall_clock_ms()).max(0),
            scanned: Vec::new(),
            last_start_ms: None,
            existing: HashSet::new(),
            waits_since: None,
            unmatched: HashMap::new(),
            without_id: HashSet::new(),
            undescribed: HashSet::new(),
            progress: Arc::default(),
            wait_timer: WaitTimer::default(),
        })
    }

    /// The partitions of `topics`. It reads no record, but fails without the right to.
    pub(super) async fn partitions(
        &self,
        topics: Vec<String>,
    ) -> Result<Vec<ScannedPartition>, Failure> {
        let nothing = ScanStart::Time(i64::MAX);
        self.blocking(move |reader, cancel| reader.scan(&topics, &nothing, cancel, |_| {}))
            .await
    }

    /// Prepares [`Topics::describe`] as a scan does, without reading a record.
    pub(super) async fn find_partitions(&mut self, topics: &[String]) -> Result<(), Failure> {
        let scanned = self.partitions(topics.to_vec()).await?;
        self.note_existing(topics, &scanned)?;
        self.scanned = scanned;
        Ok(())
    }

    /// Reads `topics` from the server's time `from_ms` on, and marks the `expected` fingerprints
    /// that they have as seen. Also collects the ids of unexpected records with timestamps from
    /// `unmatched_from_ms` on.
    pub(super) async fn scan(
        &mut self,
        topics: Vec<String>,
        from_ms: Option<i64>,
        mut expected: Fingerprints,
        unmatched_from_ms: Option<i64>,
    ) -> Result<Fingerprints, Failure> {
        expected.sort();
        let state = (expected, self.take_unmatched());
        let compares_content = self.compares_content;
        let scan = self.read(
            topics,
            from_ms,
            state,
            move |state, record, id, fingerprint| {
                let (expected, unmatched) = state;
                let has_unsent_row = compares_content
                    && content_fingerprint(record, id)
                        .is_some_and(|content| expected.mark_seen(content) == Some(true));
                if expected.mark_seen(fingerprint) == Some(false)
                    && !has_unsent_row
                    && unmatched_from_ms
                        .is_some_and(|ms| record.timestamp().to_millis() >= Some(ms))
                    && unmatched.len() < UNMATCHED_MAX
                {
                    unmatched.insert(fingerprint, id.to_owned());
                }
            },
        );
        (expected, self.unmatched) = scan.await?;
        Ok(expected)
    }

    /// Those of the `expected` records that the topics lack from the server's time `from_ms` on.
    pub(super) async fn find_absent(
        &mut self,
        topics: Vec<String>,
        from_ms: Option<i64>,
        expected: Fingerprints,
    ) -> Result<Fingerprints, Failure> {
        let mut absent = Fingerprints::default();
        let scanned = self.scan(topics, from_ms, expected, None).await?;
        if scanned.move_unseen_to(&mut absent).is_some() {
            return Err(Failure::internal(
                "too many records to look for in one scan",
            ));
        }
        Ok(absent)
    }

    /// Passes `state` and each record that has an event id to `visit`, from the server's time `from_ms` on.
    pub(super) async fn read<T: Send + 'static>(
        &mut self,
        topics: Vec<String>,
        from_ms: Option<i64>,
        mut state: T,
        visit: impl Fn(&mut T, &BorrowedMessage<'_>, &str, Fingerprint) + Send + 'static,
    ) -> Result<T, Failure> {
        let start = match from_ms.min(self.earliest_column_ms) {
            // `from_ms` still counts, for a NULL in the column and for `LogAppendTime`.
            Some(ms) if self.has_column_timestamps => {
                ScanStart::Time(ms.saturating_sub(self.clock_lag_ms))
            }
            _ => self.start_at(from_ms),
        };
        let id_header = self.id_header.clone();
        let progress = Arc::clone(&self.progress);
        let scan = self.blocking(move |reader, cancel| {
            let mut without_id = HashSet::new();
            let scanned = reader.scan(&topics, &start, cancel, |record| {
                progress.fetch_add(1, Relaxed);
                let Some(id) = event_id(record, &id_header) else {
                    if !without_id.contains(record.topic()) {
                        without_id.insert(record.topic().to_owned());
                    }
                    return;
                };
                visit(&mut state, record, &id, record_fingerprint(record, &id));
            })?;
            Ok((state, scanned, without_id, topics))
        });
        let (state, scanned, without_id, topics) = scan.await?;
        self.without_id.extend(without_id);
        self.note_existing(&topics, &scanned)?;
        self.scanned = scanned;
        self.last_start_ms = from_ms;
        Ok(state)
    }

    /// As [`Topics::read`], but only in the partitions that `placements` stand for: each is a topic and a number
    /// modulo its partition count. What this does not find may be in another partition. A topic with one partition
    /// is left out, so that a search of all partitions does not merely repeat this one.
    pub(super) async fn read_partitions<T: Send + 'static>(
        &self,
        placements: Vec<(String, u32)>,
        from_ms: Option<i64>,
        mut state: T,
        visit: impl Fn(&mut T, &BorrowedMessage<'_>, &str, Fingerprint) + Send + 'static,
    ) -> Result<T, Failure> {
        let start = self.start_at(from_ms);
        let id_header = self.id_header.clone();
        let progress = Arc::clone(&self.progress);
        let scan = self.blocking(move |reader, cancel| {
            let mut partitions = Vec::new();
            for (topic, number) in placements {
                let count = reader.readable_partition_count(&topic)?;
                let partition = (topic, (number as usize % count.max(1)) as i32);
                if count > 1 && !partitions.contains(&partition) {
                    partitions.push(partition);
                }
            }
            reader.scan_partitions(&partitions, &start, cancel, |record| {
                progress.fetch_add(1, Relaxed);
                if let Some(id) = event_id(record, &id_header) {
                    visit(&mut state, record, &id, record_fingerprint(record, &id));
                }
            })?;
            Ok(state)
        });
        scan.await
    }

    /// Whether Kafka timestamps are no earlier than the commits of their rows, which holds unless a
    /// column sets the timestamps.
    pub(super) fn dates_records(&self) -> bool {
        !self.has_column_timestamps
    }

    /// All topics that the principal may describe.
    pub(super) async fn list(&self) -> Result<Vec<String>, Failure> {
        self.blocking(|reader, _| reader.topic_names()).await
    }

    /// Takes the event ids, by fingerprint, of the scanned Kafka records that matched no selected
    /// outbox row.
    pub(super) fn take_unmatched(&mut self) -> HashMap<Fingerprint, String> {
        std::mem::take(&mut self.unmatched)
    }

    /// Whether a scan has found a record without an event id in the topic.
    pub(super) fn has_records_without_id(&self, topic: &str) -> bool {
        self.without_id.contains(topic)
    }

    pub(super) fn exists(&self, topic: &str) -> bool {
        self.existing.contains(topic)
    }

    /// Remembers the topics that a scan has found. Fails if one of the `asked` topics is known to
    /// exist and was not found, because all its records would look absent.
    fn note_existing(
        &mut self,
        asked: &[String],
        found: &[ScannedPartition],
    ) -> Result<(), Failure> {
        let found: HashSet<String> = found.iter().map(|one| one.topic.clone()).collect();
        if let Some(topic) = asked
            .iter()
            .find(|one| self.exists(one) && !found.contains(*one))
        {
            return Err(Failure::retriable(format!(
                "read topic {topic:?}: it was deleted during the comparison, or a broker has stale metadata"
            ))
            .coded(LogCode::TopicMissing));
        }
        self.existing.extend(found);
        Ok(())
    }

    /// Whether one of the `unknown` topics turns out to exist.
    pub(super) async fn wait_for_any(&mut self, unknown: Vec<String>) -> Result<bool, Failure> {
        if unknown.is_empty() {
            return Ok(false);
        }
        let since = *self.waits_since.get_or_insert_with(Instant::now);
        while since.elapsed() < UNKNOWN_TOPIC_WAIT {
            tokio::time::sleep(UNKNOWN_TOPIC_POLL).await;
            let unknown = unknown.clone();
            let found = self
                .blocking(move |reader, _| reader.ids_of_readable_topics(&unknown))
                .await?;
            if !found.is_empty() {
                let readable = found.into_iter().filter(|(_, id)| id.is_some());
                self.existing.extend(readable.map(|(name, _)| name));
                // The next scan takes time, in which no other topic is asked for.
                self.waits_since = None;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds to `found` the last record in each partition of every wanted key within the map's range of
    /// hashes.
    pub(super) async fn last_records(
        &mut self,
        topics: Vec<String>,
        from_ms: Option<i64>,
        is_wanted: impl Fn(u64) -> bool + Send + 'static,
        mut found: RangeMap<Vec<LastOfKey>>,
    ) -> Result<RangeMap<Vec<LastOfKey>>, Failure> {
        let start = self.start_at(from_ms);
        let id_header = self.id_header.clone();
        let progress = Arc::clone(&self.progress);
        let clock_lag_ms = self.clock_lag_ms;
        let scan = self.blocking(move |reader, cancel| {
            // By topic and partition: the next offset, and the latest timestamp after a hole.
            let mut positions = HashMap::new();
            let scanned = reader.scan(&topics, &start, cancel, |record| {
                progress.fetch_add(1, Relaxed);
                let topic = record.topic();
                let partition = record.partition();
                let timestamp_ms = record
                    .timestamp()
                    .to_millis()
                    .map(|ms| ms.saturating_add(clock_lag_ms));
                let position = positions.entry((topic_and_key(topic, &[]), partition));
                let (next, after_hole_ms) = position.or_insert((0, None));
                if std::mem::replace(next, record.offset() + 1) != record.offset() {
                    *after_hole_ms = timestamp_ms.or(Some(i64::MAX)).max(*after_hole_ms);
                }
                let key = record.key().map(|key| topic_and_key(topic, key));
                let Some(key) = key.filter(|key| is_wanted(*key)) else {
                    return;
                };
                let Some(of_key) = found.entry(key) else {
                    return;
                };
                let last = LastRecord {
                    partition: partition as usize,
                    offset: record.offset(),
                    timestamp_ms,
                    after_hole_ms: *after_hole_ms,
                    row: None,
                };
                let event = event_id(record, &id_header).map(|id| {
                    let fingerprint = record_fingerprint(record, &id);
                    (id.into_owned(), fingerprint)
                });
                of_key.retain(|earlier| earlier.last.partition != last.partition);
                of_key.reserve_exact(1);
                of_key.push(LastOfKey { last, event });
            })?;
            Ok((found, scanned, topics))
        });
        let (found, scanned, topics) = scan.await?;
        self.note_existing(&topics, &scanned)?;
        Ok(found)
    }

    fn start_at(&self, from_ms: Option<i64>) -> ScanStart {
        match from_ms.filter(|_| !self.has_column_timestamps) {
            Some(ms) => ScanStart::Time(ms.saturating_sub(self.clock_lag_ms)),
            None => ScanStart::Earliest,
        }
    }

    /// Reads the retention settings and partition state of each of `topics`, which must have been
    /// scanned. The earlier end offsets in `checkpoints` reveal a replaced topic.
    pub(super) async fn describe(
        &self,
        topics: &[String],
        checkpoints: &[Checkpoint],
    ) -> Result<Vec<Topic>, Failure> {
        let mut existing: Vec<String> = self.scanned.iter().map(|one| one.topic.clone()).collect();
        existing.dedup();
        let configs = self.reader.inspector.settings_of_topics(&existing).await;
        let configs = configs.map_err(|error| error.failure("describe the event topics"))?;
        let configured =
            |(name, config): (&String, _)| (name.clone(), self.configured(name, config));
        let mut states: HashMap<_, _> = existing.iter().zip(&configs).map(configured).collect();
        // A log that starts at 0 needs no timestamps, if its retention is known.
        let truncated = self.scanned.iter().filter(|one| {
            one.log_start > 0
                || states
                    .get(&one.topic)
                    .is_some_and(|topic| topic.is_unreadable)
        });
        let truncated: HashSet<&str> = truncated.map(|one| one.topic.as_str()).collect();
        let dated = self
            .scanned
            .iter()
            .filter(|one| truncated.contains(one.topic.as_str()));
        let dated: Vec<_> = dated
            .map(|one| (one.topic.clone(), one.partition))
            .collect();
        let lookups = self.blocking(move |reader, _| {
            Ok((
                reader.first_timestamps(&dated)?,
                reader.topic_ids(&existing)?,
            ))
        });
        let (first, ids) = lookups.await?;
        for one in &self.scanned {
            let first_ms = first.get(&(one.topic.clone(), one.partition));
            states
                .entry(one.topic.clone())
                .or_default()
                .partitions
                .push(Partition {
                    log_start: one.log_start,
                    end: one.end,
                    first_ms: first_ms.map(|ms| ms.saturating_add(self.clock_lag_ms)),
                });
        }
        let state = |name: &String| {
            let mut topic = states.remove(name).unwrap_or_default();
            topic.recall(
                name,
                ids.get(name).map_or(0, |id| short_topic_id(*id)),
                checkpoints,
            );
            topic
        };
        Ok(topics.iter().map(state).collect())
    }

    pub(super) async fn settings(
        &self,
        topics: Vec<String>,
    ) -> Result<HashMap<String, TopicSettings>, Failure> {
        let (skipped, asked): (Vec<String>, Vec<String>) = topics
            .into_iter()
            .partition(|topic| self.undescribed.contains(topic));
        let configs = self.reader.inspector.settings_of_topics(&asked).await;
        let configs = configs.map_err(|error| error.failure("describe the event topics"))?;
        let unknown = skipped
            .into_iter()
            .map(|topic| (topic, TopicSettings::default()));
        Ok(asked.into_iter().zip(configs).chain(unknown).collect())
    }

    pub(super) async fn broker_settings(&self) -> Result<BrokerSettings, Failure> {
        let settings = self.reader.inspector.broker_settings().await;
        settings.map_err(|error| error.failure("read the broker's defaults for a missing topic"))
    }

    fn configured(&self, name: &str, config: &TopicSettings) -> Topic {
        let ago = |ms: i64| self.server_time_ms.saturating_sub(ms);
        if config.cleanup_policy.is_none() {
            warn!(
                LogCode::TopicSettingsUnknown,
                topic = name,
                "cannot tell whether the topic is compacted; grant DescribeConfigs on it"
            );
        }
        Topic {
            is_unreadable: config.cleanup_policy.is_none() || config.retention_ms.is_none(),
            expired_ms: config.expiry_ms().filter(|ms| *ms < i64::MAX).map(ago),
            tombstones_expired_ms: config.tombstones_expired_ms(self.server_time_ms),
            may_be_compacted: config.is_compacted() != Some(false),
            max_record_bytes: config.max_message_bytes,
            has_column_timestamps: self.has_column_timestamps && !config.has_log_append_time,
            has_records_without_id: self.without_id.contains(name),
            ..Topic::default()
        }
    }

    /// Runs `work` on its own thread, and cancels it if the caller is cancelled.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&TopicReader, &CancellationToken) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let reader = Arc::clone(&self.reader);
        let cancel = CancellationToken::new();
        let _cancel_on_drop = cancel.clone().drop_guard();
        #[cfg(debug_assertions)]
        crate::common::pause::at("comparison_asks_kafka").await;
        let reading = spawn_detached(move || work(&reader, &cancel));
        let outcome = self.wait_timer.time(reading).await;
        let outcome =
            outcome.map_err(|error| Failure::internal("read the event topics").caused_by(error));
        outcome?.map_err(explain_missing_acl)
    }
}

/// Whether a column sets the timestamps of the connector's records.
pub(super) fn has_column_timestamps(connector: &SourceConnector) -> bool {
    connector.routing.transforms.iter().any(|transform| {
        matches!(&transform.kind, TransformKind::EventRouter(router) if router.timestamp.is_some())
    })
}

/// [`Fingerprint::of`] a record with the event id `id`.
pub(super) fn record_fingerprint(record: &BorrowedMessage<'_>, id: &str) -> Fingerprint {
    Fingerprint::of(record.topic(), id, record.key(), record.payload())
}

/// [`Fingerprint::of_content`] of a record with the event id `id`.
pub(super) fn content_fingerprint(record: &impl rdkafka::Message, id: &str) -> Option<Fingerprint> {
    Fingerprint::of_content(record.topic(), id, record.key(), record.payload())
}

pub(super) fn event_id<'r>(record: &'r BorrowedMessage<'_>, header: &str) -> Option<Cow<'r, str>> {
    let last = record
        .headers()?
        .iter()
        .filter(|one| one.key == header)
        .last()?;
    Some(decode_event_id(last.value.unwrap_or_default()))
}

/// Turns Kafka's denial of access into a configuration error that names the `Read` ACL, which publishing does
/// not need.
pub(super) fn explain_missing_acl(failure: Failure) -> Failure {
    if failure.is_about_rights() {
        Failure::config("comparing rows with Kafka needs the Read ACL").caused_by(failure)
    } else {
        failure
    }
}
