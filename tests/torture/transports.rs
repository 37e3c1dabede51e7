//! Draws the transport of each process of a source, and counts how often each one ran.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::plan::mixed;
use crate::settings::{Mode, ROUND, Settings};
use crate::support::Transport;

/// Summed over all jobs.
static USAGE: Mutex<BTreeMap<Transport, Usage>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Usage {
    starts: u64,
    /// The starts that replaced a process with the other transport.
    switches: u64,
    /// The rounds at whose end a process had it.
    rounds: u64,
}

/// The transports of one stage.
pub(crate) struct Transports {
    pinned: Option<Transport>,
    rng: fastrand::Rng,
    /// By the index of the process.
    current: BTreeMap<usize, Transport>,
}

impl Transports {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            pinned: match settings.mode {
                Mode::Sink => Some(Transport::Librdkafka),
                _ => settings.transport,
            },
            rng: mixed(settings.seed ^ 0x7A45, ROUND.get().unwrap_or(0)),
            current: BTreeMap::new(),
        }
    }

    /// The transport for the next start of a process.
    pub(crate) fn draw(&mut self, process: usize) -> Transport {
        let drawn = self.rng.choice(Transport::ALL).unwrap();
        let transport = self.pinned.unwrap_or(drawn);
        let previous = self.current.insert(process, transport);
        let mut all = USAGE.lock().unwrap();
        let usage = all.entry(transport).or_default();
        usage.starts += 1;
        usage.switches += u64::from(previous.is_some_and(|it| it != transport));
        transport
    }

    pub(crate) fn of(&self, process: usize) -> Transport {
        self.current[&process]
    }

    pub(crate) fn count_round(&self) {
        for (transport, usage) in USAGE.lock().unwrap().iter_mut() {
            usage.rounds += u64::from(self.current.values().any(|it| it == transport));
        }
    }
}

pub(crate) fn print_usage() {
    for (transport, usage) in USAGE.lock().unwrap().iter() {
        println!(
            "torture: {} ran in {} processes, {} of them after the other transport, and finished {} rounds",
            transport.name(),
            usage.starts,
            usage.switches,
            usage.rounds
        );
    }
}
