//! Connectors by name. Each has a thread of its own, and is paused, stopped, restarted, replaced and
//! removed while the others run.
//!
//! Owns: the threads, and who is asked to do what. Never: what a connector does, or its retries.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, info_span};

use crate::admin::dlq::Monitor;
use crate::common::control::{Control, SlotPermits};
use crate::common::error::Failure;
use crate::common::log::{LogCode, error};
pub use crate::common::state::RunState;
pub use crate::compat::types::Assignment;
use crate::config::Worker;
use crate::config::internal::{Config, Connector, Definition};
use crate::observability::{Observability, Role, Telemetry};
use crate::publish;
use crate::reconcile::schedule;
use crate::sink;

/// What is to be run: a connector, what it was made of, and the worker that goes with it.
#[derive(Debug, Clone)]
pub(crate) struct ConnectorAssignment {
    /// The worker's settings.
    pub(crate) worker: Arc<Worker>,
    /// The connector.
    pub(crate) connector: Connector,
    /// What the operator wrote of it.
    pub(crate) definition: Definition,
}

/// What can be asked of a connector.
#[derive(Debug)]
enum Ask {
    Pause,
    Resume,
    Stop,
    Restart,
    Replace(Box<ConnectorAssignment>),
    Remove,
}

/// The connectors of a process. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Fleet {
    members: Arc<Mutex<Vec<Member>>>,
    /// Told whenever a member's state changes or one comes or goes.
    changed: watch::Sender<()>,
    observability: Observability,
    /// Cancelled when the process is to end.
    stop: CancellationToken,
    /// Where members are attended to, whoever adds them.
    runtime: Handle,
    slot_permits: SlotPermits,
}

/// One connector as the rest of the fleet sees it.
#[derive(Debug, Clone)]
struct Member {
    name: String,
    state: watch::Receiver<RunState>,
    asks: mpsc::Sender<(Ask, oneshot::Sender<()>)>,
}

impl Fleet {
    /// No connectors yet. All that come stop when `stop` is cancelled. To be made inside a runtime,
    /// which has to last as long as they do.
    pub fn new(stop: CancellationToken) -> Self {
        Self {
            members: Arc::default(),
            changed: watch::Sender::new(()),
            observability: Observability::new(),
            stop,
            runtime: Handle::current(),
            slot_permits: SlotPermits::default(),
        }
    }

    /// Starts one more connector; `paused`: it waits once it has what it needs.
    ///
    /// # Errors
    /// There is one of this name.
    pub(crate) fn insert(
        &self,
        assignment: ConnectorAssignment,
        paused: bool,
    ) -> Result<(), Failure> {
        let name = assignment.connector.name().to_owned();
        let mut members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        if members.iter().any(|member| member.name == name) {
            return Err(Failure::config(format!(
                "start connector {name:?}: the name is already in use"
            )));
        }
        let (asks, asked) = mpsc::channel(1);
        let runner = Runner::new(self, assignment, paused);
        members.push(Member {
            name,
            state: runner.state.subscribe(),
            asks,
        });
        self.runtime.spawn(runner.run(asked));
        Ok(())
    }

    /// The state of the connector called `name`, if there is one.
    pub fn state(&self, name: &str) -> Option<RunState> {
        let members = self.members();
        let member = members.iter().find(|member| member.name == name)?;
        Some(member.state.borrow().clone())
    }

    /// The topics to which the connector of this name has written since it was given to the fleet.
    pub fn topics(&self, name: &str) -> Vec<String> {
        self.observability.topics(name)
    }

    /// Whether the connector of this name has its slot.
    pub(crate) fn role(&self, name: &str) -> Option<Role> {
        self.observability.role(name)
    }

    /// What there is to see of the connectors.
    pub fn observability(&self) -> &Observability {
        &self.observability
    }

    /// Has the connector wait with all that it holds. One that is stopped starts, and waits.
    ///
    /// # Errors
    /// There is none of this name, as for all that follow.
    pub async fn pause(&self, name: &str) -> Result<(), Failure> {
        self.ask(name, Ask::Pause).await
    }

    /// Has the connector go on, or start if it was stopped. What failed needs a restart.
    pub async fn resume(&self, name: &str) -> Result<(), Failure> {
        self.ask(name, Ask::Resume).await
    }

    /// Stops the connector cleanly; returns once it is over.
    pub async fn stop(&self, name: &str) -> Result<(), Failure> {
        self.ask(name, Ask::Stop).await
    }

    /// Stops the connector cleanly and starts it anew. One that was told to stop stays stopped.
    pub async fn restart(&self, name: &str) -> Result<(), Failure> {
        self.ask(name, Ask::Restart).await
    }

    /// Puts another connector of the same name in the place of this one, which is stopped first.
    pub(crate) async fn update(&self, assignment: ConnectorAssignment) -> Result<(), Failure> {
        let name = assignment.connector.name().to_owned();
        self.ask(&name, Ask::Replace(Box::new(assignment))).await
    }

