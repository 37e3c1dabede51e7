//! Runs the connectors of this process. Each connector has its own thread, and can be paused,
//! stopped, restarted, replaced or removed while the others run.
//!
//! A connector's work, including its retries, is implemented in `publish`, `sink` and `reconcile`.

use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{Instrument, Span, error_span, info};

use crate::admin::dlq::Monitor;
use crate::common::control::{Control, SlotPermits};
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, error};
use crate::common::redact::redact;
pub(crate) use crate::common::state::RunState;
use crate::common::state::Target;
use crate::config::{Config, Connector, Definition, Worker};
use crate::observability::{Observability, Servers, Telemetry};
use crate::publish::requests::{Clearance, SourceRequests, StreamCall};
use crate::publish::{self, SourceMemory};
use crate::reconcile::schedule;
use crate::sink;

/// The configuration that the fleet needs to run one connector.
#[derive(Debug, Clone)]
pub(crate) struct Assignment {
    /// The worker's settings.
    pub(crate) worker: Arc<Worker>,
    /// The connector's parsed configuration, with placeholders resolved.
    pub(crate) connector: Connector,
    /// The worker and connector properties as the operator wrote them, with their placeholders.
    pub(crate) definition: Definition,
}

/// A request to change the run state or the configuration of one connector.
#[derive(Debug)]
enum LifecycleCommand {
    Direct(Target),
    Restart,
    Replace(Box<Assignment>),
    Remove,
}

/// The connectors of a process. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Fleet {
    members: Arc<Mutex<Vec<Member>>>,
    /// Signals that a connector has changed its run state or has been removed.
    changed: watch::Sender<()>,
    observability: Observability,
    /// Cancelled when the process is to end.
    stop: CancellationToken,
    /// The runtime on which each connector's [`Supervisor`] runs, whichever thread adds the
    /// connector.
    runtime: Handle,
    slot_permits: SlotPermits,
    keeps_running: bool,
}

/// The fleet's handle for reading a connector's run state and sending commands to its supervisor.
#[derive(Debug, Clone)]
struct Member {
    name: String,
    state: watch::Receiver<RunState>,
    commands: mpsc::Sender<(LifecycleCommand, oneshot::Sender<()>)>,
    requests: SourceRequests,
}

impl Fleet {
    /// Creates an empty fleet, whose connectors all stop when `stop` is cancelled. Must be called
    /// inside a Tokio runtime that outlives the connectors.
    pub(crate) fn new(stop: CancellationToken) -> Self {
        Self {
            members: Arc::default(),
            changed: watch::Sender::new(()),
            observability: Observability::new(),
            stop,
            runtime: Handle::current(),
            slot_permits: SlotPermits::default(),
            keeps_running: false,
        }
    }

    /// Sets whether a failed connector that [`awaits_operator`] keeps the process alive, and whether the slots of
    /// failed sources are measured. Call it before adding a connector.
    ///
    /// Such a connector outweighs another that fails differently. After an exit, a service manager
    /// would start both again, and that retry could pass a restore or repeat a snapshot.
    pub(crate) fn keep_running(self, keeps_running: bool) -> Self {
        Self {
            keeps_running,
            ..self
        }
    }

    /// Adds a connector and starts its thread. With `paused`, the connector starts up but processes
    /// no events until it is resumed.
    ///
    /// # Errors
    /// The fleet already has a connector with the same name.
    pub(crate) fn insert(&self, assignment: Assignment, paused: bool) -> Result<(), Failure> {
        let name = assignment.connector.name().to_owned();
        let mut members = self.members.lock();
        if members.iter().any(|member| member.name == name) {
            return Err(Failure::config(format!(
                "start connector {name:?}: the name is already in use"
            )));
        }
        let (commands, receiver) = mpsc::channel(1);
        let supervisor = Supervisor::new(self, assignment, paused);
        members.push(Member {
            name,
            state: supervisor.state.subscribe(),
            commands,
            requests: supervisor.requests.clone(),
        });
        self.runtime.spawn(supervisor.run(receiver));
        Ok(())
    }

    /// The state of the connector called `name`, if there is one.
    pub(crate) fn state(&self, name: &str) -> Option<RunState> {
        let member = self.member(name)?;
        Some(member.state.borrow().clone())
    }

