//! What the machine is given, and what it returns.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::super::wire::{self, Compression, Request};
use crate::kafka::Address;

#[derive(Debug, Clone)]
pub(crate) struct Config {
    pub(crate) bootstrap: Vec<Address>,
    /// Counts towards the size of a request.
    pub(crate) client_id: String,
    /// `None` for at-least-once delivery.
    pub(crate) transactions: Option<TransactionConfig>,
    pub(crate) compression: Compression,
    /// How long a request waits for more records.
    pub(crate) linger: Duration,
    /// The size limit of a batch before compression. A larger record gets a batch of its own.
    pub(crate) batch_bytes: usize,
    pub(crate) batch_records: usize,
    /// The size limit of a request. A larger record gets a request of its own.
    pub(crate) request_bytes: usize,
    /// Requests in flight per connection.
    pub(crate) max_in_flight: usize,
    /// How long a leader may wait for its replicas.
    pub(crate) request_timeout: Duration,
    pub(crate) retry_backoff: BackoffRange,
    pub(crate) reconnect_backoff: BackoffRange,
    /// The age at which the next record causes a metadata request, without waiting for it.
    pub(crate) metadata_max_age: Duration,
    /// How long a topic or partition may be missing from the metadata before its records fail.
    pub(crate) metadata_propagation: Duration,
}

#[derive(Debug, Clone)]
pub(crate) struct TransactionConfig {
    pub(crate) id: String,
    pub(crate) timeout: Duration,
}

/// The limits of a delay that doubles with each consecutive failure.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BackoffRange {
    pub(crate) initial: Duration,
    pub(crate) max: Duration,
}

/// A record, which the machine keeps until it reports the outcome.
pub(crate) trait Record {
    /// The content to encode. A record without a timestamp gets `now_ms`.
    fn content(
        &self,
        now_ms: i64,
    ) -> wire::Record<'_, impl ExactSizeIterator<Item = (&[u8], Option<&[u8]>)>>;

    /// The bytes of its key, value and headers.
    fn size(&self) -> usize;

    /// Whether it needs a batch of its own, with no other batch of its partition in flight.
    fn is_alone(&self) -> bool;
}

/// Identifies one attempt to connect, and the resulting connection. It is never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ConnectionId(pub(crate) u64);

/// A reading of both clocks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Now {
    pub(crate) instant: Instant,
    /// Milliseconds since 1970.
    pub(crate) wall_ms: i64,
}

pub(crate) enum Output<R> {
    /// Connect and authenticate once, then call `on_connected` or `on_disconnected`.
    Connect {
        connection: ConnectionId,
        address: Address,
    },
    /// Write the request once. Pass the responses to `on_response` in order, or call
    /// `on_disconnected`, also after a timeout.
    Send {
        connection: ConnectionId,
        request: Request,
    },
    /// Close the connection without writing more. Its later events are ignored.
    Close { connection: ConnectionId },
    /// The records are stored at consecutive offsets. A partition's batches are reported in order.
    Delivered {
        topic: Arc<str>,
        partition: i32,
        base_offset: i64,
        records: Vec<R>,
    },
    /// The records have failed. The partition is -1 if none had been chosen.
    Rejected {
        topic: Arc<str>,
        partition: i32,
        error: Error,
        records: Vec<R>,
    },
    /// The producer has failed, and no record is the cause. This occurs at most once, before the
    /// remaining records are rejected. An abort is still possible.
    Fatal(Fault),
    /// A request for metadata, the coordinator or the producer id has failed, and will be repeated.
    Retrying(Fault),
    /// Repeated disconnects have lowered the size limit of a broker's requests.
    RequestsReduced { broker: i32, bytes: usize },
    /// The result of `init_transactions`.
    Initialized(Result<(), TransactionError>),
    /// The result of `commit_transaction`.
    Committed(Result<(), TransactionError>),
    /// The result of `abort_transaction`.
    Aborted(Result<(), TransactionError>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Error {
    /// A broker's error code.
    Broker(i16),
    /// A newer producer has the transactional id, or the coordinator has aborted the transaction.
    Fenced,
    /// The broker rejected another record of the same batch.
    OtherRecordInvalid,
    /// The broker did not confirm the batch with an offset, or stored a later one without it.
    Unconfirmed,
    /// The record was discarded after a purge or another failure. It may have been stored.
    Purged,
    /// The transaction did not finish within its timeout.
    TimedOut,
    /// The connection was lost before the response.
    Disconnected,
    /// The response does not match its request.
    BadResponse,
    /// An address now leads to another cluster.
    OtherCluster,
    /// The call is not allowed in the current state.
    InvalidState,
}

/// An error, and the operation that it ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) error: Error,
    /// For example `add topic "orders" to the transaction`. It contains no record data.
    pub(crate) attempt: String,
}

impl Fault {
    pub(super) fn new(attempt: impl Into<String>, error: Error) -> Self {
        let attempt = attempt.into();
        Self { error, attempt }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TransactionError {
    /// The producer had failed or was purged, so the coordinator was not asked.
    Undelivered,
    /// The coordinator rejected the request, which had no effect.
    Rejected(Fault),
    /// The request may have taken effect. Only the next producer can find out.
    Unknown(Fault),
}

/// A topic that another client has looked up.
pub(crate) struct FoundTopic {
    pub(crate) cluster_id: Option<String>,
    pub(crate) name: Arc<str>,
    /// Broker ids, by partition.
    pub(crate) leaders: Vec<i32>,
}
