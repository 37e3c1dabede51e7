//! Checks the decision against random histories whose truth is known. Each keeps the assumptions that rows
//! are deleted oldest first, and that a time column holds the start of the row's transaction. For the
//! assumption about versions, see [`versions_mislead`].

mod observe;
mod setup;
mod world;

use std::collections::BTreeMap;

use crate::verify::outbox::state::{AbsenceReason, RowState};
use observe::Verdicts;
use setup::{Cleanup, Version};
use world::{Event, HOUR, RETENTION, World};

const HISTORIES: u64 = 100_000;

/// What a simulated history demonstrates, or which rule it breaks.
type Outcome = Result<&'static str, &'static str>;

fn run(seed: u64) -> (Outcome, World) {
    let mut world = World::new(seed);
    for _ in 0..world.rng.usize(2..16) {
        world.step(true);
    }
    let outcome = match seed % 4 {
        0 => check_verification(&mut world),
        _ => check_recovery(&mut world),
    };
    (outcome, world)
}

/// Checks `walpost verify` against a simulated history. Half of the histories lose the events of one
/// transaction.
fn check_verification(world: &mut World) -> Outcome {
    world.setup.has_dump = false;
    world.commit_all();
    world.catch_up();
    let first_lost = world.events.len();
    let lost_ms = world.now;
    if world.rng.bool() {
        world.write();
        world.commit_all();
        world.streamed = world.events.len();
    }
    let lost = first_lost..world.events.len();
    let is_quiet = world.rng.bool();
    for _ in 0..if is_quiet { 0 } else { 6 } {
        world.step(true);
    }
    world.commit_all();
    world.catch_up();
    let decisions = world.verify();
    let is_missing = |index| {
        decisions
            .iter()
            .any(|(at, one)| *at == index && one.state == RowState::Missing)
    };
    for (index, decision) in &decisions {
        let event = &world.events[*index];
        if decision.state == RowState::Missing && (event.was_delivered || event.is_excluded) {
            return Err("verify raises a false alarm");
        }
        if decision.is_to_be_published()
            && world.setup.is_compacted
            && has_later_record(world, *index)
        {
            return Err("a repair overwrites newer state");
        }
        if (decision.state == RowState::Unknown) != decision.reason.is_some() {
            return Err("an unknown row has no reason");
        }
    }
    if ends_with_older_event(world, &decisions) {
        return Err("a repair leaves a key with an older event");
    }
    let setup = world.setup;
    let is_young = |index: usize| {
        !setup.has_column_timestamps || world.events[index].column_timestamp_ms >= lost_ms
    };
    let is_provable = is_quiet
        && setup.has_horizon
        && !(setup.is_shared || world.topic_id > 1 || setup.cleanup == Cleanup::AtOnce)
        && (setup.zone == Some(0) || !world.was_updated);
    match lost.clone().rfind(|index| is_young(*index)) {
        Some(index) if is_missing(index) => Ok("verify finds a loss"),
        Some(_) if is_provable => Err("verify misses a loss"),
        _ => Ok("verify finds nothing"),
    }
}

fn check_recovery(world: &mut World) -> Outcome {
    if world.setup.is_second_table {
        world.clean_up(true);
    }
    if world.rng.bool() {
        world.catch_up();
    }
    let stopped_ms = world.now;
    let shared = if world.setup.has_fork {
        world.fork()
    } else {
        world.offset
    };
    // Daylight saving time ends.
    if let Some(zone) = world.setup.zone.as_mut().filter(|zone| **zone != 0) {
        *zone -= world.rng.i64(0..2) * HOUR;
    }
    for _ in 0..world.rng.usize(1..8) {
        world.step(false);
    }
    if world.setup.has_dump {
        world.restore_dump();
    }
    world.commit_all();
    if world.setup.is_compacted && world.rng.bool() {
        world.compact();
    }
    let setup = world.setup;
    // A failover resets the statistics.
    if setup.cleanup == Cleanup::AtOnce && !setup.has_horizon && world.rng.bool() {
        world.has_deletes = false;
    }
    let is_ordinary = setup.has_horizon
        && !(setup.has_dump || setup.is_shared || setup.has_delete_records || world.topic_id > 1)
        && !(world.was_updated || world.rewritten_by.is_some())
        && (setup.cleanup == Cleanup::None || !world.has_deletes)
        && world.now - stopped_ms < RETENTION;
    let decisions = world.recover(shared);
    let mut all = decisions.iter().flatten();
    let is_unordered =
        all.any(|(_, decision)| decision.reason == Some(AbsenceReason::UnknownOrder));
    let has_order = setup.has_commit_times
        || (setup.version == Version::OfAggregate && setup.has_sequence && setup.writers == 1);
    let is_lost = |one: &Event| !(one.has_row || one.was_delivered || one.is_excluded);
    match decisions.filter(|all| all.iter().all(|(_, decision)| !decision.needs_force)) {
        Some(decisions) => check_published(world, &decisions)?,
        None if world.events.iter().any(is_lost) => return Ok("a gap with deleted rows stops"),
        None if is_unordered && is_ordinary && has_order && !setup.has_fork => {
            return Err("a known order needs an operator");
        }
        None if is_unordered && setup.is_compacted => return Ok("an unknown last event stops"),
        None if !is_ordinary => return Ok("another gap stops"),
        None if setup.is_compacted => return Ok("an ordinary gap of a compacted topic stops"),
        None if setup.has_fork && setup.is_exactly_once => return Ok("a fork stops"),
        None => return Err("an ordinary gap needs an operator"),
    }
    Ok(match (is_ordinary, setup.is_compacted) {
        (false, _) => "another gap is recovered",
        (true, true) => "an ordinary gap of a compacted topic is recovered",
        (true, false) => "an ordinary gap is recovered",
    })
}

