//! Pairs our change events with the live records by topic, key and order, in bounded memory.
//!
//! A live record is paired at once only with the oldest waiting event of its key, and only if they are the
//! same. Any other record may be a duplicate or from before the window, so it is taken for a different
//! version of an event only at the end. Records without a key have no order, and pair by content.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::mask::{Mask, Volatile};
use super::unpaired::Unpaired;
use crate::common::lsn::Lsn;
use crate::common::record::{Origin, Record};
use crate::config::SourceConnector;
use crate::dry_run::causes::{self, Cause};
use crate::dry_run::display;
use crate::dry_run::fingerprint::{Encoding, Fingerprint, Fingerprinter, Time};
use crate::dry_run::pairing::{CONTENT_MAX, EVENT_BYTES, RECORD_BYTES, Recent, compare};
use crate::dry_run::report::Report;
use crate::dry_run::topics::Topics;
use crate::kafka::KeyPartitioner;

/// Masks of one topic beyond which those of paired events are forgotten.
const MASKS_MAX: usize = 10_000;

/// How many live records of a key may lie between two that are the same as ours.
const LOOKAHEAD: usize = 16;

/// What an event or a live record takes besides its fingerprint or its bytes.
const OVERHEAD_BYTES: usize = 200;

/// The digest of topic and key, or of the content if there is no key; then the event's number.
type EventId = (u64, u64);

struct Event {
    /// Of the masked record.
    fingerprint: Fingerprint,
    mask: Rc<Mask>,
    key: u64,
    content: u64,
    read: Instant,
    /// Otherwise it is from after the window, and only explains a live record.
    counts: bool,
}

struct Live {
    record: Record<'static>,
    key: u64,
    number: u64,
    /// Once the slot has passed this position, the record's change has been read.
    until: Option<Lsn>,
}

impl Live {
    fn memory(&self) -> usize {
        OVERHEAD_BYTES + self.record.size()
    }
}

pub(super) struct Pairing {
    pub(super) report: Report,
    /// When an event was last paired, or none was waiting.
    pub(super) progressed: Instant,
    /// The unpaired events of the window.
    pub(super) waiting_events: usize,
    /// How many dropped changes the live connector may not have reached, and the number of the newest.
    pub(super) unconfirmed: Option<(u64, u64)>,
    topic_prefix: String,
    value_is_avro: bool,
    show_values: bool,
    fingerprinter: Fingerprinter,
    /// Numbers events and live records.
    counter: u64,
    masks: HashMap<String, HashSet<Rc<Mask>>>,
    events: BTreeMap<EventId, Event>,
    event_bytes: usize,
    /// Live records whose change may not have been read.
    records: Vec<Live>,
    record_bytes: usize,
    /// By key, the live records that may be different versions of its waiting events.
    candidates: HashMap<u64, VecDeque<Live>>,
    candidate_bytes: usize,
    /// The contents of paired events.
    paired: Recent,
    unpaired: Unpaired,
    /// By topic, the encoding of an unpaired live key.
    live_keys: HashMap<String, Encoding>,
}

