//! The offsets of a sink's consumer group and of its partitions.

use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::error::KafkaResult;
use rdkafka::{ClientConfig, TopicPartitionList};

use crate::stage::LOOK;

/// A client that cannot fetch. librdkafka may crash if one client both fetches and lists offsets.
pub(crate) struct GroupClient(BaseConsumer);

impl GroupClient {
    pub(crate) fn new(bootstrap: &str, group: &str) -> Self {
        let client = ClientConfig::new()
            .set("bootstrap.servers", bootstrap)
            .set("group.id", group)
            .set("reconnect.backoff.max.ms", "500")
            .set("log_level", "2")
            .create();
        Self(client.unwrap())
    }

    pub(crate) fn committed(
        &self,
        partitions: TopicPartitionList,
        timeout: Duration,
    ) -> KafkaResult<TopicPartitionList> {
        self.0.committed_offsets(partitions, timeout)
    }

    pub(crate) fn commit(&self, offsets: &TopicPartitionList) -> KafkaResult<()> {
        self.0.commit(offsets, CommitMode::Sync)
    }

    #[expect(clippy::disallowed_methods, reason = "this client cannot fetch")]
    pub(crate) fn end_offset(&self, topic: &str, partition: i32) -> KafkaResult<i64> {
        let (_, end) = self.0.fetch_watermarks(topic, partition, LOOK)?;
        Ok(end)
    }
}