fn check_published(world: &World, decisions: &Verdicts) -> Result<(), &'static str> {
    let setup = world.setup;
    for (index, event) in world.events.iter().enumerate() {
        let decision = decisions.iter().find(|(at, _)| *at == index);
        let Some((_, decision)) = decision.filter(|(_, decision)| decision.is_to_be_published())
        else {
            let is_superseded = || setup.is_compacted && has_later_record(world, index);
            if !(event.was_delivered || event.is_excluded || is_superseded()) {
                return Err(if event.has_row {
                    "an event is lost"
                } else if setup.has_horizon {
                    "a deleted event is lost"
                } else {
                    "a deleted event is lost without samples of transaction ids"
                });
            }
            continue;
        };
        let is_overtaken = has_later_record(world, index);
        if is_overtaken && versions_mislead(world, event.key) {
            continue;
        } else if is_overtaken && setup.is_compacted {
            return Err("newer state is overwritten");
        } else if is_overtaken && !decision.is_overtaken {
            return Err("a key is reordered unannounced");
        } else if event.is_excluded {
            return Err("a row is published that snapshot.mode has skipped");
        } else if event.was_delivered && setup.is_exactly_once {
            return Err("exactly-once delivery publishes a duplicate");
        }
    }
    if ends_with_older_event(world, decisions) {
        Err("a recovery leaves a key with an older event")
    } else {
        Ok(())
    }
}

/// Whether compaction would keep another than the newest of a key's published events.
fn ends_with_older_event(world: &World, decisions: &Verdicts) -> bool {
    let is_wrong = |key: u64| {
        let published = decisions.iter().filter(|(_, one)| one.is_to_be_published());
        let indexes = published.map(|(index, _)| *index);
        let mut of_key = indexes.filter(|index| world.events[*index].key == key);
        of_key.clone().max() != of_key.next_back() && !versions_mislead(world, key)
    };
    world.setup.is_compacted && (0..3).any(is_wrong)
}

/// Whether the key's version went down in a transaction that overlapped with that of the higher version.
/// Without commit timestamps, the rows are then those of a key whose version went up. Without a time
/// column, a subtransaction looks like such a transaction.
fn versions_mislead(world: &World, key: u64) -> bool {
    let mut events = world.events.iter().filter(|event| event.key == key);
    while let Some(first) = events.next() {
        let overlaps = |later: &&Event| {
            if later.top_xid == first.top_xid {
                world.setup.zone.is_none() && later.order.xid < first.order.xid
            } else {
                later.inserted_ms < first.commit_ms
            }
        };
        let mut overlapping = events.clone().filter(overlaps);
        if overlapping.any(|later| later.order.version < first.order.version) {
            return true;
        }
    }
    false
}

fn has_later_record(world: &World, index: usize) -> bool {
    let event = &world.events[index];
    world.log.iter().any(|record| {
        let is_later = record
            .event
            .map_or(record.timestamp_ms > event.commit_ms, |other| other > index);
        record.key == event.key && is_later
    })
}

#[test]
fn no_history_breaks_the_order_of_harm_or_raises_a_false_alarm() {
    // By outcome: the number of histories, and the seed of the shortest.
    let mut outcomes: BTreeMap<Outcome, (u64, (usize, u64))> = BTreeMap::new();
    for seed in 0..HISTORIES {
        let (outcome, world) = run(seed);
        let (count, shortest) = outcomes.entry(outcome).or_insert((0, (usize::MAX, 0)));
        *count += 1;
        *shortest = (world.events.len(), seed).min(*shortest);
    }
    let faults = outcomes.iter().filter(|(outcome, _)| outcome.is_err());
    let describe = |(fault, (_, (_, seed))): (&Outcome, &(u64, (usize, u64)))| {
        format!("{fault:?} with seed {seed}: {:?}\n", run(*seed).1)
    };
    let faults: String = faults.map(describe).collect();
    assert!(faults.is_empty(), "{faults}{outcomes:?}");
    let count = |outcome| outcomes.get(&Ok(outcome)).map_or(0, |(count, _)| *count);
    let compacted = count("an ordinary gap of a compacted topic is recovered");
    assert!(
        count("an ordinary gap is recovered") > 10_000,
        "{outcomes:?}"
    );
    assert!(count("verify finds a loss") > 5_000, "{outcomes:?}");
    println!("{outcomes:?}");
    assert!(
        compacted > 4 * count("an ordinary gap of a compacted topic stops"),
        "{outcomes:?}"
    );
    assert!(
        count("another gap is recovered") > 2 * count("another gap stops"),
        "{outcomes:?}"
    );
}
