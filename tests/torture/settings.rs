//! What the caller asks for, and how a run is stopped.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::support::checker::Promise;

/// Set by the first Ctrl-C; the second ends the process at once.
pub(crate) static STOP: AtomicBool = AtomicBool::new(false);

/// The round that is running.
pub(crate) static ROUND: AtomicU64 = AtomicU64::new(0);

/// What is tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The source with both promises, in turn.
    Both,
    /// The source with one of them.
    Source(Promise),
    Sink,
}

impl Mode {
    const NAMES: [(Self, &str); 4] = [
        (Self::Both, "both"),
        (Self::Source(Promise::AtLeastOnce), "at-least-once"),
        (Self::Source(Promise::ExactlyOnce), "exactly-once"),
        (Self::Sink, "sink"),
    ];

    fn named(name: &str) -> Self {
        let known = Self::NAMES.into_iter().find(|(_, known)| *known == name);
        known.map_or_else(
            || panic!("MODE is at-least-once, exactly-once, both or sink, not {name}"),
            |(mode, _)| mode,
        )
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
    /// `BROKER_FAULTS`: multiplies the frequency of a source's broker faults, 1.
    pub(crate) broker_faults: u64,
    /// `RECOVERY`: `always` or `never`; otherwise half of the acts.
    pub(crate) recovery: Recovery,
    /// `SOAK_SECONDS`: how long a soak lasts.
    pub(crate) soak: Duration,
    /// `EVERY`: rounds between two lines of progress.
    pub(crate) every: u64,
}

impl Settings {
    /// Reads the environment, and has Ctrl-C and panics name the seed. There are `rounds` rounds unless
    /// `ROUNDS` says otherwise.
    pub(crate) fn from_environment(rounds: u64) -> Self {
        let settings = Self {
            seed: number("SEED").unwrap_or_else(|| fastrand::u64(..1 << 32)),
            from: number("FROM").unwrap_or(0),
            rounds: number("ROUNDS").unwrap_or(rounds),
            mode: text("MODE").map_or(Mode::Both, |name| Mode::named(&name)),
            broker_faults: number("BROKER_FAULTS").unwrap_or(1),
            recovery: match text("RECOVERY").as_deref() {
                None => Recovery::Alternating,
                Some("always") => Recovery::Always,
                Some("never") => Recovery::Never,
                Some(other) => panic!("RECOVERY is always or never, not {other}"),
            },
            soak: Duration::from_secs(number("SOAK_SECONDS").unwrap_or(3600)),
            every: number("EVERY").unwrap_or(25),
        };
        let again = settings.clone();
        let hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            hook(panic);
            eprintln!("{}", again.again(ROUND.load(Ordering::Relaxed)));
        }));
        let seed = settings.seed;
        std::thread::spawn(move || listen(seed));
        settings
    }

    /// How to run `round` again.
    pub(crate) fn again(&self, round: u64) -> String {
        let mut mode = match self.mode {
            Mode::Both => String::new(),
            mode => format!(" MODE={}", mode.name()),
        };
        if self.broker_faults != 1 {
            mode += &format!(" BROKER_FAULTS={}", self.broker_faults);
        }
        mode += match self.recovery {
            Recovery::Alternating => "",
            Recovery::Always => " RECOVERY=always",
            Recovery::Never => " RECOVERY=never",
        };
        format!(
            "torture: seed {seed}, round {round}; the same load and faults again:\n    \
             make torture SEED={seed} FROM={round} ROUNDS=1{mode}\n\
             or with all rounds before it:\n    \
             make torture SEED={seed} FROM={from} ROUNDS={rounds}{mode}",
            seed = self.seed,
            from = self.from,
            rounds = round + 1 - self.from.min(round)
        )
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
            eprintln!(
                "torture: stopping in round {}; seed {seed}",
                ROUND.load(Ordering::Relaxed)
            );
            if STOP.swap(true, Ordering::Relaxed) {
                std::process::exit(130);
            }
        }
    });
}
