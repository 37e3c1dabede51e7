//! Pairs the slot's events with Kafka's records by event id, in bounded memory.
//!
//! Either side may come first. An event waits for its record. A record without an event waits until
//! the slot has passed a WAL position that was read after the record: if its event has not come by
//! then, the record is a duplicate, or from outside the window.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use super::causes::{self, Cause, RUN_ID};
use super::fingerprint::{Fingerprint, Fingerprinter, Placement};
use super::report::Report;
use super::topics::Topics;
use super::{Verdict, poison_reason};
use crate::config::{SourceConnector, TransformKind};
use crate::lsn::Lsn;
use crate::record::Record;

const EVENT_BYTES: usize = 40 << 20;
const RECORD_BYTES: usize = 6 << 20;

/// `--show-values` keeps records up to this size, while less than [`RECORD_BYTES`] of events wait.
const CONTENT_MAX: usize = 1 << 20;

/// Digests in one generation of [`Recent`]: just under the size at which the table would double.
const GENERATION: usize = 229_000;

/// A set that forgets its older half when it is full.
#[derive(Default)]
struct Recent([HashSet<u64>; 2]);

impl Recent {
    fn insert(&mut self, digest: u64) {
        if self.0[0].len() >= GENERATION {
            self.0.swap(0, 1);
            self.0[0].clear();
        }
        self.0[0].insert(digest);
    }

    fn contains(&self, digest: u64) -> bool {
        self.0.iter().any(|set| set.contains(&digest))
    }
}

/// Identity, then nanoseconds since the start, made unique: ids repeat across tables and resends.
type EventKey = (u64, u64);

pub(super) struct Pairing {
    pub(super) report: Report,
    /// When an event was last paired, or none was waiting.
    pub(super) progressed: Instant,
    /// Prefix of the Event Router's properties.
    router: String,
    tolerates_poison: bool,
    show_values: bool,
    started: Instant,
    newest_ns: u64,
    fingerprinter: Fingerprinter,
    events: BTreeMap<EventKey, Fingerprint>,
    event_bytes: usize,
    /// Each with the WAL position that it waits for, once that is known.
    records: Vec<(Fingerprint, Option<Lsn>)>,
    record_bytes: usize,
    /// By identity and topic.
    paired: Recent,
    unpublished: Recent,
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
                router.map_or("outbox", |router| &router.alias)
            ),
            tolerates_poison: connector.errors.tolerate,
            show_values,
            started: Instant::now(),
            newest_ns: 0,
            fingerprinter: Fingerprinter::default(),
            events: BTreeMap::new(),
            event_bytes: 0,
            records: Vec::new(),
            record_bytes: 0,
            paired: Recent::default(),
            unpublished: Recent::default(),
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
    pub(super) fn event(&mut self, verdict: Verdict<'_, '_>, topics: &mut Topics) {
        match verdict {
            Verdict::Publish(_) if !self.has_room_for_events() => self.report.not_compared += 1,
            Verdict::Publish(record) => {
                if self.events.is_empty() {
                    self.progressed = Instant::now();
                }
                topics.expect(&record.topic);
                let keep = self.shows(record) && self.event_bytes < RECORD_BYTES;
                let event = self.fingerprinter.take(record, keep);
                let now = u64::try_from(self.started.elapsed().as_nanos()).unwrap_or_default();
                self.newest_ns = now.max(self.newest_ns + 1);
                self.event_bytes += event.memory();
                self.events.insert((event.identity, self.newest_ns), event);
            }
            Verdict::Poison(poison) if !self.tolerates_poison => {
                self.report.different += 1;
                let cause = Cause::new(
                    format!("poison, walpost would stop: {}", poison_reason(&poison)),
                    "for an Avro schema, use the live key.converter.* and value.converter.* options; \
                     for a value that cannot be converted, event.converting.failure.handling.mode=warn \
                     publishes NULL as Debezium does; errors.tolerance=all continues without the event",
                );
                self.report
                    .explain(cause, poison.event_id.as_deref().unwrap_or("(no id)"), None);
            }
            Verdict::Poison(crate::outbox::Poison { event_id: id, .. }) | Verdict::Filtered(id) => {
                self.report.not_published += 1;
                if let Some(id) = id {
                    self.unpublished.insert(self.fingerprinter.digest(id));
                }
            }
        }
    }

    fn shows(&self, record: &Record<'_>) -> bool {
        self.show_values && record.size() <= CONTENT_MAX
    }

    pub(super) fn fingerprint(&mut self, record: &Record<'_>) -> Fingerprint {
        self.fingerprinter.take(record, self.shows(record))
    }

    /// Takes a record of Kafka.
    pub(super) fn record(&mut self, live: Fingerprint, topics: &mut Topics) {
        match self.event_for(&live) {
            Some(key) => self.pair(key, &live, topics),
            None => {
                self.record_bytes += live.memory();
                self.records.push((live, None));
            }
        }
    }

    /// Looks at the waiting records again. `positions` are the slot's and the server's; `None` once
    /// no more events come.
    pub(super) fn settle(&mut self, positions: Option<(Lsn, Lsn)>, topics: &mut Topics) {
        self.record_bytes = 0;
        for (live, mut waits_for) in std::mem::take(&mut self.records) {
            if let Some(key) = self.event_for(&live) {
                self.pair(key, &live, topics);
            } else if positions
                .is_some_and(|(slot, server)| slot < *waits_for.get_or_insert(server))
            {
                self.record_bytes += live.memory();
                self.records.push((live, waits_for));
            } else if self.paired.contains(self.in_topic(&live)) {
                self.report.duplicates += 1;
            } else if let Some(key) = self.misrouted(&live) {
                self.pair(key, &live, topics);
            } else if self.unpublished.contains(live.identity) {
                self.paired.insert(self.in_topic(&live));
                self.report.different += 1;
                let cause = Cause::new(
                    "the live connector publishes events that walpost filters or treats as poison",
                    "check transforms and predicates; walpost preview --follow shows the reason",
                );
                self.report.explain(cause, &live.id, None);
            }
        }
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
        self.progressed = Instant::now();
        self.paired.insert(self.in_topic(live));
        topics.found(&ours.layout.topic);
        let mut causes = causes::between(&ours, live, &self.router);
        let report = &mut self.report;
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
                    "check COLUMN:partition in {}table.fields.additional.placement; a custom \
                     partitioner.class is not supported",
                    self.router
                ),
            ));
        }
        report
            .ignored
            .insert("the record timestamp, by default the processing time in Debezium");
        if live.layout.headers.iter().any(|(name, _)| name == RUN_ID) {
            report
                .ignored
                .insert("the run id (__debezium.context.runId)");
        }
        match causes.is_empty() {
            true => report.identical += 1,
            false => report.different += 1,
        }
        for cause in causes {
            report.explain(cause, &ours.id, Some([&ours, live]));
        }
    }

    /// Events that have waited for `grace` are missing.
    pub(super) fn finish(mut self, grace: Duration) -> Report {
        let now = self.started.elapsed();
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
