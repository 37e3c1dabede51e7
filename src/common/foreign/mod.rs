//! Calls into C that their crates offer no safe form of: all the `unsafe` code of the library.

mod admin;
mod client_certificate;
mod codecs;
mod headers;
mod leader_epoch;
mod produce;
mod signature_digest;
mod topics;
mod verification;

use std::ffi::{CStr, CString, c_void};
use std::io::{self, Write as _};
use std::marker::PhantomData;
use std::ptr;
use std::thread::{self, Thread};
use std::time::{SystemTime, UNIX_EPOCH};

use rdkafka::ClientContext;
use rdkafka::bindings::{
    rd_kafka_brokers_add, rd_kafka_brokers_learned_ids, rd_kafka_mem_free,
    rd_kafka_oauthbearer_set_token, rd_kafka_oauthbearer_set_token_failure,
    rd_kafka_queue_cb_event_enable, rd_kafka_queue_destroy, rd_kafka_queue_get_main,
    rd_kafka_queue_length, rd_kafka_queue_t, rd_kafka_t,
};
use rdkafka::client::Client;
use rdkafka::types::RDKafkaRespErr;

pub(crate) use admin::{
    ANY_TOPIC, ConfigEntries, NewTopic, Resource, create_topics, delete_group, describe_configs,
};
pub(crate) use client_certificate::withhold_unaccepted_certificate;
pub(crate) use codecs::{lz4_size, snappy_size};
pub(crate) use headers::with_utf8_header_names;
pub(crate) use leader_epoch::leader_epoch;
pub(crate) use produce::{RawHeader, RawRecord, TopicHandle};
pub(crate) use signature_digest::signature_digest;
pub(crate) use topics::{TopicDescription, describe_topics, describe_topics_with_acls};
pub(crate) use verification::{has_dns_name, verify_as_java};

/// Returns the calling thread's free memory to the system. The allocator would keep it until this thread
/// is busy again, while other threads take more.
pub(crate) fn release_free_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[expect(unsafe_code, reason = "a call into the C library without pointers")]
    // SAFETY: only touches memory that is not in use.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Ends the process without the exit handlers of C libraries. Threads of Kafka clients that nobody waits for
/// may end at the same time, and OpenSSL's handler frees what belongs to them without a lock: now and then
/// "double free or corruption", and SIGABRT in place of a clean stop.
pub(crate) fn exit(code: impl Into<i32>) -> ! {
    // What Rust would do on the way out.
    let _ = io::stdout().flush();
    #[expect(unsafe_code, reason = "a call into the C library without pointers")]
    // SAFETY: nothing of ours runs after it.
    unsafe {
        libc::_exit(code.into())
    }
}

/// Whether a Kafka client knows a broker from the cluster itself, beyond those that it was
/// configured with.
pub(crate) fn knows_the_cluster<C: ClientContext>(client: &Client<C>) -> bool {
    let mut count = 0;
    #[expect(unsafe_code, reason = "rdkafka does not offer the call")]
    // SAFETY: the client lives as long as its borrow; `count` outlives the call; the list is ours,
    // not read, and freed once, by the library that made it, which asks for no client.
    unsafe {
        let ids = rd_kafka_brokers_learned_ids(client.native_ptr(), &raw mut count);
        rd_kafka_mem_free(ptr::null_mut(), ids.cast());
    }
    count > 0
}

/// Gives a Kafka client the addresses of brokers, comma-separated as in `bootstrap.servers`, beside
/// those that it has.
pub(crate) fn add_brokers<C: ClientContext>(client: &Client<C>, servers: &CStr) {
    #[expect(unsafe_code, reason = "rdkafka does not offer the call")]
    // SAFETY: the client lives as long as its borrow; the text ends with a zero and is copied.
    unsafe {
        rd_kafka_brokers_add(client.native_ptr(), servers.as_ptr());
    }
}

/// Sets the SASL/OAUTHBEARER token of a Kafka client. Returns false if it is expired or malformed.
pub(crate) fn set_token<C: ClientContext>(
    client: &Client<C>,
    token: &str,
    expires_at: SystemTime,
) -> bool {
    let (Ok(token), Ok(expiry)) = (CString::new(token), expires_at.duration_since(UNIX_EPOCH))
    else {
        return false;
    };
    let mut error = [0; 256];
    #[expect(unsafe_code, reason = "rdkafka offers the call only during a poll")]
    // SAFETY: the client lives as long as its borrow; both strings end with a zero and are copied;
    // there are no extensions; the error buffer has the stated size.
    let code = unsafe {
        rd_kafka_oauthbearer_set_token(
            client.native_ptr(),
            token.as_ptr(),
            expiry.as_millis() as i64,
            c"walpost".as_ptr(),
            ptr::null_mut(),
            0,
            error.as_mut_ptr(),
            error.len(),
        )
    };
    code == RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR
}

/// Makes a Kafka client report why it has no new token. It keeps the one that it has.
pub(crate) fn set_token_failure<C: ClientContext>(client: &Client<C>, reason: &str) {
    let reason = CString::new(reason.replace('\0', " ")).unwrap_or_default();
    #[expect(unsafe_code, reason = "rdkafka offers the call only during a poll")]
    // SAFETY: the client lives as long as its borrow; the string ends with a zero and is copied.
    unsafe {
        rd_kafka_oauthbearer_set_token_failure(client.native_ptr(), reason.as_ptr());
    }
}

/// The events that a Kafka client has for us, and the thread that is woken when there are some.
pub(crate) struct Events<'c> {
    queue: *mut rd_kafka_queue_t,
    /// Boxed, since the client keeps its address.
    _sleeper: Box<Thread>,
    client: PhantomData<&'c ()>,
}

impl<'c> Events<'c> {
    /// Unparks the calling thread from now on when the first of them comes.
    pub(crate) fn of<C: ClientContext>(client: &'c Client<C>) -> Self {
        /// Runs on the client's threads, with its queue locked.
        extern "C" fn wake(_: *mut rd_kafka_t, sleeper: *mut c_void) {
            #[expect(unsafe_code, reason = "the address comes back from C")]
            // SAFETY: it is the box of an `Events` that has not been dropped.
            let sleeper = unsafe { &*sleeper.cast::<Thread>() };
            sleeper.unpark();
        }
        let sleeper = Box::new(thread::current());
        let address = ptr::from_ref::<Thread>(&sleeper).cast_mut().cast();
        #[expect(unsafe_code, reason = "rdkafka offers the call for consumers only")]
        // SAFETY: the client outlives `self` by its borrow; the box lives until `drop`, which takes
        // the callback back first.
        let queue = unsafe {
            let queue = rd_kafka_queue_get_main(client.native_ptr());
            rd_kafka_queue_cb_event_enable(queue, Some(wake), address);
            queue
        };
        Self {
            queue,
            _sleeper: sleeper,
            client: PhantomData,
        }
    }

    /// Whether there are any now.
    pub(crate) fn any(&self) -> bool {
        #[expect(unsafe_code, reason = "rdkafka does not offer the call")]
        // SAFETY: the queue is ours until `drop`.
        let waiting = unsafe { rd_kafka_queue_length(self.queue) };
        waiting > 0
    }
}

impl Drop for Events<'_> {
    fn drop(&mut self) {
        #[expect(unsafe_code, reason = "rdkafka offers the call for consumers only")]
        // SAFETY: the client still lives; with the callback gone nobody reads the box any more.
        unsafe {
            rd_kafka_queue_cb_event_enable(self.queue, None, ptr::null_mut());
            rd_kafka_queue_destroy(self.queue);
        }
    }
}
