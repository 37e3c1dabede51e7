//! A seeded model of a table, its stream and a snapshot. The topic, folded by key, must equal the table.

use std::collections::BTreeMap;

use super::{Chunk, Extent, Key, Range, RowChange, Scan, Window};
use crate::common::lsn::Lsn;
use crate::common::xid::{FullXid, Xid};
use crate::postgres::row::{Cell, OwnedTuple};
use crate::source::Visibility;

const KEYS: u32 = 24;

/// A counter, and a TOAST value that is `None` for a placeholder.
type Row = (u32, Option<u32>);
type Table = BTreeMap<u32, Row>;

/// A transaction with one change. Its LSN is its index in the log, plus one.
#[derive(Clone, Copy)]
struct Commit {
    xid: Xid,
    old: Option<u32>,
    new: Option<(u32, Row)>,
    is_visible: bool,
}

impl Commit {
    /// As a consumer does, which keeps the previous value for a placeholder.
    fn apply(&self, table: &mut Table) {
        let previous = self.old.and_then(|key| table.remove(&key));
        match self.new {
            Some((key, (n, toast))) => {
                table.insert(key, (n, toast.or(previous.and_then(|row| row.1))));
            }
            None if self.old.is_none() => table.clear(),
            None => {}
        }
    }

    fn change(&self) -> RowChange {
        RowChange {
            xid: self.xid,
            old: self.old.map(key),
            new: self.new.map(|(id, row)| (key(id), tuple(id, row))),
        }
    }
}

fn key(id: u32) -> Key {
    vec![id.to_string()]
}

fn id(key: &Key) -> u32 {
    key[0].parse().unwrap()
}

fn tuple(id: u32, (n, toast): Row) -> OwnedTuple {
    let texts = [Some(id), Some(n), toast].map(|it| it.map(|it| it.to_string()));
    let cells = texts.iter().map(|text| match text {
        Some(text) => Cell::Text(text.as_bytes()),
        None => Cell::Unchanged,
    });
    OwnedTuple::from_cells(cells)
}

fn row(tuple: &OwnedTuple) -> (u32, Row) {
    let [id, n, toast] = [0, 1, 2].map(|index| match tuple.as_tuple().cell(index) {
        Cell::Text(text) => std::str::from_utf8(text).unwrap().parse().ok(),
        _ => None,
    });
    (id.unwrap(), (n.unwrap(), toast))
}

/// What the model leaves out of the rule, to show that it needs each part.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Omit {
    Nothing,
    EarlierTransactions,
    WaitForLsn,
    Changes,
    MovedRows,
    Acknowledgements,
}

struct World {
    rng: fastrand::Rng,
    omit: Omit,
    is_standby: bool,
    names_keys: bool,
    initial: Table,
    log: Vec<Commit>,
    next_xid: Xid,
    /// Transactions that have an id, and have not committed.
    open: Vec<Xid>,
    streamed: usize,
    topic: Table,
    scan: Scan,
    /// The window, the range, and how much of the log its chunk must see.
    window: Option<(Window, Range, usize)>,
    /// A chunk that is on its way to the window.
    chunk: Option<Chunk>,
    /// The scan and the topic before each chunk that Kafka has not acknowledged, oldest first.
    in_flight: Vec<(Scan, Table)>,
}

