//! Kafka transactions: records and their offset become visible together, or not at all.
//!
//! One transaction is open at a time. It begins with its first record and ends with
//! [`Transactions::commit`], after which nothing can be produced until Kafka has responded. A
//! producer does not continue after a failure. The next producer fences it, and reads the outcome
//! from the offsets topic.
//!
//! librdkafka's commits block, so they run on a separate thread while producing pauses. They first
//! await all delivery reports, since librdkafka's flush waits in 100 ms steps. If the broker does not respond to
//! such a commit or abort, the connector restarts from its stored offset, and an unfinished snapshot starts again.

mod committing;
pub(super) mod end_txn;
pub(super) mod window;

use std::sync::Arc;
use std::time::Duration;

use rdkafka::error::{KafkaError, RDKafkaError, RDKafkaErrorCode as Code};
use rdkafka::producer::{BaseProducer, Producer as _};
use rdkafka::util::Timeout;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::batch_size::BatchSize;
use super::batching::{Batching, TransactionError};
use super::client::Client;
use super::client::reports::Reports;
use super::client::transport::Transport;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::lsn::ResumePoint;
use crate::config::ExactlyOnce;
use crate::kafka::{Settings, code_of, describe, failed_with, ping};
use window::Window;

/// How long to retry initializing transactions before the attempt fails.
const FENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Follows that timeout. Kafka creates the transactions' topic on first use, and tells no client why it cannot.
const NEW_CLUSTER_HINT: &str = "; on a new cluster, set transaction.state.log.replication.factor and \
    transaction.state.log.min.isr of the brokers to at most their number";
/// The timeout of one `init_transactions` call.
const INIT_CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before a retriable call is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How often a commit checks whether all delivery reports have been handled.
const REPORT_POLL_INTERVAL: Duration = Duration::from_micros(200);
/// The timeout for aborting a transaction. After it, the next producer or the coordinator's timeout
/// aborts it, and `read_committed` consumers wait until then.
const ABORT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the poll thread gets to read the debug lines of a commit or abort.
const DEBUG_LINES_TIMEOUT: Duration = Duration::from_secs(5);

/// Proof that Kafka has committed a transaction that contains an offset record. Only this module
/// creates one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Committed(Option<ResumePoint>);

impl Committed {
    /// The resume point of the offset record; `None` during a snapshot.
    pub(crate) fn resume_point(&self) -> Option<ResumePoint> {
        self.0
    }
}

/// An offset record, to be sent in the same transaction as the events before it.
#[derive(Debug)]
pub(crate) struct PositionRecord {
    /// The offsets topic.
    pub(crate) topic: String,
    /// The record's key.
    pub(crate) key: Vec<u8>,
    /// The record's value.
    pub(crate) value: Vec<u8>,
    /// The resume point in the value, if it has one.
    pub(crate) at: Option<ResumePoint>,
}

/// Applies the transactional id and timeouts on top of the producer's other settings.
pub(super) fn apply_settings(settings: &mut Settings, options: &ExactlyOnce) {
    let timeout = options.timeout.as_millis().to_string();
    settings.force("transactional.id", &options.transactional_id);
    settings.force("transaction.timeout.ms", &timeout);
    settings.enable_debug(end_txn::DEBUG_CONTEXTS);
    // The message timeout must not exceed the transaction's. A timed-out record is not lost: the
    // transaction fails with it, and all of it is produced again.
    settings.force("message.timeout.ms", &timeout);
    for name in ["socket.timeout.ms", "request.timeout.ms"] {
        let set: Option<u128> = settings.get(name).and_then(|value| value.parse().ok());
        if set.is_some_and(|set| set > options.timeout.as_millis()) {
            settings.force(name, &timeout);
        }
    }
}