    /// Whether connector `name` is a source that runs, but has yet to see a consistent slot. Its task
    /// is reported as `UNASSIGNED`, because clients begin to write once it is `RUNNING`.
    pub(crate) fn is_starting(&self, name: &str) -> bool {
        let has_thread = self.state(name).is_some_and(|state| state.has_thread());
        has_thread && self.observability.awaits_slot(name)
    }

    /// Returns the channel for requests to the stream of connector `name`, or `None` unless this
    /// process streams that connector's change events.
    pub(crate) fn stream_calls(&self, name: &str) -> Option<mpsc::Sender<StreamCall>> {
        self.member(name)?.requests.stream_calls()
    }

    /// Returns the channel that clears the warnings of connector `name`, if it streams an outbox here.
    pub(crate) fn clearances(&self, name: &str) -> Option<mpsc::Sender<Clearance>> {
        self.member(name)?.requests.clearances()
    }

    /// The request channels of connector `name`. They are closed if the fleet has no such connector.
    pub(crate) fn requests(&self, name: &str) -> SourceRequests {
        self.member(name)
            .map(|member| member.requests)
            .unwrap_or_default()
    }

    /// Asks connector `name` to run a background verification, if the fleet has that connector.
    pub(crate) fn request_verification(&self, name: &str) {
        if let Some(member) = self.member(name) {
            member.requests.request_verification();
        }
    }

    /// The registry to which the fleet's connectors report their status and metrics.
    pub(crate) fn observability(&self) -> &Observability {
        &self.observability
    }

    /// Resumes, pauses or stops a connector. A paused connector keeps its slot or partitions. A stop is
    /// graceful, and waits for the thread to finish. The other targets start a stopped connector, but
    /// a failed one needs a restart instead.
    ///
    /// # Errors
    /// The fleet has no connector called `name`.
    pub(crate) async fn direct(&self, name: &str, target: Target) -> Result<(), Failure> {
        self.send_command(name, LifecycleCommand::Direct(target))
            .await
    }

    /// Stops a connector gracefully and starts it again, which dismisses the losses in a sink's
    /// status. A connector that was stopped on request stays stopped.
    pub(crate) async fn restart(&self, name: &str) -> Result<(), Failure> {
        self.send_command(name, LifecycleCommand::Restart).await
    }

    /// Restarts the connector that `assignment` names with the new configuration. A stopped
    /// connector stays stopped.
    pub(crate) async fn update(&self, assignment: Assignment) -> Result<(), Failure> {
        let name = assignment.connector.name().to_owned();
        self.send_command(&name, LifecycleCommand::Replace(Box::new(assignment)))
            .await
    }

    /// Stops a connector, and removes it from the fleet, the status and the metrics.
    pub(crate) async fn remove(&self, name: &str) -> Result<(), Failure> {
        self.send_command(name, LifecycleCommand::Remove).await
    }

    /// Waits until every connector has finished or failed, and returns the exit code of the first
    /// failed connector, or 0. Paused and stopped connectors can be resumed, so they keep the
    /// process alive until shutdown.
    pub(crate) async fn finished(&self) -> u8 {
        let mut changed = self.changed.subscribe();
        loop {
            let is_shutting_down = self.stop.is_cancelled();
            let members = self.members();
            let states: Vec<_> = members
                .iter()
                .map(|member| member.state.borrow().clone())
                .collect();
            if members
                .iter()
                .zip(&states)
                .all(|(member, state)| self.allows_exit(member, state, is_shutting_down))
            {
                return states
                    .iter()
                    .map(RunState::exit_code)
                    .find(|code| *code > 0)
                    .unwrap_or(0);
            }
            tokio::select! {
                // The channel cannot close, because the fleet owns a sender.
                _ = changed.changed() => {}
                () = self.stop.cancelled(), if !is_shutting_down => {}
            }
        }
    }

    /// Whether [`Fleet::finished`] returns as soon as the threads of the failed connectors have ended.
    pub(crate) fn is_finishing(&self) -> bool {
        let is_shutting_down = self.stop.is_cancelled();
        self.members().iter().all(|member| {
            let state = match self.observability.failure(&member.name) {
                Some((class, code)) if member.state.borrow().has_thread() => RunState::Failed {
                    class,
                    code,
                    error: String::new(),
                },
                _ => member.state.borrow().clone(),
            };
            self.allows_exit(member, &state, is_shutting_down)
        })
    }

