use proptest::prelude::*;

use super::*;

fn limits(records: usize, bytes: usize) -> Limits {
    Limits {
        in_flight_records: records,
        in_flight_bytes: bytes,
    }
}

fn lsn(raw: u64) -> Lsn {
    Lsn::new(raw).unwrap()
}

fn origin(raw: u64) -> Origin {
    Origin {
        lsn: lsn(raw),
        table: TableIndex(7),
        committed_us: None,
    }
}

fn end(raw: u64) -> ResumePoint {
    ResumePoint::idle(lsn(raw))
}

fn enter(tracker: &mut Tracker, raw: u64) -> usize {
    let opaque = tracker.assign_opaque(origin(raw));
    tracker.count_enqueued(10);
    opaque
}

#[test]
fn a_position_waits_for_its_batch_and_those_before() {
    let mut tracker = Tracker::new(limits(1000, 100_000));
    let acks = tracker.acks().clone();
    let first = enter(&mut tracker, 10);
    tracker.seal(Some(end(20)));
    let second = enter(&mut tracker, 25);
    tracker.seal(Some(end(30)));
    acks.acknowledge(second);
    assert_eq!(tracker.advance(), None);
    assert_eq!(tracker.enqueued_batches(), 2);
    assert_eq!(tracker.acknowledged_batches(), 0);
    acks.acknowledge(first);
    assert_eq!(tracker.advance(), Some(end(30)));
    assert_eq!(tracker.acknowledged_batches(), 2);
    assert_eq!(tracker.advance(), None);
    assert_eq!(tracker.in_flight(), InFlight::default());
}

#[test]
fn with_every_slot_taken_the_last_batch_stays_open() {
    let mut tracker = Tracker::new(limits(SLOTS * 10, 100_000_000));
    let acks = tracker.acks().clone();
    let last = SLOTS as u64 + 3;
    let mut marks = (1..=last)
        .map(|raw| {
            let opaque = enter(&mut tracker, raw);
            tracker.seal(Some(end(raw)));
            assert_eq!(tracker.advance(), None);
            opaque
        })
        .collect::<Vec<_>>()
        .into_iter();
    let enqueued = tracker.enqueued_batches();
    marks
        .next()
        .into_iter()
        .for_each(|opaque| acks.acknowledge(opaque));
    assert_eq!(tracker.advance(), Some(end(1)));
    marks.for_each(|opaque| acks.acknowledge(opaque));
    assert_eq!(tracker.advance(), Some(end(last)));
    assert_eq!(tracker.acknowledged_batches(), enqueued);
    assert_eq!(tracker.in_flight(), InFlight::default());
}

#[test]
fn an_idle_position_travels_behind_what_is_in_flight() {
    let mut tracker = Tracker::new(limits(1000, 100_000));
    let acks = tracker.acks().clone();
    tracker.seal(Some(end(5)));
    assert_eq!(tracker.advance(), Some(end(5)));
    let opaque = enter(&mut tracker, 10);
    tracker.seal(None);
    tracker.seal(Some(end(40)));
    assert_eq!(tracker.in_flight().oldest, Some(end(40)));
    assert_eq!(tracker.advance(), None);
    acks.acknowledge(opaque);
    assert_eq!(tracker.advance(), Some(end(40)));
}

#[test]
fn an_unsealed_batch_is_never_finished() {
    let mut tracker = Tracker::new(limits(1000, 100_000));
    let acks = tracker.acks().clone();
    let opaque = enter(&mut tracker, 10);
    acks.acknowledge(opaque);
    assert_eq!(tracker.advance(), None);
    tracker.seal(Some(end(11)));
    assert_eq!(tracker.advance(), Some(end(11)));
}

#[test]
fn a_record_that_never_entered_is_not_waited_for() {
    let mut tracker = Tracker::new(limits(1000, 100_000));
    tracker.assign_opaque(origin(10));
    tracker.seal(Some(end(11)));
    assert_eq!(tracker.advance(), Some(end(11)));
}

#[test]
fn limits_hold_and_long_batches_are_cut_so_that_room_comes_back() {
    let mut tracker = Tracker::new(limits(16, 1_000_000));
    let acks = tracker.acks().clone();
    let marks: Vec<usize> = (0..16).map(|i| enter(&mut tracker, 100 + i)).collect();
    assert!(!tracker.has_room());
    acks.acknowledge(marks[0]);
    acks.acknowledge(marks[1]);
    assert!(tracker.has_room(), "the first cut of 2 records is released");
    assert_eq!(tracker.advance(), None, "no position ended there");
}

#[test]
fn a_full_ring_loses_no_position() {
    let mut tracker = Tracker::new(limits(1_000_000, 1_000_000_000));
    let acks = tracker.acks().clone();
    let count = SLOTS as u64 + 100;
    let marks: Vec<usize> = (1..=count)
        .map(|i| {
            let opaque = enter(&mut tracker, i * 10);
            tracker.seal(Some(end(i * 10 + 5)));
            opaque
        })
        .collect();
    assert!(!tracker.has_room());
    for opaque in marks {
        acks.acknowledge(opaque);
    }
    assert_eq!(tracker.advance(), Some(end(count * 10 + 5)));
    assert_eq!(tracker.in_flight().records, 0);
}

