//! Admin requests through any kind of client. rdkafka sends them only through a client of their own,
//! with its own connections, and discards the broker's error messages.
//!
//! librdkafka reconnects without backoff while an admin request waits, so a request first waits for the
//! connection.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString, c_char};
use std::ptr::null_mut;
use std::time::{Duration, Instant};

use rdkafka::ClientContext;
use rdkafka::bindings as c;
use rdkafka::client::Client;
use rdkafka::error::RDKafkaErrorCode as Code;

/// The topic to name in a metadata request whose topic does not matter.
pub(crate) const ANY_TOPIC: &str = "__consumer_offsets";

/// In place of a broker id: librdkafka routes the request, to the controller unless it is about a group.
const CONTROLLER: i32 = -1;

/// How long [`is_connected`] lets librdkafka connect, and the longest pause between two such calls.
const PROBE_TIMEOUT: Duration = Duration::from_millis(5);
const MAX_PROBE_PAUSE: Duration = Duration::from_millis(250);

/// A topic to create; -1 selects the broker default.
pub(crate) struct NewTopic {
    pub(crate) name: CString,
    pub(crate) partitions: i32,
    pub(crate) replication_factor: i32,
    pub(crate) settings: Vec<(CString, CString)>,
}

/// What has settings.
#[derive(Clone, Copy)]
pub(crate) enum Resource {
    Topic,
    Broker,
}

/// The values of settings, by name.
pub(crate) type ConfigEntries = BTreeMap<String, String>;

/// Returns `wanted` once it is connected, or else any connected broker. Every request goes there, because
/// librdkafka reconnects without any backoff while an admin request waits for its broker.
pub(super) fn connect<C: ClientContext>(
    client: &Client<C>,
    wanted: Option<i32>,
    timeout: Duration,
) -> Result<Connected, Code> {
    let began = Instant::now();
    if let Some(broker) = wanted.filter(|id| *id != CONTROLLER && is_connected(client, *id)) {
        return Ok(Connected(broker));
    }
    // This waits with backoff, and finds a new controller. A bootstrap server has the id -1.
    let metadata = client.fetch_metadata(Some(ANY_TOPIC), timeout);
    let metadata = metadata.map_err(|error| error.rdkafka_error_code().unwrap_or(Code::Fail))?;
    let broker = wanted.unwrap_or(metadata.orig_broker_id());
    while !is_connected(client, broker) {
        if began.elapsed() > timeout {
            return Err(Code::OperationTimedOut);
        }
        std::thread::sleep((began.elapsed() / 2).min(MAX_PROBE_PAUSE));
    }
    Ok(Connected(broker))
}

/// The id of a broker that [`connect`] has returned.
pub(super) struct Connected(i32);

/// Starts to connect otherwise. librdkafka rejects an empty DescribeConfigs without sending it, but only
/// once it has the connection.
#[expect(unsafe_code, reason = "librdkafka has no call for a broker's state")]
fn is_connected<C: ClientContext>(client: &Client<C>, broker: i32) -> bool {
    // SAFETY: see `request`. No element of the empty list is read.
    let send = |options: *mut _, queue| unsafe {
        c::rd_kafka_DescribeConfigs(client.native_ptr(), null_mut(), 0, options, queue);
    };
    request(client, Connected(broker), PROBE_TIMEOUT, send, |_| Ok(()))
        != Err(Code::OperationTimedOut)
}

