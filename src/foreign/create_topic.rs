//! CreateTopics with the broker's error message, which rdkafka's admin client discards.

use std::ffi::{CStr, CString, c_char};
use std::ptr;

use rdkafka::ClientContext;
use rdkafka::bindings as c;
use rdkafka::client::Client;
use rdkafka::error::RDKafkaErrorCode as Code;

/// A topic to create; -1 selects the broker default.
pub(crate) struct NewTopic {
    pub(crate) name: CString,
    pub(crate) partitions: i32,
    pub(crate) replication_factor: i32,
    pub(crate) settings: Vec<(CString, CString)>,
    pub(crate) validate_only: bool,
}

/// Returns the error code, which may be `NoError`, and its message. Blocks for up to `timeout_ms`.
#[expect(unsafe_code, reason = "rdkafka does not return the message")]
pub(crate) fn create_topic<C: ClientContext>(
    client: &Client<C>,
    topic: &NewTopic,
    timeout_ms: i32,
) -> (Code, String) {
    let mut buffer: [c_char; 256] = [0; 256];
    let (size, error) = (buffer.len(), buffer.as_mut_ptr());
    // SAFETY: the client lives as long as its borrow. librdkafka copies the strings, the topic and the
    // options, and terminates what it writes to `error`. Each object is destroyed once, after its last use.
    unsafe {
        let (name, replicas) = (topic.name.as_ptr(), topic.replication_factor);
        let mut new = c::rd_kafka_NewTopic_new(name, topic.partitions, replicas, error, size);
        if new.is_null() {
            return (Code::InvalidConfig, owned(error));
        }
        for (name, value) in &topic.settings {
            c::rd_kafka_NewTopic_set_config(new, name.as_ptr(), value.as_ptr());
        }
        let operation = c::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_CREATETOPICS;
        let options = c::rd_kafka_AdminOptions_new(client.native_ptr(), operation);
        c::rd_kafka_AdminOptions_set_request_timeout(options, timeout_ms, error, size);
        c::rd_kafka_AdminOptions_set_operation_timeout(options, timeout_ms, error, size);
        let validate_only = i32::from(topic.validate_only);
        c::rd_kafka_AdminOptions_set_validate_only(options, validate_only, error, size);
        let queue = c::rd_kafka_queue_new(client.native_ptr());
        c::rd_kafka_CreateTopics(client.native_ptr(), &raw mut new, 1, options, queue);
        c::rd_kafka_AdminOptions_destroy(options);
        c::rd_kafka_NewTopic_destroy(new);
        // The request timeout produces an event too.
        let event = c::rd_kafka_queue_poll(queue, -1);
        let mut outcome = (Code::OperationTimedOut, String::new());
        if !event.is_null() {
            outcome.0 = c::rd_kafka_event_error(event).into();
            let (result, mut count) = (c::rd_kafka_event_CreateTopics_result(event), 0);
            let mut topics = ptr::null_mut();
            if outcome.0 == Code::NoError && !result.is_null() {
                topics = c::rd_kafka_CreateTopics_result_topics(result, &raw mut count);
            }
            if count > 0 {
                let message = owned(c::rd_kafka_topic_result_error_string(*topics));
                outcome = (c::rd_kafka_topic_result_error(*topics).into(), message);
            }
            c::rd_kafka_event_destroy(event);
        }
        c::rd_kafka_queue_destroy(queue);
        outcome
    }
}

/// # Safety
/// `text` is null or a valid C string.
#[expect(unsafe_code, reason = "the string comes from C")]
unsafe fn owned(text: *const c_char) -> String {
    if text.is_null() {
        return String::new();
    }
    // SAFETY: the caller's promise.
    unsafe { CStr::from_ptr(text) }
        .to_string_lossy()
        .into_owned()
}