/// The state of a transactional producer.
pub(super) struct Transactions {
    id: String,
    timeout: Duration,
    /// The number of records after which a Postgres transaction is split.
    limit: u64,
    pub(super) window: Window,
    is_open: bool,
    /// When the last transaction began, unless it was committed.
    began: Option<Instant>,
    /// A commit or abort has failed, or one of its requests may still arrive.
    is_broken: bool,
    /// Records in the open transaction, without the offset record.
    records: u64,
    /// How many of them belong to complete Postgres transactions.
    complete_records: u64,
    commit: Option<PendingCommit>,
}

/// A commit in progress.
struct PendingCommit {
    at: Option<ResumePoint>,
    requested_at: Instant,
    /// `None` while its records are still being delivered.
    outcome: Option<JoinHandle<Result<(), CommitError>>>,
}

/// Why a commit failed.
pub(super) enum CommitError {
    /// A record was rejected, so the commit was not attempted. The client has the details.
    Undelivered,
    /// Kafka rejected the commit, and the transaction is still open.
    Rejected(Failure),
    /// The commit may have succeeded, or a request for it may still arrive.
    Unknown(Failure),
}

impl Transactions {
    pub(super) fn new(options: &ExactlyOnce, learned: &BatchSize) -> Self {
        Self {
            id: options.transactional_id.clone(),
            timeout: options.timeout,
            limit: options.max_records,
            window: Window::new(options.timeout, learned.clone()),
            is_open: false,
            began: None,
            is_broken: false,
            records: 0,
            complete_records: 0,
            commit: None,
        }
    }

    /// Fences every earlier producer with this transactional id, and ends its open transaction.
    pub(super) async fn fence(&self, producer: &Client) -> Result<(), Failure> {
        let attempt = format!("initialize transactional id {:?}", self.id);
        match &producer.transport {
            Transport::Librdkafka => self.fence_librdkafka(producer, attempt).await,
            Transport::Batching(batching) => {
                self.fence_batching(producer, batching, &attempt).await
            }
        }
    }