/// Blocks for at most `timeout`. `send` starts the request with the options and the queue that it gets,
/// and `read` copies from its successful result. Their pointers are valid only during the call.
#[expect(unsafe_code, reason = "rdkafka does not offer the call")]
pub(super) fn request<C: ClientContext, T>(
    client: &Client<C>,
    Connected(broker): Connected,
    timeout: Duration,
    send: impl FnOnce(*mut c::rd_kafka_AdminOptions_t, *mut c::rd_kafka_queue_t),
    read: impl FnOnce(*mut c::rd_kafka_event_t) -> Result<T, Code>,
) -> Result<T, Code> {
    let timeout = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    // SAFETY: the client lives as long as its borrow. A request copies the options and holds its own
    // reference to the queue. Every object is destroyed once, after its last use.
    unsafe {
        let queue = c::rd_kafka_queue_new(client.native_ptr());
        // Options for any operation accept every setting.
        let any = c::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ANY;
        let options = c::rd_kafka_AdminOptions_new(client.native_ptr(), any);
        c::rd_kafka_AdminOptions_set_request_timeout(options, timeout, null_mut(), 0);
        c::rd_kafka_AdminOptions_set_operation_timeout(options, timeout, null_mut(), 0);
        if broker != CONTROLLER {
            c::rd_kafka_AdminOptions_set_broker(options, broker, null_mut(), 0);
        }
        send(options, queue);
        c::rd_kafka_AdminOptions_destroy(options);
        // The request's own timeout comes first, as an event.
        let event = c::rd_kafka_queue_poll(queue, timeout.saturating_add(1000));
        c::rd_kafka_queue_destroy(queue);
        if event.is_null() {
            return Err(Code::OperationTimedOut);
        }
        let result = match Code::from(c::rd_kafka_event_error(event)) {
            Code::NoError => read(event),
            code => Err(code),
        };
        c::rd_kafka_event_destroy(event);
        result
    }
}

/// Creates topics in one request. Returns the broker's first objection with its message. Without any, it
/// returns `TopicAlreadyExists` if a topic existed, or else `NoError`.
#[expect(unsafe_code, reason = "rdkafka does not return the message")]
pub(crate) fn create_topics<C: ClientContext>(
    client: &Client<C>,
    topics: &[NewTopic],
    validate_only: bool,
    timeout: Duration,
) -> Result<(Code, String), Code> {
    let broker = connect(client, Some(CONTROLLER), timeout)?;
    let mut buffer: [c_char; 256] = [0; 256];
    let size = buffer.len();
    let error = buffer.as_mut_ptr();
    // SAFETY: see `request`. librdkafka copies the strings and the topics, and terminates what it writes
    // to `error`. Each topic is destroyed once. The event is the result of CreateTopics.
    unsafe {
        let mut all = Vec::new();
        for topic in topics {
            let name = topic.name.as_ptr();
            let replicas = topic.replication_factor;
            let new = c::rd_kafka_NewTopic_new(name, topic.partitions, replicas, error, size);
            if new.is_null() {
                c::rd_kafka_NewTopic_destroy_array(all.as_mut_ptr(), all.len());
                return Ok((Code::InvalidConfig, owned(error).unwrap_or_default()));
            }
            for (name, value) in &topic.settings {
                c::rd_kafka_NewTopic_set_config(new, name.as_ptr(), value.as_ptr());
            }
            all.push(new);
        }
        let send = |options: *mut _, queue| {
            let validate_only = i32::from(validate_only);
            c::rd_kafka_AdminOptions_set_validate_only(options, validate_only, error, size);
            let client = client.native_ptr();
            c::rd_kafka_CreateTopics(client, all.as_mut_ptr(), all.len(), options, queue);
            c::rd_kafka_NewTopic_destroy_array(all.as_mut_ptr(), all.len());
        };
        request(client, broker, timeout, send, |event| {
            let result = c::rd_kafka_event_CreateTopics_result(event);
            let results = items(|count| c::rd_kafka_CreateTopics_result_topics(result, count));
            if results.len() < topics.len() || results.iter().any(|it| it.is_null()) {
                return Err(Code::Fail);
            }
            let verdicts = results.iter().map(|topic| {
                let message = owned(c::rd_kafka_topic_result_error_string(*topic));
                let code = Code::from(c::rd_kafka_topic_result_error(*topic));
                (code, message.unwrap_or_default())
            });
            let worst = verdicts
                .filter(|(code, _)| *code != Code::NoError)
                .min_by_key(|(code, _)| *code == Code::TopicAlreadyExists);
            Ok(worst.unwrap_or((Code::NoError, String::new())))
        })
    }
}