    /// Whether a connector in `state` lets the process exit. A stopped connector does so only
    /// during shutdown, as does one that awaits an operator if the process keeps running.
    fn allows_exit(&self, member: &Member, state: &RunState, is_shutting_down: bool) -> bool {
        match state {
            RunState::Running | RunState::Paused => false,
            RunState::Stopped => is_shutting_down,
            RunState::Failed { class, code, .. } if self.keeps_running => {
                let has_run = self.observability.has_run(&member.name);
                is_shutting_down || !awaits_operator(*class, *code, has_run)
            }
            RunState::Failed { .. } | RunState::Finished => true,
        }
    }

    async fn send_command(&self, name: &str, command: LifecycleCommand) -> Result<(), Failure> {
        let none = || Failure::config(format!("there is no connector {name:?}"));
        let member = self.member(name);
        let (done, answer) = oneshot::channel();
        let commands = member.ok_or_else(none)?.commands;
        // A concurrent request may have removed the connector.
        commands.send((command, done)).await.map_err(|_| none())?;
        answer.await.map_err(|_| none())
    }

    fn member(&self, name: &str) -> Option<Member> {
        self.members().into_iter().find(|it| it.name == name)
    }

    fn members(&self) -> Vec<Member> {
        let members = self.members.lock();
        members.clone()
    }
}

impl RunState {
    fn has_thread(&self) -> bool {
        matches!(self, RunState::Running | RunState::Paused)
    }

    fn exit_code(&self) -> u8 {
        match self {
            RunState::Failed { class, .. } => class.exit_code(),
            _ => 0,
        }
    }
}

/// Whether only an operator may restart a connector after such a failure. Before the connector `has_run` in this process,
/// other errors are mistakes of the deployment, which an exit shows best. A gap, a poison event and a migration that
/// stops the connector before a hidden value can precede any start.
fn awaits_operator(class: Class, code: LogCode, has_run: bool) -> bool {
    has_run || matches!(class, Class::Gap | Class::Poison) || code == LogCode::ColumnRuleMismatch
}

/// Owns one connector's thread: executes lifecycle commands in order, and records how the thread
/// ends.
struct Supervisor {
    fleet: Fleet,
    assignment: Assignment,
    telemetry: Telemetry,
    requests: SourceRequests,
    memory: SourceMemory,
    /// Counts pending dead-letter records, also while the connector is stopped or has failed.
    dlq_monitor: Option<Monitor>,
    /// Measures the slot of a failed source, or the lag of a failed sink, until its next start.
    failure_monitor: Option<DropGuard>,
    paused: watch::Sender<bool>,
    state: watch::Sender<RunState>,
    thread: Option<ConnectorThread>,
}

/// The handle for stopping a connector's thread and receiving its result.
struct ConnectorThread {
    stop: CancellationToken,
    ended: oneshot::Receiver<Result<(), Failure>>,
}

impl Supervisor {
    fn new(fleet: &Fleet, assignment: Assignment, paused: bool) -> Self {
        let telemetry = assignment.report_to(&fleet.observability);
        let memory = SourceMemory::new(&telemetry);
        let requests = SourceRequests::default();
        let mut supervisor = Self {
            dlq_monitor: assignment.monitor_dlq(&telemetry, &memory, &requests),
            failure_monitor: None,
            telemetry,
            requests,
            memory,
            assignment,
            fleet: fleet.clone(),
            paused: watch::Sender::new(paused),
            state: watch::Sender::new(RunState::Running),
            thread: None,
        };
        supervisor.start();
        supervisor
    }

    async fn run(mut self, mut receiver: mpsc::Receiver<(LifecycleCommand, oneshot::Sender<()>)>) {
        loop {
            tokio::select! {
                command = receiver.recv() => {
                    let Some((command, done)) = command else { return };
                    let last = matches!(command, LifecycleCommand::Remove);
                    self.execute(command).await;
                    // The caller may have stopped waiting.
                    let _ = done.send(());
                    if last {
                        return;
                    }
                }
                outcome = ended(&mut self.thread) => {
                    self.thread = None;
                    if let Err(failure) = &outcome {
                        self.on_failure(failure);
                    }
                    self.set_state(match outcome {
                        Ok(()) => RunState::Finished,
                        Err(failure) => RunState::Failed {
                            class: failure.class(),
                            code: failure.code(),
                            error: failure.to_string(),
                        },
                    });
                }
            }
        }
    }