    /// The transport retries by itself, also after errors that only an operator can fix.
    async fn fence_batching(
        &self,
        producer: &Client,
        batching: &Batching,
        attempt: &str,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let mut initialized = std::pin::pin!(batching.driver.init_transactions());
        loop {
            match tokio::time::timeout(RETRY_DELAY, &mut initialized).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(TransactionError::Undelivered)) => return Err(producer.failure()),
                Ok(Err(
                    TransactionError::Rejected { code, message }
                    | TransactionError::Unknown { code, message },
                )) => return Err(self.failure_for(attempt, code, &message)),
                Err(_still_waiting) => {}
            }
            if let Some((cause, text)) = producer.errors().config_error() {
                return Err(failed_with(&format!("{attempt}: {text}"), cause));
            }
            if began.elapsed() >= FENCE_TIMEOUT {
                let aside = producer.errors().message_suffix();
                let words =
                    format!("wait for the transaction coordinator{aside}{NEW_CLUSTER_HINT}");
                return Err(self.failure_for(attempt, Code::OperationTimedOut, &words));
            }
        }
    }

    async fn fence_librdkafka(&self, producer: &Client, attempt: String) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            let client = Arc::clone(producer.client());
            let begin = move || {
                // Without a connection the client would look for the coordinator half a second later.
                ping(client.client()).ok();
                client.init_transactions(INIT_CALL_TIMEOUT)
            };
            let response = tokio::task::spawn_blocking(begin)
                .await
                .map_err(|error| Failure::internal(attempt.clone()).caused_by(error))?;
            let Err(error) = response else { return Ok(()) };
            if let Some((cause, text)) = producer.errors().config_error() {
                return Err(failed_with(&format!("{attempt}: {text}"), cause));
            }
            let timed_out = began.elapsed() >= FENCE_TIMEOUT;
            let is_retriable = is_retriable_call(&error);
            if timed_out || !is_retriable {
                let hint = if is_retriable { NEW_CLUSTER_HINT } else { "" };
                let words = format!("{}{hint}", error_text(&error));
                return Err(self.failure_for(&attempt, code_of(&error), &words));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Begins a transaction unless one is open. This sends no request to the broker.
    pub(super) fn begin(&mut self, producer: &Client) -> Result<(), Failure> {
        if self.is_open {
            return Ok(());
        }
        self.require_unbroken(producer)?;
        begin_transaction(producer).map_err(|error| {
            self.failure_for(
                "begin a Kafka transaction",
                code_of(&error),
                &error_text(&error),
            )
        })?;
        self.is_open = true;
        self.began = Some(Instant::now());
        Ok(())
    }

    /// Fails if no further transaction may begin under this producer's epoch.
    pub(super) fn require_unbroken(&self, producer: &Client) -> Result<(), Failure> {
        if !self.is_broken {
            return Ok(());
        }
        let attempt = "end a Kafka transaction";
        Err(match producer.fatal() {
            Some((code, words)) => self.failure_for(attempt, code, &words),
            None => unconfirmed_failure(attempt),
        })
    }

    /// Counts a record in the open transaction.
    pub(super) fn count_enqueued(&mut self) {
        self.records += 1;
    }

    /// Marks all records so far as belonging to complete Postgres transactions.
    pub(super) fn mark_source_commit(&mut self) {
        self.complete_records = self.records;
    }

    pub(super) fn records(&self) -> u64 {
        self.records
    }

    /// Whether a commit or abort has failed.
    pub(super) fn is_broken(&self) -> bool {
        self.is_broken
    }

    pub(super) fn is_committing(&self) -> bool {
        self.commit.is_some()
    }

    /// Whether the open Postgres transaction has reached `transaction.max.records`.
    pub(super) fn must_split(&self) -> bool {
        self.records - self.complete_records >= self.limit
    }

    /// Whether the uncommitted records include a complete Postgres transaction.
    pub(super) fn has_complete(&self) -> bool {
        self.complete_records > 0
    }

    /// Whether there are records, and all belong to complete Postgres transactions.
    pub(super) fn has_only_complete(&self) -> bool {
        self.has_complete() && self.complete_records == self.records
    }

    /// Requests the commit of the open transaction, which already contains the offset record.
    /// [`Transactions::wait_for_commit`] performs it.
    pub(super) fn commit(&mut self, at: Option<ResumePoint>) {
        self.commit = Some(PendingCommit {
            at,
            requested_at: Instant::now(),
            outcome: None,
        });
    }

    /// Commits in a task, unless the client has failed.
    fn spawn_batching_commit(
        producer: &Client,
        batching: &Batching,
        id: String,
        timeout: Duration,
    ) -> JoinHandle<Result<(), CommitError>> {
        // The transport does not know of the records that a failed dispatcher has kept.
        if producer.has_failed() {
            return tokio::spawn(async { Err(CommitError::Undelivered) });
        }
        let committed = batching.driver.commit_transaction();
        tokio::spawn(async move {
            let outcome = committed.await;
            let failure = |code, words: &str| {
                failure_for(&id, timeout, "commit a Kafka transaction", code, words)
            };
            outcome.map_err(|error| match error {
                TransactionError::Undelivered => CommitError::Undelivered,
                TransactionError::Rejected { code, message } => {
                    CommitError::Rejected(failure(code, &message))
                }
                TransactionError::Unknown { code, message } => {
                    CommitError::Unknown(failure(code, &message))
                }
            })
        })
    }

    /// Commits on a blocking thread, and classifies a failure as rejected or of unknown outcome.
    fn spawn_librdkafka_commit(
        producer: &Client,
        id: String,
        timeout: Duration,
    ) -> JoinHandle<Result<(), CommitError>> {
        let client = Arc::clone(producer.client());
        tokio::task::spawn_blocking(move || {
            let attempt = "commit a Kafka transaction";
            commit_blocking(&client).map_err(|error| match error {
                None => CommitError::Undelivered,
                Some(error) => {
                    let failure =
                        failure_for(&id, timeout, attempt, code_of(&error), &error_text(&error));
                    match error {
                        KafkaError::Transaction(error) if error.txn_requires_abort() => {
                            CommitError::Rejected(failure)
                        }
                        _ => CommitError::Unknown(failure),
                    }
                }
            })?;
            if confirm_all_answered(&client) {
                Ok(())
            } else {
                Err(CommitError::Unknown(unconfirmed_failure(attempt)))
            }
        })
    }

    /// Performs the requested commit and returns its result; never resolves if none is requested.
    /// Call this only once every record is acknowledged or the client has failed. Cancel-safe.
    pub(super) async fn wait_for_commit(
        &mut self,
        producer: &Client,
    ) -> Result<Committed, CommitError> {
        let Some(commit) = &mut self.commit else {
            return std::future::pending().await;
        };
        let spawn = || match &producer.transport {
            Transport::Librdkafka => {
                Self::spawn_librdkafka_commit(producer, self.id.clone(), self.timeout)
            }
            Transport::Batching(batching) => {
                Self::spawn_batching_commit(producer, batching, self.id.clone(), self.timeout)
            }
        };
        let response = commit.outcome.get_or_insert_with(spawn).await;
        let at = commit.at;
        let waited = commit.requested_at.elapsed();
        self.commit = None;
        match response {
            Ok(Ok(())) => {
                self.is_open = false;
                self.records = 0;
                self.complete_records = 0;
                self.began = None;
                self.window.on_commit(waited);
                Ok(Committed(at))
            }
            Ok(Err(failed)) => {
                self.is_broken = true;
                if matches!(failed, CommitError::Unknown(_)) {
                    // Do not abort: the next producer finds out the outcome.
                    self.is_open = false;
                }
                Err(failed)
            }
            Err(error) => Err(CommitError::Unknown(
                Failure::internal("commit a Kafka transaction").caused_by(error),
            )),
        }
    }

    /// Aborts the open transaction, best effort, so that consumers need not wait for it. A commit
    /// in progress is left running; the next producer finds out its outcome.
    pub(super) async fn abort(&mut self, producer: &Client) {
        if let Some(began) = self.began.take() {
            self.window.on_failure(began.elapsed());
        }
        self.commit.take_if(|commit| commit.outcome.is_none());
        let can_abort = match producer.transport {
            Transport::Librdkafka => producer.fatal().is_none(),
            // Its fatal errors include a missing ACL, which leaves the transaction open.
            Transport::Batching(_) => true,
        };
        if !std::mem::take(&mut self.is_open) || self.is_committing() || !can_abort {
            return;
        }
        self.records = 0;
        self.complete_records = 0;
        // The producer also stays broken if this future is dropped.
        let was_broken = std::mem::replace(&mut self.is_broken, true);
        if abort_transaction(producer).await {
            self.is_broken = was_broken;
            tracing::debug!("aborted the open Kafka transaction");
        } else {
            tracing::debug!("left the open Kafka transaction to time out");
        }
    }

    /// librdkafka's error for a transaction that failed without a record as the cause. For example,
    /// a topic's ACL is checked for all records at once, and each record only fails as a
    /// consequence.
    pub(super) fn pending_error(&self, producer: &Client) -> Option<Failure> {
        // This is not allowed while a transaction is open, failed or not, so it only returns the
        // error.
        let error = begin_transaction(producer).err()?;
        let code = code_of(&error);
        (code != Code::State)
            .then(|| self.failure_for("produce to Kafka", code, &error_text(&error)))
    }

    /// A failure with the class and the remedy for `code`. `words` is the transport's message.
    pub(super) fn failure_for(&self, attempt: &str, code: Code, words: &str) -> Failure {
        failure_for(&self.id, self.timeout, attempt, code, words)
    }
}

