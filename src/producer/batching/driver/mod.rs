//! The transport's thread, and the handle through which a producer uses it.
//!
//! A connector has a single-threaded runtime, where compression and TLS would compete with decoding.
//! The handle therefore collects records, and passes a whole round of them to the thread with one wakeup.

mod event_loop;
mod retried;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::DropGuard;

use event_loop::EventLoop;
use status::{Status, StatusWriter, THREAD_ENDED};

use super::link::WriteGate;
use super::machine::{FoundTopic, Record};
use super::settings::TransportSettings;
use crate::common::background;
use crate::common::error::Failure;
use crate::common::log::CodedMessage;
use crate::kafka::ClientErrors;

/// Receives the outcome of every record. It is called on the transport's thread, and must not block.
pub(crate) trait Reporter<R>: Send + Sync + 'static {
    /// The records are stored at consecutive offsets.
    fn delivered(&self, topic: &str, partition: i32, base_offset: i64, records: &[R]);

    /// The record has failed or was purged. The partition is -1 if none had been chosen.
    fn rejected(&self, topic: &str, partition: i32, code: Code, record: &R);

    /// Where the transport stores the errors that it retries.
    fn errors(&self) -> &ClientErrors;

    /// [`Driver::disconnects`] has grown.
    fn disconnected(&self);

    /// [`Driver::fatal`] has an error.
    fn failed(&self);
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TransactionError {
    /// The producer had failed or was purged, so the coordinator was not asked.
    Undelivered,
    /// The call had no effect.
    Rejected { code: Code, message: String },
    /// The call may have taken effect.
    Unknown { code: Code, message: String },
}

type TransactionResult = Result<(), TransactionError>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Init,
    Commit,
    Abort,
}

struct Call {
    operation: Operation,
    reply: oneshot::Sender<TransactionResult>,
}

enum Command<R> {
    AddTopic(FoundTopic),
    LimitBatches {
        topic: Arc<str>,
        bytes: usize,
    },
    MoveLeader {
        topic: Arc<str>,
        partition: i32,
        broker: i32,
    },
    Send {
        topic: Arc<str>,
        partition: i32,
        records: Vec<R>,
    },
    SendByHash {
        topic: Arc<str>,
        hash: u32,
        record: R,
    },
    Flush,
    Transaction(Call),
    Purge,
}

/// The handle of a transport. No method waits for the network. Once it is dropped, no byte is written.
pub(crate) struct Driver<R> {
    /// Commands that the thread cannot see yet, so that it does not send half of a round.
    round: Mutex<Vec<Command<R>>>,
    /// Unbounded, because the producer limits the records in flight.
    rounds: mpsc::UnboundedSender<Vec<Command<R>>>,
    gate: WriteGate,
    status: Arc<Status>,
    _thread: DropGuard,
}

