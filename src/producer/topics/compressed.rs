//! Measures a record after compression, which is the size that brokers compare with their limits.
//!
//! An estimate would not do, because one that is too high drops an event that Kafka would accept. So
//! the record is compressed with the code and the parameters of the transport that will send it.

use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;
use parking_lot::Mutex;
use zstd_safe::{CCtx, InBuffer, OutBuffer};

use crate::common::foreign::{lz4_size, snappy_size};
use crate::common::record::Record;
use crate::kafka::{RECORD_BYTES, Settings, TransportKind};
use crate::producer::batching::{BatchBuilder, Compression, Compressor, WireRecord};

/// The compression of one producer.
pub(super) struct ProducerCodec {
    transport: TransportKind,
    /// `compression.type`.
    name: String,
    /// Negative for the codec's default.
    level: i32,
    /// The client rejects a larger record before compression.
    record_limit: usize,
    /// The hash and the result for the last record, because a record is checked several times.
    last: Mutex<Option<(u64, usize)>>,
}

impl ProducerCodec {
    /// `None` if the producer does not compress.
    pub(super) fn of(settings: &Settings) -> Option<Self> {
        let name = settings
            .get("compression.type")
            .filter(|name| *name != "none")?;
        Some(Self {
            transport: settings.transport(),
            name: name.to_owned(),
            level: settings.number("compression.level").unwrap_or(-1),
            record_limit: settings.number("message.max.bytes").unwrap_or(RECORD_BYTES),
            last: Mutex::new(None),
        })
    }

    /// The size of a batch that has only `record`. `None` if the client would not send the record,
    /// or if the codec fails.
    pub(super) fn batch_bytes(&self, record: &Record<'_>) -> Option<usize> {
        if record.size() > self.record_limit {
            return None;
        }
        let batch = encode(record);
        let records = batch.encoded_records();
        let hash = FixedState::default().hash_one(records);
        let mut last = self.last.lock();
        if let Some((last_hash, bytes)) = *last
            && last_hash == hash
        {
            return Some(bytes);
        }
        // Both transports send the records as they are if compression would enlarge them.
        let saved = records.len().saturating_sub(self.compressed_size(records)?);
        let bytes = batch.size() - saved;
        *last = Some((hash, bytes));
        Some(bytes)
    }

    fn compressed_size(&self, records: &[u8]) -> Option<usize> {
        let compression = Compression::named(&self.name, self.level)?;
        match (self.transport, compression) {
            (TransportKind::Librdkafka, Compression::Lz4) => lz4_size(records, self.level.max(0)),
            (TransportKind::Librdkafka, Compression::Snappy) => snappy_size(records),
            (TransportKind::Librdkafka, Compression::Zstd { level }) => {
                zstd_stream_size(records, level.unwrap_or(zstd_safe::CLEVEL_DEFAULT))
            }
            // For gzip, both transports call the same zlib with the same parameters.
            (TransportKind::Librdkafka, Compression::None | Compression::Gzip { .. })
            | (TransportKind::Batching, _) => {
                let compressed = Compressor::new(compression).compress(records);
                Some(compressed.map_or(records.len(), |compressed| compressed.len()))
            }
        }
    }
}

fn encode(record: &Record<'_>) -> BatchBuilder {
    let content = WireRecord {
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        headers: record
            .headers
            .iter()
            .map(|header| (header.name.as_bytes(), header.value.as_deref())),
        // The first record's timestamp is in the batch's header, which is not compressed.
        timestamp_ms: 0,
    };
    let mut batch = BatchBuilder::with_capacity(0);
    batch.try_push(content, usize::MAX);
    batch
}

/// librdkafka does not give zstd the input's size, from which zstd would derive other parameters.
fn zstd_stream_size(records: &[u8], level: i32) -> Option<usize> {
    let mut buffer = vec![0_u8; zstd_safe::compress_bound(records.len())];
    let mut output = OutBuffer::around(buffer.as_mut_slice());
    let mut input = InBuffer::around(records);
    let mut context = CCtx::create();
    context.init(level).ok()?;
    context.compress_stream(&mut output, &mut input).ok()?;
    let unwritten = context.end_stream(&mut output).ok()?;
    (input.pos() == records.len() && unwritten == 0).then(|| output.pos())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::{Duration, Instant};

    use rdkafka::message::{Header, OwnedHeaders};
    use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, ProducerContext};
    use rdkafka::{ClientConfig, ClientContext};

    use super::*;
    use crate::kafka::Role;
    use crate::producer::tests::{Mock, PATIENCE, TOPIC, cluster, options, record};

    /// Adds up the sizes of the batches in librdkafka's statistics.
    struct SentBytes(Arc<AtomicU64>);

    impl ClientContext for SentBytes {
        fn stats_raw(&self, json: &[u8]) {
            let statistics: serde_json::Value = serde_json::from_slice(json).unwrap();
            let bytes = statistics["topics"][TOPIC]["batchsize"]["sum"].as_u64();
            self.0.fetch_add(bytes.unwrap_or(0), Ordering::Relaxed);
        }
    }

    impl ProducerContext for SentBytes {
        type DeliveryOpaque = ();

        fn delivery(&self, _: &DeliveryResult<'_>, (): ()) {}
    }

    /// The size of the batch in which librdkafka sends `record("k", "1", value)`.
    fn sent_by_librdkafka(mock: &Mock, properties: &[(&str, &str)], value: &[u8]) -> usize {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", mock.bootstrap_servers());
        config.set("statistics.interval.ms", "10");
        for (name, value) in properties {
            config.set(*name, *value);
        }
        let sent = Arc::new(AtomicU64::new(0));
        let producer: BaseProducer<SentBytes> = config
            .create_with_context(SentBytes(Arc::clone(&sent)))
            .unwrap();
        let id = Header {
            key: "id",
            value: Some("1"),
        };
        let message = BaseRecord::<str, [u8]>::to(TOPIC)
            .key("k")
            .payload(value)
            .headers(OwnedHeaders::new().insert(id));
        assert!(producer.send(message).is_ok());
        let began = Instant::now();
        while sent.load(Ordering::Relaxed) == 0 {
            assert!(began.elapsed() < PATIENCE, "no batch was sent");
            producer.poll(Duration::from_millis(10));
        }
        sent.load(Ordering::Relaxed) as usize
    }

    #[test]
    fn a_record_is_measured_at_the_size_that_librdkafka_sends() {
        let mock = cluster(1);
        let mut random = fastrand::Rng::with_seed(1);
        let text: String = (0..6000)
            .map(|n| format!(r#"{{"line":{n},"price":{}}},"#, random.u32(..)))
            .collect();
        let noise: Vec<u8> = (0..70_000).map(|_| random.u8(..)).collect();
        for (name, level) in [
            ("gzip", "-1"),
            ("gzip", "1"),
            ("snappy", "-1"),
            ("lz4", "-1"),
            ("lz4", "9"),
            ("zstd", "-1"),
            ("zstd", "7"),
        ] {
            let properties = [("compression.type", name), ("compression.level", level)];
            let java = options(&mock, &properties).delivery.producer;
            let settings = Settings::translate(&java, Role::Producer, "test").unwrap();
            let codec = ProducerCodec::of(&settings).unwrap();
            for value in [text.as_bytes(), noise.as_slice()] {
                assert_eq!(
                    codec.batch_bytes(&record("k", "1", value)),
                    Some(sent_by_librdkafka(&mock, &properties, value)),
                    "{name} at level {level}, {} bytes",
                    value.len()
                );
            }
        }
    }
}
