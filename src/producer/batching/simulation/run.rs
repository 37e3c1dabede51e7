//! The event loop of one seed. It replaces the driver, and has a simulated clock.

use std::fmt;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::super::machine::{Error, Now, Output};
use super::super::wire::{Request, Response, code};
use super::application::{Application, Phase, Record, promised_outcome};
use super::broker::Mode;
use super::cluster::Cluster;
use super::faults::{Fault, Faults};
use super::history::{History, check_no_duplicates};
use super::network::{Event, Network};
use super::plan::{Plan, partition_index};
use super::{Millis, Verdict};

/// The rounds after these have no faults, and the first that succeeds ends the run.
const ROUNDS_WITH_FAULTS: usize = 6;

/// A longer round is stuck, even if a transaction timeout would end it.
const MAX_ROUND_TIME: Millis = 120_000;
const MAX_STEPS: usize = 20_000;

const WALL_CLOCK_START_MS: i64 = 1_800_000_000_000;

pub(super) struct Run {
    pub(super) is_traced: bool,
    pub(super) history: History,
    plan: Plan,
    rng: Rng,
    faults: Faults,
    cluster: Cluster,
    network: Network,
    application: Application,
    /// The current producer has received its id.
    has_producer_id: bool,
    /// The current producer has had records purged.
    is_purged: bool,
    started_at: Instant,
    now: Millis,
    /// When the machine wants to be polled.
    deadline: Option<Millis>,
}

