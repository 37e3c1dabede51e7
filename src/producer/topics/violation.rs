//! Why a record would be rejected, and the poison failure that reports it.

use std::fmt;

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::record::{Origin, Record};
use crate::kafka::{KafkaTools, sufficient_limit};

/// A rule that a record violates. `Display` names neither the event nor its size, so that reports can group
/// events by it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Violation {
    /// The record exceeds the lower of these two settings of its topic.
    TopicLimit {
        max_message_bytes: Option<usize>,
        segment_bytes: Option<usize>,
    },
    /// The record exceeds this `max.request.size`.
    ClientLimit(usize),
    /// The topic is compacted, and the record has no key.
    MissingKey,
    /// A reason for which there is no command or setting to paste.
    Other(String),
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TopicLimit { .. } => {
                let limits = self.topic_limits().into_iter();
                let (name, most) = limits.min_by_key(|(_, most)| *most).unwrap_or_default();
                write!(f, "larger than the topic's limit, {name} ({most})")
            }
            Self::ClientLimit(most) => {
                write!(
                    f,
                    "larger than the client limit max.request.size ({most} bytes)"
                )
            }
            Self::MissingKey => f.write_str("a compacted topic needs a key on every record"),
            Self::Other(reason) => f.write_str(reason),
        }
    }
}

impl Violation {
    /// The failure for `record`, with steps that raise each limit that it comes close to.
    pub(super) fn into_failure(
        self,
        record: &Record<'_>,
        origin: Origin,
        client_limit: usize,
        tools: &KafkaTools,
    ) -> Failure {
        let event = match record.event_id() {
            Some(id) => format!("event {id} at {}", origin.lsn),
            None => format!("an event at {}", origin.lsn),
        };
        let topic = &record.topic;
        let size = format!("{} bytes with key and headers", record.size());
        let message = match &self {
            Self::MissingKey | Self::Other(_) => Diagnostic::new(format!(
                "produce {event} ({size}) to topic {topic:?}: {self}"
            )),
            Self::TopicLimit { .. } | Self::ClientLimit(_) => {
                Diagnostic::new(format!("{event} is too large for topic {topic:?}"))
                    .detail(format!("It has {size}, and is {self}."))
                    .steps(self.raise_limits(record, client_limit, tools))
            }
        };
        let failure = Failure::of(Class::Poison, message).at(origin);
        match self {
            Self::MissingKey => failure.about_missing_key(),
            _ => failure,
        }
    }

    pub(super) fn raise_limits(
        &self,
        record: &Record<'_>,
        client_limit: usize,
        tools: &KafkaTools,
    ) -> Vec<Step> {
        let needed = sufficient_limit(record.size());
        let mut settings = Vec::new();
        for (name, most) in self.topic_limits() {
            if most < needed {
                settings.push(format!("{name}={needed}"));
            }
        }
        let mut steps = Vec::new();
        if !settings.is_empty() {
            let settings = settings.join(",");
            steps.push(tools.alter_topic("Raise the topic's limit", &record.topic, &settings));
        }
        if wire_size(record) > client_limit {
            steps.push(Step::setting(
                "Raise the producer's limit",
                "producer.override.max.request.size",
                &needed.to_string(),
            ));
        }
        steps
    }

    /// The topic's known size limits, by the names of their settings.
    fn topic_limits(&self) -> Vec<(&'static str, usize)> {
        let mut limits = Vec::new();
        if let Self::TopicLimit {
            max_message_bytes,
            segment_bytes,
        } = self
        {
            limits.extend(max_message_bytes.map(|most| ("max.message.bytes", most)));
            limits.extend(segment_bytes.map(|most| ("segment.bytes", most)));
        }
        limits
    }
}

/// The size that librdkafka compares with its limit.
pub(super) fn wire_size(record: &Record<'_>) -> usize {
    const RECORD_OVERHEAD: usize = 36;
    let varint = |length: usize| (length * 2).max(1).ilog2() as usize / 7 + 1;
    let lengths = record.headers.iter().map(|header| {
        varint(header.name.len()) + varint(header.value.as_deref().map_or(0, <[u8]>::len))
    });
    RECORD_OVERHEAD + record.size() + lengths.sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::producer::tests::record;

    #[test]
    fn the_steps_raise_every_limit_that_is_too_low_and_lower_none() {
        let value = vec![b'x'; 150_000];
        let record = record("k", "1", &value);
        let topic = |max_message_bytes, segment_bytes| Violation::TopicLimit {
            max_message_bytes: Some(max_message_bytes),
            segment_bytes: Some(segment_bytes),
        };
        let message = "max.message.bytes=200000";
        let producer = "producer.override.max.request.size=200000";
        let large = 1 << 30;
        for (violation, client_limit, expected) in [
            (topic(1000, large), large, vec![message]),
            (topic(large, 1000), large, vec!["segment.bytes=200000"]),
            (
                topic(1000, 2000),
                large,
                vec!["max.message.bytes=200000,segment.bytes=200000"],
            ),
            (topic(1000, large), 1000, vec![message, producer]),
            (Violation::ClientLimit(1000), 1000, vec![producer]),
        ] {
            let steps = violation.raise_limits(&record, client_limit, &KafkaTools::default());
            let settings = steps.iter().filter_map(|step| step.text.rsplit(' ').next());
            assert_eq!(Vec::from_iter(settings), expected, "{violation:?}");
        }
    }
}
