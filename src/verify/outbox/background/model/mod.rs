//! Checks the decisions of background verification against seeded random histories.

mod verifier;
mod world;

use std::collections::BTreeMap;

use verifier::Verifier;
use world::World;

use crate::common::xid::FullXid;

const HISTORIES: u64 = 20_000;

/// What a simulated history demonstrates, or which rule it breaks.
type Outcome = Result<&'static str, &'static str>;

/// Which incidents a simulated history has. A calm one has rewrites, updates and restarts, but
/// nothing that could keep a row from being verified.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Calm,
    LosesEvents,
    Wild,
}

fn step(world: &mut World, verifier: &mut Verifier, kind: Kind) {
    world.tick();
    let is_wild = kind == Kind::Wild;
    let may_renew = !world.is_restored && !world.setup.backdates;
    match world.rng.u8(..20) {
        0..=4 => world.write(),
        5..=8 => {
            let is_sent = kind == Kind::Calm || world.rng.u8(..5) > 0;
            world.commit(is_sent);
        }
        9 | 10 => world.catch_up(),
        11 if may_renew => world.update(kind != Kind::Calm),
        12 if may_renew => world.rewrite(),
        13 => world.restart_postgres(is_wild),
        14 => {
            let changes_routing = is_wild && world.rng.u8(..3) == 0;
            verifier.restart(world, changes_routing);
        }
        15 if kind != Kind::Calm => world.delete(),
        16 if is_wild && !world.setup.is_compacted => world.expire(),
        17 if kind != Kind::Calm => world.compact(),
        18 if is_wild => world.lose_log(),
        _ => {}
    }
    if world.backlog.is_empty() && world.rng.bool() {
        verifier.sample(world);
    }
}

/// Starts verifying a table that may have rows of an earlier relay. Also returns the index of the first
/// covered event.
fn begin(world: &mut World, kind: Kind) -> (Verifier, usize) {
    for _ in 0..world.rng.usize(..4) {
        world.write();
        world.commit(true);
        world.tick();
    }
    let has_snapshot = kind == Kind::Calm || world.rng.bool();
    let verifier = Verifier::begin(world, has_snapshot);
    if has_snapshot {
        world
            .events
            .iter_mut()
            .for_each(|event| event.commit_ms = world.now_ms);
        world.catch_up();
        return (verifier, 0);
    }
    world.backlog.clear();
    (verifier, world.events.len())
}

fn check_run(world: &mut World, verifier: &mut Verifier) -> Result<(), &'static str> {
    world.tick();
    verifier.run(world);
    let mut missing = verifier.missing.iter().map(|event| world.events[*event]);
    if missing.any(|event| !event.is_lost && !event.looks_lost) {
        return Err("a false alarm");
    }
    let position = &verifier.position;
    if position.missing.is_some() || !position.unverified.is_empty() {
        return Ok(());
    }
    for row in &world.disk.rows {
        let event = world.events[row.event];
        let is_claimed = (position.from_ms..position.through_ms).contains(&event.commit_ms);
        let is_superseded = world.setup.is_compacted
            && world.log.iter().any(|record| {
                let other = world.events[record.event];
                other.key == event.key && other.commit_ms >= event.commit_ms
            });
        // An update moves a row to a later run.
        if event.is_lost
            && !event.was_deleted
            && is_claimed
            && row.xid < position.below
            && !is_superseded
        {
            return Err("a false proof");
        }
    }
    Ok(())
}

fn check_history(world: &mut World, kind: Kind) -> Outcome {
    let (mut verifier, first_event) = begin(world, kind);
    for _ in 0..world.rng.usize(2..8) {
        for _ in 0..world.rng.usize(..8) {
            step(world, &mut verifier, kind);
        }
        if world.rng.bool() {
            world.catch_up();
        }
        check_run(world, &mut verifier)?;
    }
    world.commit_all();
    world.catch_up();
    // The events whose rows a restore has removed wait until the server passes their transactions again.
    world.disk.next_xid = FullXid::new(world.disk.next_xid.as_u64() + 100);
    check_run(world, &mut verifier)?;

    let position = &verifier.position;
    let events = world.events.iter().enumerate().skip(first_event);
    let streamed = Vec::from_iter(
        events
            .filter(|(_, event)| event.was_streamed)
            .map(|(index, _)| index),
    );
    let is_clean = position.missing.is_none() && position.unverified.is_empty();
    if position.events > streamed.len() as u64 && !world.was_ever_restored {
        return Err("an event is counted twice");
    }
    if is_clean
        && streamed
            .iter()
            .any(|event| !verifier.judged.contains(event))
    {
        return Err("a deleted row goes unnoticed");
    }
    Ok(match kind {
        Kind::Calm if is_clean && position.events == streamed.len() as u64 => {
            "a calm history is proven"
        }
        Kind::Calm => "a calm history is not proven",
        _ if position.missing.is_some() => "a loss is found",
        Kind::LosesEvents
            if world
                .disk
                .rows
                .iter()
                .any(|row| world.events[row.event].is_lost) =>
        {
            "a loss is only not verified"
        }
        _ => "nothing is missing",
    })
}

fn run(seed: u64) -> (Outcome, World) {
    let mut world = World::new(seed);
    let kind = [Kind::Calm, Kind::LosesEvents, Kind::Wild, Kind::Wild][seed as usize % 4];
    (check_history(&mut world, kind), world)
}

#[test]
fn no_history_has_a_false_alarm_or_a_false_proof() {
    // By outcome: the number of histories, and the seed of the shortest.
    let mut outcomes: BTreeMap<Outcome, (u64, (usize, u64))> = BTreeMap::new();
    for seed in 0..HISTORIES {
        let (outcome, world) = run(seed);
        let (count, shortest) = outcomes.entry(outcome).or_insert((0, (usize::MAX, 0)));
        *count += 1;
        *shortest = (world.events.len(), seed).min(*shortest);
    }
    println!("{outcomes:#?}");
    assert!(outcomes.keys().all(Result::is_ok), "{outcomes:?}");
    let count = |outcome| outcomes.get(&Ok(outcome)).map_or(0, |(count, _)| *count);
    assert!(
        count("a calm history is proven") > 50 * count("a calm history is not proven"),
        "{outcomes:?}"
    );
    assert!(
        count("a loss is found") > 5 * count("a loss is only not verified"),
        "{outcomes:?}"
    );
}