impl Pairing {
    pub(super) fn new(connector: &SourceConnector, show_values: bool) -> Self {
        Self {
            report: Report::default(),
            progressed: Instant::now(),
            waiting_events: 0,
            unconfirmed: None,
            topic_prefix: connector.topic_prefix.clone(),
            value_is_avro: connector.routing.converters.value.avro().is_some(),
            show_values,
            fingerprinter: Fingerprinter::new(KeyPartitioner::of(&connector.delivery.producer)),
            counter: 0,
            masks: HashMap::new(),
            events: BTreeMap::new(),
            event_bytes: 0,
            records: Vec::new(),
            record_bytes: 0,
            candidates: HashMap::new(),
            candidate_bytes: 0,
            paired: Recent::default(),
            unpaired: Unpaired::default(),
            live_keys: HashMap::new(),
        }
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

    pub(super) fn has_dropped_changes(&self) -> bool {
        self.unpaired.first_drop_ms.is_some()
    }

    /// Takes one of our records. `counts`: its change is in the window.
    pub(super) fn event(
        &mut self,
        (record, origin, time): (&Record<'_>, Origin, Time),
        volatile: &Volatile,
        counts: bool,
    ) {
        if !self.has_room_for_events() {
            self.report.not_compared += u64::from(counts);
            self.unpaired.lacks_changes = true;
            return;
        }
        if self.events.is_empty() {
            self.progressed = Instant::now();
        }
        let mask = Rc::new(Mask::of(record, volatile, self.value_is_avro));
        let masks = self.masks.entry(record.topic.to_string()).or_default();
        let mask = masks.get(&mask).cloned().unwrap_or(mask);
        masks.insert(Rc::clone(&mask));
        let key = self.key(record);
        let content = self.content(record, &mask);
        let keep = counts && self.event_bytes < RECORD_BYTES;
        let event = Event {
            fingerprint: Fingerprint {
                id: format!("LSN {}", origin.lsn).into(),
                time,
                ..self.fingerprint(record, &mask, keep)
            },
            mask,
            key,
            content,
            read: Instant::now(),
            counts,
        };
        self.event_bytes += OVERHEAD_BYTES + event.fingerprint.memory();
        self.waiting_events += usize::from(counts);
        self.counter += 1;
        let queue = if record.key.is_some() { key } else { content };
        self.events.insert((queue, self.counter), event);
    }

    /// Takes a change of the window that walpost would not publish.
    pub(super) fn dropped(&mut self, commit_ms: i64) {
        self.report.not_published += 1;
        self.unpaired.first_drop_ms.get_or_insert(commit_ms);
        let earlier = self.unconfirmed.map_or(0, |(changes, _)| changes);
        self.unconfirmed = Some((earlier + 1, self.counter));
    }

    /// Takes a record of Kafka.
    pub(super) fn record(&mut self, record: &Record<'_>) {
        self.counter += 1;
        let live = Live {
            record: record.clone().into_owned(),
            key: self.key(record),
            number: self.counter,
            until: None,
        };
        self.record_bytes += live.memory();
        self.records.push(live);
    }

    fn key(&self, record: &Record<'_>) -> u64 {
        self.fingerprinter.digest((&record.topic, &record.key))
    }

    fn content(&self, record: &Record<'_>, mask: &Mask) -> u64 {
        let masked = mask.apply(record);
        let headers = masked.headers.iter().map(|it| (&it.name, &it.value));
        let headers: Vec<_> = headers.collect();
        self.fingerprinter
            .digest((&masked.topic, &masked.key, &masked.value, headers))
    }

    /// The contents that a live record has under the masks of its topic.
    fn contents(&self, record: &Record<'_>) -> impl Iterator<Item = u64> {
        let masks = self.masks.get(&*record.topic).into_iter().flatten();
        masks
            .filter(move |mask| mask.fits(record))
            .map(move |mask| self.content(record, mask))
    }

    fn fingerprint(&mut self, record: &Record<'_>, mask: &Mask, keep: bool) -> Fingerprint {
        let shows = keep && self.show_values && record.size() <= CONTENT_MAX;
        Fingerprint {
            content: shows.then(|| display::record(record).to_string().into()),
            ..self.fingerprinter.take(&mask.apply(record), false)
        }
    }

    fn oldest(&self, queue: u64) -> Option<EventId> {
        let mut events = self.events.range((queue, 0)..=(queue, u64::MAX));
        events.next().map(|(id, _)| *id)
    }

    fn is_same(&self, id: EventId, live: &Live) -> bool {
        let event = self.events.get(&id);
        event.is_some_and(|event| self.content(&live.record, &event.mask) == event.content)
    }

    fn event_for(&self, live: &Live) -> Option<EventId> {
        match live.record.key {
            Some(_) => self.oldest(live.key).filter(|id| self.is_same(*id, live)),
            None => self.contents(&live.record).find_map(|it| self.oldest(it)),
        }
    }

    /// Pairs the waiting records. `server` is a WAL position that was read after all of them.
    pub(super) fn settle(&mut self, slot: Lsn, server: Lsn, topics: &mut Topics) {
        let mut others = Vec::new();
        let mut newest_paired = HashMap::new();
        for live in std::mem::take(&mut self.records) {
            let Some(id) = self.event_for(&live) else {
                others.push(live);
                continue;
            };
            if live.record.key.is_some() {
                newest_paired.insert(live.key, live.number);
                for earlier in self.take_candidates(live.key) {
                    self.discard(&earlier);
                }
            }
            self.pair(id, &live, topics);
        }
        self.record_bytes = 0;
        for mut live in others {
            let is_overtaken = newest_paired.get(&live.key) > Some(&live.number);
            if !is_overtaken && slot < *live.until.get_or_insert(server) {
                self.record_bytes += live.memory();
                self.records.push(live);
                continue;
            }
            let repeated = self
                .contents(&live.record)
                .find(|it| self.paired.contains(*it));
            let may_differ = live.record.key.is_none() || self.oldest(live.key).is_some();
            if let Some(content) = repeated {
                self.report.duplicates += 1;
                self.unpaired.duplicate(&live.record, live.number, content);
            } else if may_differ && !is_overtaken && self.candidate_bytes < RECORD_BYTES {
                self.candidate_bytes += live.memory();
                self.candidates.entry(live.key).or_default().push_back(live);
            } else {
                self.discard(&live);
            }
        }
        for masks in self.masks.values_mut().filter(|it| it.len() > MASKS_MAX) {
            masks.retain(|mask| Rc::strong_count(mask) > 1);
        }
    }

    fn take_candidates(&mut self, key: u64) -> VecDeque<Live> {
        let candidates = self.candidates.remove(&key).unwrap_or_default();
        self.candidate_bytes -= candidates.iter().map(Live::memory).sum::<usize>();
        candidates
    }

    /// The record belongs to none of our events. A context header may show that another connector wrote it.
    fn discard(&mut self, live: &Live) {
        let layout = self.fingerprinter.take(&live.record, false).layout;
        if layout
            .connector
            .as_ref()
            .is_none_or(|name| *name == self.topic_prefix)
        {
            self.live_keys.insert(layout.topic.clone(), layout.key);
            self.unpaired.add(&live.record, live.number);
        }
    }

    fn pair(&mut self, id: EventId, live: &Live, topics: &mut Topics) {
        let Some(event) = self.events.remove(&id) else {
            return;
        };
        self.event_bytes -= OVERHEAD_BYTES + event.fingerprint.memory();
        self.unconfirmed.take_if(|(_, newest)| *newest < id.1);
        self.progressed = Instant::now();
        self.paired.insert(event.content);
        self.unpaired
            .paired(&live.record, live.number, event.content);
        topics.found(&live.record.topic);
        if !event.counts {
            return;
        }
        self.waiting_events -= 1;
        let theirs = self.fingerprint(&live.record, &event.mask, true);
        compare(
            &mut self.report,
            [&event.fingerprint, &theirs],
            None,
            topics,
        );
        if event.mask.has_spans_in_value() {
            self.report.ignored.insert(
                "processing times, source.version, the first element of source.sequence, and the \
                 position in transaction.id",
            );
        }
    }

    /// Events that have waited for `grace` are different or missing.
    pub(super) fn finish(mut self, grace: Duration, topics: &mut Topics) -> Report {
        let mut keys: HashMap<u64, Vec<EventId>> = HashMap::new();
        for (id, event) in &self.events {
            keys.entry(event.key).or_default().push(*id);
        }
        for (key, ids) in keys {
            let records = self.take_candidates(key);
            self.align(ids, records, grace, topics);
        }
        for live in std::mem::take(&mut self.candidates).into_values().flatten() {
            self.discard(&live);
        }
        for event in std::mem::take(&mut self.events).into_values() {
            match (event.counts, event.read.elapsed() < grace) {
                (false, _) => {}
                (true, true) => self.report.pending += 1,
                (true, false) => self.missing(&event.fingerprint),
            }
        }
        self.report.pending += self.unconfirmed.map_or(0, |(changes, _)| changes);
        self.unpaired.report(&mut self.report);
        self.report
    }

    /// Pairs the remaining events and records of one key: those that are the same, and between them by order.
    fn align(
        &mut self,
        ids: Vec<EventId>,
        mut records: VecDeque<Live>,
        grace: Duration,
        topics: &mut Topics,
    ) {
        let mut different = Vec::new();
        for id in ids {
            let mut next = records.iter().take(LOOKAHEAD);
            let Some(at) = next.position(|live| self.is_same(id, live)) else {
                different.push(id);
                continue;
            };
            let before: Vec<Live> = records.drain(..at).collect();
            self.pair_by_order(&std::mem::take(&mut different), &before, grace, topics);
            if let Some(same) = records.pop_front() {
                self.pair(id, &same, topics);
            }
        }
        self.pair_by_order(&different, records.make_contiguous(), grace, topics);
    }

    fn pair_by_order(
        &mut self,
        ids: &[EventId],
        records: &[Live],
        grace: Duration,
        topics: &mut Topics,
    ) {
        // Records from before the window come first.
        let (surplus, records) = records.split_at(records.len().saturating_sub(ids.len()));
        surplus.iter().for_each(|live| self.discard(live));
        for (id, live) in ids.iter().zip(records) {
            if self
                .events
                .get(id)
                .is_some_and(|event| event.read.elapsed() >= grace)
            {
                self.pair(*id, live, topics);
            }
        }
    }

    fn missing(&mut self, ours: &Fingerprint) {
        let topic = &ours.layout.topic;
        let key = ours.layout.key;
        let live_key = self.live_keys.get(topic).filter(|live| **live != key);
        let cause = match live_key.filter(|_| !self.unpaired.has_pairs(topic)) {
            Some(live) => causes::of_part("key", (key, *live), None),
            None if ours.layout.value == Encoding::Null => Cause::new(
                format!("missing: no tombstone with the event's key in topic {topic:?}"),
                "if the live connector lags, raise --grace; otherwise check tombstones.on.delete, and \
                 delete.tombstone.handling.mode of ExtractNewRecordState",
            ),
            None => Cause::new(
                format!("missing: no matching record with the event's key in topic {topic:?}"),
                "if the live connector lags, raise --grace; otherwise check that it runs, and \
                 table.include.list, skipped.operations, topic.prefix, message.key.columns and transforms",
            ),
        };
        self.report.missing += 1;
        self.report.explain(cause, &ours.id, None);
    }
}
