//! Runs of background verification between the steps of a history.

use super::Outcome;
use super::world::World;
use crate::comparison::decision::{Moment, Window};
use crate::comparison::state::State;
use crate::offset::Horizon;

/// What the runs remember, and what they have done to each event.
#[derive(Default)]
struct Runs {
    position: (u64, i64),
    earlier: [Moment; 2],
    first: Option<Moment>,
    /// As in the stored position.
    settled_rows: usize,
    has_unsettled_changes: bool,
    updated_below: u64,
    /// Sets of the events' indexes.
    compared: u128,
    missing: u128,
    /// An event's transaction ids under which it was counted.
    counted: Vec<(usize, u64)>,
}

/// The connector loses the events of some transactions, and often lags.
pub(super) fn check(world: &mut World) -> Outcome {
    world.setup.has_dump = false;
    world.setup.has_horizon = true;
    let mut runs = Runs::default();
    runs.run(world)?;
    for _ in 0..world.rng.usize(2..8) {
        if world.rng.u8(..4) == 0 {
            world.catch_up();
            world.write();
            world.commit_any();
            world.streamed = world.events.len();
        }
        for _ in 0..world.rng.usize(..4) {
            world.step(true);
        }
        if world.rng.bool() {
            world.catch_up();
        }
        runs.run(world)?;
    }
    world.commit_all();
    world.catch_up();
    runs.run(world)?;
    let mut rows = world
        .events
        .iter()
        .enumerate()
        .filter(|(_, one)| one.has_row);
    if rows.any(|(index, one)| !runs.counted.contains(&(index, one.order.xid))) {
        return Err("the runs leave a row out");
    }
    world.was_updated = runs.updated_below > 0;
    let all = world.verify();
    let mut missing = all
        .iter()
        .filter(|(_, decision)| decision.state == State::Missing);
    Ok(
        if missing.any(|(index, _)| runs.missing & (1 << index) == 0) {
            "a run calls a row unknown that verify finds missing"
        } else if runs.missing > 0 {
            "a run finds a loss"
        } else {
            "the runs find nothing"
        },
    )
}

impl Runs {
    fn note_updates(&mut self, world: &mut World, window: &mut Window, now: Moment) {
        if std::mem::take(&mut world.was_updated) {
            self.updated_below = now.xmax;
        }
        let rows = || world.events.iter().filter(|one| one.has_row);
        let below = |xid| rows().filter(|one| one.order.xid < xid).count();
        window.has_only_new_rows = self.first.is_some()
            && below(window.below) >= self.settled_rows
            && !self.has_unsettled_changes;
        self.settled_rows = below(window.settled);
        self.has_unsettled_changes =
            !window.has_only_new_rows && rows().count() > self.settled_rows;
    }

    fn run(&mut self, world: &mut World) -> Result<(), &'static str> {
        world.tick();
        let now = world.moment();
        let horizon = Horizon {
            samples: world.samples(world.offset),
            checkpoints: world.rules(world.offset).1.checkpoints,
            ..Horizon::default()
        };
        let delivered_below = horizon.samples.last().map_or(0, |sample| sample.xmin);
        let delivered_below = (world.offset < world.events.len()).then_some(delivered_below);
        let mut window = Window::after(self.position, now, delivered_below, self.earlier, &horizon);
        self.note_updates(world, &mut window, now);
        let selected = world.select(&window.conditions());
        let rows = world.events.iter().filter(|one| one.has_row);
        if rows.filter(|one| window.selects(one.order.xid)).count() != selected.len() {
            return Err("the conditions of a window select other rows");
        }
        for (row, _) in selected {
            let counted = (row.id as usize, row.order.xid);
            self.compared |= 1 << row.id;
            if window.is_new(row.order.xid) && self.counted.contains(&counted) {
                return Err("a row is counted twice");
            }
            self.counted
                .extend(window.is_new(row.order.xid).then_some(counted));
        }
        let first = *self.first.get_or_insert(now);
        for (index, decision) in world.verify_window(&window, first, self.updated_below) {
            let event = &world.events[index];
            let is_lost = !(event.was_delivered || event.is_excluded) && index < world.streamed;
            if decision.state == State::Missing && !is_lost {
                return Err("a run raises a false alarm");
            }
            self.missing |= u128::from(decision.state == State::Missing) << index;
        }
        for (index, event) in world.events.iter().enumerate() {
            // An update moves a row to a later run.
            let is_original = event.order.xid < event.next_xid;
            let is_claimed = event.has_row && event.commit_ms < window.through_ms && is_original;
            if is_claimed && self.compared & (1 << index) == 0 {
                return Err("the verified time passes a row that was not compared");
            }
        }
        self.position = (window.settled, window.through_ms);
        if window.unsettled_from.is_some() {
            self.earlier = [self.earlier[1], now];
        }
        Ok(())
    }
}
