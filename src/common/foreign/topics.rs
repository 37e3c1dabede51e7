//! DescribeTopics, the only call of librdkafka that returns topic ids.

use std::ffi::{CStr, CString};
use std::time::Duration;

use rdkafka::ClientContext;
use rdkafka::bindings as rd;
use rdkafka::client::Client;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::admin::{connect, request};

/// A topic's metadata.
pub(crate) struct TopicDescription {
    pub(crate) name: String,
    pub(crate) error: Code,
    /// 0 if the broker has no topic ids.
    pub(crate) id: u128,
    /// The broker id of each partition's leader; -1 if it has none.
    pub(crate) leaders: Vec<i32>,
    /// The broker has listed the operations that the principal may perform, and `Read` is not one.
    pub(crate) is_read_denied: bool,
}

impl TopicDescription {
    /// Whether the partition exists and has a leader.
    pub(crate) fn is_online(&self, partition: i32) -> bool {
        self.leaders
            .get(partition as usize)
            .is_some_and(|leader| *leader >= 0)
    }
}

/// Describes topics, which must be distinct, in the given order. Asks `broker`, or else a connected one.
/// `timeout` applies to the connection, and again to the response.
///
/// A response that omits a topic proves nothing about it, and fails as stale metadata does, with
/// `LeaderNotAvailable`.
pub(crate) fn describe_topics<'t, C: ClientContext>(
    client: &Client<C>,
    topics: impl Iterator<Item = &'t str>,
    broker: Option<i32>,
    timeout: Duration,
) -> Result<Vec<TopicDescription>, Code> {
    describe(client, topics, broker, false, timeout)
}

/// As [`describe_topics`], and also asks which operations the principal may perform.
pub(crate) fn describe_topics_with_acls<'t, C: ClientContext>(
    client: &Client<C>,
    topics: impl Iterator<Item = &'t str>,
    broker: Option<i32>,
    timeout: Duration,
) -> Result<Vec<TopicDescription>, Code> {
    describe(client, topics, broker, true, timeout)
}

#[expect(unsafe_code, reason = "rdkafka does not offer the call")]
fn describe<'t, C: ClientContext>(
    client: &Client<C>,
    topics: impl Iterator<Item = &'t str>,
    broker: Option<i32>,
    with_acls: bool,
    timeout: Duration,
) -> Result<Vec<TopicDescription>, Code> {
    let names: Vec<CString> = topics
        .map(CString::new)
        .collect::<Result<_, _>>()
        .map_err(|_| Code::InvalidTopic)?;
    let broker = connect(client, broker, timeout)?;
    let mut pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();
    // SAFETY: see `request`. librdkafka copies the names. The event is the result of DescribeTopics.
    unsafe {
        let send = |options, queue| {
            let topics =
                rd::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len());
            if with_acls {
                // The options accept every setting, so there is no error to free.
                rd::rd_kafka_AdminOptions_set_include_authorized_operations(options, 1);
            }
            rd::rd_kafka_DescribeTopics(client.native_ptr(), topics, options, queue);
            rd::rd_kafka_TopicCollection_destroy(topics);
        };
        request(client, broker, timeout, send, |event| {
            let result = rd::rd_kafka_event_DescribeTopics_result(event);
            let mut count = 0;
            let topics = rd::rd_kafka_DescribeTopics_result_topics(result, &raw mut count);
            // An omitted topic leaves a null entry, or none if it is among the last.
            let describe = |index| {
                let topic = (index < count).then(|| *topics.add(index));
                let topic = topic.filter(|topic| !topic.is_null());
                Ok(copy(topic.ok_or(Code::LeaderNotAvailable)?))
            };
            (0..names.len()).map(describe).collect()
        })
    }
}

/// # Safety
/// `topic` belongs to a result that has not been destroyed.
#[expect(unsafe_code, reason = "rdkafka does not offer the call")]
unsafe fn copy(topic: *const rd::rd_kafka_TopicDescription_t) -> TopicDescription {
    // SAFETY: all pointers point into the result. A null error means no error, and `count` bounds the array.
    unsafe {
        let id = rd::rd_kafka_TopicDescription_topic_id(topic);
        let high = rd::rd_kafka_Uuid_most_significant_bits(id).cast_unsigned();
        let low = rd::rd_kafka_Uuid_least_significant_bits(id).cast_unsigned();
        let mut count = 0;
        let partitions = rd::rd_kafka_TopicDescription_partitions(topic, &raw mut count);
        let mut leaders = vec![-1; count];
        for partition in (0..count).map(|index| *partitions.add(index)) {
            let number = rd::rd_kafka_TopicPartitionInfo_partition(partition);
            let leader = rd::rd_kafka_TopicPartitionInfo_leader(partition);
            if let Some(entry) = leaders.get_mut(number as usize)
                && !leader.is_null()
            {
                *entry = rd::rd_kafka_Node_id(leader);
            }
        }
        // Null unless they were requested, and on brokers that do not report them.
        let operations = rd::rd_kafka_TopicDescription_authorized_operations(topic, &raw mut count);
        let read = rd::rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_READ;
        let is_read_denied = !operations.is_null()
            && count > 0
            && (0..count).all(|index| *operations.add(index) != read);
        TopicDescription {
            is_read_denied,
            name: CStr::from_ptr(rd::rd_kafka_TopicDescription_name(topic))
                .to_string_lossy()
                .into_owned(),
            error: rd::rd_kafka_error_code(rd::rd_kafka_TopicDescription_error(topic)).into(),
            id: u128::from(high) << 64 | u128::from(low),
            leaders,
        }
    }
}
