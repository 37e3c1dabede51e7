//! Pairs the slot's events with Kafka's records by event id, in bounded memory.
//!
//! Either side may come first. An event waits for its record. A record without an event waits until
//! the slot has passed a WAL position that was read after the record: if its event has not come by
//! then, the record is a duplicate, an event that walpost would not publish, or from outside the window.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::{Duration, Instant};

use super::Prediction;
use super::causes::{self, Cause, RUN_ID};
use super::fingerprint::{Fingerprint, Fingerprinter, Placement, Time};
use super::omitted::OmittedRow;
use super::report::{Report, sample};
use super::topics::Topics;
use crate::common::lsn::Lsn;
use crate::common::record::Record;
use crate::config::{SourceConnector, TransformKind};
use crate::kafka::KeyPartitioner;
use crate::records::Poison;

pub(super) const EVENT_BYTES: usize = 32 << 20;
pub(super) const RECORD_BYTES: usize = 6 << 20;

/// `--show-values` keeps records up to this size, while less than [`RECORD_BYTES`] of events wait.
pub(super) const CONTENT_MAX: usize = 1 << 20;

/// Digests in one generation of [`Recent`]: just under the size at which the table would double.
const GENERATION: usize = 229_000;

/// A set that forgets its older half when it is full.
#[derive(Default)]
pub(super) struct Recent([HashSet<u64>; 2]);

impl Recent {
    /// Returns how many digests were forgotten.
    pub(super) fn insert(&mut self, digest: u64) -> usize {
        let mut forgotten = 0;
        if self.0[0].len() >= GENERATION {
            self.0.swap(0, 1);
            forgotten = self.0[0].len();
            self.0[0].clear();
        }
        self.0[0].insert(digest);
        forgotten
    }

    pub(super) fn contains(&self, digest: u64) -> bool {
        self.0.iter().any(|set| set.contains(&digest))
    }
}

/// Identity, then nanoseconds since the start, made unique: ids repeat across tables and resends.
type EventKey = (u64, u64);

/// A live record whose event has not been read.
struct WaitingRecord {
    live: Fingerprint,
    /// The WAL position that it waits for, once that is known.
    until: Option<Lsn>,
    /// It is from a topic that no event names, and matters only if walpost would not publish it.
    is_searched: bool,
}

/// Unpublished events that the live connector may not have reached yet.
#[derive(Default)]
struct Unconfirmed {
    events: u64,
    /// How many ids they may have.
    ids: usize,
    /// When the newest was read, as in [`EventKey`].
    read_ns: u64,
}

pub(super) struct Pairing {
    pub(super) report: Report,
    /// When an event was last paired, or none was waiting.
    pub(super) progressed: Instant,
    /// Prefix of the Event Router's properties.
    router: String,
    topic_prefix: String,
    tolerates_poison: bool,
    show_values: bool,
    started: Instant,
    newest_ns: u64,
    fingerprinter: Fingerprinter,
    events: BTreeMap<EventKey, Fingerprint>,
    event_bytes: usize,
    records: Vec<WaitingRecord>,
    record_bytes: usize,
    /// By identity and topic.
    paired: Recent,
    unpublished: Recent,
    /// The values of the rows of omitted tables.
    omitted_values: Recent,
    /// Topics in which a record without an event has such a value as its id.
    uncertain_topics: BTreeSet<String>,
    /// Live records of unpublished events, by identity and topic.
    reported: Recent,
    unconfirmed: Option<Unconfirmed>,
    /// The number of unpublished events whose live records are looked for by id.
    sought: u64,
    /// The live connector writes records without an id, so that search proves nothing.
    live_lacks_ids: bool,
}