impl Run {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let plan = Plan::draw(&mut rng);
        let mut application = Application::start(&plan, rng.fork());
        application.machine.start_sequences_at(plan.first_sequence);
        Self {
            is_traced: false,
            history: History::default(),
            faults: Faults::draw(rng.fork()),
            cluster: Cluster::new(&plan, rng.fork()),
            network: Network::new(plan.config.clone(), rng.fork()),
            application,
            has_producer_id: false,
            is_purged: false,
            started_at: Instant::now(),
            now: 0,
            deadline: Some(0),
            plan,
            rng,
        }
    }

    pub(super) fn finish(&mut self) -> Verdict {
        self.trace(format_args!("{:?}\n{:?}", self.plan, self.faults));
        for _ in 0..ROUNDS_WITH_FAULTS {
            self.play_round()?;
        }
        self.faults.stop();
        self.play_round()?;
        if self.application.has_failed {
            // No fault can explain a failure of the next producer.
            self.play_round()?;
        }

        self.cluster.model.write_markers();
        let logs = &self.cluster.model.logs;
        if self.plan.mode == Mode::Transactional {
            return self.history.check_transactions(logs);
        }
        if !self.cluster.has_expired_producers {
            check_no_duplicates(logs)?;
        }
        self.history.check_order(logs)
    }

    fn play_round(&mut self) -> Verdict {
        if self.application.has_failed {
            self.replace_producer();
        }
        self.run_until_idle()?;
        if !self.application.has_failed {
            self.application.begin_round(self.now, &mut self.history);
            self.run_until_idle()?;
        }
        Ok(())
    }

    fn replace_producer(&mut self) {
        self.trace(format_args!("new producer"));
        self.network.close_all();
        self.history.on_new_producer();
        self.faults.on_new_producer();
        self.application = Application::start(&self.plan, self.rng.fork());
        self.has_producer_id = false;
        self.is_purged = false;
        self.deadline = Some(self.now);
    }

    fn run_until_idle(&mut self) -> Verdict {
        let limit = self.now + MAX_ROUND_TIME;
        for _ in 0..MAX_STEPS {
            if self.application.phase == Phase::BetweenRounds {
                return self.check_all_reported();
            }
            if self.faults.occurs(Fault::Crash) {
                self.application.has_failed = true;
                return Ok(());
            }
            let step_at = self.application.next_step_at(self.now, &self.history);
            let times = [step_at, self.network.next_event_at(), self.deadline];
            match times.into_iter().flatten().min() {
                Some(next) if next <= limit => self.now = next,
                _ => break,
            }
            self.step()?;
        }
        Err(format!(
            "stuck in {:?} with {} records pending",
            self.application.phase, self.history.pending
        ))
    }

    fn check_all_reported(&self) -> Verdict {
        match self.history.pending {
            0 => Ok(()),
            pending => Err(format!("{pending} records have no report")),
        }
    }

    /// Passes inputs that are due to the machine, and polls it only if there were any or it has asked
    /// for it. Further polls would hide a missing deadline.
    fn step(&mut self) -> Verdict {
        let clocks = self.clocks();
        if self.application.next_step_at(self.now, &self.history) == Some(self.now) {
            self.application
                .step(clocks, &mut self.history, &mut self.faults);
            self.trace(format_args!("{:?}", self.application.phase));
            self.deadline = Some(self.now);
        }
        while let Some(event) = self
            .network
            .take_event(self.now, self.cluster.stopped_broker())
        {
            self.on_event(event);
            if self.rng.bool() {
                break;
            }
        }
        if self.faults.occurs(Fault::Purge) {
            self.purge()?;
        }
        if self.deadline == Some(self.now) {
            let deadline = self.application.machine.poll(clocks);
            if deadline.is_some_and(|deadline| deadline <= clocks.instant) {
                return Err("the machine's deadline has already passed".to_owned());
            }
            self.deadline = deadline.map(|deadline| {
                let nanos = (deadline - self.started_at).as_nanos();
                Millis::try_from(nanos.div_ceil(1_000_000)).unwrap()
            });
        }
        self.drain_outputs()
    }

    fn purge(&mut self) -> Verdict {
        self.drain_outputs()?;
        self.trace(format_args!("purge"));
        self.is_purged |= self.history.pending > 0;
        self.application.machine.purge();
        self.deadline = Some(self.now);
        self.drain_outputs()?;
        self.check_all_reported()
    }

    fn on_event(&mut self, event: Event) {
        self.trace(format_args!("{event:?}"));
        let clocks = self.clocks();
        let machine = &mut self.application.machine;
        match event {
            Event::Request {
                connection,
                node,
                request,
            } => {
                if let Some(connection) = connection {
                    let response = self
                        .cluster
                        .serve(node, &request, self.now, &mut self.faults);
                    self.network
                        .respond(connection, response, self.now, &mut self.faults);
                } else if self.faults.occurs(Fault::LateRequest) {
                    let response = self
                        .cluster
                        .serve(node, &request, self.now, &mut self.faults);
                    self.trace(format_args!("served late: {response:?}"));
                }
                return;
            }
            Event::Connected(connection) => machine.on_connected(connection),
            Event::Disconnected(connection) => machine.on_disconnected(connection, clocks),
            Event::Response {
                connection,
                response,
            } => {
                if let Response::InitProducerId(response) = &response {
                    self.has_producer_id |= response.error == code::NONE;
                }
                machine.on_response(connection, response, clocks);
            }
        }
        self.deadline = Some(self.now);
    }

    fn drain_outputs(&mut self) -> Verdict {
        while let Some(output) = self.application.machine.next_output() {
            self.on_output(output)?;
        }
        Ok(())
    }

    fn on_output(&mut self, output: Output<Record>) -> Verdict {
        match output {
            Output::Connect {
                connection,
                address,
            } => {
                if !(1..=self.plan.brokers).contains(&address.port) {
                    return Err(format!("{address:?} is not a broker"));
                }
                self.network
                    .connect(connection, address.port, self.now, &mut self.faults);
            }
            Output::Send {
                connection,
                request,
            } => {
                self.check_allowed(&request)?;
                self.network
                    .send(connection, request, self.now, &mut self.faults)?;
            }
            Output::Close { connection } => self.network.close(connection),
            Output::Delivered {
                topic,
                partition,
                base_offset,
                records,
            } => {
                if records.len() > 1 && records.iter().any(|record| record.is_alone) {
                    return Err(
                        "a record did not get the batch of its own that it needs".to_owned()
                    );
                }
                let log = &self.cluster.model.logs[partition_index(&topic, partition)];
                for (offset, record) in (base_offset..).zip(records) {
                    self.trace(format_args!("delivered {}", record.value));
                    self.history.on_delivered(record.value, offset, log)?;
                }
            }
            Output::Rejected { error, records, .. } => {
                self.application.on_failure(error, &self.faults)?;
                for Record { value, .. } in records {
                    self.trace(format_args!("rejected {value}: {error:?}"));
                    if error == Error::Broker(code::INVALID_RECORD) && value > 0 {
                        return Err(format!("valid record {value} was reported as invalid"));
                    }
                    self.history.on_rejected(value)?;
                }
            }
            Output::Fatal(fault) => self.application.on_failure(fault.error, &self.faults)?,
            Output::Retrying(_) | Output::RequestsReduced { .. } => {}
            Output::Initialized(result) => {
                self.application
                    .on_result(Phase::Initializing, &result, &self.faults)?
            }
            Output::Committed(result) => {
                self.trace(format_args!("commit: {result:?}"));
                self.history.expect_outcome(promised_outcome(&result));
                self.application
                    .on_result(Phase::Committing, &result, &self.faults)?;
            }
            Output::Aborted(result) => {
                self.application
                    .on_result(Phase::Aborting, &result, &self.faults)?
            }
        }
        Ok(())
    }

    fn check_allowed(&self, request: &Request) -> Verdict {
        match request {
            Request::InitProducerId { current: None, .. } if self.has_producer_id => {
                Err("a second InitProducerId would fence the producer's successor".to_owned())
            }
            Request::Produce { .. } if self.is_purged => {
                Err("records were sent after a purge".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn clocks(&self) -> Now {
        Now {
            instant: self.started_at + Duration::from_millis(self.now),
            wall_ms: WALL_CLOCK_START_MS + i64::try_from(self.now).unwrap(),
        }
    }

    fn trace(&self, event: fmt::Arguments<'_>) {
        if self.is_traced {
            println!("{:>6} ms  {event}", self.now);
        }
    }
}