fn begin_transaction(producer: &Client) -> Result<(), KafkaError> {
    match producer.transport {
        Transport::Librdkafka => producer.client().begin_transaction(),
        // The first record begins it.
        Transport::Batching(_) => Ok(()),
    }
}

/// Discards the unacknowledged records. Returns whether Kafka has aborted the transaction, and no
/// request to abort it can end a later one.
async fn abort_transaction(producer: &Client) -> bool {
    match &producer.transport {
        Transport::Librdkafka => {
            producer.purge();
            let client = Arc::clone(producer.client());
            let abort = tokio::task::spawn_blocking(move || {
                client.abort_transaction(ABORT_TIMEOUT).is_ok() && confirm_all_answered(&client)
            });
            let outcome = tokio::time::timeout(ABORT_TIMEOUT * 2, abort).await;
            matches!(outcome, Ok(Ok(true)))
        }
        Transport::Batching(batching) => {
            // A purge is final, and a sound client has no unacknowledged records.
            if producer.has_failed() {
                producer.purge();
            }
            let abort = batching.driver.abort_transaction();
            let outcome = tokio::time::timeout(ABORT_TIMEOUT, abort).await;
            let is_aborted = matches!(outcome, Ok(Ok(())));
            if !is_aborted {
                // A later commit must not include this transaction's records.
                producer.fail();
            }
            is_aborted
        }
    }
}