    /// Stops the connector and forgets it.
    pub async fn remove(&self, name: &str) -> Result<(), Failure> {
        self.ask(name, Ask::Remove).await
    }

    /// Resolves when there is nothing left to run, and says the exit code. Connectors that are
    /// paused or stopped may be resumed: they keep the process alive.
    pub async fn finished(&self) -> u8 {
        let mut changed = self.changed.subscribe();
        loop {
            let ending = self.stop.is_cancelled();
            let members = self.members();
            let states: Vec<_> = members
                .iter()
                .map(|member| member.state.borrow().clone())
                .collect();
            if states.iter().all(|state| state.is_over(ending)) {
                return states
                    .iter()
                    .map(RunState::exit_code)
                    .find(|code| *code > 0)
                    .unwrap_or(0);
            }
            tokio::select! {
                // The fleet holds the other end.
                _ = changed.changed() => {}
                () = self.stop.cancelled(), if !ending => {}
            }
        }
    }

    async fn ask(&self, name: &str, ask: Ask) -> Result<(), Failure> {
        let none = || Failure::config(format!("there is no connector {name:?}"));
        let member = self
            .members()
            .into_iter()
            .find(|member| member.name == name);
        let (done, answer) = oneshot::channel();
        let asks = member.ok_or_else(none)?.asks;
        // Whoever asks at the same time may have had it removed.
        asks.send((ask, done)).await.map_err(|_| none())?;
        answer.await.map_err(|_| none())
    }

    fn members(&self) -> Vec<Member> {
        let members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        members.clone()
    }
}

impl RunState {
    /// Whether nothing more will come of it, unless somebody asks.
    fn is_over(&self, ending: bool) -> bool {
        match self {
            RunState::Running | RunState::Paused => false,
            RunState::Stopped => ending,
            RunState::Failed { .. } | RunState::Finished => true,
        }
    }

    fn exit_code(&self) -> u8 {
        match self {
            RunState::Failed { class, .. } => class.exit_code(),
            _ => 0,
        }
    }
}

/// Looks after one connector: does what is asked of it, one thing after the other, and sees it end.
struct Runner {
    assignment: ConnectorAssignment,
    members: Arc<Mutex<Vec<Member>>>,
    observability: Observability,
    telemetry: Telemetry,
    /// Outlasts the connector's thread: records stay pending while it is stopped or has failed.
    dlq_monitor: Option<Monitor>,
    /// The fleet's.
    stop: CancellationToken,
    paused: watch::Sender<bool>,
    state: watch::Sender<RunState>,
    changed: watch::Sender<()>,
    thread: Option<Running>,
    slot_permits: SlotPermits,
}

/// A connector's thread.
struct Running {
    stop: CancellationToken,
    ended: oneshot::Receiver<Result<(), Failure>>,
}

impl Runner {
    fn new(fleet: &Fleet, assignment: ConnectorAssignment, paused: bool) -> Self {
        let telemetry = assignment.report_to(&fleet.observability);
        let mut runner = Self {
            dlq_monitor: assignment.monitor_dlq(&telemetry),
            telemetry,
            assignment,
            members: Arc::clone(&fleet.members),
            observability: fleet.observability.clone(),
            stop: fleet.stop.clone(),
            paused: watch::Sender::new(paused),
            state: watch::Sender::new(RunState::Running),
            changed: fleet.changed.clone(),
            thread: None,
            slot_permits: fleet.slot_permits.clone(),
        };
        runner.start();
        runner
    }

    async fn run(mut self, mut asked: mpsc::Receiver<(Ask, oneshot::Sender<()>)>) {
        loop {
            tokio::select! {
                ask = asked.recv() => {
                    let Some((ask, done)) = ask else { return };
                    let last = matches!(ask, Ask::Remove);
                    self.obey(ask).await;
                    // Whoever asked may not wait for it.
                    let _ = done.send(());
                    if last {
                        return;
                    }
                }
                outcome = ended(&mut self.thread) => {
                    self.thread = None;
                    self.tell(match outcome {
                        Ok(()) => RunState::Finished,
                        Err(failure) => RunState::Failed {
                            class: failure.class(),
                            error: failure.to_string(),
                        },
                    });
                }
            }
        }
    }

    async fn obey(&mut self, ask: Ask) {
        let stopped = *self.state.borrow() == RunState::Stopped;
        match ask {
            Ask::Pause | Ask::Resume => {
                self.paused.send_replace(matches!(ask, Ask::Pause));
                if stopped {
                    self.start();
                } else if self.thread.is_some() {
                    self.tell_at_work();
                }
            }
            Ask::Stop => {
                self.end().await;
                self.tell(RunState::Stopped);
            }
            Ask::Restart => {
                self.end().await;
                self.telemetry.acknowledge_losses();
                if !stopped {
                    self.start();
                }
            }
            Ask::Replace(assignment) => {
                self.end().await;
                self.observability.forget(&self.telemetry);
                self.telemetry = assignment.report_to(&self.observability);
                self.dlq_monitor = assignment.monitor_dlq(&self.telemetry);
                self.assignment = *assignment;
                if !stopped {
                    self.start();
                }
            }
            Ask::Remove => {
                self.end().await;
                self.observability.forget(&self.telemetry);
                self.leave();
            }
        }
    }

