//! From Kafka to a read model in Postgres: each event's effect once.
//!
//! Offsets, inbox rows and effects are written in one transaction. The consumer group has only a copy of
//! the offsets, and the inbox recognises events that were published twice.
//!
//! `task` is the loop. `position` decides where a partition resumes, `assignment` buffers its records,
//! `event` decodes them, `read_model` applies them, and `letters` keeps the rejected ones.

mod access;
mod assignment;
mod bisector;
mod check;
mod dlq;
mod event;
mod group;
mod inbox;
mod letters;
mod membership;
mod offsets;
mod position;
mod progress;
mod read_model;
mod resume;
mod retention;
mod store;
mod survey;
mod task;
mod topics;
mod trail;
mod upkeep;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tracing::{Span, info};

use crate::config::{Definition, SinkConnector, Worker};
use crate::control::Control;
use crate::error::Failure;
use crate::observability::{About, Direction, State, Telemetry};
use access::Access;
pub(crate) use check::check;
pub(crate) use dlq::{SinkLetter, discard, letters, replay};
pub(crate) use offsets::{
    Standing, reset as reset_offsets, set as set_offsets, show as show_offsets, standing,
};
use progress::Progress;
pub(crate) use retention::memory;
use survey::SharedSurvey;
use task::Task;
use upkeep::Upkeep;

/// What the tasks of a sink and its background jobs share.
#[derive(Clone)]
struct Context {
    worker: Arc<Worker>,
    sink: Arc<SinkConnector>,
    access: Access,
    survey: SharedSurvey,
    telemetry: Telemetry,
    control: Control,
}

impl Context {
    /// Reloads credentials and addresses. Returns whether they have changed.
    fn refresh(&mut self) -> bool {
        self.access.refresh(&mut self.sink)
    }
}

/// What is known of `connector` before it runs.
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

/// Runs `connector` until a stop is asked for, or an error says that only an operator can help.
pub(crate) async fn run(
    worker: Arc<Worker>,
    connector: Arc<SinkConnector>,
    definition: Definition,
    telemetry: Telemetry,
    control: Control,
) -> Result<(), Failure> {
    telemetry.state(State::Starting);
    let control = control.child();
    let context = Context {
        worker: Arc::clone(&worker),
        access: Access::new(definition, &connector),
        sink: Arc::clone(&connector),
        survey: SharedSurvey::default(),
        telemetry: telemetry.clone(),
        control: control.clone(),
    };
    let progress: Vec<_> = (0..connector.tasks).map(|_| Progress::default()).collect();
    let mut members = JoinSet::new();
    for (number, progress) in progress.iter().enumerate() {
        let task = Task::new(context.clone(), number, progress.clone())?;
        let span = Span::current();
        members.spawn_blocking(move || span.in_scope(|| task.run()));
    }
    let mut cleanup = pin!(retention::run(context.clone()));
    let mut upkeep = pin!(Upkeep::new(context, progress).run());
    // A group whose brokers are away cannot be left, and holds up no stop.
    let mut overdue = pin!(async {
        control.stop.cancelled().await;
        tokio::time::sleep(worker.shutdown_timeout + FAREWELL).await;
    });
    let mut outcome = Ok(());
    while !members.is_empty() {
        let ended = tokio::select! {
            ended = members.join_next() => match ended {
                Some(Ok(ended)) => ended,
                Some(Err(error)) => {
                    Err(Failure::internal("a task ended unexpectedly").caused_by(error))
                }
                None => break,
            },
            never = &mut upkeep => match never {},
            failure = &mut cleanup, if outcome.is_ok() => Err(failure),
            () = &mut overdue => {
                info!("shutdown timed out; stopping without leaving the consumer group");
                break;
            }
        };
        // The first failure ends the others; one connector is one thing to an operator.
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
            telemetry.failed(failure.class(), connector.errors.explain(failure));
        }
    }
    outcome
}

/// For leaving the group, over the time that a stop has.
const FAREWELL: Duration = Duration::from_secs(1);