#[test]
fn bytes_are_limited_as_records_are() {
    let mut tracker = Tracker::new(limits(1000, 160));
    let acks = tracker.acks().clone();
    let marks: Vec<usize> = (0..15).map(|i| enter(&mut tracker, 100 + i)).collect();
    assert!(tracker.has_room(), "150 of 160 bytes");
    enter(&mut tracker, 120);
    assert!(!tracker.has_room());
    acks.acknowledge(marks[0]);
    assert!(!tracker.has_room(), "half a batch");
    acks.acknowledge(marks[1]);
    assert!(tracker.has_room());
}

#[test]
fn what_is_in_flight_is_told() {
    let mut tracker = Tracker::new(limits(80, 400));
    let acks = tracker.acks().clone();
    let first = enter(&mut tracker, 10);
    let told = |tracker: &Tracker| {
        let InFlight {
            records,
            bytes,
            batches,
            oldest,
        } = tracker.in_flight();
        (records, bytes, batches, oldest, tracker.fill_ratio())
    };
    assert_eq!(told(&tracker), (1, 10, 1, None, 0.025));
    tracker.seal(Some(end(11)));
    enter(&mut tracker, 20);
    assert_eq!(told(&tracker), (2, 20, 2, Some(end(11)), 0.05));
    acks.acknowledge(first);
    assert_eq!(tracker.advance(), Some(end(11)));
    assert_eq!(told(&tracker), (1, 10, 1, None, 0.025));
    for n in 0..79 {
        enter(&mut tracker, 30 + n);
    }
    assert_eq!(tracker.fill_ratio(), 1.0, "more is not shown");
}

#[test]
fn the_last_record_of_a_batch_keeps_its_place_and_is_reported_once() {
    let mut tracker = Tracker::new(limits(1000, 100_000));
    let acks = tracker.acks().clone();
    enter(&mut tracker, 10);
    let marked = enter(&mut tracker, 9) | LAST;
    assert_eq!(acks.locate(marked).unwrap().origin, origin(9));
    acks.acknowledge_batch("orders", 3, 7);
    assert_eq!(acks.take_batches(), [("orders".to_owned(), 3, 7)]);
    assert_eq!(acks.take_batches(), []);
}

/// A distance that does not fit the opaque takes a batch of its own, and no other does.
#[test]
fn a_batch_reaches_as_far_as_the_opaque() {
    let base = 1_u64 << 50;
    let reach = 1_u64 << (DELTA_BITS - 1);
    for (raw, batches) in [
        (base + reach - 1, 1),
        (base + reach, 2),
        (base - reach, 1),
        (base - reach - 1, 2),
    ] {
        let mut tracker = Tracker::new(limits(1000, 100_000));
        enter(&mut tracker, base);
        let opaque = enter(&mut tracker, raw);
        let location = tracker.acks().locate(opaque).unwrap();
        assert_eq!(
            (location.origin, location.batch),
            (origin(raw), batches - 1)
        );
        assert_eq!(tracker.in_flight().batches as u64, batches);
    }
}

#[test]
fn the_opaque_names_the_row() {
    let mut tracker = Tracker::new(limits(1000, 100_000));
    let acks = tracker.acks().clone();
    for raw in [1 << 40, (1 << 40) - 77, 1 << 62, 5] {
        let opaque = enter(&mut tracker, raw);
        assert_eq!(acks.locate(opaque).unwrap().origin, origin(raw));
    }
}

/// One step of a random history.
#[derive(Debug, Clone)]
enum Step {
    Enter,
    Seal(bool),
    Acknowledge(prop::sample::Index),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => Just(Step::Enter),
        2 => any::<bool>().prop_map(Step::Seal),
        4 => any::<prop::sample::Index>().prop_map(Step::Acknowledge),
    ];
    prop::collection::vec(step, 1..400)
}

proptest! {
    /// Against a model that remembers every record: never past one that waits, and to the end.
    #[test]
    fn never_passes_a_waiting_record_and_reaches_the_end(steps in steps(), cap in 1usize..64) {
        let mut tracker = Tracker::new(limits(cap, 1 << 30));
        let acks = tracker.acks().clone();
        let mut waiting: Vec<(u64, usize)> = Vec::new();
        let mut clock = 1;
        let mut last_end = None;
        let mut reached = None;
        for step in steps {
            clock += 1;
            match step {
                Step::Enter => waiting.push((clock, enter(&mut tracker, clock))),
                Step::Seal(false) => tracker.seal(None),
                Step::Seal(true) => {
                    tracker.seal(Some(end(clock)));
                    last_end = Some(end(clock));
                }
                Step::Acknowledge(index) if !waiting.is_empty() => {
                    let (_, opaque) = waiting.remove(index.index(waiting.len()));
                    acks.acknowledge(opaque);
                }
                Step::Acknowledge(_) => {}
            }
            if let Some(at) = tracker.advance() {
                let oldest = waiting.iter().map(|&(raw, _)| raw).min();
                prop_assert!(oldest.is_none_or(|raw| at.lsn().as_u64() < raw));
                prop_assert!(reached.is_none_or(|before: ResumePoint| before.lsn() < at.lsn()));
                reached = Some(at);
            }
        }
        for (_, opaque) in waiting.drain(..) {
            acks.acknowledge(opaque);
        }
        tracker.seal(None);
        reached = tracker.advance().or(reached);
        prop_assert_eq!(reached, last_end);
        prop_assert_eq!(tracker.in_flight().records, 0);
    }
}
