//! What rounds are played on: one way that events go, with its load and its judge.

use std::thread::JoinHandle;
use std::time::Duration;

use crate::broker_faults::BrokerFault;
use crate::changes::{Changes, Deployments, Hazards, Repairs};
use crate::layout::Layout;
use crate::plan::{Plan, Side};
use crate::recovery::Recovering;
use crate::settings::{Mode, Recovery, Settings};
use crate::sink::Sink;
use crate::source::{self, Setup, Source};
use crate::stage::{Servers, Stage};
use crate::support::checker::{Findings, Violation};

/// How many rounds of a recovering act lose the slot, unless `RECOVERY` asks for all.
const LOSS_PERCENT: u8 = 40;

/// A stage with what moves on it, kept for a number of rounds.
pub(crate) trait Act {
    /// In words, for the report of a round that failed.
    fn name(&self) -> String;

    /// Which faults there are.
    fn side(&self) -> Side;

    fn stage(&mut self) -> &mut Stage;

    fn findings(&mut self) -> &mut Findings;

    /// Fits a round to the act.
    fn adapt(&self, _plan: &mut Plan) {}

    /// Begins the load of a round.
    fn write(&mut self, plan: &Plan) -> Vec<JoinHandle<()>>;

    /// Begins or ends a fault that only the plans of a source have.
    fn broker_fault(&mut self, fault: BrokerFault, _ends: bool) {
        unreachable!("{fault:?} in {}", self.name());
    }

    /// Takes in what has come, waiting for it at most so long.
    fn look(&mut self, patience: Duration);

    /// Walpost can do nothing now: no stored position may be ahead of what it has done.
    fn probe(&mut self, when: &str);

    /// Carries out what had to wait for the end of the load. Returns whether it has restarted all
    /// processes.
    fn after_load(&mut self) -> bool {
        false
    }

    /// Whether walpost was right to stop for an operator, as its `log` says.
    fn may_stop(&self, _log: &str) -> bool {
        false
    }

    /// Does what such a stop advises, while everything is well.
    fn follow_advice(&mut self) {}

    /// The load is over, and everything is well: from now on all of it is waited for.
    fn finish(&mut self);

    /// Whether all has arrived and is confirmed, else what is missing.
    fn arrived(&mut self) -> Result<(), String>;

    /// Compares, and forgets what the next round need not know.
    fn conclude(&mut self);

    /// Compares `walpost verify` with the checker, if the act keeps its rows. Gives the number of events
    /// that both miss.
    fn verify(&mut self) -> Option<Result<usize, Violation>> {
        None
    }

    /// Events so far, and how often one came again.
    fn sums(&self) -> (u64, u64);

    /// Ends walpost and removes what the act left on the servers.
    fn close(self: Box<Self>);
}

/// Whether the rounds with this act's `number` change settings, migrate a hidden column or make routine changes. They
/// have no [`Act`], since they share nothing.
pub(crate) fn has_separate_rounds(settings: &Settings, number: u64) -> bool {
    match settings.mode {
        Mode::Changes => settings.recovery == Recovery::Alternating && number % 8 == 4,
        mode => matches!(mode, Mode::Routine | Mode::Settings | Mode::Exposures),
    }
}

/// Opens act `number` as the settings and their seed have it.
pub(crate) fn open<'a>(
    servers: &'a Servers,
    settings: &Settings,
    number: u64,
) -> Box<dyn Act + 'a> {
    let seed = settings.seed;
    let promise = match settings.mode {
        Mode::Sink => return Box::new(Sink::open(servers, seed, number, &[])),
        Mode::Changes => {
            let loses_always = matches!(settings.recovery, Recovery::Always);
            if loses_always || matches!(settings.recovery, Recovery::Alternating) && number % 4 == 3
            {
                let in_turn = source::in_turn(seed.wrapping_add(number + number / 4));
                let promise = settings.delivery.unwrap_or(in_turn);
                return Box::new(Repairs::open(
                    servers,
                    (seed, number),
                    promise,
                    loses_always,
                    &[],
                ));
            }
            if matches!(settings.recovery, Recovery::Alternating) && matches!(number % 8, 0 | 5) {
                return Box::new(Hazards::open(servers, seed, number / 4, settings.delivery));
            }
            // It replaces the second or the third of eight acts, which differ in their promise.
            let replaced = 1 + seed.wrapping_add(number / 8) % 2;
            let promise = settings.delivery.unwrap_or(source::in_turn(number));
            if matches!(settings.recovery, Recovery::Alternating) && number % 8 == replaced {
                return Box::new(Deployments::open(servers, seed, number, promise));
            }
            return Box::new(Changes::open(servers, (seed, number), promise, &[]));
        }
        Mode::Loads => {
            let promise = settings.delivery.unwrap_or(source::in_turn(number));
            return Box::new(Changes::with_interrupted_snapshot(
                servers,
                (seed, number),
                promise,
            ));
        }
        Mode::Routine | Mode::Settings | Mode::Exposures | Mode::Operator => {
            panic!("{:?} has no acts", settings.mode)
        }
        Mode::Source(promise) => promise,
        Mode::Both => source::in_turn(number),
    };
    let loss_percent = match settings.recovery {
        // In pairs, so that each promise has both kinds.
        Recovery::Alternating => (number % 4 < 2).then_some(LOSS_PERCENT),
        Recovery::Always => Some(100),
        Recovery::Never => None,
    };
    let setup = Setup {
        promise,
        store: source::store(seed, number, promise),
        recovering: loss_percent.map(|loss_percent| Recovering { seed, loss_percent }),
        layout: Layout::draw(seed, number, loss_percent.is_some()),
        // With the two promises and the two kinds of recovery, this repeats after eight acts.
        marks: number
            .wrapping_add(number / 4)
            .wrapping_add(seed)
            .is_multiple_of(2),
    };
    Box::new(Source::open(servers, seed, number, setup, &[]))
}
