//! Topics on chosen brokers.

use rdkafka::admin::{AdminOptions, NewTopic, TopicReplication};

use super::{Kafka, block_on};

impl Kafka {
    /// Creates `topic` with one partition, which only the node with this index has.
    pub(crate) fn create_topic_on(&self, topic: &str, node: i32) {
        let replicas = [&[node + 1][..]];
        let wanted = [NewTopic::new(
            topic,
            1,
            TopicReplication::Variable(&replicas),
        )];
        for result in block_on(self.admin().create_topics(&wanted, &AdminOptions::new())).unwrap() {
            result.unwrap();
        }
    }
}
