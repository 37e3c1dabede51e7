//! What the caller asks for, and how a run is stopped.

use std::cell::Cell;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::Transport;
use crate::support::checker::Promise;

/// Set by a failure, and by the first Ctrl-C; the second ends the process at once.
pub(crate) static STOP: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The round that this thread is playing.
    pub(crate) static ROUND: Cell<Option<u64>> = const { Cell::new(None) };
}

/// What is tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The source with both promises, in turn.
    Both,
    /// The source with one of them.
    Source(Promise),
    Sink,
    /// New sinks with the manual's statements, and routine changes between their writes, in every round.
    Routine,
    /// A source with `change.events=true`.
    Changes,
    /// The same, with a new connector and an interrupted initial snapshot in every round.
    Loads,
    /// The same, with a new connector and changed settings in every round.
    Settings,
    /// The same, with a new connector and migrations of a hidden column in every round.
    Exposures,
    /// An operator's steps between the starts of a source.
    Operator,
}

impl Mode {
    const NAMES: [(Self, &str); 10] = [
        (Self::Both, "both"),
        (Self::Source(Promise::AtLeastOnce), "at-least-once"),
        (Self::Source(Promise::ExactlyOnce), "exactly-once"),
        (Self::Sink, "sink"),
        (Self::Routine, "routine"),
        (Self::Changes, "changes"),
        (Self::Loads, "loads"),
        (Self::Settings, "settings"),
        (Self::Exposures, "exposures"),
        (Self::Operator, "operator"),
    ];

    fn named(name: &str) -> Self {
        let known = Self::NAMES.into_iter().find(|(_, known)| *known == name);
        known.map_or_else(
            || panic!("MODE is at-least-once, exactly-once, both, sink, routine, changes, loads, settings, exposures or operator, not {name}"),
            |(mode, _)| mode,
        )
    }

    /// The number of rounds that share a database, topics and offsets.
    pub(crate) fn act_length(self) -> u64 {
        match self {
            Self::Both | Self::Source(_) => 25,
            Self::Sink => 50,
            // Only the first round of an act can have an initial snapshot.
            Self::Changes => 4,
            Self::Routine | Self::Loads | Self::Settings | Self::Exposures | Self::Operator => 1,
        }
    }

    fn name(self) -> &'static str {
        let known = Self::NAMES.into_iter().find(|(mode, _)| *mode == self);
        known.map_or("", |(_, name)| name)
    }
}

/// Which acts of a source have `offset.gap.strategy=recover` and lose their slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recovery {
    Alternating,
    /// All acts, and in every round.
    Always,
    Never,
}

/// From the environment, as `make` hands it over.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// `SEED`, or a new one.
    pub(crate) seed: u64,
    /// `FROM`: the first round, 0.
    pub(crate) from: u64,
    /// `ROUNDS`: how many.
    pub(crate) rounds: u64,
    /// `MODE`: the source with both promises in turn, unless it says otherwise.
    pub(crate) mode: Mode,
    /// `DELIVERY`: the promise of `MODE=changes`, `loads`, `settings`, `exposures` and `operator`; otherwise both in turn.
    pub(crate) delivery: Option<Promise>,
    /// `JOBS`: how many acts run at a time. 1, or 4 with `MODE=changes`, `loads` and `operator`.
    pub(crate) jobs: u64,
    /// `BROKER_FAULTS`: multiplies the frequency of a source's broker faults, 1.
    pub(crate) broker_faults: u64,
    /// `BROKERS=3`: a source's topics are replicated on three brokers, which also fail one at a time.
    pub(crate) is_replicated: bool,
    /// `TRANSPORT`; otherwise each process of a source draws one.
    pub(crate) transport: Option<Transport>,
    /// `RECOVERY`: `always` or `never`; otherwise half of the acts.
    pub(crate) recovery: Recovery,
    /// `OPERATION`: the last operation of each round of `MODE=operator`, as its summary names it.
    pub(crate) operation: Option<String>,
    /// `SOAK_SECONDS`: how long a soak lasts.
    pub(crate) soak: Duration,
    /// `EVERY`: rounds between two lines of progress.
    pub(crate) every: u64,
}

