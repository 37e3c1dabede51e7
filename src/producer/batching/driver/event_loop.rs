//! Joins the state machine to its links, the clock and the handle's commands.
//!
//! One task polls all links, so a request passes no further channel. A link that is not polled writes
//! nothing, and one that is dropped is closed at once.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::sync::mpsc::UnboundedReceiver;

use super::super::link::{Cause, Event, Link, LinkSettings, WriteGate};
use super::super::machine::{ConnectionId, Error, Machine, Now, Output, Record};
use super::super::settings::TransportSettings;
use super::status::{StatusWriter, code_of, incompatibility};
use super::{Call, Command, Operation, TransactionError, TransactionResult};
use crate::common::record::wall_clock_ms;
use crate::kafka::Fallback;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    /// There is no I/O until an abort is requested.
    Purged,
    /// There is no more I/O.
    Stopped,
}

pub(super) struct EventLoop<R: Record + 'static> {
    /// Dropped first, so that a panic fails the producer before it closes any channel.
    status: StatusWriter<R>,
    rounds: UnboundedReceiver<Vec<Command<R>>>,
    state: State,
    machine: Machine<R>,
    link_settings: Arc<LinkSettings>,
    fallback: Option<Fallback>,
    gate: WriteGate,
    links: BTreeMap<ConnectionId, Link>,
    /// A link or a request was added since the links were last polled.
    has_new_io: bool,
    /// Transaction calls that await their result.
    calls: Vec<Call>,
}

fn read_clocks() -> Now {
    Now {
        instant: Instant::now(),
        wall_ms: wall_clock_ms(),
    }
}

