//! The model of a partition: its records, and the producer state that deduplicates them.

use std::collections::{BTreeMap, VecDeque};

use super::super::wire::code;
use super::broker::{Answer, Batch, Mode, Outcome, Producer, Value};

/// How many of a producer's batches a broker recognizes as duplicates.
const REMEMBERED_BATCHES: usize = 5;

#[derive(Debug, Clone, Copy)]
enum Entry {
    Committed(Value),
    Open { producer_id: i64, value: Value },
    Aborted(Value),
    Marker,
}

struct Appended {
    sequence: i32,
    next_sequence: i32,
    offset: i64,
}

#[derive(Default)]
struct ProducerState {
    epoch: i16,
    recent: VecDeque<Appended>,
}

#[derive(Default)]
pub(super) struct Log {
    entries: Vec<Entry>,
    producers: BTreeMap<i64, ProducerState>,
    /// The producer of the last batch.
    last_producer_id: Option<i64>,
}

impl Log {
    pub(super) fn end(&self) -> i64 {
        i64::try_from(self.entries.len()).unwrap()
    }

    pub(super) fn append(&mut self, batch: &Batch) -> Answer {
        if let Some(index) = batch.values.iter().position(|value| *value < 0) {
            return Answer::InvalidRecord(index);
        }
        if batch.sequence < 0 || batch.values.is_empty() {
            return Answer::Error(code::INVALID_RECORD);
        }
        let count = i32::try_from(batch.values.len()).unwrap();
        let new = Appended {
            sequence: batch.sequence,
            next_sequence: batch.sequence.wrapping_add(count) & i32::MAX,
            offset: self.end(),
        };
        if let Some(answer) = self.check_sequence(batch.producer, &new) {
            return answer;
        }
        self.last_producer_id = Some(batch.producer.id);
        let answer = Answer::Offset(new.offset);
        let recent = &mut self.state_of(batch.producer).recent;
        recent.push_back(new);
        if recent.len() > REMEMBERED_BATCHES {
            recent.pop_front();
        }
        for &value in &batch.values {
            self.entries.push(match batch.producer.mode {
                Mode::Idempotent => Entry::Committed(value),
                Mode::Transactional => Entry::Open {
                    producer_id: batch.producer.id,
                    value,
                },
            });
        }
        answer
    }

    /// The answer to a batch that must not be appended. An unknown producer may start at any sequence.
    fn check_sequence(&self, producer: Producer, new: &Appended) -> Option<Answer> {
        let state = self.producers.get(&producer.id)?;
        if producer.epoch < state.epoch {
            return Some(Answer::Error(code::INVALID_PRODUCER_EPOCH));
        }
        let mut expected = 0;
        if producer.epoch == state.epoch {
            for old in &state.recent {
                if old.sequence == new.sequence && old.next_sequence == new.next_sequence {
                    return Some(Answer::Offset(old.offset));
                }
                expected = old.next_sequence;
            }
        }
        (new.sequence != expected).then_some(Answer::Error(code::OUT_OF_ORDER_SEQUENCE_NUMBER))
    }

    fn state_of(&mut self, producer: Producer) -> &mut ProducerState {
        let state = self.producers.entry(producer.id).or_default();
        if state.epoch != producer.epoch {
            state.epoch = producer.epoch;
            state.recent.clear();
        }
        state
    }

    pub(super) fn write_marker(&mut self, producer: Producer, outcome: Outcome) {
        self.state_of(producer);
        for entry in &mut self.entries {
            if let Entry::Open { producer_id, value } = *entry
                && producer_id == producer.id
            {
                *entry = match outcome {
                    Outcome::Commit => Entry::Committed(value),
                    Outcome::Abort => Entry::Aborted(value),
                };
            }
        }
        self.entries.push(Entry::Marker);
    }

    /// Forgets the producer of the last batch, unless a transaction is open.
    pub(super) fn expire_last_producer(&mut self) {
        if let Some(id) = self.last_producer_id
            && !self.has_open_transaction()
        {
            self.producers.remove(&id);
        }
    }

    pub(super) fn has_open_transaction(&self) -> bool {
        self.entries
            .iter()
            .any(|entry| matches!(entry, Entry::Open { .. }))
    }

    pub(super) fn value_at(&self, offset: i64) -> Option<Value> {
        match *self.entries.get(usize::try_from(offset).ok()?)? {
            Entry::Committed(value) | Entry::Open { value, .. } | Entry::Aborted(value) => {
                Some(value)
            }
            Entry::Marker => None,
        }
    }

    /// What a `read_committed` consumer receives.
    pub(super) fn committed(&self) -> Vec<Value> {
        let mut values = Vec::new();
        for entry in &self.entries {
            match entry {
                Entry::Committed(value) => values.push(*value),
                Entry::Open { .. } => break,
                Entry::Aborted(_) | Entry::Marker => {}
            }
        }
        values
    }
}
