//! Admin requests that librdkafka lacks. Kafka's own tools would start a JVM for each.

use std::net::TcpStream;

use super::super::gateway::produce::UNKNOWN_TOPIC_OR_PARTITION;
use super::super::wire::{Reader, Writer, read_frame, write_frame};
use super::{Kafka, wait};

/// API key and version.
type Api = (i16, i16);

const ELECT_LEADERS: Api = (43, 2);
const INCREMENTAL_ALTER_CONFIGS: Api = (44, 1);
const ALTER_PARTITION_REASSIGNMENTS: Api = (45, 0);
const ALTER_CLIENT_QUOTAS: Api = (49, 1);
const DESCRIBE_PRODUCERS: Api = (61, 0);

const BROKER_RESOURCE: u8 = 4;
const SET: u8 = 0;
const DELETE: u8 = 1;
const PREFERRED_ELECTION: u8 = 0;

impl Kafka {
    /// Sets a dynamic property of all brokers, or removes it. They apply it asynchronously.
    pub(crate) fn set_broker_property(&self, name: &str, value: Option<&str>) {
        let resource = Writer::default().length(1).bytes(&[BROKER_RESOURCE]);
        let config = resource.string("").length(1).string(name);
        let config = match value {
            Some(value) => config.bytes(&[SET]).string(value),
            None => config.bytes(&[DELETE]).null(),
        };
        self.alter(INCREMENTAL_ALTER_CONFIGS, config.tags().tags());
    }

    /// Sets the default `producer_byte_rate` of each client id, or removes it.
    pub(crate) fn set_producer_quota(&self, bytes_per_second: Option<u32>) {
        let entity = Writer::default().length(1).length(1).string("client-id");
        let rate = f64::from(bytes_per_second.unwrap_or(0));
        let operation = (entity.null().tags().length(1))
            .string("producer_byte_rate")
            .bytes(&rate.to_be_bytes())
            .bytes(&[u8::from(bytes_per_second.is_none())]);
        self.alter(ALTER_CLIENT_QUOTAS, operation.tags().tags());
    }

    /// Starts to move each partition of `topic` to the node with the index at its position.
    pub(crate) fn reassign(&self, topic: &str, nodes: &[usize]) {
        self.assign_replicas(topic, nodes, 1);
    }

    /// As [`Kafka::reassign`], but keeps the cluster's replication factor.
    pub(crate) fn move_leaders(&self, topic: &str, nodes: &[usize]) {
        self.assign_replicas(topic, nodes, self.replicas);
        if self.replicas > 1 {
            self.elect_preferred_leaders();
        }
    }

    /// Makes the first replica of each partition its leader, if that replica is in sync.
    pub(super) fn elect_preferred_leaders(&self) {
        let all_partitions = Writer::default().bytes(&[PREFERRED_ELECTION]).null();
        let response = self.request(0, ELECT_LEADERS, all_partitions.i32(30_000));
        assert_eq!(Reader(&response).i16(), 0, "the error of ElectLeaders");
    }

    /// Gives each partition `count` replicas on consecutive nodes, from its entry in `nodes` on.
    fn assign_replicas(&self, topic: &str, nodes: &[usize], count: usize) {
        let topics = Writer::default().i32(30_000).length(1).string(topic);
        let mut body = topics.length(nodes.len());
        for (partition, node) in (0..).zip(nodes) {
            body = body.i32(partition).length(count);
            for replica in 0..count {
                let id = (node + replica) % self.nodes.len() + 1;
                body = body.i32(i32::try_from(id).unwrap());
            }
            body = body.tags();
        }
        let response = self.request(0, ALTER_PARTITION_REASSIGNMENTS, body.tags());
        let mut reader = Reader(&response);
        expect_success(&mut reader);
        let (_topics, _name) = (reader.length(), reader.string());
        for _ in 0..reader.length() {
            let _partition = reader.i32();
            expect_success(&mut reader);
            reader.tags();
        }
    }

    /// For how many producers the leaders of the first `partitions` of `topic` have state.
    pub(crate) fn known_producers(&self, topic: &str, partitions: usize) -> usize {
        let nodes = 0..self.nodes.len();
        let described = nodes.flat_map(|node| self.describe_producers(node, topic, partitions));
        described.map(|(_, producers)| producers).sum()
    }

    /// How many brokers have `topic` in their metadata.
    pub(crate) fn brokers_with_topic(&self, topic: &str) -> usize {
        let nodes = 0..self.nodes.len();
        let described = nodes.flat_map(|node| self.describe_producers(node, topic, 1));
        described
            .filter(|(code, _)| *code != UNKNOWN_TOPIC_OR_PARTITION)
            .count()
    }

    /// The error code and the number of producers of each partition.
    fn describe_producers(&self, node: usize, topic: &str, partitions: usize) -> Vec<(i16, usize)> {
        let body = Writer::default().length(1).string(topic).length(partitions);
        let body = (0..).take(partitions).fold(body, Writer::i32);
        let response = self.request(node, DESCRIBE_PRODUCERS, body.tags());
        let mut reader = Reader(&response);
        let (_topics, _name) = (reader.length(), reader.string());
        let described = (0..reader.length()).map(|_| {
            let (_partition, code, _message) = (reader.i32(), reader.i16(), reader.string());
            let producers = reader.length();
            for _ in 0..producers {
                // Id, epoch, sequence, timestamp, coordinator epoch, transaction offset.
                reader.take(36);
                reader.tags();
            }
            reader.tags();
            (code, producers)
        });
        described.collect()
    }

    /// Sends a request with a single entry, which ends with `validate_only`.
    fn alter(&self, api: Api, entries: Writer) {
        let response = self.request(0, api, entries.bytes(&[0]));
        let mut reader = Reader(&response);
        assert_eq!(reader.length(), 1, "results of API {api:?}");
        expect_success(&mut reader);
    }

    /// Returns the response after its throttle time.
    fn request(&self, node: usize, (key, version): Api, body: Writer) -> Vec<u8> {
        let no_client_id = (-1_i16).to_be_bytes();
        let api = [key.to_be_bytes(), version.to_be_bytes()].concat();
        let header = Writer::default().bytes(&api).i32(1).bytes(&no_client_id);
        // After a crash, the other brokers still list a node that is not listening yet.
        let broker = wait::value("the broker accepts connections", wait::SOON, || {
            self.nodes[node].check_alive();
            TcpStream::connect(self.nodes[node].direct()).ok()
        });
        broker.set_read_timeout(Some(wait::SOON)).unwrap();
        write_frame(&broker, &header.tags().bytes(&body.0).tags().0).unwrap();
        let response = read_frame(&broker).unwrap();
        let mut reader = Reader(&response);
        let _correlation_id = reader.i32();
        reader.tags();
        let _throttle_time = reader.i32();
        reader.0.to_vec()
    }
}

#[track_caller]
fn expect_success(reader: &mut Reader<'_>) {
    let (code, message) = (reader.i16(), reader.string());
    assert_eq!(code, 0, "{message}");
}
