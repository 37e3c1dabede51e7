//! The Kafka side of a comparison: which records are there, and what may have removed others.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rdkafka::Message as _;
use rdkafka::admin::ConfigResource;
use rdkafka::message::{BorrowedMessage, Headers as _};
use tokio_util::sync::CancellationToken;

use super::fingerprints::{Fingerprint, Fingerprints};
use crate::config::{KafkaProperties, SourceConnector, TransformKind};
use crate::error::Failure;
use crate::event_id::decode_event_id;
use crate::kafka::{
    Admin, ScanStart, ScannedPartition, TopicReader, config_number, config_text, failed_with,
    spawn_detached,
};
use crate::record::wall_clock_ms;

/// Bounds the memory for records that belong to no selected row.
const UNMATCHED_MAX: usize = 100_000;

pub(super) struct Topics {
    reader: Arc<TopicReader>,
    properties: KafkaProperties,
    client_id: String,
    id_header: String,
    /// A column sets the records' timestamps, so they say nothing about when a record was written.
    has_column_timestamps: bool,
    /// The server's clock, and how far this host's is behind it.
    server_time_ms: i64,
    clock_lag_ms: i64,
    scanned: Vec<ScannedPartition>,
    /// The time from which the last scan has read; `None` is the start of the topics.
    pub(super) last_start_ms: Option<i64>,
    /// The last scan has found a record at every offset, so nothing in its range was compacted.
    is_contiguous: bool,
    unmatched: HashMap<Fingerprint, String>,
    /// The topics in which a scan has found a record without an event id.
    without_id: HashSet<String>,
    /// Counts the records that are read.
    pub(super) progress: Arc<AtomicU64>,
}

/// What may have removed records from a topic.
#[derive(Debug, Default)]
pub(super) struct TopicState {
    /// By partition: no record with a later timestamp was deleted. Empty if there is no such topic.
    pub(super) complete_after_ms: Vec<i64>,
    /// By partition, if any has lost records: when its first record was written.
    pub(super) first_record_ms: Vec<i64>,
    /// The same according to `retention.ms`, which does not know about `DeleteRecords`.
    pub(super) retained_after_ms: Option<i64>,
    /// `None` if the topic's configuration may not be read.
    pub(super) is_compacted: Option<bool>,
    /// Tombstones before this time may have been removed.
    pub(super) tombstones_after_ms: i64,
    pub(super) max_record_bytes: Option<usize>,
    /// Another producer, such as a polling relay, has written to it.
    pub(super) has_records_without_id: bool,
}

impl Topics {
    pub(super) fn open(
        connector: &SourceConnector,
        id_header: String,
        server_time_ms: i64,
    ) -> Result<Self, Failure> {
        let properties = connector.delivery.producer.clone();
        let client_id = format!("walpost-compare-{}", connector.name);
        let sets_timestamps = |kind: &TransformKind| matches!(kind, TransformKind::EventRouter(router) if router.timestamp.is_some());
        Ok(Self {
            reader: Arc::new(TopicReader::open(&properties, &client_id)?),
            properties,
            client_id,
            id_header,
            has_column_timestamps: (connector.routing.transforms.iter())
                .any(|transform| sets_timestamps(&transform.kind)),
            server_time_ms,
            clock_lag_ms: (server_time_ms - wall_clock_ms()).max(0),
            scanned: Vec::new(),
            last_start_ms: None,
            is_contiguous: true,
            unmatched: HashMap::new(),
            without_id: HashSet::new(),
            progress: Arc::default(),
        })
    }

    pub(super) async fn check_access(&self, topics: Vec<String>) -> Result<(), Failure> {
        let nothing = ScanStart::Time(i64::MAX);
        let scan =
            self.blocking(move |reader, cancel| reader.scan(&topics, &nothing, cancel, |_| {}));
        scan.await.map(drop)
    }

