//! The order in which the contenders of a row run.
//!
//! The JVMs keep getting faster, and a shared machine drifts. So every contender gets the same number of
//! rounds, and each round reverses the order of the previous one.

use super::results::{BASELINE, DEBEZIUM, WALPOST};
use crate::backlog::Setup;
use crate::options::Options;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Contender {
    Walpost,
    Baseline,
    Debezium,
}

/// One run of one contender.
#[derive(Debug, Clone, Copy)]
pub(super) struct Turn {
    pub(super) contender: Contender,
    /// It only lets the JVMs of Kafka and Debezium compile the code for this load.
    pub(super) is_warm_up: bool,
}

impl Turn {
    /// The name that its figures are saved under.
    pub(super) fn name(self) -> String {
        let name = match self.contender {
            Contender::Walpost => WALPOST,
            Contender::Baseline => BASELINE,
            Contender::Debezium => DEBEZIUM,
        };
        if self.is_warm_up {
            format!("{name}, warm-up")
        } else {
            name.to_owned()
        }
    }

    /// `setup` with the binary of this turn.
    pub(super) fn setup(self, setup: Setup) -> Setup {
        Setup {
            baseline: self.contender == Contender::Baseline,
            ..setup
        }
    }
}

/// A warm-up of each kind of client, and then all rounds.
pub(super) fn turns(options: &Options, has_debezium: bool) -> Vec<Turn> {
    let mut contenders = Vec::from_iter(has_debezium.then_some(Contender::Debezium));
    contenders.push(Contender::Walpost);
    let mut turns = Vec::from_iter(contenders.iter().map(|&contender| Turn {
        contender,
        is_warm_up: true,
    }));
    if options.baseline.is_some() {
        contenders.push(Contender::Baseline);
    }
    for _ in 0..options.rounds {
        turns.extend(contenders.iter().map(|&contender| Turn {
            contender,
            is_warm_up: false,
        }));
        contenders.reverse();
    }
    turns
}