/// Whether all of librdkafka's EndTxn requests have had a response. Blocks.
fn confirm_all_answered(client: &BaseProducer<Reports>) -> bool {
    let reports = client.client().context();
    reports.end_txn.confirm_all_answered(DEBUG_LINES_TIMEOUT)
}

fn unconfirmed_failure(attempt: &str) -> Failure {
    Failure::retriable(format!(
        "{attempt}: the transaction coordinator has not confirmed a request, which could still end \
         the next transaction; a new producer resumes from the stored offset"
    ))
    .coded(LogCode::KafkaError)
}

fn failure_for(id: &str, timeout: Duration, attempt: &str, code: Code, words: &str) -> Failure {
    if is_fenced(code) {
        return Failure::retriable(format!(
            "{attempt}: fenced: another producer has initialized transactional id {id:?}, or the \
             transaction was open for longer than transaction.timeout.ms ({} ms): {}; releasing \
             the slot",
            timeout.as_millis(),
            describe(code)
        ))
        .coded(LogCode::ProducerFenced);
    }
    let failure = failed_with(&format!("{attempt}: {words}"), code);
    match failure.class() {
        // A transaction error is not about one event, so it is never poison.
        Class::Poison => {
            Failure::of(Class::Retriable, failure.diagnostic()).coded(LogCode::KafkaError)
        }
        _ => failure,
    }
}

/// Whether the producer was fenced: by another one with the same transactional id, or by a
/// transaction timeout.
pub(super) fn is_fenced(code: Code) -> bool {
    matches!(
        code,
        Code::Fenced | Code::InvalidProducerEpoch | Code::ProducerFenced
    )
}

/// Waits for all delivery reports, so that any rejection is known, then commits with retries.
/// Blocks. `Err(None)` if a record was rejected.
fn commit_blocking(client: &BaseProducer<Reports>) -> Result<(), Option<KafkaError>> {
    let reports = client.client().context();
    loop {
        while client.in_flight_count() > 0 && !reports.has_failed() {
            std::thread::sleep(REPORT_POLL_INTERVAL);
        }
        if reports.has_failed() {
            return Err(None);
        }
        match client.commit_transaction(Timeout::Never) {
            Ok(()) => return Ok(()),
            Err(error) if is_retriable_call(&error) => std::thread::sleep(RETRY_DELAY),
            Err(error) => return Err(Some(error)),
        }
    }
}

/// Whether the call's outcome is undecided, so that it can and must be repeated.
fn is_retriable_call(error: &KafkaError) -> bool {
    match error {
        KafkaError::Transaction(error) => {
            !error.txn_requires_abort() && !error.is_fatal() && error.is_retriable()
        }
        KafkaError::Flush(_) => true,
        _ => false,
    }
}

/// librdkafka's message for the error, which contains no record data.
fn error_text(error: &KafkaError) -> String {
    match error {
        KafkaError::Transaction(error) => RDKafkaError::string(error),
        other => other.to_string(),
    }
}

#[cfg(test)]
#[path = "transaction_tests.rs"]
mod tests;