impl<R: Record + 'static> EventLoop<R> {
    pub(super) fn new(
        settings: TransportSettings,
        gate: WriteGate,
        status: StatusWriter<R>,
        rounds: UnboundedReceiver<Vec<Command<R>>>,
    ) -> Self {
        Self {
            status,
            rounds,
            state: State::Running,
            machine: Machine::new(settings.machine),
            link_settings: settings.link,
            fallback: settings.fallback,
            gate,
            links: BTreeMap::new(),
            has_new_io: false,
            calls: Vec::new(),
        }
    }

    /// Runs until the handle is dropped.
    pub(super) async fn run(mut self) {
        if !self.link_settings.is_transactional {
            self.machine.connect();
        }
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        poll_fn(|context| {
            while let Poll::Ready(round) = self.rounds.poll_recv(context) {
                let Some(round) = round else {
                    return Poll::Ready(());
                };
                let now = read_clocks();
                for command in round {
                    self.execute(command, now);
                }
            }
            if let Some(deadline) = self.advance(context) {
                // Moving the timer can cost a system call, and an early wakeup is harmless.
                if timer.is_elapsed() || deadline < timer.deadline().into_std() {
                    timer.as_mut().reset(deadline.into());
                }
                if timer.as_mut().poll(context).is_ready() {
                    context.waker().wake_by_ref();
                }
            }
            Poll::Pending
        })
        .await;
    }

    fn execute(&mut self, command: Command<R>, now: Now) {
        let is_running = self.state == State::Running;
        match command {
            Command::AddTopic(topic) if is_running => self.machine.add_topic(&topic),
            Command::AddTopic(_) => {}
            Command::LimitBatches { topic, bytes } => self.machine.limit_batches(topic, bytes),
            Command::MoveLeader {
                topic,
                partition,
                broker,
            } => self.machine.move_leader(&topic, partition, broker, now),
            Command::Send {
                topic,
                partition,
                records,
            } => {
                if is_running {
                    self.machine.send(&topic, partition, records, now);
                } else {
                    self.status
                        .rejected(&topic, partition, Error::Purged, &records);
                }
            }
            Command::SendByHash {
                topic,
                hash,
                record,
            } => {
                if is_running {
                    self.machine.send_by_hash(&topic, hash, record, now);
                } else {
                    self.status.rejected(&topic, -1, Error::Purged, &[record]);
                }
            }
            Command::Flush => self.machine.flush(),
            Command::Transaction(call) => self.begin_call(call, now),
            Command::Purge => {
                if is_running {
                    self.purge();
                }
                // From here on, the state prevents writes.
                self.gate.reopen();
            }
        }
    }

    fn begin_call(&mut self, call: Call, now: Now) {
        let operation = call.operation;
        let is_in_progress = self.calls.iter().any(|it| it.operation == operation);
        self.calls.push(call);
        if is_in_progress {
            return;
        }
        match (self.state, operation) {
            (State::Running, Operation::Init) => {
                self.machine.connect();
                self.machine.init_transactions();
            }
            (State::Running, Operation::Commit) => self.machine.commit_transaction(now),
            (State::Running | State::Purged, Operation::Abort) => {
                self.state = State::Running;
                self.machine.abort_transaction(now);
            }
            _ => self.finish_calls(operation, Err(TransactionError::Undelivered)),
        }
    }

    fn finish_calls(&mut self, operation: Operation, result: TransactionResult) {
        for call in self.calls.extract_if(.., |it| it.operation == operation) {
            // The caller may have stopped waiting.
            let _ = call.reply.send(result.clone());
        }
    }

    fn purge(&mut self) {
        self.state = State::Purged;
        self.machine.purge();
        self.apply_outputs();
        // A commit in progress would need further writes, and an abort must not resume it.
        if !self.calls.is_empty() {
            self.stop(Code::PurgeInflight, "the producer has stopped");
        }
    }

    /// Closes all connections for good, and fails the calls and records that are pending.
    fn stop(&mut self, code: Code, message: &str) {
        self.state = State::Stopped;
        for call in self.calls.drain(..) {
            let message = message.to_owned();
            let _ = call
                .reply
                .send(Err(TransactionError::Unknown { code, message }));
        }
        self.machine.purge();
        self.apply_outputs();
        self.links.clear();
    }

    /// Does all I/O that is possible now. Returns the next deadline.
    fn advance(&mut self, context: &mut Context<'_>) -> Option<Instant> {
        while self.state == State::Running {
            let now = read_clocks();
            self.poll_links(context, now);
            // Reports need not wait until the next batches are compressed.
            self.apply_outputs();
            if self.state != State::Running {
                break;
            }
            let deadline = self.machine.poll(now);
            self.apply_outputs();
            if !std::mem::take(&mut self.has_new_io) {
                return self
                    .links
                    .values()
                    .filter_map(Link::deadline)
                    .chain(deadline)
                    .min();
            }
        }
        None
    }

    /// Passes the links' events to the machine, and removes the links that have ended.
    fn poll_links(&mut self, context: &mut Context<'_>, now: Now) {
        let mut unsupported = None;
        self.links.retain(|&id, link| {
            while let Poll::Ready(event) = link.poll_event(context, now.instant) {
                match event {
                    Ok(Event::Connected) => {
                        self.status.connected(link.address());
                        self.machine.on_connected(id);
                    }
                    Ok(Event::Response(response)) => {
                        self.status.responded(id, &response, now.instant);
                        self.machine.on_response(id, response, now);
                    }
                    Err(error)
                        if error.cause == Cause::Unsupported
                            || (self.fallback.is_some() && error.is_incompatibility()) =>
                    {
                        unsupported = Some(error);
                        return false;
                    }
                    Err(error) => {
                        self.status.link_ended(link.address(), &error, now.instant);
                        self.status.forget_responses(id);
                        self.machine.on_disconnected(id, now);
                        return false;
                    }
                }
            }
            true
        });
        if let Some(error) = unsupported {
            if let Some(fallback) = &self.fallback {
                fallback.require_restart(&error.message);
            }
            self.status.fail(error.code(), error.with_remedy());
            self.stop(error.code(), &error.with_remedy());
        }
    }

    fn apply_outputs(&mut self) {
        while let Some(output) = self.machine.next_output() {
            if let Some(fallback) = &self.fallback
                && let Some(reason) = incompatibility(&output)
            {
                fallback.require_restart(reason);
            }
            match output {
                Output::Connect {
                    connection,
                    address,
                } => {
                    let settings = Arc::clone(&self.link_settings);
                    let link = Link::new(address, settings, self.gate.clone());
                    self.links.insert(connection, link);
                    self.has_new_io = true;
                }
                Output::Send {
                    connection,
                    request,
                } => {
                    if let Some(link) = self.links.get_mut(&connection) {
                        link.send(request, Instant::now());
                        self.has_new_io = true;
                    }
                }
                Output::Close { connection } => {
                    self.links.remove(&connection);
                }
                Output::Delivered {
                    topic,
                    partition,
                    base_offset,
                    records,
                } => self
                    .status
                    .delivered(&topic, partition, base_offset, &records),
                Output::Rejected {
                    topic,
                    partition,
                    error,
                    records,
                } => self.status.rejected(&topic, partition, error, &records),
                Output::Fatal(fault) => self.status.fail(code_of(fault.error), fault.attempt),
                Output::Retrying(fault) => self.status.retrying(&fault),
                Output::RequestsReduced { broker, bytes } => tracing::info!(
                    "kafka: broker {broker} keeps closing the connection; limiting requests to \
                     {bytes} bytes, in case they exceed its socket.request.max.bytes"
                ),
                Output::Initialized(result) => {
                    self.finish_calls(Operation::Init, result.map_err(Into::into))
                }
                Output::Committed(result) => {
                    self.finish_calls(Operation::Commit, result.map_err(Into::into))
                }
                Output::Aborted(result) => {
                    self.finish_calls(Operation::Abort, result.map_err(Into::into))
                }
            }
        }
    }
}
