//! `make torture-check`: a walpost that breaks its promises has to be found out.

use std::process::ExitCode;

use crate::act::Act;
use crate::changes::{Changes, Repairs};
use crate::effects::Versions;
use crate::layout::{Layout, Table};
use crate::plan::{Plan, Store};
use crate::recovery::Recovering;
use crate::settings::{Mode, Settings};
use crate::sink::Sink;
use crate::source::{self, Setup, Source};
use crate::stage::Servers;
use crate::support::checker::Breach::{self, Ahead, Altered, Ghost, Lost, Reordered, Repeated};
use crate::support::checker::Promise::{AtLeastOnce, ExactlyOnce};
use crate::support::checker::{Promise, Violation};
use crate::{report, round, support};

use Needs::{Faults, FaultsAndFile, Kills, LostSlot, Nothing, RejectedRequest};
use Tried::{ChangeEvents, ReadModel, Topics};

/// Tells the binary, if it was built for that, which promise to break.
const VARIABLE: &str = "WALPOST_SABOTAGE";

/// Rounds that an honest walpost is given, unless `ROUNDS` says otherwise.
pub(crate) const HONEST: u64 = 10;

/// Rounds within which a breach has to be found.
const ROUNDS: u64 = 20;

const IMPLICIT: &str = "trust-implicit-acks";

/// What a kind of sabotage needs to show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Needs {
    Nothing,
    Faults,
    /// And positions in a file. What keeps records from Kafka keeps a position in a topic from it as
    /// well, and only luck shows that it came too early; a file is there at once.
    FaultsAndFile,
    /// Processes are killed under load.
    Kills,
    /// A broker without state for the producer rejects one request and accepts the next.
    RejectedRequest,
    /// A recovery in every round, and no other fault.
    LostSlot,
}

/// What is tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tried {
    /// The source.
    Topics(Promise),
    /// The sink.
    ReadModel(Versions),
    /// The source with `change.events=true`.
    ChangeEvents(Promise),
}

impl Tried {
    fn is_wanted(self, settings: &Settings) -> bool {
        match self {
            Topics(_) => matches!(settings.mode, Mode::Both | Mode::Source(_)),
            ReadModel(_) => settings.mode == Mode::Sink,
            ChangeEvents(_) => settings.mode == Mode::Changes,
        }
    }
}

/// What the binary is told, what it needs to show, and what has to be found. In exactly-once nothing
/// but a committed transaction moves a position, so there is no "early". What a single test finds is in
/// `tests/it/kit/sabotage.rs`.
const KINDS: &[(Tried, &str, Needs, &[Breach])] = &[
    (Topics(AtLeastOnce), "lose", Nothing, &[Ahead, Lost]),
    (Topics(AtLeastOnce), "reorder", Nothing, &[Reordered]),
    (Topics(AtLeastOnce), "double", Nothing, &[Repeated]),
    (Topics(AtLeastOnce), "early", FaultsAndFile, &[Ahead, Lost]),
    (Topics(ExactlyOnce), "lose", Faults, &[Ahead, Lost]),
    (Topics(ExactlyOnce), "reorder", Faults, &[Reordered]),
    (Topics(ExactlyOnce), "double", Faults, &[Repeated]),
    // A recovery leaves out a row, or publishes those that Kafka has.
    (Topics(ExactlyOnce), "omit", LostSlot, &[Ahead, Lost]),
    (Topics(AtLeastOnce), "ignore-kafka", LostSlot, &[Repeated]),
    // A delivery report without an offset counts as delivered, and no first record is sent alone.
    (
        Topics(AtLeastOnce),
        IMPLICIT,
        RejectedRequest,
        &[Ahead, Lost],
    ),
    (
        Topics(ExactlyOnce),
        IMPLICIT,
        RejectedRequest,
        &[Ahead, Lost],
    ),
    // The offset is stored before the transaction.
    (
        ReadModel(Versions::None),
        "hurry",
        Faults,
        &[Ahead, Reordered],
    ),
    // What the inbox remembers is committed by itself, before the effects.
    (
        ReadModel(Versions::None),
        "split",
        Nothing,
        &[Ahead, Reordered],
    ),
    // A version is not waited for.
    (ReadModel(Versions::Delta), "leap", Nothing, &[Reordered]),
    // A tombstone that does not follow its delete is a ghost.
    (ChangeEvents(AtLeastOnce), "lose", Nothing, &[Lost, Ghost]),
    (
        ChangeEvents(AtLeastOnce),
        "reorder",
        Nothing,
        &[Reordered, Ghost],
    ),
    (ChangeEvents(ExactlyOnce), "double", Faults, &[Repeated]),
    // The first row of a topic after a restart lacks its last record.
    (ChangeEvents(AtLeastOnce), "lose-tombstone", Kills, &[Lost]),
    (ChangeEvents(ExactlyOnce), "lose-create", Kills, &[Lost]),
    // An incremental snapshot drops a row in favour of an update with a TOAST placeholder.
    (
        ChangeEvents(AtLeastOnce),
        "drop-chunk-row",
        Nothing,
        &[Altered],
    ),
    // It takes every streamed transaction for visible.
    (
        ChangeEvents(AtLeastOnce),
        "trust-stream",
        Nothing,
        &[Reordered],
    ),
    // A repair deletes a key that has a row.
    (
        ChangeEvents(AtLeastOnce),
        "delete-live-row",
        LostSlot,
        &[Lost],
    ),
];