    fn start(&mut self) {
        let stop = self.stop.child_token();
        let control = Control::new(
            stop.clone(),
            self.paused.subscribe(),
            self.slot_permits.clone(),
        );
        let (sender, ended) = oneshot::channel();
        let assignment = self.assignment.clone();
        let telemetry = self.telemetry.clone();
        let name = assignment.connector.name().to_owned();
        let work = move || {
            // The receiver is gone when nobody waits any more.
            let _ = sender.send(assignment.carry_out(telemetry, control));
        };
        let spawned = thread::Builder::new()
            .name(format!("connector {name}"))
            // Unoptimized builds copy nested futures on the stack. Unused pages cost no memory.
            .stack_size(8 << 20)
            .spawn(work);
        self.thread = Some(Running { stop, ended });
        if let Err(error) = spawned {
            error!(
                LogCode::InternalError,
                "start the thread of connector {name:?}: {error}"
            );
        }
        self.tell_at_work();
    }

    /// Has the thread end, and waits for that. What it ended with no longer matters.
    async fn end(&mut self) {
        if let Some(running) = self.thread.take() {
            running.stop.cancel();
            let _ = running.ended.await;
        }
    }

    /// Strikes the connector off the list. Not left to whoever asked, who may not have waited: the fleet
    /// would wait for it for ever.
    fn leave(&self) {
        let name = self.assignment.connector.name();
        let mut members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        members.retain(|member| member.name != name);
        drop(members);
        self.changed.send_replace(());
    }

    fn tell_at_work(&self) {
        self.tell(if *self.paused.borrow() {
            RunState::Paused
        } else {
            RunState::Running
        });
    }

    fn tell(&self, state: RunState) {
        self.state.send_replace(state);
        self.changed.send_replace(());
    }
}

/// How the connector's thread ended; never without one.
async fn ended(thread: &mut Option<Running>) -> Result<(), Failure> {
    match thread {
        Some(running) => (&mut running.ended).await.unwrap_or_else(|_| {
            Err(Failure::internal(
                "the connector's thread ended unexpectedly",
            ))
        }),
        None => std::future::pending().await,
    }
}

impl ConnectorAssignment {
    /// The connectors of `config`, in their order.
    pub(crate) fn all(config: Config) -> Vec<Self> {
        let worker = Arc::new(config.worker);
        let connectors = config.connectors.into_iter();
        connectors
            .map(|connector| Self {
                worker: Arc::clone(&worker),
                definition: config.definition.only(&connector),
                connector,
            })
            .collect()
    }

    /// Makes the connector visible from outside.
    fn report_to(&self, observability: &Observability) -> Telemetry {
        let telemetry = observability.connector(match &self.connector {
            Connector::Source(source) => publish::about(&self.worker, source),
            Connector::Sink(sink) => sink::about(sink),
            Connector::Reconciliation(reconciliation) => schedule::about(reconciliation),
        });
        if matches!(&self.connector, Connector::Source(it) if it.change_events.is_some()) {
            publish::announce_change_events(&telemetry);
        }
        telemetry
    }

    fn monitor_dlq(&self, telemetry: &Telemetry) -> Option<Monitor> {
        let _span = info_span!("connector", name = self.connector.name()).entered();
        Monitor::start(&self.worker, &self.connector, &self.definition, telemetry)
    }

    /// Runs the connector to its end, on this thread and a runtime of its own, so that one which naps
    /// to let its socket buffer fill does not hold up another.
    fn carry_out(self, telemetry: Telemetry, control: Control) -> Result<(), Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| Failure::internal("start the connector's runtime").caused_by(error))?;
        let span = info_span!("connector", name = self.connector.name());
        let work = async move {
            // Beside the work, so that a long wait is not taken for a stuck loop.
            tokio::spawn(telemetry.clone().beating());
            match self.connector {
                Connector::Source(source) => {
                    publish::run(self.worker, source, self.definition, telemetry, control).await
                }
                Connector::Sink(sink) => {
                    sink::run(self.worker, sink, self.definition, telemetry, control).await
                }
                Connector::Reconciliation(reconciliation) => {
                    schedule::run(reconciliation, self.definition, telemetry, control).await
                }
            }
        };
        let outcome = runtime.block_on(work.instrument(span));
        // A question to a broker or a name server may still block a thread of the pool; nobody
        // waits for its answer any more.
        runtime.shutdown_background();
        outcome
    }
}
