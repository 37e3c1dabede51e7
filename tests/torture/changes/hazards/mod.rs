//! Repairs that could do harm: with an aged topic, a changed default, a second connector, or a transform that a
//! rename has defeated.
//!
//! The other acts need envelopes, and topics that end up equal to their tables. A hazard leaves differences
//! behind, so here each round has its own databases and topics.

mod consumer;
mod database;
mod draw;
mod trial;

use std::thread::{self, JoinHandle};
use std::time::Duration;

use draw::Hazard;
use trial::Trial;

use super::mixed;
use crate::act::Act;
use crate::plan::{Fault, Plan, Side, Store};
use crate::source;
use crate::stage::{Servers, Stage};
use crate::support::checker::{Findings, Promise};
use crate::support::wait;

pub(crate) struct Hazards<'a> {
    servers: &'a Servers,
    seed: u64,
    /// Selects the variant of each hazard.
    turn: u64,
    promise: Promise,
    round: u64,
    trial: Option<Trial<'a>>,
    /// The repairs begin when the connector has confirmed this LSN.
    goal: i64,
    events: u64,
}

impl<'a> Hazards<'a> {
    /// `number` counts only the acts of this kind.
    pub(crate) fn open(
        servers: &'a Servers,
        seed: u64,
        number: u64,
        delivery: Option<Promise>,
    ) -> Self {
        let turn = seed.wrapping_add(number);
        Self {
            servers,
            seed,
            turn,
            // A variant returns after four turns, and then has the other promise.
            promise: delivery.unwrap_or(source::in_turn(turn.wrapping_add(turn / 4))),
            round: 0,
            trial: None,
            goal: 0,
            events: 0,
        }
    }

    fn trial(&mut self) -> &mut Trial<'a> {
        self.trial.as_mut().expect("a round has begun")
    }

    fn close_trial(&mut self) {
        if let Some(trial) = self.trial.take() {
            println!("torture: passed round {}, {trial}", self.round);
            trial.close();
        }
    }
}

impl Act for Hazards<'_> {
    fn name(&self) -> String {
        self.trial.as_ref().expect("a round has begun").to_string()
    }

    fn side(&self) -> Side {
        Side::Source(Store::Topic, self.promise)
    }

    fn stage(&mut self) -> &mut Stage {
        &mut self.trial().first.stage
    }

    fn findings(&mut self) -> &mut Findings {
        &mut self.trial().findings
    }

    /// After a kill, the process that repairs knows only what the offset has.
    fn adapt(&self, plan: &mut Plan) {
        let at = mixed(self.seed ^ 0x4A2B, plan.round).u64(..600);
        plan.faults = vec![(Duration::from_millis(at), Fault::Kill)];
    }

    fn write(&mut self, plan: &Plan) -> Vec<JoinHandle<()>> {
        self.close_trial();
        self.round = plan.round;
        let rng = mixed(self.seed ^ 0x4A2A, plan.round);
        let hazard = Hazard::in_turn(plan.round, self.turn);
        self.trial = Some(Trial::start(self.servers, rng, hazard, self.promise));
        self.trial().spawn_writers()
    }

    fn look(&mut self, _patience: Duration) {
        thread::sleep(wait::POLL);
    }

    fn probe(&mut self, _when: &str) {}

    fn finish(&mut self) {
        self.goal = self.trial().first.write_last();
    }

    fn arrived(&mut self) -> Result<(), String> {
        match self.stage().scene.confirmed() {
            Some(confirmed) if confirmed >= self.goal => Ok(()),
            confirmed => Err(format!(
                "the slot is at {confirmed:?}, not at {}",
                self.goal
            )),
        }
    }

    fn conclude(&mut self) {
        self.trial().judge();
        self.events += self.trial().consumer.records_read;
    }

    fn sums(&self) -> (u64, u64) {
        (self.events, 0)
    }

    fn close(mut self: Box<Self>) {
        self.close_trial();
    }
}