    async fn execute(&mut self, command: LifecycleCommand) {
        let stopped = *self.state.borrow() == RunState::Stopped;
        match command {
            LifecycleCommand::Direct(Target::Stopped) => {
                self.stop_thread().await;
                self.set_state(RunState::Stopped);
            }
            LifecycleCommand::Direct(target) => {
                self.paused.send_replace(target == Target::Paused);
                if stopped {
                    self.start();
                } else if self.thread.is_some() {
                    self.set_running_or_paused();
                }
            }
            LifecycleCommand::Restart => {
                self.stop_thread().await;
                if matches!(self.assignment.connector, Connector::Sink(_)) {
                    self.telemetry.dismiss_sink_losses();
                }
                if !stopped {
                    self.start();
                }
            }
            LifecycleCommand::Replace(assignment) => {
                self.stop_thread().await;
                self.fleet.observability.forget(&self.telemetry);
                self.telemetry = assignment.report_to(&self.fleet.observability);
                self.memory = SourceMemory::new(&self.telemetry);
                self.dlq_monitor =
                    assignment.monitor_dlq(&self.telemetry, &self.memory, &self.requests);
                self.requests.discard_verification_request();
                self.assignment = *assignment;
                if !stopped {
                    self.start();
                }
            }
            LifecycleCommand::Remove => {
                self.stop_thread().await;
                self.fleet.observability.forget(&self.telemetry);
                self.leave_fleet();
            }
        }
    }

    fn on_failure(&mut self, failure: &Failure) {
        if self.fleet.stop.is_cancelled() {
            return;
        }
        let assignment = &self.assignment;
        let name = assignment.connector.name();
        let _span = assignment.span().entered();
        // A thread that has panicked would otherwise remain streaming and ready in the status.
        if self.fleet.observability.failure(name).is_none() {
            self.telemetry
                .failed(failure.code(), failure.class(), failure.diagnostic());
        }
        let has_run = self.fleet.observability.has_run(name);
        if self.fleet.keeps_running && awaits_operator(failure.class(), failure.code(), has_run) {
            info!(
                "the process keeps running (--keep-running); the connector stays failed until you \
                 restart it or the process"
            );
        }
        let monitor = match &assignment.connector {
            Connector::Source(source) if self.fleet.keeps_running => {
                publish::monitor_failed_source(
                    &assignment.worker,
                    source,
                    &assignment.definition,
                    &self.telemetry,
                )
            }
            Connector::Sink(sink) => {
                sink::monitor_failed_sink(sink, &assignment.definition, &self.telemetry)
            }
            _ => return,
        };
        self.failure_monitor = monitor
            .inspect_err(|failure| error!(failure.code(), "{failure}"))
            .ok();
    }

    fn start(&mut self) {
        self.failure_monitor = None;
        // The slot may have been dropped since the last run.
        self.telemetry.set_capturing(false);
        self.telemetry.begin_run();
        let stop = self.fleet.stop.child_token();
        let control = Control {
            stop: stop.clone(),
            paused: self.paused.subscribe(),
            slot_permits: self.fleet.slot_permits.clone(),
            keeps_running: self.fleet.keeps_running,
        };
        let (sender, ended) = oneshot::channel();
        let assignment = self.assignment.clone();
        let telemetry = self.telemetry.clone();
        let requests = self.requests.clone();
        let memory = self.memory.clone();
        let name = assignment.connector.name().to_owned();
        let work = move || {
            let outcome = assignment.run_blocking(telemetry, control, requests, memory);
            // The supervisor may already have been dropped.
            let _ = sender.send(outcome);
        };
        let spawned = thread::Builder::new()
            .name(format!("connector {name}"))
            // Unoptimized builds copy nested futures on the stack. Unused pages cost no memory.
            .stack_size(8 << 20)
            .spawn(work);
        self.thread = Some(ConnectorThread { stop, ended });
        if let Err(error) = spawned {
            error!(
                LogCode::InternalError,
                "start the thread of connector {name:?}: {error}"
            );
        }
        self.set_running_or_paused();
    }

    /// Stops the connector's thread, waits for it, and discards its result.
    async fn stop_thread(&mut self) {
        if let Some(running) = self.thread.take() {
            running.stop.cancel();
            let _ = running.ended.await;
        }
    }

    /// Removes the connector from the fleet's members. The caller of [`Fleet::remove`] cannot do
    /// so, because it may be cancelled, and [`Fleet::finished`] would then wait forever.
    fn leave_fleet(&self) {
        let name = self.assignment.connector.name();
        self.fleet
            .members
            .lock()
            .retain(|member| member.name != name);
        self.fleet.changed.send_replace(());
    }