impl World {
    fn new(seed: u64, omit: Omit) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let ids = (0..KEYS).filter(|_| rng.u8(..3) > 0);
        Self {
            initial: ids.map(|id| (id, (0, Some(id)))).collect(),
            is_standby: rng.u8(..3) == 0,
            names_keys: false,
            rng,
            omit,
            log: Vec::new(),
            next_xid: Xid::new(u32::MAX - 40),
            open: Vec::new(),
            streamed: 0,
            topic: Table::new(),
            scan: Scan::default(),
            window: None,
            chunk: None,
            in_flight: Vec::new(),
        }
    }

    /// The topic has every key, also those without a row, and the snapshot names all of them.
    fn with_missed_deletes(mut self) -> Self {
        self.topic = (0..KEYS).map(|id| (id, (0, Some(id)))).collect();
        self.names_keys = true;
        self.scan = Scan::of_keys((0..KEYS).map(key).collect());
        self
    }

    fn table(&self, has: impl Fn(usize, &Commit) -> bool) -> Table {
        let mut table = self.initial.clone();
        let commits = self.log.iter().enumerate().filter(|(at, it)| has(*at, it));
        commits.for_each(|(_, commit)| commit.apply(&mut table));
        table
    }

    /// Key 0 is updated half of the time, and never moves.
    fn write(&mut self) {
        self.open.push(self.next_xid);
        self.next_xid = self.next_xid.next();
        if self.open.len() < 3 {
            return;
        }
        let table = self.table(|_, _| true);
        let n = self.log.len() as u32 + 100;
        let from = self.rng.u32(..KEYS) * self.rng.u32(..2);
        let to = self.rng.u32(1..KEYS + 6);
        let toast = (self.rng.u8(..8) == 0).then_some(n);
        let (old, new) = match self.rng.u16(..400) {
            0 => (None, None),
            _ if !table.contains_key(&from) => (None, Some((from, (n, Some(n))))),
            1..40 if from > 0 => (Some(from), None),
            40..200 if from > 0 && !table.contains_key(&to) => (Some(from), Some((to, (n, toast)))),
            _ => (Some(from), Some((from, (n, toast)))),
        };
        // A transaction holds its locks until it is visible.
        let keys = [old, new.map(|it| it.0)];
        let is_truncate = |keys: [Option<u32>; 2]| keys == [None, None];
        let is_locked = self.log.iter().filter(|it| !it.is_visible).any(|it| {
            let held = [it.old, it.new.map(|it| it.0)];
            is_truncate(keys)
                || is_truncate(held)
                || held.iter().any(|it| it.is_some() && keys.contains(it))
        });
        let xid = self.open.swap_remove(self.rng.usize(..self.open.len()));
        if !is_locked {
            let is_visible = self.is_standby || self.rng.u8(..3) > 0;
            self.log.push(Commit {
                xid,
                old,
                new,
                is_visible,
            });
        }
    }

    fn stream(&mut self) {
        let Some(commit) = self.log.get(self.streamed) else {
            return;
        };
        self.streamed += 1;
        // The change counts as stored, and so do the chunks before it.
        self.in_flight.clear();
        commit.apply(&mut self.topic);
        let change = commit.change();
        if self.scan.is_affected_by(&change) && self.omit != Omit::MovedRows {
            assert!(self.scan.on_change(&change));
        }
        if let Some((window, ..)) = self.window.as_mut().filter(|_| self.omit != Omit::Changes) {
            window.on_change(change);
        }
    }

    fn visibility(&self) -> Visibility {
        let hidden = self.log.iter().filter(|it| !it.is_visible).map(|it| it.xid);
        let running = Vec::from_iter(hidden.chain(self.open.iter().copied()));
        let age = |xid: &Xid| xid.age_at(self.next_xid);
        // The id after the newest finished one.
        let mut xmax = self.next_xid;
        while running.contains(&xmax.previous()) {
            xmax = xmax.previous();
        }
        Visibility {
            xmin: running.iter().copied().max_by_key(age).unwrap_or(xmax),
            xmax: FullXid::new(xmax.as_u32().into()),
            running: (!self.is_standby).then_some(running),
            may_await_walpost: false,
        }
    }

    fn read(&self, range: &Range, must_see: usize, limit: usize) -> Option<Chunk> {
        let visibility = self.visibility();
        let is_hidden = |it: &Commit| visibility.hides(it.xid);
        if self.omit != Omit::EarlierTransactions && self.log[..must_see].iter().any(is_hidden) {
            return None;
        }
        let mut table = self.table(|_, commit| commit.is_visible);
        let mut last = table.keys().copied().max().unwrap_or(0);
        match range {
            Range::Start => {}
            Range::Between(after, end) => {
                last = id(end);
                table.retain(|it, _| (id(after) + 1..=last).contains(it));
            }
            Range::Keys(keys) => table.retain(|id, _| keys.contains(&key(*id))),
        }
        let (extent, limit) = match (range, table.keys().nth(limit - 1)) {
            (Range::Keys(keys), _) => (Extent::Keys(keys.clone()), usize::MAX),
            (_, Some(after)) => (Extent::Until(key(*after), key(last)), limit),
            (_, None) => (Extent::End, limit),
        };
        let rows = table.into_iter().take(limit);
        Some(Chunk {
            rows: rows.map(|(id, row)| tuple(id, row)).collect(),
            extent,
            visibility,
            lsn: Lsn::new(self.log.len() as u64 + 1)?,
        })
    }

    /// Takes the snapshot's next step. An error describes a row that is not the stream's newest.
    fn snapshot(&mut self) -> Result<(), String> {
        let Some((mut window, range, must_see)) = self.window.take() else {
            // The reader adds the latest keys, which need not have been moved to.
            let latest_keys = [(); 2].map(|()| key(self.rng.u32(..KEYS)));
            let limit = self.rng.usize(1..7);
            let follows_moves = !self.names_keys;
            let with_latest_keys = |range| match range {
                Range::Keys(keys) if !follows_moves => {
                    Range::Keys(keys.into_iter().take(limit).collect())
                }
                Range::Keys(keys) => Range::Keys([&keys[..], &latest_keys].concat()),
                range => range,
            };
            let open = |range| (Window::open(vec![0]), range, self.streamed);
            self.window = self.scan.next_range().map(with_latest_keys).map(open);
            return Ok(());
        };
        let has_passed = |lsn: Lsn| self.streamed as u64 + 1 >= lsn.as_u64();
        match (window.closes_at(), self.chunk.take()) {
            (None, Some(chunk)) => window.on_chunk(chunk),
            (None, None) => {
                let limit = self.rng.usize(1..7);
                self.chunk = self.read(&range, must_see, limit);
            }
            (Some(lsn), _) if has_passed(lsn) || self.omit == Omit::WaitForLsn => {
                let current = self.table(|at, _| at < self.streamed);
                if self.in_flight.len() == 2 {
                    self.in_flight.remove(0);
                }
                self.in_flight.push((self.scan.clone(), self.topic.clone()));
                let Some(chunk) = self.scan.advance(window) else {
                    return Ok(());
                };
                for id in chunk.deletes.iter().map(id) {
                    if current.contains_key(&id) {
                        return Err(format!("{id}: a live row is deleted"));
                    }
                    self.topic.remove(&id);
                }
                for (id, row) in chunk.rows.iter().map(row) {
                    if current.get(&id) != Some(&row) {
                        return Err(format!("{id}: {row:?} for {:?}", current.get(&id)));
                    }
                    self.topic.insert(id, row);
                }
                return Ok(());
            }
            (Some(_), _) => {}
        }
        self.window = Some((window, range, must_see));
        Ok(())
    }

    /// Only the scan is stored, as of the last acknowledged chunk. The newest chunk in flight is lost, and one before
    /// it has arrived.
    fn kill(&mut self) {
        let mut in_flight = std::mem::take(&mut self.in_flight);
        let scan = match in_flight.first() {
            Some((scan, _)) if self.omit != Omit::Acknowledgements => scan,
            _ => &self.scan,
        };
        let stored = serde_json::to_string(scan).unwrap();
        self.scan = serde_json::from_str(&stored).unwrap();
        if let Some((_, topic)) = in_flight.pop() {
            self.topic = topic;
        }
        self.window = None;
        self.chunk = None;
    }

    /// The writers never pause, so the snapshot must complete under load.
    fn run(mut self) -> Result<(), String> {
        for _ in 0..5_000 {
            match self.rng.u8(..100) {
                0..25 => self.write(),
                25..60 => self.stream(),
                60..68 => self.log.iter_mut().for_each(|it| it.is_visible = true),
                68 => self.kill(),
                _ => self.snapshot()?,
            }
            if self.scan.next_range().is_none() {
                (0..self.log.len()).for_each(|_| self.stream());
                let table = self.table(|_, _| true);
                let difference = || format!("{:?} for {table:?}", self.topic);
                return (self.topic == table).then_some(()).ok_or_else(difference);
            }
        }
        Err("it does not complete".to_owned())
    }
}

