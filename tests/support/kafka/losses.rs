//! Ways in which a cluster loses what it had.

use std::collections::BTreeMap;
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::{Kafka, block_on, settings, wait};

impl Kafka {
    /// Deletes the records of a partition before `offset`, as retention does; -1 deletes all.
    pub(crate) fn delete_records(&self, topic: &str, partition: i32, offset: i64) {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(topic, partition, Offset::from_raw(offset))
            .unwrap();
        let deleted = block_on(self.admin().delete_records(&list, &AdminOptions::new())).unwrap();
        deleted.elements()[0].error().unwrap();
    }

    /// As [`Kafka::delete_records`], for many partitions, whose leaders may still be changing.
    pub(crate) fn delete_records_before(&self, offsets: &BTreeMap<(String, i32), i64>) {
        let mut list = TopicPartitionList::new();
        for ((topic, partition), offset) in offsets {
            list.add_partition_offset(topic, *partition, Offset::Offset(*offset))
                .unwrap();
        }
        let options = AdminOptions::new().request_timeout(Some(Duration::from_secs(5)));
        wait::until("the records are deleted", wait::SOON, || {
            // A client does not look up a partition's leader again after this request has failed.
            offsets.is_empty()
                || block_on(self.new_admin().delete_records(&list, &options))
                    .is_ok_and(|done| done.elements().iter().all(|one| one.error().is_ok()))
        });
    }

    fn new_admin(&self) -> AdminClient<DefaultClientContext> {
        ClientConfig::new()
            .set("bootstrap.servers", self.direct_bootstrap())
            .set("log_level", "2")
            .create()
            .unwrap()
    }

    /// Deletes a consumer group once it is empty, as `offsets.retention.minutes` does.
    pub(crate) fn delete_group(&self, group: &str) {
        wait::until("the consumer group is deleted", wait::SOON, || {
            // A client that has seen the broker fenced may never reach the coordinator again.
            let admin = self.new_admin();
            let options = AdminOptions::new().request_timeout(Some(Duration::from_secs(5)));
            let deleted = block_on(admin.delete_groups(&[group], &options));
            matches!(
                deleted.as_deref(),
                Ok([Ok(_) | Err((_, Code::GroupIdNotFound))])
            )
        });
    }

    /// Creates `topic` unless it exists, also if the brokers are fenced at first.
    pub(crate) fn ensure_topic(&self, topic: &str, partitions: i32) {
        let wanted = [NewTopic::new(
            topic,
            partitions,
            TopicReplication::Fixed(self.replicas()),
        )];
        wait::until("all brokers have the topic", wait::SOON, || {
            let created = block_on(self.admin().create_topics(&wanted, &AdminOptions::new()));
            matches!(
                created.as_deref(),
                Ok([Ok(_) | Err((_, Code::TopicAlreadyExists))])
            ) && self.brokers_with_topic(topic) == self.nodes.len()
        });
    }

    /// Crashes a single node, which loses each partition's records from about the given offset on.
    /// Returns the new end offsets. They are lower where a batch or transaction would be split.
    pub(crate) fn truncate_logs(&self, topic: &str, offsets: &[i64]) -> Vec<i64> {
        self.kill_node(0);
        let ends = offsets.iter().enumerate().map(|(partition, offset)| {
            let directory = self.nodes[0]
                .folder
                .join(format!("data/{topic}-{partition}"));
            for file in std::fs::read_dir(&directory)
                .unwrap()
                .map(|entry| entry.unwrap().path())
            {
                let extension = file.extension().unwrap_or_default().to_string_lossy();
                if extension.ends_with("index") || extension == "snapshot" {
                    std::fs::remove_file(&file).unwrap();
                }
            }
            let segment = directory.join("00000000000000000000.log");
            let bytes = std::fs::read(&segment).unwrap();
            let (length, end) = complete_batches(&bytes, *offset);
            std::fs::write(segment, &bytes[..length]).unwrap();
            end
        });
        let ends = ends.collect();
        self.start_node(0);
        ends
    }

    /// Replaces a single node by an empty cluster with another id, at the same address.
    pub(crate) fn wipe(&self) {
        self.kill_node(0);
        std::fs::remove_dir_all(self.nodes[0].folder.join("data")).unwrap();
        settings::format_storage(&self.nodes[0], "YW5vdGhlci10ZXN0LWNsdQ");
        self.start_node(0);
    }
}

/// The length and end offset of a segment's batches below `limit`, without an open transaction.
fn complete_batches(segment: &[u8], limit: i64) -> (usize, i64) {
    const TRANSACTIONAL: u8 = 0x10;
    const CONTROL: u8 = 0x20;
    let (mut at, mut complete) = (0, (0, 0));
    while let Some(header) = segment.get(at..at + 27) {
        let number = |from: usize| i32::from_be_bytes(header[from..from + 4].try_into().unwrap());
        let end = i64::from_be_bytes(header[..8].try_into().unwrap()) + i64::from(number(23)) + 1;
        at += 12 + number(8) as usize;
        if end <= limit
            && at <= segment.len()
            && header[22] & (TRANSACTIONAL | CONTROL) != TRANSACTIONAL
        {
            complete = (at, end);
        }
    }
    complete
}
