//! The order in which the contenders of a row run.
//!
//! The JVMs keep getting faster, and a shared machine drifts. So every contender gets the same number of
//! rounds, and each round reverses the order of the previous one.

use super::results::{BASELINE, BATCHING, DEBEZIUM, LIBRDKAFKA, WALPOST};
use crate::harness::backlog::{Delivery, Setup};
use crate::harness::options::{Options, Step};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Contender {
    Walpost,
    /// The same binary with `transport=auto`, which chooses the batching transport.
    Batching,
    /// The same binary with `transport=librdkafka`.
    Librdkafka,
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
            Contender::Batching => BATCHING,
            Contender::Librdkafka => LIBRDKAFKA,
            Contender::Baseline => BASELINE,
            Contender::Debezium => DEBEZIUM,
        };
        if self.is_warm_up {
            format!("{name}, warm-up")
        } else {
            name.to_owned()
        }
    }

    /// Exactly once, batching is the default, so librdkafka takes its turn.
    pub(super) fn for_delivery(mut self, delivery: Delivery) -> Self {
        if delivery == Delivery::ExactlyOnce && self.contender == Contender::Batching {
            self.contender = Contender::Librdkafka;
        }
        self
    }

    /// `setup` with the binary and transport of this turn.
    pub(super) fn setup(self, setup: Setup) -> Setup {
        Setup {
            baseline: self.contender == Contender::Baseline,
            transport: match self.contender {
                Contender::Batching => Some("auto"),
                Contender::Librdkafka => Some("librdkafka"),
                Contender::Walpost | Contender::Baseline | Contender::Debezium => None,
            },
            ..setup
        }
    }
}

/// The warm-ups, and then all rounds.
pub(super) fn turns(options: &Options, has_debezium: bool) -> Vec<Turn> {
    let debezium = has_debezium.then_some(Contender::Debezium);
    let walpost = options
        .runs(Step::WalpostWarmUp)
        .then_some(Contender::Walpost);
    let mut turns = Vec::from_iter(debezium.into_iter().chain(walpost).map(|contender| Turn {
        contender,
        is_warm_up: true,
    }));
    let contenders = Vec::from_iter(debezium.into_iter().chain(walposts(options)));
    for number in 0..options.rounds {
        turns.extend(round(&contenders, number));
    }
    turns
}

/// All contenders but Debezium.
pub(super) fn walposts(options: &Options) -> Vec<Contender> {
    // The batching transport runs between the two that it is compared with.
    let mut contenders = vec![Contender::Batching, Contender::Walpost];
    if options.baseline.is_some() {
        contenders.push(Contender::Baseline);
    }
    contenders
}

/// One measured turn of each contender.
pub(super) fn round(contenders: &[Contender], number: usize) -> Vec<Turn> {
    let mut turns = Vec::from_iter(contenders.iter().map(|&contender| Turn {
        contender,
        is_warm_up: false,
    }));
    if number % 2 == 1 {
        turns.reverse();
    }
    turns
}