#[test]
fn the_folded_topic_equals_the_table() {
    for seed in 0..3_000 {
        assert_eq!(World::new(seed, Omit::Nothing).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn named_keys_remove_each_orphan_and_no_live_row() {
    let run = |seed, omit| World::new(seed, omit).with_missed_deletes().run();
    for seed in 0..3_000 {
        assert_eq!(run(seed, Omit::Nothing), Ok(()), "seed {seed}");
    }
    let deletes_live_row = |seed| run(seed, Omit::Changes).is_err_and(|it| it.contains("live row"));
    assert!((0..3_000).any(deletes_live_row));
}

#[test]
fn each_part_of_the_rule_is_needed() {
    for omit in [
        Omit::EarlierTransactions,
        Omit::WaitForLsn,
        Omit::Changes,
        Omit::MovedRows,
        Omit::Acknowledgements,
    ] {
        assert!(
            (0..3_000).any(|seed| World::new(seed, omit).run().is_err()),
            "{omit:?}"
        );
    }
}

#[test]
fn too_many_changes_or_moved_rows_are_not_kept() {
    let mut scan = Scan::default();
    let mut window = Window::open(vec![0]);
    let moved = |id| {
        let old = Some(0);
        let new = Some((id, (0, None)));
        Commit {
            xid: Xid::new(7),
            old,
            new,
            is_visible: true,
        }
        .change()
    };
    assert!(!(1..10_000).all(|id| scan.on_change(&moved(id))));
    (1..100_000).for_each(|id| window.on_change(moved(id)));
    window.on_chunk(
        World::new(0, Omit::Nothing)
            .read(&Range::Start, 0, 5)
            .unwrap(),
    );
    assert!(scan.advance(window).is_none());
}