/// The settings of each resource by its name. One that the broker does not describe has none.
#[expect(unsafe_code, reason = "rdkafka offers the call for admin clients only")]
pub(crate) fn describe_configs<C: ClientContext>(
    client: &Client<C>,
    kind: Resource,
    names: &BTreeSet<String>,
    broker: Option<i32>,
    timeout: Duration,
) -> Result<BTreeMap<String, ConfigEntries>, Code> {
    let broker = connect(client, broker, timeout)?;
    let kind = match kind {
        Resource::Topic => c::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC,
        Resource::Broker => c::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_BROKER,
    };
    // SAFETY: see `request`. librdkafka copies the names and the resources; an empty name yields none.
    // The event is the result of DescribeConfigs.
    unsafe {
        let send = |options: *mut _, queue| {
            let names = names.iter().filter_map(|name| CString::new(&**name).ok());
            let mut new: Vec<_> = names
                .map(|name| c::rd_kafka_ConfigResource_new(kind, name.as_ptr()))
                .filter(|resource| !resource.is_null())
                .collect();
            let list = new.as_mut_ptr();
            let count = new.len();
            c::rd_kafka_DescribeConfigs(client.native_ptr(), list, count, options, queue);
            c::rd_kafka_ConfigResource_destroy_array(list, count);
        };
        let entry = |entry| {
            owned(c::rd_kafka_ConfigEntry_name(entry))
                .zip(owned(c::rd_kafka_ConfigEntry_value(entry)))
        };
        let resource = |resource| {
            let entries = items(|count| c::rd_kafka_ConfigResource_configs(resource, count));
            let name = owned(c::rd_kafka_ConfigResource_name(resource))?;
            Some((name, entries.into_iter().filter_map(entry).collect()))
        };
        request(client, broker, timeout, send, |event| {
            let result = c::rd_kafka_event_DescribeConfigs_result(event);
            let found = items(|count| c::rd_kafka_DescribeConfigs_result_resources(result, count));
            Ok(found.into_iter().filter_map(resource).collect())
        })
    }
}

#[expect(unsafe_code, reason = "rdkafka offers the call for admin clients only")]
pub(crate) fn delete_group<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    timeout: Duration,
) -> Result<(), Code> {
    let group = CString::new(group).map_err(|_| Code::InvalidGroupId)?;
    let broker = connect(client, Some(CONTROLLER), timeout)?;
    // SAFETY: see `request`. librdkafka copies the name and the group. The event is the result of
    // DeleteGroups, and a null error means no error.
    unsafe {
        let send = |options: *mut _, queue| {
            let mut group = c::rd_kafka_DeleteGroup_new(group.as_ptr());
            c::rd_kafka_DeleteGroups(client.native_ptr(), &raw mut group, 1, options, queue);
            c::rd_kafka_DeleteGroup_destroy(group);
        };
        request(client, broker, timeout, send, |event| {
            let result = c::rd_kafka_event_DeleteGroups_result(event);
            let groups = items(|count| c::rd_kafka_DeleteGroups_result_groups(result, count));
            let error = c::rd_kafka_group_result_error(*groups.first().ok_or(Code::Fail)?);
            match c::rd_kafka_error_code(error).into() {
                Code::NoError => Ok(()),
                code => Err(code),
            }
        })
    }
}

/// The entries of an array that are not null.
///
/// # Safety
/// `get` returns an array, and writes its length to its argument.
#[expect(unsafe_code, reason = "the array comes from C")]
unsafe fn items<T>(get: impl FnOnce(*mut usize) -> *mut *const T) -> Vec<*const T> {
    let mut count = 0;
    let array = get(&raw mut count);
    // SAFETY: the caller's promise.
    let items = (0..count).map(|index| unsafe { *array.add(index) });
    items.filter(|item| !item.is_null()).collect()
}

/// # Safety
/// `text` is null or a valid C string.
#[expect(unsafe_code, reason = "the string comes from C")]
unsafe fn owned(text: *const c_char) -> Option<String> {
    // SAFETY: the caller's promise.
    let text = (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) })?;
    Some(text.to_string_lossy().into_owned())
}
