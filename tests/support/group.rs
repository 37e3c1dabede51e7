//! A consumer group's offset of partition 0, read and set from outside, as Kafka's tools do.

use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::{Kafka, wait};

pub(crate) struct Group(BaseConsumer);

impl Group {
    pub(crate) fn new(kafka: &Kafka, name: &str) -> Self {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", kafka.direct_bootstrap())
            .set("group.id", name);
        Self(config.create().unwrap())
    }

    /// Waits until the group has no members.
    pub(crate) fn commit(&self, topic: &str, offset: i64, metadata: &str) {
        wait::until("the offset is committed", wait::SOON, || {
            let mut list = TopicPartitionList::new();
            let mut at = list.add_partition(topic, 0);
            at.set_offset(Offset::Offset(offset)).unwrap();
            at.set_metadata(metadata);
            self.0.commit(&list, CommitMode::Sync).is_ok()
        });
    }

    /// The offset and its metadata.
    pub(crate) fn committed(&self, topic: &str) -> Option<(i64, String)> {
        let mut list = TopicPartitionList::new();
        list.add_partition(topic, 0);
        let list = self.0.committed_offsets(list, wait::SOON).ok()?;
        let at = list.find_partition(topic, 0)?;
        Some((
            at.offset().to_raw().filter(|offset| *offset >= 0)?,
            at.metadata().to_owned(),
        ))
    }

    pub(crate) fn wait_for(&self, topic: &str, offset: i64) {
        wait::until("the group reaches the offset", wait::SOON, || {
            self.committed(topic).is_some_and(|(at, _)| at == offset)
        });
    }
}