    fn set_running_or_paused(&self) {
        self.set_state(if *self.paused.borrow() {
            RunState::Paused
        } else {
            RunState::Running
        });
    }

    fn set_state(&self, state: RunState) {
        self.state.send_replace(state);
        self.fleet.changed.send_replace(());
    }
}

/// Waits for the result of a connector's thread. Never completes if `thread` is `None`.
async fn ended(thread: &mut Option<ConnectorThread>) -> Result<(), Failure> {
    match thread {
        Some(running) => (&mut running.ended).await.unwrap_or_else(|_| {
            Err(Failure::internal(
                "the connector's thread ended unexpectedly",
            ))
        }),
        None => std::future::pending().await,
    }
}

impl Assignment {
    /// Returns one assignment for each connector of `config`, in the configured order.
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

    /// Registers the connector for status and metrics, and returns the handle through which it
    /// reports.
    fn report_to(&self, observability: &Observability) -> Telemetry {
        let telemetry = observability.connector(match &self.connector {
            Connector::Source(source) => publish::about(&self.worker, source),
            Connector::Sink(sink) => sink::about(sink),
            Connector::Reconciliation(reconciliation) => schedule::about(reconciliation),
        });
        if matches!(&self.connector, Connector::Source(it) if it.change_events.is_some()) {
            publish::announce_change_events(&telemetry);
        }
        telemetry.uses(self.servers());
        telemetry.set_files(self.definition.files_of(&self.connector));
        telemetry
    }

    fn servers(&self) -> Servers {
        let (database, client) = match &self.connector {
            Connector::Source(source) => (&source.database, &source.delivery.producer),
            Connector::Sink(sink) => (&sink.database, &sink.consumer),
            Connector::Reconciliation(it) => (&it.database, &self.worker.client),
        };
        let hosts = Vec::from_iter(database.hosts.iter().map(ToString::to_string));
        let of_worker = self.worker.client.get("bootstrap.servers");
        let brokers = client.get("bootstrap.servers");
        let own_brokers = brokers.filter(|_| brokers != of_worker);
        Servers {
            postgres: redact(&hosts.join(",")).into_owned(),
            own_kafka: own_brokers.map(|it| redact(it).into_owned()),
        }
    }

    /// Adds the connector's name to log lines. A span of a lower level than `error` would be disabled
    /// together with that level's lines.
    fn span(&self) -> Span {
        error_span!("connector", name = self.connector.name())
    }

    fn monitor_dlq(
        &self,
        telemetry: &Telemetry,
        memory: &SourceMemory,
        requests: &SourceRequests,
    ) -> Option<Monitor> {
        let _span = self.span().entered();
        Monitor::start(
            &self.worker,
            &self.connector,
            &self.definition,
            telemetry,
            &memory.losses,
            requests.accept_letter_queries(),
        )
    }

    /// Runs the connector until it ends, on the calling thread. Each connector has its own runtime,
    /// so a connector that sleeps to let its socket buffer fill delays no other.
    fn run_blocking(
        self,
        telemetry: Telemetry,
        control: Control,
        requests: SourceRequests,
        memory: SourceMemory,
    ) -> Result<(), Failure> {
        let files = self.definition.files_of(&self.connector);
        files.clone().assign_to_thread();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .on_thread_start(move || files.clone().assign_to_thread())
            .build()
            .map_err(|error| Failure::internal("start the connector's runtime").caused_by(error))?;
        let span = self.span();
        let work = async move {
            // The heartbeat is a separate task, so that a long wait does not look like a blocked
            // thread.
            tokio::spawn(telemetry.clone().beating());
            match self.connector {
                Connector::Source(source) => {
                    publish::run(
                        self.worker,
                        source,
                        self.definition,
                        telemetry,
                        control,
                        requests,
                        memory,
                    )
                    .await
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
        // A Kafka request or a DNS lookup may still block a pool thread, and its result is no
        // longer needed.
        runtime.shutdown_background();
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn before_a_run_only_a_gap_a_poison_event_or_a_hidden_value_awaits_an_operator() {
        for class in Class::ALL {
            let code = LogCode::CauseUnknown;
            let stays = [3, 4].contains(&class.exit_code());
            assert_eq!(awaits_operator(class, code, false), stays, "{class:?}");
            assert!(awaits_operator(class, code, true), "{class:?}");
        }
        let hidden_value = LogCode::ColumnRuleMismatch;
        assert!(awaits_operator(Class::Config, hidden_value, false));
    }
}
