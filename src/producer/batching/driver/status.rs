//! What the transport's thread reports, in librdkafka's error codes.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::types::RDKafkaRespErr;

use super::super::link::{Cause, LinkError};
use super::super::machine::{self, ConnectionId, Error, Fault, Output};
use super::super::wire::{Response, code};
use super::retried::RetriedErrors;
use super::{Reporter, TransactionError};
use crate::common::log::warn;
use crate::kafka::{Address, UNCONFIRMED, describe, log_code};

pub(super) const THREAD_ENDED: &str = "the thread of the batching transport has ended";

/// How often the same error of one broker is recorded. Deliveries to other brokers clear the stored
/// error, so each attempt to reconnect would otherwise log a warning.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);

/// What the handle reads.
#[derive(Default)]
pub(super) struct Status {
    pub(super) retried: Mutex<RetriedErrors>,
    pub(super) pending: AtomicUsize,
    pub(super) disconnects: AtomicU64,
    pub(super) fatal: OnceLock<(Code, String)>,
}

struct Recorded {
    cause: Cause,
    at: Instant,
}

/// Updates the status and calls the reporter. It fails the producer if its thread panics.
pub(super) struct StatusWriter<R: 'static> {
    status: Arc<Status>,
    reporter: Arc<dyn Reporter<R>>,
    recorded: HashMap<Address, Recorded>,
}

impl<R: 'static> StatusWriter<R> {
    pub(super) fn new(status: Arc<Status>, reporter: Arc<dyn Reporter<R>>) -> Self {
        Self {
            status,
            reporter,
            recorded: HashMap::new(),
        }
    }

    pub(super) fn delivered(&self, topic: &str, partition: i32, base_offset: i64, records: &[R]) {
        self.reporter
            .delivered(topic, partition, base_offset, records);
        self.status
            .pending
            .fetch_sub(records.len(), Ordering::AcqRel);
    }

    pub(super) fn rejected(&self, topic: &str, partition: i32, error: Error, records: &[R]) {
        for record in records {
            self.reporter
                .rejected(topic, partition, code_of(error), record);
        }
        self.status
            .pending
            .fetch_sub(records.len(), Ordering::AcqRel);
    }

    /// Only the first error is kept.
    pub(super) fn fail(&self, code: Code, message: String) {
        if self.status.fatal.set((code, message)).is_ok() {
            self.reporter.failed();
        }
    }

    /// Keeps a broker's retriable error, which may be the only explanation of a later timeout.
    pub(super) fn retrying(&self, fault: &Fault) {
        let message = format!("{}: {}", fault.attempt, describe(code_of(fault.error)));
        tracing::debug!("kafka: {message}, retrying");
        if matches!(fault.error, Error::Broker(_)) {
            self.reporter.errors().record_disconnect(&message);
        }
    }

    pub(super) fn responded(&self, connection: ConnectionId, response: &Response, now: Instant) {
        let warnings = self
            .status
            .retried
            .lock()
            .on_response(connection, response, now);
        for (code, message) in warnings {
            warn!(log_code(code), "kafka: {message}; retrying");
            // The failure of a stalled attempt quotes it.
            self.reporter.errors().record_disconnect(&message);
        }
    }

    pub(super) fn forget_responses(&self, connection: ConnectionId) {
        self.status.retried.lock().on_disconnected(connection);
    }

    pub(super) fn connected(&mut self, address: &Address) {
        self.recorded.remove(address);
    }

    pub(super) fn link_ended(&mut self, address: &Address, error: &LinkError, now: Instant) {
        let cause = error.cause;
        self.recorded.retain(|_, it| now < it.at + REPEAT_INTERVAL);
        if self
            .recorded
            .get(address)
            .is_none_or(|it| it.cause != cause)
        {
            self.recorded
                .insert(address.clone(), Recorded { cause, at: now });
            error.record(self.reporter.errors());
        }
        if cause == Cause::Lost {
            self.status.disconnects.fetch_add(1, Ordering::Relaxed);
            self.reporter.disconnected();
        }
    }
}

impl<R: 'static> Drop for StatusWriter<R> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.fail(Code::Fail, THREAD_ENDED.to_owned());
        }
    }
}

/// Describes an output that fails the producer because the broker and this transport disagree on the
/// protocol.
pub(super) fn incompatibility<R>(output: &Output<R>) -> Option<&'static str> {
    use machine::TransactionError::{Rejected, Unknown};
    let error = match output {
        Output::Rejected { error, .. } => *error,
        Output::Fatal(fault)
        | Output::Initialized(Err(Rejected(fault) | Unknown(fault)))
        | Output::Committed(Err(Rejected(fault) | Unknown(fault)))
        | Output::Aborted(Err(Rejected(fault) | Unknown(fault))) => fault.error,
        _ => return None,
    };
    match error {
        Error::BadResponse => Some("a broker's response does not match its request"),
        Error::Broker(code::UNSUPPORTED_VERSION) => {
            Some("a broker has responded with UNSUPPORTED_VERSION")
        }
        _ => None,
    }
}

pub(super) fn code_of(error: Error) -> Code {
    match error {
        // Lower numbers would be taken for librdkafka's local errors.
        Error::Broker(..=0) => Code::Unknown,
        Error::Broker(code) => {
            RDKafkaRespErr::try_from(i32::from(code)).map_or(Code::Unknown, Code::from)
        }
        Error::Fenced => Code::Fenced,
        Error::OtherRecordInvalid => Code::InvalidDifferentRecord,
        Error::Unconfirmed => UNCONFIRMED,
        Error::Purged => Code::PurgeQueue,
        Error::TimedOut => Code::MessageTimedOut,
        Error::Disconnected => Code::BrokerTransportFailure,
        Error::BadResponse => Code::BadMessage,
        Error::OtherCluster | Error::InvalidState => Code::State,
    }
}

impl From<machine::TransactionError> for TransactionError {
    fn from(error: machine::TransactionError) -> Self {
        match error {
            machine::TransactionError::Undelivered => Self::Undelivered,
            machine::TransactionError::Rejected(fault) => Self::Rejected {
                code: code_of(fault.error),
                message: fault.attempt,
            },
            machine::TransactionError::Unknown(fault) => Self::Unknown {
                code: code_of(fault.error),
                message: fault.attempt,
            },
        }
    }
}