impl Settings {
    /// Reads the environment, and has Ctrl-C and panics name the seed. There are `rounds` rounds unless
    /// `ROUNDS` says otherwise.
    pub(crate) fn from_environment(rounds: u64) -> Self {
        let mode = text("MODE").map_or(Mode::Both, |name| Mode::named(&name));
        let settings = Self {
            seed: number("SEED").unwrap_or_else(|| fastrand::u64(..1 << 32)),
            from: number("FROM").unwrap_or(0),
            rounds: number("ROUNDS").unwrap_or(rounds),
            mode,
            delivery: text("DELIVERY").map(|name| match name.as_str() {
                "at-least-once" => Promise::AtLeastOnce,
                "exactly-once" => Promise::ExactlyOnce,
                _ => panic!("DELIVERY is at-least-once or exactly-once, not {name}"),
            }),
            jobs: number("JOBS").unwrap_or(match mode {
                Mode::Changes | Mode::Loads | Mode::Operator => 4,
                _ => 1,
            }),
            broker_faults: number("BROKER_FAULTS").unwrap_or(1),
            is_replicated: match number("BROKERS") {
                None => false,
                Some(3) if !matches!(mode, Mode::Sink | Mode::Routine | Mode::Operator) => true,
                Some(_) => {
                    panic!("BROKERS can only be 3, and not with MODE=sink, routine or operator")
                }
            },
            transport: Transport::from_variable("TRANSPORT"),
            recovery: match text("RECOVERY").as_deref() {
                None => Recovery::Alternating,
                Some("always") => Recovery::Always,
                Some("never") => Recovery::Never,
                Some(other) => panic!("RECOVERY is always or never, not {other}"),
            },
            operation: text("OPERATION"),
            soak: Duration::from_secs(number("SOAK_SECONDS").unwrap_or(3600)),
            every: number("EVERY").unwrap_or(25),
        };
        let again = settings.clone();
        let hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            hook(panic);
            if mode != Mode::Operator {
                STOP.store(true, Ordering::Relaxed);
            }
            match ROUND.get() {
                Some(round) => eprintln!("{}", again.again(round)),
                None => eprintln!("torture: seed {}", again.seed),
            }
        }));
        let seed = settings.seed;
        std::thread::spawn(move || listen(seed));
        settings
    }

    /// The rounds to play, by act.
    pub(crate) fn acts(&self) -> Vec<Range<u64>> {
        let (length, end) = (self.mode.act_length(), self.from + self.rounds);
        let acts = self.from / length..end.div_ceil(length);
        acts.map(|act| self.from.max(act * length)..end.min((act + 1) * length))
            .collect()
    }

    /// How to run `round` again.
    pub(crate) fn again(&self, round: u64) -> String {
        let mut mode = match self.mode {
            Mode::Both => String::new(),
            mode => format!(" MODE={}", mode.name()),
        };
        if let Some(promise) = self.delivery {
            mode += &format!(" DELIVERY={}", Mode::Source(promise).name());
        }
        if self.broker_faults != 1 {
            mode += &format!(" BROKER_FAULTS={}", self.broker_faults);
        }
        if self.is_replicated {
            mode += " BROKERS=3";
        }
        if let Some(transport) = self.transport {
            mode += &format!(" TRANSPORT={}", transport.name());
        }
        if let Some(version) = text("WALPOST_TEST_KAFKA") {
            mode += &format!(" WALPOST_TEST_KAFKA={version}");
        }
        if let Some(operation) = &self.operation {
            mode += &format!(" OPERATION='{operation}'");
        }
        mode += match self.recovery {
            Recovery::Alternating => "",
            Recovery::Always => " RECOVERY=always",
            Recovery::Never => " RECOVERY=never",
        };
        let from = self.from.max(round - round % self.mode.act_length());
        let seed = self.seed;
        let mut text = format!(
            "torture: seed {seed}, round {round}; the same load and faults again:\n    \
             make torture SEED={seed} FROM={round} ROUNDS=1{mode}"
        );
        if from < round {
            text += &format!(
                "\nor with the earlier rounds on the same database:\n    \
                 make torture SEED={seed} FROM={from} ROUNDS={}{mode}",
                round + 1 - from
            );
        }
        text
    }
}

fn text(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn number(name: &str) -> Option<u64> {
    let parsed = text(name)?.parse();
    Some(parsed.unwrap_or_else(|_| panic!("{name} is a whole number")))
}

/// Ctrl-C: the running round is finished, and everything started is stopped.
fn listen(seed: u64) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        while tokio::signal::ctrl_c().await.is_ok() {
            eprintln!("torture: stopping; seed {seed}");
            if STOP.swap(true, Ordering::Relaxed) {
                std::process::exit(130);
            }
        }
    });
}