/// First an honest walpost, in which nothing may be found, then each kind of sabotage.
pub(crate) fn every_breach_is_found(settings: &Settings) -> ExitCode {
    let binary = std::fs::read(support::command::binary()).unwrap();
    let needle = VARIABLE.as_bytes();
    if !binary.windows(needle.len()).any(|part| part == needle) {
        eprintln!("torture-check: this walpost was built without --features sabotage");
        return ExitCode::FAILURE;
    }
    let servers = Servers::start(settings);
    let mut code = ExitCode::SUCCESS;
    let mut failed = |text: String| {
        eprintln!("{text}");
        code = ExitCode::FAILURE;
    };
    for tried in [
        Topics(AtLeastOnce),
        Topics(ExactlyOnce),
        ReadModel(Versions::None),
        ReadModel(Versions::Delta),
        ChangeEvents(AtLeastOnce),
        ChangeEvents(ExactlyOnce),
    ] {
        if !tried.is_wanted(settings) {
            continue;
        }
        match look(settings, &servers, tried, "none", Faults, settings.rounds) {
            None => println!("torture-check: {tried:?}: an honest walpost passes"),
            Some((_, _, report)) => failed(report),
        }
    }
    let kinds = KINDS.iter().filter(|kind| kind.0.is_wanted(settings));
    for &(tried, kind, needs, expected) in kinds {
        match look(settings, &servers, tried, kind, needs, ROUNDS) {
            None => failed(format!(
                "torture-check: {tried:?}: {kind:?} was not found in {ROUNDS} rounds; seed {}",
                settings.seed
            )),
            Some((round, found, report)) => {
                let has = |breach: &Breach| found.iter().any(|found| found.breach == *breach);
                if expected.iter().any(has) && !has(&Breach::Misreported) {
                    println!(
                        "torture-check: {tried:?}: {kind:?} was found in round {round}: {}",
                        found[0]
                    );
                } else {
                    failed(report);
                }
            }
        }
    }
    code
}

/// The first round in which something was found, and what.
fn look(
    settings: &Settings,
    servers: &Servers,
    tried: Tried,
    kind: &str,
    needs: Needs,
    rounds: u64,
) -> Option<(u64, Vec<Violation>, String)> {
    let environment = [(VARIABLE, kind)];
    let seed = settings.seed;
    let mut opened: Box<dyn Act + '_> = match tried {
        Topics(promise) => {
            let store = match needs {
                FaultsAndFile => Store::File,
                _ => source::store(seed, 0, promise),
            };
            // `verify` is compared where a round is played to its end: without other faults.
            let loss_percent = match needs {
                Nothing => Some(0),
                LostSlot => Some(100),
                _ => None,
            };
            let setup = Setup {
                promise,
                store,
                recovering: loss_percent.map(|loss_percent| Recovering { seed, loss_percent }),
                // Without versions or old records, the rules would excuse some of the sabotage.
                layout: Layout {
                    table: Table::Versioned,
                    ..Layout::draw(seed, 0, false)
                },
                marks: false,
            };
            Box::new(Source::open(servers, seed, 0, setup, &environment))
        }
        ChangeEvents(promise) if needs == LostSlot => Box::new(Repairs::open(
            servers,
            (seed, 0),
            promise,
            true,
            &environment,
        )),
        ChangeEvents(promise) => Box::new(Changes::open(servers, (seed, 0), promise, &environment)),
        ReadModel(versions) => Box::new(Sink::with(servers, (seed, 0), versions, 3, &environment)),
    };
    let act = opened.as_mut();
    for number in 0..rounds {
        // A recreated topic could excuse what the sabotage does.
        let broker_faults = if kind == "none" {
            settings.broker_faults
        } else {
            0
        };
        let plan = Plan::draw(seed, number, act.side(), broker_faults);
        let mut plan = match (needs, tried) {
            (Nothing | LostSlot, _) => plan.calm(),
            (RejectedRequest, _) => plan.first_request_rejected(),
            (Kills, _) | (_, ReadModel(_)) => plan.killed(),
            (_, Topics(_) | ChangeEvents(_)) => plan.starved(),
        };
        act.adapt(&mut plan);
        round::run(act, servers, &plan);
        let mut found = act.findings().take();
        if !found.is_empty() {
            match act.verify() {
                Some(Ok(missing)) => println!(
                    "torture-check: {tried:?}: {kind:?}: verify and the checker miss the same {missing} events"
                ),
                Some(Err(violation)) => found.insert(0, violation),
                None => {}
            }
            let report = report(settings, act, &plan, &found);
            return Some((number, found, report));
        }
    }
    opened.close();
    None
}
