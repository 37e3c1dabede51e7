//! Imitates a failover to a mirror, on one cluster.

use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use super::{Kafka, Record, wait};

impl Kafka {
    /// Recreates `topic` with these records, as a mirror has them: with new offsets and a new topic id.
    pub(crate) fn replace_topic(&self, topic: &str, partitions: i32, records: &[Record]) {
        self.delete_topic(topic);
        self.create_topic(topic, partitions, &[]);
        self.copy_records(topic, records);
    }

    /// Appends records with their own partitions, timestamps and headers.
    pub(crate) fn copy_records(&self, topic: &str, records: &[Record]) {
        // One request at a time: a new partition may reject the first one and accept the second.
        let producer: BaseProducer = ClientConfig::new()
            .set("bootstrap.servers", self.direct_bootstrap())
            .set("enable.idempotence", "true")
            .set("max.in.flight.requests.per.connection", "1")
            .set("log_level", "2")
            .create()
            .unwrap();
        for record in records {
            let headers = record
                .headers
                .iter()
                .fold(OwnedHeaders::new(), |all, (key, value)| {
                    all.insert(Header {
                        key,
                        value: value.as_deref(),
                    })
                });
            let mut copy = BaseRecord::<[u8], [u8]>::to(topic)
                .partition(record.partition)
                .headers(headers);
            (copy.key, copy.payload, copy.timestamp) = (
                record.key.as_deref(),
                record.value.as_deref(),
                record.timestamp,
            );
            producer.send(copy).map_err(|(error, _)| error).unwrap();
        }
        producer.flush(wait::SOON).unwrap();
    }
}
