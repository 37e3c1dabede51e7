//! Produces through a topic handle. rdkafka passes the topic's name instead, which librdkafka searches
//! for each record in a list of all topics, under the client's write lock.

use std::ffi::{CString, c_void};
use std::ptr::{self, NonNull};

use rdkafka::bindings::{self as rd, rd_kafka_vtype_t as Tag};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::{BaseProducer, Producer as _, ProducerContext};
use rdkafka::types::RDKafkaRespErr;

/// A header's name and value.
pub(crate) type RawHeader<'r> = (&'r [u8], Option<&'r [u8]>);

/// The content of a record, which librdkafka copies.
pub(crate) struct RawRecord<'r, H> {
    pub(crate) key: Option<&'r [u8]>,
    pub(crate) value: Option<&'r [u8]>,
    pub(crate) headers: H,
    pub(crate) timestamp_ms: Option<i64>,
}

/// A producer's reference to one topic.
pub(crate) struct TopicHandle<'p, C: ProducerContext> {
    producer: &'p BaseProducer<C>,
    /// `None` for a name that librdkafka rejects.
    topic: Option<NonNull<rd::rd_kafka_topic_t>>,
}

#[expect(unsafe_code, reason = "rdkafka has no topic handles for producers")]
impl<'p, C: ProducerContext> TopicHandle<'p, C> {
    pub(crate) fn new(producer: &'p BaseProducer<C>, name: &str) -> Self {
        let client = producer.client().native_ptr();
        let topic = CString::new(name).ok().and_then(|name| {
            // SAFETY: the client outlives `self` by its borrow, and the name is copied.
            NonNull::new(unsafe { rd::rd_kafka_topic_new(client, name.as_ptr(), ptr::null_mut()) })
        });
        Self { producer, topic }
    }

    /// Queues a record in librdkafka, and never blocks. After an error there is no delivery report.
    pub(crate) fn produce<'r>(
        &self,
        partition: i32,
        record: RawRecord<'r, impl ExactSizeIterator<Item = RawHeader<'r>>>,
        opaque: usize,
    ) -> Result<(), Code>
    where
        C: ProducerContext<DeliveryOpaque = usize>,
    {
        let topic = self.topic.ok_or(Code::InvalidArgument)?;
        let key = raw_parts(record.key);
        let value = raw_parts(record.value);
        // SAFETY: each tag is followed by the types that rdkafka.h specifies for it. All bytes are copied,
        // and the opaque is never dereferenced. librdkafka owns the headers only after a success.
        unsafe {
            let headers = rd::rd_kafka_headers_new(record.headers.len());
            for (name, value) in record.headers {
                let name_size = name.len().cast_signed();
                let (value, size) = raw_parts(value);
                let name = name.as_ptr().cast();
                rd::rd_kafka_header_add(headers, name, name_size, value, size.cast_signed());
            }
            let code = rd::rd_kafka_producev(
                self.producer.client().native_ptr(),
                Tag::RD_KAFKA_VTYPE_RKT,
                topic.as_ptr(),
                Tag::RD_KAFKA_VTYPE_PARTITION,
                partition,
                Tag::RD_KAFKA_VTYPE_MSGFLAGS,
                rd::RD_KAFKA_MSG_F_COPY,
                Tag::RD_KAFKA_VTYPE_KEY,
                key.0,
                key.1,
                Tag::RD_KAFKA_VTYPE_VALUE,
                value.0,
                value.1,
                Tag::RD_KAFKA_VTYPE_HEADERS,
                headers,
                Tag::RD_KAFKA_VTYPE_TIMESTAMP,
                record.timestamp_ms.unwrap_or(0),
                Tag::RD_KAFKA_VTYPE_OPAQUE,
                ptr::without_provenance_mut::<c_void>(opaque),
                Tag::RD_KAFKA_VTYPE_END,
            );
            if code != RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR {
                rd::rd_kafka_headers_destroy(headers);
                return Err(code.into());
            }
        }
        Ok(())
    }
}

impl<C: ProducerContext> Drop for TopicHandle<'_, C> {
    fn drop(&mut self) {
        if let Some(topic) = self.topic {
            #[expect(unsafe_code, reason = "rdkafka has no topic handles for producers")]
            // SAFETY: this releases the reference of `new` once. Queued records have their own.
            unsafe {
                rd::rd_kafka_topic_destroy(topic.as_ptr());
            }
        }
    }
}

fn raw_parts(bytes: Option<&[u8]>) -> (*const c_void, usize) {
    bytes.map_or((ptr::null(), 0), |bytes| {
        (bytes.as_ptr().cast(), bytes.len())
    })
}