    /// Marks the `expected` records that the topics have from the server's time `from_ms` on. Collects
    /// the others from `unmatched_from_ms` on.
    pub(super) async fn scan(
        &mut self,
        topics: Vec<String>,
        from_ms: Option<i64>,
        mut expected: Fingerprints,
        unmatched_from_ms: Option<i64>,
    ) -> Result<Fingerprints, Failure> {
        expected.sort();
        let state = (expected, self.take_unmatched());
        let scan = self.read(
            topics,
            from_ms,
            state,
            move |state, record, id, fingerprint| {
                let (expected, unmatched) = state;
                if expected.mark_seen(fingerprint) == Some(false)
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

    /// Passes `state` and each record that has an event id to `visit`, from the server's time `from_ms` on.
    pub(super) async fn read<T: Send + 'static>(
        &mut self,
        topics: Vec<String>,
        from_ms: Option<i64>,
        mut state: T,
        visit: impl Fn(&mut T, &BorrowedMessage<'_>, &str, Fingerprint) + Send + 'static,
    ) -> Result<T, Failure> {
        let start = match from_ms.filter(|_| !self.has_column_timestamps) {
            Some(ms) => ScanStart::Time(ms.saturating_sub(self.clock_lag_ms)),
            None => ScanStart::Earliest,
        };
        let (id_header, progress) = (self.id_header.clone(), Arc::clone(&self.progress));
        let scan = self.blocking(move |reader, cancel| {
            let (mut records, mut without_id) = (0, HashSet::new());
            let scanned = reader.scan(&topics, &start, cancel, |record| {
                records += 1;
                progress.fetch_add(1, Relaxed);
                let headers = record
                    .headers()
                    .into_iter()
                    .flat_map(|headers| headers.iter());
                let Some(header) = headers.filter(|header| header.key == id_header).last() else {
                    if !without_id.contains(record.topic()) {
                        without_id.insert(record.topic().to_owned());
                    }
                    return;
                };
                let id = decode_event_id(header.value.unwrap_or_default());
                let fingerprint =
                    Fingerprint::of(record.topic(), &id, record.key(), record.payload());
                visit(&mut state, record, &id, fingerprint);
            })?;
            Ok((state, scanned, records, without_id))
        });
        let (state, scanned, records, without_id) = scan.await?;
        self.without_id.extend(without_id);
        self.is_contiguous = records == scanned.iter().map(|one| one.end - one.from).sum::<i64>();
        (self.scanned, self.last_start_ms) = (scanned, from_ms);
        Ok(state)
    }

    /// Whether a record's timestamp is its commit time or later.
    pub(super) fn dates_records(&self) -> bool {
        !self.has_column_timestamps
    }

    /// All topics that the principal may describe.
    pub(super) async fn list(&self) -> Result<Vec<String>, Failure> {
        self.blocking(|reader, _| reader.topic_names()).await
    }

    /// The event ids of the records that scans have collected.
    pub(super) fn take_unmatched(&mut self) -> HashMap<Fingerprint, String> {
        std::mem::take(&mut self.unmatched)
    }

    /// The state of `topics` after the last scan, in their order.
    pub(super) async fn describe(&self, topics: &[String]) -> Result<Vec<TopicState>, Failure> {
        let truncated = self.scanned.iter().filter(|one| one.log_start > 0);
        let truncated: HashSet<&str> = truncated.map(|one| one.topic.as_str()).collect();
        let truncated = self
            .scanned
            .iter()
            .filter(|one| truncated.contains(one.topic.as_str()));
        let truncated: Vec<_> = truncated
            .map(|one| (one.topic.clone(), one.partition))
            .collect();
        let first = self.blocking(move |reader, _| reader.first_timestamps(&truncated));
        let first = first.await?;
        let mut states: HashMap<String, TopicState> = HashMap::new();
        for one in &self.scanned {
            let first = first.get(&(one.topic.clone(), one.partition));
            let first = first.filter(|_| !self.has_column_timestamps);
            let first_ms = first.map_or(i64::MAX, |ms| ms.saturating_add(self.clock_lag_ms));
            let state = states.entry(one.topic.clone()).or_default();
            state.has_records_without_id = self.without_id.contains(&one.topic);
            state.first_record_ms.push(first_ms);
            (state.complete_after_ms).push(if one.log_start == 0 {
                i64::MIN
            } else {
                first_ms
            });
        }
        let existing: Vec<String> = states.keys().cloned().collect();
        if !existing.is_empty() {
            let admin = Admin::start(&self.properties, &self.client_id)?;
            let configs = admin.settings_of_topics(&existing).await;
            let configs = configs.map_err(|code| failed_with("describe the event topics", code))?;
            for (topic, config) in existing.into_iter().zip(&configs) {
                self.apply_config(&topic, config, states.entry(topic.clone()).or_default());
            }
        }
        let absent = || TopicState {
            is_compacted: Some(false),
            ..TopicState::default()
        };
        let states = topics
            .iter()
            .map(|topic| states.remove(topic).unwrap_or_else(absent));
        Ok(states.collect())
    }

    fn apply_config(&self, topic: &str, config: &ConfigResource, state: &mut TopicState) {
        let number = |name| config_number::<i64>(config, name);
        let ago = |ms: i64| self.server_time_ms.saturating_sub(ms);
        state.is_compacted =
            config_text(config, "cleanup.policy").map(|policy| policy.contains("compact"));
        if state.is_compacted.is_none() && self.is_contiguous {
            state.is_compacted = Some(false);
        } else if state.is_compacted.is_none() {
            tracing::warn!(
                topic,
                "cannot tell whether the topic is compacted; grant DescribeConfigs on it"
            );
        }
        state.tombstones_after_ms = number("delete.retention.ms").map_or(i64::MAX, ago);
        state.max_record_bytes = config_number(config, "max.message.bytes");
        state.retained_after_ms = number("retention.ms")
            .filter(|_| number("retention.bytes") == Some(-1) && !self.has_column_timestamps)
            .map(|ms| if ms < 0 { i64::MIN } else { ago(ms) });
    }

    /// Runs `work` on its own thread, and cancels it if the caller is cancelled.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&TopicReader, &CancellationToken) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (reader, cancel) = (Arc::clone(&self.reader), CancellationToken::new());
        let _cancel_on_drop = cancel.clone().drop_guard();
        let outcome = spawn_detached(move || work(&reader, &cancel)).await;
        let outcome =
            outcome.map_err(|error| Failure::internal("read the event topics").caused_by(error));
        outcome?.map_err(explain_missing_acl)
    }
}

/// Producing waits for an ACL, but a source has never needed this one.
pub(super) fn explain_missing_acl(failure: Failure) -> Failure {
    match failure.is_about_rights() {
        true => Failure::config("comparing rows with Kafka needs the Read ACL").caused_by(failure),
        false => failure,
    }
}
