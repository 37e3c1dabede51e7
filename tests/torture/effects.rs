//! What a read model may rely on, judged by comparing its table with the topics.
//!
//! Events of a key are numbered from one, and may stand in the log repeatedly or, with versions, in any
//! order. From the log alone follows which of them take effect, and in which order. At any moment the
//! table has at least what is before the stored offsets, and at most what is in the log.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::support::Record;
use crate::support::checker::{Breach, Findings};

/// `apply.versions`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Versions {
    None,
    Delta,
    Snapshot,
}

/// The next offset of each partition.
pub(crate) type Offsets = HashMap<(String, i32), i64>;

/// An effect: a key, and the event's number; a negative one was not as it was written.
pub(crate) type Effect = (String, i64);

/// How table and topics compare.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// They agree.
    Complete,
    /// Events whose effect may still come.
    Behind(String),
    /// An effect without its event, unless the log was not read far enough.
    Unknown(String),
    Wrong(Breach, String),
}

/// One event in the log.
#[derive(Debug)]
struct Entry {
    partition: (String, i32),
    offset: i64,
    number: i64,
}

/// One key in this round.
#[derive(Debug, Default)]
struct Key {
    /// Up to here events took effect in former rounds.
    settled: i64,
    log: Vec<Entry>,
    /// The offset of its first poison event. From there on, events take effect only in a replay.
    blocked_from: Option<i64>,
}

/// The judge of one read model.
#[derive(Debug)]
pub(crate) struct Judge {
    versions: Versions,
    keys: BTreeMap<String, Key>,
    pub(crate) findings: Findings,
    /// Events that took effect, and records that brought one again.
    pub(crate) events: u64,
    pub(crate) repeats: u64,
}

impl Judge {
    pub(crate) fn new(versions: Versions) -> Self {
        Self {
            versions,
            keys: BTreeMap::new(),
            findings: Findings::default(),
            events: 0,
            repeats: 0,
        }
    }

    /// Takes in a record of the log. Records of one partition come in Kafka's order.
    pub(crate) fn take(&mut self, record: &Record) {
        let event = record.json();
        let number = event["n"].as_i64().expect("events are numbered");
        let key = self.keys.entry(record.key_text().to_owned()).or_default();
        if event["poison"] == true {
            key.blocked_from.get_or_insert(record.kafka_offset);
        }
        let again = number <= key.settled || key.log.iter().any(|entry| entry.number == number);
        self.repeats += u64::from(again);
        key.log.push(Entry {
            partition: (record.topic.clone(), record.partition),
            offset: record.kafka_offset,
            number,
        });
    }

    /// Compares the effects of this round, in order, with the log; `stored` is from before they were read.
    pub(crate) fn compare(&self, effects: &[Effect], stored: &Offsets) -> Verdict {
        let mut by_key: BTreeMap<&str, Vec<i64>> = BTreeMap::new();
        for (key, number) in effects {
            by_key.entry(key).or_default().push(*number);
        }
        let mut missing = Vec::new();
        let unheard = by_key.keys().find(|key| !self.keys.contains_key(**key));
        if let Some(key) = unheard {
            return Verdict::Unknown(format!("an effect of {key}, of which there is no event"));
        }
        for (name, key) in &self.keys {
            let had = by_key.remove(&**name).unwrap_or_default();
            let all = key.expected(self.versions, |_| true);
            if let Some(at) = (0..had.len()).find(|at| had.get(*at) != all.get(*at)) {
                return key.differing(name, &had, all.get(at), at);
            }
            let due = key.expected(self.versions, |entry| {
                let next = stored.get(&entry.partition);
                next.is_some_and(|next| entry.offset < *next)
                    && key.blocked_from.is_none_or(|from| entry.offset < from)
            });
            if let Some(lost) = due.get(had.len()) {
                let text =
                    format!("an offset past event {lost} of {name} was stored without its effect");
                return Verdict::Wrong(Breach::Ahead, text);
            }
            if let Some(first) = all.get(had.len()) {
                missing.push(format!(
                    "{} of {name} from {first} on",
                    all.len() - had.len()
                ));
            }
        }
        if missing.is_empty() {
            Verdict::Complete
        } else {
            Verdict::Behind(format!("events without effect: {}", missing.join(", ")))
        }
    }

    /// Whether this effect belongs to a former round.
    pub(crate) fn is_settled(&self, (key, number): &Effect) -> bool {
        self.keys.get(key).is_some_and(|key| key.settled >= *number)
    }

    /// All is as it should be: the next round begins behind these effects.
    pub(crate) fn settle(&mut self, effects: &[Effect]) {
        self.events += effects.len() as u64;
        for (name, number) in effects {
            let key = self.keys.get_mut(name).expect("it was compared");
            key.settled = *number;
        }
        for key in self.keys.values_mut() {
            key.log.clear();
            key.blocked_from = None;
        }
    }
}

impl Key {
    /// The numbers that take effect when these entries of the log are applied, in order.
    fn expected(&self, versions: Versions, applied: impl Fn(&Entry) -> bool) -> Vec<i64> {
        let entries = self.log.iter().filter(|entry| applied(entry));
        if versions == Versions::Delta {
            // None is left out.
            let numbers: BTreeSet<i64> = entries.map(|entry| entry.number).collect();
            let newer = numbers.into_iter().filter(|number| *number > self.settled);
            return (self.settled + 1..)
                .zip(newer)
                .take_while(|(wanted, number)| wanted == number)
                .map(|(_, number)| number)
                .collect();
        }
        let mut newest = self.settled;
        let mut expected = Vec::new();
        for entry in entries.filter(|entry| entry.number > self.settled) {
            if entry.number > newest {
                newest = entry.number;
                expected.push(newest);
            }
        }
        expected
    }

    /// What is wrong with the effect at `at`.
    fn differing(&self, name: &str, had: &[i64], wanted: Option<&i64>, at: usize) -> Verdict {
        let number = had[at];
        let event = format!("event {number} of {name}");
        if number < 0 {
            return Verdict::Wrong(
                Breach::Altered,
                format!("{event} was changed, or not committed"),
            );
        }
        if had[..at].contains(&number) || number <= self.settled {
            let text = format!("{event} took effect again, or too late");
            return Verdict::Wrong(Breach::Repeated, text);
        }
        if !self.log.iter().any(|entry| entry.number == number) {
            return Verdict::Unknown(format!("{event} took effect, but is not in the log"));
        }
        let text = match wanted {
            Some(wanted) => format!("{event} took effect when it was the turn of {wanted}"),
            None => format!("{event} took effect although an earlier one is missing"),
        };
        Verdict::Wrong(Breach::Reordered, text)
    }
}