impl Pairing {
    pub(super) fn new(connector: &SourceConnector, show_values: bool) -> Self {
        let mut transforms = connector.routing.transforms.iter();
        let router = transforms.find(|one| matches!(one.kind, TransformKind::EventRouter(_)));
        Self {
            report: Report::default(),
            progressed: Instant::now(),
            router: format!(
                "transforms.{}.",
                router.map_or("outbox", |router| router.property_alias())
            ),
            topic_prefix: connector.topic_prefix.clone(),
            tolerates_poison: connector.errors.tolerate,
            show_values,
            started: Instant::now(),
            newest_ns: 0,
            fingerprinter: Fingerprinter::new(KeyPartitioner::of(&connector.delivery.producer)),
            events: BTreeMap::new(),
            event_bytes: 0,
            records: Vec::new(),
            record_bytes: 0,
            paired: Recent::default(),
            unpublished: Recent::default(),
            omitted_values: Recent::default(),
            uncertain_topics: BTreeSet::new(),
            reported: Recent::default(),
            unconfirmed: None,
            sought: 0,
            live_lacks_ids: false,
        }
    }

    pub(super) fn waiting_events(&self) -> usize {
        self.events.len()
    }

    pub(super) fn has_waiting_records(&self) -> bool {
        !self.records.is_empty()
    }

    pub(super) fn has_room_for_events(&self) -> bool {
        self.event_bytes < EVENT_BYTES
    }

    pub(super) fn has_room_for_records(&self) -> bool {
        self.record_bytes < RECORD_BYTES
    }

    /// Takes an event of the slot.
    pub(super) fn event(&mut self, prediction: Prediction, topics: &mut Topics) {
        match prediction {
            Prediction::Publish(..) if !self.has_room_for_events() => self.report.not_compared += 1,
            Prediction::Publish(record, _, time) => {
                if self.events.is_empty() {
                    self.progressed = Instant::now();
                }
                topics.expect(&record.topic);
                let keep = self.shows(&record) && self.event_bytes < RECORD_BYTES;
                let event = Fingerprint {
                    time,
                    ..self.fingerprinter.take(&record, keep)
                };
                let read_ns = self.next_ns();
                self.event_bytes += event.memory();
                self.events.insert((event.identity, read_ns), event);
            }
            Prediction::Poison(ref poison) | Prediction::Rejected(ref poison)
                if !self.tolerates_poison =>
            {
                self.report.different += 1;
                if let Some(cause) = causes::would_stop(&prediction) {
                    let id = poison.event_id.as_deref().unwrap_or("(no id)");
                    self.report.explain(cause, id, None);
                }
            }
            Prediction::Poison(Poison { event_id: id, .. })
            | Prediction::Rejected(Poison { event_id: id, .. })
            | Prediction::Filtered(id) => {
                self.report.not_published += 1;
                match id {
                    Some(id) => self.unpublished(&id, topics),
                    None => self.report.not_compared += 1,
                }
            }
            Prediction::Unread(id) => self.unpublished(&id, topics),
            Prediction::Omitted(row) => self.omitted(&row, topics),
            Prediction::Skipped => {}
        }
    }

    fn next_ns(&mut self) -> u64 {
        let now = u64::try_from(self.started.elapsed().as_nanos()).unwrap_or_default();
        self.newest_ns = now.max(self.newest_ns + 1);
        self.newest_ns
    }

    /// The live connector must not publish this event either, in any topic.
    fn unpublished(&mut self, id: &str, topics: &mut Topics) {
        let forgotten = self.unpublished.insert(self.fingerprinter.digest(id));
        self.seek(1, forgotten, topics);
    }

    /// No live record must have one of the row's values as its id.
    fn omitted(&mut self, row: &OmittedRow, topics: &mut Topics) {
        let mut forgotten = 0;
        if let Some(id) = &row.id {
            forgotten += self.unpublished.insert(self.fingerprinter.digest(id));
        }
        // These are mostly business data, so forgetting them does not fail the comparison.
        for value in &row.values {
            self.omitted_values.insert(self.fingerprinter.digest(value));
        }
        self.seek(usize::from(row.id.is_some()), forgotten, topics);
    }

    /// Searches for the live record of an event with this many possible ids.
    fn seek(&mut self, ids: usize, forgotten: usize, topics: &mut Topics) {
        topics.search_to_the_end();
        self.sought += 1;
        let read_ns = self.next_ns();
        let unconfirmed = self.unconfirmed.get_or_insert_default();
        unconfirmed.events += 1;
        unconfirmed.ids += ids;
        unconfirmed.read_ns = read_ns;
        // The forgotten ids are settled if the live connector is less than a generation behind.
        if unconfirmed.ids > GENERATION {
            self.report.not_compared += forgotten as u64;
        }
    }

