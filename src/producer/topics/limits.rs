//! Judges records as a producer would, without a client.

use super::preparing::violation;
use super::rules::Rules;
use super::violation::Violation;
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::record::Record;
use crate::kafka::{Fallback, Inspector, KafkaTools, RECORD_BYTES, ResolvedSettings};
use crate::producer::ProducerOptions;
use crate::producer::client::choice::TransportChoice;
use crate::producer::client::transport::batching_settings;

pub(crate) struct RecordLimits {
    rules: Rules,
    record_limit: usize,
    tools: KafkaTools,
}

impl RecordLimits {
    /// Fails if the Kafka client does not accept the producer's settings.
    pub(crate) fn new(options: &ProducerOptions) -> Result<Self, Failure> {
        let mut settings = crate::producer::client_settings(options)?;
        batching_settings(&settings)?;
        ResolvedSettings::new(&settings)?;
        // The transports compress a record to different sizes.
        TransportChoice::apply(&mut settings, &options.delivery, &Fallback::default());
        Ok(Self {
            rules: Rules::new(&settings),
            tools: KafkaTools::of(&settings),
            record_limit: settings.number("message.max.bytes").unwrap_or(RECORD_BYTES),
        })
    }

    /// Reads the limits of the record's topic, which must exist.
    pub(crate) async fn look_up(&mut self, record: &Record<'_>, inspector: &Inspector) {
        self.rules.look_up(record, inspector).await;
    }

    /// Sets the `max.message.bytes` that a missing topic will have.
    pub(crate) fn assume_limit(&mut self, topic: &str, bytes: usize) {
        self.rules.assume_limit(topic, bytes);
    }

    /// The steps that raise the size limits which `record` exceeds.
    pub(crate) fn steps_to_admit(&self, record: &Record<'_>) -> Vec<Step> {
        let Some(violation) = violation(record, None, &self.rules, self.record_limit) else {
            return Vec::new();
        };
        violation.raise_limits(record, self.record_limit, &self.tools)
    }

    /// Whether a record may be smaller in Kafka than it is here.
    pub(crate) fn compresses(&self) -> bool {
        self.rules.compresses()
    }

    /// Why the record would be rejected, if that is certain. `partitions` is its topic's count.
    pub(crate) fn rejection(
        &self,
        record: &Record<'_>,
        partitions: Option<usize>,
    ) -> Option<String> {
        let partitions = partitions.map(|count| count as i32);
        let violation = violation(record, partitions, &self.rules, self.record_limit)?;
        Some(violation.to_string())
    }

    /// Whether the [`rejection`](Self::rejection) is that a compacted topic needs a key.
    pub(crate) fn lacks_key(&self, record: &Record<'_>, partitions: Option<usize>) -> bool {
        let partitions = partitions.map(|count| count as i32);
        violation(record, partitions, &self.rules, self.record_limit) == Some(Violation::MissingKey)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::producer::tests::{TOPIC, cluster, options, record};

    #[test]
    fn auto_measures_a_record_with_the_codec_of_the_transport_that_it_chooses() {
        let mock = cluster(1);
        let value: String = (0..2000).map(|n| format!("line {n}, ")).collect();
        let record = record("k", "1", value.as_bytes());
        let sizes: Vec<usize> = (0..record.size()).collect();
        let smallest_limit = |transport: &str| {
            let properties = [("transport", transport), ("compression.type", "snappy")];
            let mut limits = RecordLimits::new(&options(&mock, &properties)).unwrap();
            sizes.partition_point(|&bytes| {
                limits.assume_limit(TOPIC, bytes);
                limits.rejection(&record, None).is_some()
            })
        };
        assert_ne!(smallest_limit("librdkafka"), smallest_limit("batching"));
        assert_eq!(smallest_limit("auto"), smallest_limit("batching"));
    }
}
