//! A record that Kafka refused, and which of several is to blame.

use std::collections::HashMap;

use rdkafka::error::RDKafkaErrorCode as Code;

use super::ack::Place;
use super::batch_size::fingerprint;
use crate::error::{Class, Failure};
use crate::kafka::{describe, marked, of_code, position_refused, verdict};
use crate::record::TableIndex;

/// Whether a record was refused only because another one was, or because the producer gave up.
pub(super) fn follows_another(code: Code) -> bool {
    matches!(
        code,
        Code::PurgeQueue
            | Code::PurgeInflight
            | Code::InvalidDifferentRecord
            | Code::OutOfOrderSequenceNumber
            | Code::Fatal
            | Code::State
            | Code::GaplessGuarantee
            | Code::BrokerDestroy
    )
}

/// A record that Kafka refused.
#[derive(Debug, Clone)]
pub(super) struct Refusal {
    pub(super) code: Code,
    pub(super) place: Option<Place>,
    pub(super) topic: String,
    pub(super) partition: i32,
    /// The record's `id` header.
    pub(super) event_id: Option<String>,
    /// Key, value and headers.
    pub(super) bytes: usize,
}

/// The records of one client that Kafka rejected.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// The one to report.
    pub(super) first: Option<Refusal>,
    partitions: HashMap<(String, i32), Blamed>,
}

#[derive(Debug, Default)]
struct Blamed {
    fingerprints: Vec<u32>,
    /// The broker distinguished them from valid records of their batch.
    individually: bool,
}

impl Refusals {
    pub(super) fn add(&mut self, refusal: Refusal, key: Option<&[u8]>) {
        let partition = (refusal.topic.clone(), refusal.partition);
        let blamed = self.partitions.entry(partition).or_default();
        blamed.individually |= refusal.code == Code::InvalidDifferentRecord;
        if verdict(refusal.code).0 == Class::Poison {
            blamed
                .fingerprints
                .push(fingerprint(refusal.event_id.as_deref(), key));
        }
        refusal.keep_first(&mut self.first);
    }

    /// If the error of `refusal` may be due to another record of its batch: the fingerprints of all.
    pub(super) fn suspects(&self, refusal: &Refusal) -> Option<&[u32]> {
        let blamed = self
            .partitions
            .get(&(refusal.topic.clone(), refusal.partition))?;
        (blamed.fingerprints.len() > 1 && !blamed.individually).then_some(&blamed.fingerprints)
    }
}

impl Refusal {
    /// Smaller comes first: a cause before its consequences, then the order of the batches.
    pub(super) fn rank(&self) -> (bool, u64) {
        let batch = self.place.map_or(u64::MAX, |place| place.batch);
        (self.is_consequence(), batch)
    }

    /// See [`follows_another`].
    pub(super) fn is_consequence(&self) -> bool {
        follows_another(self.code)
    }

    /// Keeps in `first` whichever of the two is to be reported.
    fn keep_first(self, first: &mut Option<Refusal>) {
        if first.as_ref().is_none_or(|held| self.rank() < held.rank()) {
            *first = Some(self);
        }
    }

    /// The failure to report.
    pub(super) fn into_failure(self) -> Failure {
        if self
            .place
            .is_some_and(|place| place.origin.table == TableIndex::POSITION)
        {
            let attempt = format!("store the offset in topic {:?}", self.topic);
            return position_refused(&attempt, self.code);
        }
        let (class, remedy) = verdict(self.code);
        let event = match &self.event_id {
            Some(id) => format!("event {id}"),
            None => "an event".to_owned(),
        };
        let at = match self.place {
            Some(place) => format!(" at {}", place.origin.lsn),
            None => String::new(),
        };
        let remedy = remedy.map_or(String::new(), |text| format!("; {text}"));
        let failure = of_code(
            self.code,
            class,
            format!(
                "produce {event}{at} ({} bytes) to topic {:?}: {}{remedy}",
                self.bytes,
                self.topic,
                describe(self.code),
            ),
        );
        let failure = marked(failure.on_topic(&self.topic), self.code);
        match self.place {
            Some(place) => failure.at(place.origin).of_event(self.event_id),
            None => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lsn::Lsn;
    use crate::record::Origin;

    fn refusal(code: Code, batch: u64) -> Refusal {
        Refusal {
            code,
            place: Some(Place {
                batch,
                origin: Origin {
                    lsn: Lsn::new(0x16_B374_D848).unwrap(),
                    table: TableIndex(2),
                    committed_us: None,
                },
            }),
            topic: "outbox.event.order".to_owned(),
            partition: 0,
            event_id: Some("4711".to_owned()),
            bytes: 123,
        }
    }

    #[test]
    fn the_cause_is_reported_not_its_consequences() {
        let mut first = None;
        for (code, batch) in [
            (Code::InvalidDifferentRecord, 1),
            (Code::PurgeQueue, 0),
            (Code::InvalidRecord, 3),
            (Code::InvalidTimestamp, 2),
        ] {
            refusal(code, batch).keep_first(&mut first);
        }
        assert_eq!(first.unwrap().code, Code::InvalidTimestamp);
    }

    #[test]
    fn a_refusal_names_row_topic_size_and_remedy() {
        let failure = refusal(Code::MessageSizeTooLarge, 1).into_failure();
        let text = failure.to_string();
        for part in [
            "event 4711",
            "16/B374D848",
            "123 bytes",
            "\"outbox.event.order\"",
            "MessageSizeTooLarge",
            "max.message.bytes",
        ] {
            assert!(text.contains(part), "{part} is missing in: {text}");
        }
        assert_eq!(failure.origin().unwrap().table, TableIndex(2));
    }
}
