//! The requests that a worker sends to a running source connector, and the channels that carry them.

use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::config::SnapshotRequest;
use crate::deadletter::LetterSample;
use crate::observability::{MarkedTable, StreamingGuard};
use crate::source::tables::ComparisonResult;
use crate::verify::changes::OldKeyDeletion;

/// The number of requests that can wait for a stream before their senders have to wait too.
const QUEUED_CALLS: usize = 16;

/// The request channels of one source connector, which outlast its restarts. Clones share the
/// channels.
#[derive(Debug, Clone, Default)]
pub(crate) struct SourceRequests {
    stream: Arc<Mutex<Option<mpsc::Sender<StreamCall>>>>,
    clearances: Arc<Mutex<Option<mpsc::Sender<Clearance>>>>,
    letter_queries: Arc<Mutex<Option<mpsc::Sender<LetterQuery>>>>,
    verification: Arc<Notify>,
}

impl SourceRequests {
    /// Returns the channel to the connector's stream of change events, or `None` while this process
    /// has no such stream.
    pub(crate) fn stream_calls(&self) -> Option<mpsc::Sender<StreamCall>> {
        self.stream
            .lock()
            .clone()
            .filter(|calls| !calls.is_closed())
    }

    /// Opens the request channel for a new stream of change events. The receiver holds `streaming`
    /// for as long as it accepts requests.
    pub(super) fn accept_stream_calls(&self, streaming: StreamingGuard) -> StreamCallReceiver {
        let (sender, calls) = mpsc::channel(QUEUED_CALLS);
        *self.stream.lock() = Some(sender);
        StreamCallReceiver {
            calls,
            streaming: Some(streaming),
        }
    }

    /// Returns the channel to the connector's stream of outbox events, or `None` while this process has no
    /// such stream.
    pub(crate) fn clearances(&self) -> Option<mpsc::Sender<Clearance>> {
        self.clearances
            .lock()
            .clone()
            .filter(|calls| !calls.is_closed())
    }

    pub(super) fn accept_clearances(&self) -> mpsc::Receiver<Clearance> {
        let (sender, calls) = mpsc::channel(QUEUED_CALLS);
        *self.clearances.lock() = Some(sender);
        calls
    }

    /// Asks the monitor of the dead letters what is pending now. `None` if there is no monitor, or it fails.
    pub(crate) async fn letter_sample(&self) -> Option<LetterSample> {
        let (query, answer) = oneshot::channel();
        self.letter_queries.lock().as_ref()?.try_send(query).ok()?;
        answer.await.ok()
    }

    pub(crate) fn accept_letter_queries(&self) -> mpsc::Receiver<LetterQuery> {
        let (sender, queries) = mpsc::channel(QUEUED_CALLS);
        *self.letter_queries.lock() = Some(sender);
        queries
    }

    /// Asks the connector to run a background verification now, or right after the current one.
    pub(crate) fn request_verification(&self) {
        self.verification.notify_one();
    }

    /// Discards a request for a background verification that the connector has not yet received.
    pub(crate) fn discard_verification_request(&self) {
        // Enabling the future consumes a stored notification.
        std::pin::pin!(self.verification.notified()).enable();
    }

    pub(super) async fn verification_requested(&self) {
        self.verification.notified().await;
    }
}

/// Receives the requests to one stream of change events.
#[derive(Debug)]
pub(super) struct StreamCallReceiver {
    calls: mpsc::Receiver<StreamCall>,
    streaming: Option<StreamingGuard>,
}

impl StreamCallReceiver {
    /// Waits for the next request to the stream. This method is cancel-safe.
    pub(super) async fn recv(&mut self) -> Option<StreamCall> {
        self.calls.recv().await
    }

    pub(super) fn try_recv(&mut self) -> Result<StreamCall, TryRecvError> {
        self.calls.try_recv()
    }

    /// Refuses further requests, and reports that the stream has ended. Queued requests can still
    /// be received.
    pub(super) fn close(&mut self) {
        self.calls.close();
        drop(self.streaming.take());
    }
}

/// A request from the REST API to a running stream of change events.
#[derive(Debug)]
pub(crate) enum StreamRequest {
    Snapshot(SnapshotRequest),
    /// Clears the warning that topics may differ from their tables after skipped changes. With an
    /// id, only the warning with that id is cleared; without one, the warnings about single tables
    /// are dismissed too.
    ClearPossibleLosses(Option<String>),
    /// Dismisses the warning that a table may differ from its topic, for each table that the
    /// request matches.
    DismissMarks(SnapshotRequest),
    Comparison(ComparisonResult),
    DeleteOldKeys(OldKeyDeletion),
}

pub(crate) type StreamCall = (StreamRequest, oneshot::Sender<SnapshotReceipt>);

pub(crate) type LetterQuery = oneshot::Sender<LetterSample>;

/// A request to a running outbox, with the id of [`StreamRequest::ClearPossibleLosses`].
pub(crate) type Clearance = (Option<String>, oneshot::Sender<SnapshotReceipt>);

/// A stream's reply to a [`StreamRequest`], with the tables that it has accepted and refused. It is
/// sent once the request's effect is stored with the offset.
#[derive(Debug, Default, Serialize)]
pub(crate) struct SnapshotReceipt {
    pub(crate) tables: Vec<String>,
    /// The tables that are unknown or have no usable key, each as `table: cause`.
    pub(crate) refused: Vec<String>,
    /// The tables that may still differ from their topics, in the reply to a comparison's result.
    pub(crate) marked: Vec<MarkedTable>,
    /// Dismissed dead letters may still block their keys, because only a start reads which ones Kafka has.
    #[serde(skip)]
    pub(crate) needs_restart: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_reachable_until_it_closes_its_receiver() {
        let requests = SourceRequests::default();
        assert!(requests.stream_calls().is_none());
        let mut receiver = requests.accept_stream_calls(StreamingGuard::default());
        assert!(requests.stream_calls().is_some());
        receiver.close();
        assert!(requests.stream_calls().is_none());
    }

    #[test]
    fn a_verification_request_waits_until_it_is_received_or_discarded() {
        let requests = SourceRequests::default();
        let receive = || std::pin::pin!(requests.verification.notified()).enable();
        requests.request_verification();
        assert!(receive());
        requests.request_verification();
        requests.discard_verification_request();
        assert!(!receive());
    }
}