    /// Whether the live connector may still publish an event that walpost would not.
    pub(super) fn has_unconfirmed(&self) -> bool {
        self.unconfirmed.is_some()
    }

    /// The live connector has passed all events that were read.
    pub(super) fn confirm(&mut self) {
        self.unconfirmed = None;
    }

    fn shows(&self, record: &Record<'_>) -> bool {
        self.show_values && record.size() <= CONTENT_MAX
    }

    pub(super) fn fingerprint(&mut self, record: &Record<'_>) -> Fingerprint {
        self.fingerprinter.take(record, self.shows(record))
    }

    /// Takes a record of Kafka. `is_searched`: no event names its topic.
    pub(super) fn record(&mut self, live: Fingerprint, is_searched: bool, topics: &mut Topics) {
        match self.event_for(&live).filter(|_| !is_searched) {
            Some(key) => self.pair(key, &live, topics),
            None => self.keep(WaitingRecord {
                live,
                until: None,
                is_searched,
            }),
        }
    }

    fn keep(&mut self, record: WaitingRecord) {
        self.record_bytes += record.live.memory();
        self.records.push(record);
    }

    /// Looks at the waiting records again. `positions` are the slot's and the server's; `None` once
    /// no more events come.
    pub(super) fn settle(&mut self, positions: Option<(Lsn, Lsn)>, topics: &mut Topics) {
        self.record_bytes = 0;
        for mut record in std::mem::take(&mut self.records) {
            let live = &record.live;
            if let Some(key) = self.event_for(live).filter(|_| !record.is_searched) {
                self.pair(key, live, topics);
            } else if positions
                .is_some_and(|(slot, server)| slot < *record.until.get_or_insert(server))
            {
                self.keep(record);
            } else if record.is_searched {
                // The main consumer reads a topic that an event names, from the start of the window.
                if !topics.is_wanted(&live.layout.topic) {
                    self.report_if_unpublished(live);
                }
            } else if self.paired.contains(self.in_topic(live))
                // Serial ids of an omitted table can equal those of a listed one.
                && !self.is_sought(live)
            {
                self.report.duplicates += 1;
            } else if let Some(key) = self.misrouted(live) {
                self.pair(key, live, topics);
            } else {
                self.report_if_unpublished(live);
            }
        }
    }

    fn is_sought(&self, live: &Fingerprint) -> bool {
        self.unpublished.contains(live.identity) || self.omitted_values.contains(live.identity)
    }

    fn report_if_unpublished(&mut self, live: &Fingerprint) {
        let in_topic = self.in_topic(live);
        if !self.is_sought(live)
            || self.reported.contains(in_topic)
            || self.is_of_another_producer(live)
        {
            return;
        }
        self.reported.insert(in_topic);
        // The row may be this event, or only refer to it, as the rows of an inbox do.
        if !self.unpublished.contains(live.identity) {
            self.report.not_compared += 1;
            self.uncertain_topics.insert(live.layout.topic.clone());
            return;
        }
        self.report.different += 1;
        let cause = Cause::new(
            format!(
                "the live connector publishes events to topic {:?} that walpost filters, does not read or treats as poison",
                live.layout.topic
            ),
            "check transforms, predicates, table.include.list, message.prefix.include.list, skipped.operations \
             and the size limits",
        ).with_preview();
        self.report.explain(cause, &live.id, None);
    }

    /// A missing context header proves nothing, since the records of logical messages have none.
    /// If the file itself has another `topic.prefix` than the live connector, paired records differ in that header.
    fn is_of_another_producer(&self, live: &Fingerprint) -> bool {
        let name = live.layout.connector.as_ref();
        name.is_some_and(|name| *name != self.topic_prefix)
    }

    fn in_topic(&self, live: &Fingerprint) -> u64 {
        self.fingerprinter
            .digest((live.identity, &live.layout.topic))
    }

    fn find(&self, live: &Fingerprint, fits: impl Fn(&Fingerprint) -> bool) -> Option<EventKey> {
        let mut same_id = self
            .events
            .range((live.identity, 0)..=(live.identity, u64::MAX));
        same_id.find(|(_, ours)| fits(ours)).map(|(key, _)| *key)
    }

