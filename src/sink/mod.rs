//! The sink: applies each event from Kafka to a read model in Postgres exactly once.
//!
//! Offsets, inbox rows and effects are written in one transaction. The consumer group has only a
//! copy of the offsets, and the inbox recognises events that were published twice.
//!
//! `task` is the main loop. `position` decides where a partition resumes, `consume` fetches and decodes its
//! records, and `apply` writes them to the read model. `dlq` has the rejected ones, with the keys that they
//! block. `check` finds what would stop a sink, and `monitor` reports its lag. `growth` keeps each key's order
//! after a topic has gained partitions, also before the sink first read it, or its keys have a new format.
//!
//! - Topic id and next offset commit conditionally on the offset at which the batch began. That fences a zombie
//!   and detects a restore.
//! - New facts go into new rows, because the previous release rejects an unfamiliar checkpoint and takes an unfamiliar
//!   marker for a move. The inbox's digests never change, so that versions can be mixed.
//! - Each task is a thread. After any interruption it pauses its partitions, and resumes from the offsets in
//!   the database.
//! - An event is poison only if it fails again alone.

mod apply;
mod check;
mod consume;
mod credentials;
mod dlq;
mod growth;
mod locate;
mod monitor;
mod position;
mod task;

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tracing::{Span, info};

use crate::common::control::Control;
use crate::common::error::Failure;
use crate::config::{Definition, SinkConnector, Worker, poison_advice};
use crate::observability::{About, Direction, State, Telemetry};
pub(crate) use apply::retention::check_inbox_retention;
pub(crate) use apply::row_security::explain as explain_row_security;
use check::mismatch::Mismatches;
pub(crate) use check::sample::check_records;
pub(crate) use check::trial::check_backlog;
pub(crate) use check::{check, check_topics, has_offsets_of_earlier_release};
use consume::offset_client::SharedOffsetClient;
use credentials::SinkCredentials;
pub(crate) use dlq::{
    LostReplays, REPLAY_CAVEAT, Replayed, Selector, SinkLetter, decode as decode_letter, discard,
    order_warning, replay, replay_may_reorder, visit_letters,
};
pub(crate) use locate::{SinkState, locate};
pub(crate) use monitor::after_failure::monitor_failed_sink;
use monitor::lag_monitor::LagMonitor;
use monitor::progress::Progress;
pub(crate) use position::applied::{AppliedOffsets, is_sink_commit};
#[cfg(feature = "fuzzing")]
pub(crate) use position::check_commit_metadata;
use position::late_commits::LateCommits;
pub(crate) use position::offsets::{
    MOVED_BACK, NewOffset, PartitionLag, partition_lags, reset as reset_offsets, set as set_offsets,
};
pub(crate) use position::rename::adopt as adopt_offsets;
use task::Task;

/// What the tasks of a sink and its background jobs share.
#[derive(Clone)]
struct Context {
    worker: Arc<Worker>,
    sink: Arc<SinkConnector>,
    credentials: SinkCredentials,
    offset_client: SharedOffsetClient,
    late_commits: LateCommits,
    mismatches: Arc<Mutex<Mismatches>>,
    /// When a task last began to compare the blocks with the dead-letter topic.
    blocks_reconciled_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
    telemetry: Telemetry,
    control: Control,
}

impl Context {
    /// Reloads credentials and addresses. Returns whether they have changed.
    fn refresh(&mut self) -> bool {
        self.credentials.refresh(&mut self.sink)
    }
}

/// The static description of `connector` for status and metrics.
pub(crate) fn about(connector: &SinkConnector) -> About {
    let letters = connector.errors.letters_in_use();
    About {
        name: connector.name.clone(),
        direction: Direction::Sink,
        slot: None,
        topic_prefix: None,
        database: connector.database.dbname.clone(),
        offsets: format!("group {}", connector.group()),
        dead_letters: letters.map(|letters| letters.topic.clone()),
    }
}

/// Runs the tasks of `connector` until it is stopped or fails with an error that needs an operator.
pub(crate) async fn run(
    worker: Arc<Worker>,
    connector: Arc<SinkConnector>,
    definition: Definition,
    telemetry: Telemetry,
    control: Control,
) -> Result<(), Failure> {
    telemetry.state(State::Starting);
    telemetry.warnings(Vec::new());
    let control = control.child();
    let context = Context {
        worker: Arc::clone(&worker),
        credentials: SinkCredentials::new(definition, &connector),
        sink: Arc::clone(&connector),
        offset_client: SharedOffsetClient::default(),
        late_commits: LateCommits::default(),
        mismatches: Arc::new(Mutex::new(Mismatches::new(&connector))),
        blocks_reconciled_at: Arc::default(),
        telemetry: telemetry.clone(),
        control: control.clone(),
    };
    let progress: Vec<_> = (0..connector.tasks).map(|_| Progress::default()).collect();
    let mut tasks = JoinSet::new();
    for (number, progress) in progress.iter().enumerate() {
        let task = Task::new(context.clone(), number, progress.clone())?;
        let span = Span::current();
        tasks.spawn_blocking(move || span.in_scope(|| task.run()));
    }
    let mut cleanup = pin!(apply::retention::run(context.clone()));
    let mut lag_monitor = pin!(LagMonitor::new(context, progress).run());
    // A consumer cannot leave its group while the brokers are unavailable. That must not block
    // shutdown.
    let mut overdue = pin!(async {
        control.stop.cancelled().await;
        tokio::time::sleep(worker.shutdown_timeout + LEAVE_GROUP_GRACE).await;
    });
    let mut outcome = Ok(());
    while !tasks.is_empty() {
        let ended = tokio::select! {
            ended = tasks.join_next() => match ended {
                Some(Ok(ended)) => ended,
                Some(Err(error)) => {
                    Err(Failure::internal("a task ended unexpectedly").caused_by(error))
                }
                None => break,
            },
            never = &mut lag_monitor => match never {},
            failure = &mut cleanup, if outcome.is_ok() => Err(failure),
            () = &mut overdue => {
                info!("shutdown timed out; stopping without leaving the consumer group");
                break;
            }
        };
        // The first failure stops the other tasks, so that the connector fails as a whole.
        if ended.is_err() && outcome.is_ok() {
            outcome = ended;
            control.stop.cancel();
        }
    }
    match &outcome {
        Ok(()) => {
            info!("stopped");
            telemetry.state(State::Stopped {
                class: None,
                error: None,
            });
        }
        Err(failure) => {
            telemetry.error(failure.class());
            telemetry.failed(
                failure.code(),
                failure.class(),
                poison_advice::explain_for_sink(&connector, failure),
            );
        }
    }
    outcome
}

/// Time for leaving the consumer group, in addition to the shutdown timeout.
const LEAVE_GROUP_GRACE: Duration = Duration::from_secs(1);