impl<R: Record + Send + 'static> Driver<R> {
    /// Starts the thread. It connects at once or, with transactions, when they are initialized.
    pub(crate) fn start(
        settings: TransportSettings,
        reporter: Arc<impl Reporter<R>>,
    ) -> Result<Self, Failure> {
        let (rounds, receiver) = mpsc::unbounded_channel();
        let gate = WriteGate::default();
        let status = Arc::new(Status::default());
        let writer = StatusWriter::<R>::new(Arc::clone(&status), reporter);
        let thread_gate = gate.clone();
        let thread = background::spawn("kafka-transport", async move || {
            EventLoop::new(settings, thread_gate, writer, receiver)
                .run()
                .await;
        })?;
        Ok(Self {
            round: Mutex::default(),
            rounds,
            gate,
            status,
            _thread: thread,
        })
    }

    /// Adds a topic to the round, ahead of its first records.
    pub(crate) fn add_topic(&self, topic: FoundTopic) {
        self.round.lock().push(Command::AddTopic(topic));
    }

    /// Adds the largest batch that a topic accepts to the round, ahead of the records that it applies to.
    pub(crate) fn limit_batches(&self, topic: Arc<str>, bytes: usize) {
        self.round
            .lock()
            .push(Command::LimitBatches { topic, bytes });
    }

    /// Ends the round with a change of leader that another client has seen.
    pub(crate) fn move_leader(&self, topic: &Arc<str>, partition: i32, broker: i32) {
        let topic = Arc::clone(topic);
        self.submit(Command::MoveLeader {
            topic,
            partition,
            broker,
        });
    }

    /// Adds records to the round, behind the earlier ones of their partition.
    pub(crate) fn send(&self, topic: &Arc<str>, partition: i32, records: Vec<R>) {
        self.status
            .pending
            .fetch_add(records.len(), Ordering::AcqRel);
        let topic = Arc::clone(topic);
        self.round.lock().push(Command::Send {
            topic,
            partition,
            records,
        });
    }

    /// Ends the round with a record whose partition is `hash` modulo the topic's partition count.
    pub(crate) fn send_by_hash(&self, topic: &Arc<str>, hash: u32, record: R) {
        self.status.pending.fetch_add(1, Ordering::AcqRel);
        let topic = Arc::clone(topic);
        self.submit(Command::SendByHash {
            topic,
            hash,
            record,
        });
    }

    /// Ends the round: passes its records, if there are any, to the thread.
    pub(crate) fn wake(&self) {
        let mut round = self.round.lock();
        if !round.is_empty() {
            // A thread that has ended has failed the producer.
            let _ = self.rounds.send(std::mem::take(&mut *round));
        }
    }

    /// Ends the round, and sends all records so far without waiting for more.
    pub(crate) fn flush(&self) {
        self.submit(Command::Flush);
    }

    /// Fences earlier producers. It retries without a timeout.
    pub(crate) fn init_transactions(
        &self,
    ) -> impl Future<Output = TransactionResult> + Send + use<R> {
        self.call(Operation::Init)
    }

    /// Commits once every record is acknowledged.
    pub(crate) fn commit_transaction(
        &self,
    ) -> impl Future<Output = TransactionResult> + Send + use<R> {
        self.call(Operation::Commit)
    }

    pub(crate) fn abort_transaction(
        &self,
    ) -> impl Future<Output = TransactionResult> + Send + use<R> {
        self.call(Operation::Abort)
    }

    /// Rejects all pending records. Once this returns, no byte is written until an abort is requested,
    /// and never one of those records.
    pub(crate) fn purge(&self) {
        self.gate.close();
        self.submit(Command::Purge);
    }

    /// The number of records whose report is still to come.
    pub(crate) fn pending(&self) -> usize {
        if self.rounds.is_closed() {
            return 0;
        }
        self.status.pending.load(Ordering::Acquire)
    }

    /// The error that has ended the producer, unless a record caused it.
    pub(crate) fn fatal(&self) -> Option<(Code, String)> {
        self.status.fatal.get().cloned()
    }

    /// An error with which a broker keeps responding, and for how long.
    pub(crate) fn retried_error(&self) -> Option<(CodedMessage, Duration)> {
        let (message, since) = self.status.retried.lock().current()?;
        Some((message, since.elapsed()))
    }

    /// How many established connections were lost.
    pub(crate) fn disconnects(&self) -> u64 {
        self.status.disconnects.load(Ordering::Relaxed)
    }

    /// The operation starts at once, and continues if the future is dropped.
    fn call(
        &self,
        operation: Operation,
    ) -> impl Future<Output = TransactionResult> + Send + use<R> {
        let (reply, result) = oneshot::channel();
        self.submit(Command::Transaction(Call { operation, reply }));
        async move {
            result.await.unwrap_or_else(|_| {
                Err(TransactionError::Unknown {
                    code: Code::Fail,
                    message: THREAD_ENDED.to_owned(),
                })
            })
        }
    }

    fn submit(&self, command: Command<R>) {
        self.round.lock().push(command);
        self.wake();
    }
}

impl<R> Drop for Driver<R> {
    fn drop(&mut self) {
        self.gate.close();
    }
}