    fn event_for(&self, live: &Fingerprint) -> Option<EventKey> {
        let same_topic = |ours: &Fingerprint| ours.layout.topic == live.layout.topic;
        // Of events with one id, only those with one key arrive in order.
        self.find(live, |ours| same_topic(ours) && ours.key == live.key)
            .or_else(|| self.find(live, same_topic))
    }

    /// The event that `live` is, although in another topic. A serial id alone does not prove that.
    pub(super) fn misrouted(&self, live: &Fingerprint) -> Option<EventKey> {
        let is_unique = uuid::Uuid::try_parse(&live.id).is_ok();
        self.find(live, |ours| is_unique || ours.value == live.value)
    }

    fn pair(&mut self, key: EventKey, live: &Fingerprint, topics: &mut Topics) {
        let Some(ours) = self.events.remove(&key) else {
            return;
        };
        self.event_bytes -= ours.memory();
        self.unconfirmed.take_if(|earlier| earlier.read_ns < key.1);
        self.progressed = Instant::now();
        self.paired.insert(self.in_topic(live));
        self.live_lacks_ids |= !live.has_id();
        topics.found(&ours.layout.topic);
        compare(&mut self.report, [&ours, live], Some(&self.router), topics);
    }

    /// Events that have waited for `grace` are missing.
    pub(super) fn finish(mut self, grace: Duration) -> Report {
        let now = self.started.elapsed();
        self.report.pending += self.unconfirmed.map_or(0, |it| it.events);
        if !self.uncertain_topics.is_empty() {
            self.report.unchecked.push(format!(
                "who wrote the records in {} whose ids occur in new rows of tables that the file omits; if \
                 it was the live connector, add these tables and their routers to the file",
                sample(&self.uncertain_topics)
            ));
        }
        if self.live_lacks_ids {
            self.report.not_compared += self.sought;
        }
        for ((_, read_ns), event) in &self.events {
            if now.saturating_sub(Duration::from_nanos(*read_ns)) < grace {
                self.report.pending += 1;
                continue;
            }
            self.report.missing += 1;
            let cause = Cause::new(
                format!(
                    "missing: no record with the event's id in topic {:?}",
                    event.layout.topic
                ),
                format!(
                    "if the live connector lags, raise --grace; otherwise check that it runs, and \
                     {0}route.topic.replacement and {0}table.field.event.id",
                    self.router
                ),
            );
            self.report.explain(cause, &event.id, None);
        }
        self.report
    }
}

/// Counts a pair as identical, or explains its differences. For `router`, see [`causes::between`].
pub(super) fn compare(
    report: &mut Report,
    [ours, live]: [&Fingerprint; 2],
    router: Option<&str>,
    topics: &mut Topics,
) {
    let mut causes = causes::between(ours, live, router);
    let same_partition = match (ours.placement, live.placement) {
        (Placement::Any, _) => {
            report
                .ignored
                .insert("the partition of records without a key");
            true
        }
        // Another key explains another partition.
        (Placement::KeyHash(hash), Placement::Partition(partition)) => {
            ours.key != live.key || topics.hashes_to(&live.layout.topic, hash, partition)
        }
        (ours, live) => ours == live,
    };
    if !same_partition {
        causes.push(Cause::new(
            "partition: live records are in another partition",
            format!(
                "check producer.override.partitioner{}; a custom partitioner.class is not supported",
                router.map_or(String::new(), |router| format!(
                    ", and COLUMN:partition in {router}table.fields.additional.placement"
                ))
            ),
        ));
    }
    if !matches!(ours.time, Time::Exact(_)) {
        report
            .ignored
            .insert("the record timestamp, by default the processing time in Debezium");
    }
    if live.layout.headers.iter().any(|(name, _)| name == RUN_ID) {
        report
            .ignored
            .insert("the run id (__debezium.context.runId)");
    }
    if causes.is_empty() {
        report.identical += 1;
    } else {
        report.different += 1;
    }
    for cause in causes {
        report.explain(cause, &ours.id, Some([ours, live]));
    }
}
