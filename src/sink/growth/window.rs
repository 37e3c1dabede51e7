//! Decides how far each partition may be applied, from the keys and timestamps of a topic's unapplied records.
//!
//! The records are merged by timestamp, and each partition keeps its order. Only the order within a key is
//! enforced, so most records wait for nothing. The merged order is total, so no two partitions wait for each other.

use std::collections::{HashMap, VecDeque};

pub(super) struct ScannedRecord {
    pub(super) offset: i64,
    pub(super) time_ms: i64,
    pub(super) key_hash: Option<u64>,
    /// Kafka's default partitioner would have chosen another partition before the growth, or for the plain key.
    pub(super) seems_moved: bool,
}

pub(super) struct ScannedPartition {
    /// Everything before this offset is applied.
    pub(super) start: i64,
    /// The records from this offset on were read only as predecessors. Their own may be missing.
    pub(super) end: i64,
    pub(super) records: Vec<ScannedRecord>,
    /// The scan has stopped before the end of the partition.
    pub(super) has_more: bool,
}

impl ScannedPartition {
    /// Corrects records that were compared with the current partition count, because the old one is unknown. Those up
    /// to the last misplaced one precede a growth. Returns whether there is such a record.
    pub(super) fn locate_growth(&mut self) -> bool {
        let last_misplaced = self.records.iter().rposition(|record| record.seems_moved);
        let index = last_misplaced.map_or(0, |last| last + 1);
        for (place, record) in self.records.iter_mut().enumerate() {
            record.seems_moved = place >= index;
        }
        // The growth may lie beyond the scan, among further records with the same timestamp.
        if self.has_more
            && let Some(last_before) = self.records[..index].last()
            && let Some(last) = self.records.last()
            && last_before.time_ms == last.time_ms
        {
            self.records.truncate(index);
        }
        last_misplaced.is_some()
    }
}

/// A record's place in the merged order. The events of a transaction have one timestamp, so ties are common. Then
/// a record that has not moved comes first, and otherwise the one in the older partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The latest timestamp in the partition so far, and whether a record with it seems to have moved.
    latest: (i64, bool),
    partition: usize,
    offset: i64,
}

/// The record at `offset` must not be applied before `predecessor`, which is in another partition.
struct Wait {
    offset: i64,
    predecessor: Rank,
}

struct PartitionWindow {
    /// Everything before this offset is applied.
    applied: i64,
    /// The offset after the last record whose predecessors are known.
    end: i64,
    /// By offset. The first one still waits.
    waits: VecDeque<Wait>,
}

/// The order of the records that one scan has read.
pub(in crate::sink) struct Window {
    partitions: Vec<PartitionWindow>,
    has_moved_keys: bool,
}

impl Window {
    pub(super) fn new(scanned: &[ScannedPartition]) -> Self {
        let mut merged = Vec::new();
        // The ranks from which a record that was not read may precede any other.
        let mut horizons = Vec::new();
        let mut partitions = Vec::new();
        for (number, partition) in scanned.iter().enumerate() {
            let mut rank = Rank {
                latest: (i64::MIN, false),
                partition: number,
                offset: partition.start,
            };
            for record in &partition.records {
                rank.latest = rank.latest.max((record.time_ms, record.seems_moved));
                rank.offset = record.offset;
                merged.push((rank, record.key_hash));
            }
            if partition.has_more {
                horizons.push(rank);
            }
            partitions.push(PartitionWindow {
                applied: partition.start,
                end: partition.start,
                waits: VecDeque::new(),
            });
        }
        merged.sort_unstable();
        let horizon = horizons.into_iter().min();
        let mut last_of_key: HashMap<u64, Rank> = HashMap::new();
        let mut has_moved_keys = false;
        for (rank, key_hash) in merged {
            let earlier = key_hash.and_then(|hash| last_of_key.insert(hash, rank));
            let moved_from = earlier.filter(|earlier| earlier.partition != rank.partition);
            has_moved_keys |= moved_from.is_some();
            let partition = &mut partitions[rank.partition];
            let passed_horizon = horizon.filter(|horizon| rank > *horizon);
            if passed_horizon.is_none() && rank.offset < scanned[rank.partition].end {
                partition.end = rank.offset + 1;
            }
            if let Some(predecessor) = passed_horizon.or(moved_from) {
                partition.waits.push_back(Wait {
                    offset: rank.offset,
                    predecessor,
                });
            }
        }
        Self {
            partitions,
            has_moved_keys,
        }
    }

    /// A window that holds nothing back, and is never used up.
    pub(super) fn unlimited(partitions: usize) -> Self {
        let partitions = (0..partitions).map(|_| PartitionWindow {
            applied: 0,
            end: i64::MAX,
            waits: VecDeque::new(),
        });
        Self {
            partitions: partitions.collect(),
            has_moved_keys: false,
        }
    }

    /// Whether a key has unapplied records in two partitions.
    pub(in crate::sink) fn has_moved_keys(&self) -> bool {
        self.has_moved_keys
    }

    /// Releases the records that have waited for these partitions to reach these committed offsets.
    pub(in crate::sink) fn advance(&mut self, offsets: impl IntoIterator<Item = (i32, i64)>) {
        for (number, next) in offsets {
            if let Some(partition) = self.partitions.get_mut(number as usize) {
                partition.applied = partition.applied.max(next);
            }
        }
        let applied: Vec<i64> = self
            .partitions
            .iter()
            .map(|partition| partition.applied)
            .collect();
        for partition in &mut self.partitions {
            while let Some(wait) = partition.waits.front()
                && applied[wait.predecessor.partition] > wait.predecessor.offset
            {
                partition.waits.pop_front();
            }
        }
    }

    /// The first offset of a partition that must not be applied yet.
    pub(in crate::sink) fn limit(&self, number: i32) -> i64 {
        let Some(partition) = self.partitions.get(number as usize) else {
            return 0;
        };
        match partition.waits.front() {
            Some(wait) => wait.offset.min(partition.end),
            None => partition.end,
        }
    }

    /// Whether the record at `offset` waits for another partition, and not only for the next window.
    pub(in crate::sink) fn is_waiting(&self, number: i32, offset: i64) -> bool {
        self.partitions
            .get(number as usize)
            .and_then(|partition| partition.waits.front())
            .is_some_and(|wait| wait.offset <= offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A timestamp, a key, and whether the record seems to have moved.
    type Sample = (i64, u64, bool);

    /// Reads at most `most` records from `start` on.
    fn scan(log: &[Sample], start: i64, most: usize) -> ScannedPartition {
        let records = (0..).zip(log).skip(start as usize).take(most).map(
            |(offset, &(time_ms, key, seems_moved))| ScannedRecord {
                offset,
                time_ms,
                key_hash: Some(key),
                seems_moved,
            },
        );
        ScannedPartition {
            start,
            end: log.len() as i64,
            records: records.collect(),
            has_more: start as usize + most < log.len(),
        }
    }

    fn whole(logs: &[&[Sample]]) -> Window {
        let scanned: Vec<_> = logs.iter().map(|log| scan(log, 0, log.len())).collect();
        Window::new(&scanned)
    }

    #[test]
    fn only_the_record_of_a_moved_key_waits() {
        let mut window = whole(&[
            &[(1, 7, false), (4, 8, true)],
            &[(2, 9, false), (3, 8, false), (5, 9, false)],
            &[],
        ]);
        assert!(window.has_moved_keys());
        assert_eq!([0, 1, 2].map(|number| window.limit(number)), [1, 3, 0]);
        window.advance([(1, 1)]);
        assert!(window.is_waiting(0, 1));
        window.advance([(1, 2)]);
        assert_eq!(window.limit(0), 2);
        assert!(!window.is_waiting(0, 2));
        assert!(!whole(&[&[(1, 7, false)], &[(2, 8, true)]]).has_moved_keys());
    }

    #[test]
    fn a_tie_goes_to_the_unmoved_record_and_then_to_the_older_partition() {
        let window = whole(&[&[(1, 7, true)], &[(1, 7, false)]]);
        assert_eq!([window.limit(0), window.limit(1)], [0, 1]);
        let window = whole(&[&[(1, 7, true)], &[(1, 7, true)]]);
        assert_eq!([window.limit(0), window.limit(1)], [1, 0]);
    }

    /// The topic grows from 2 to 3 partitions within one transaction, and the sink knows only the second count.
    #[test]
    fn ties_of_a_first_backlog_are_ordered_by_the_last_misplaced_record() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut logs: [Vec<Sample>; 3] = Default::default();
            let mut numbers: [Vec<usize>; 3] = Default::default();
            for number in 0..120 {
                let key = random.u64(..12);
                let partition = key % if number < 80 { 2 } else { 3 };
                logs[partition as usize].push((1, key, partition != key % 3));
                numbers[partition as usize].push(number);
            }
            let most = random.usize(20..70);
            let mut next = [0_i64; 3];
            let mut last_numbers = HashMap::new();
            while next.iter().sum::<i64>() < 120 {
                let before = next;
                let mut scanned = Vec::new();
                for (log, start) in logs.iter().zip(next) {
                    let mut partition = scan(log, start, most);
                    partition.locate_growth();
                    scanned.push(partition);
                }
                let mut window = Window::new(&scanned);
                while let Some(number) =
                    (0..3).rfind(|&number| next[number] < window.limit(number as i32))
                {
                    let offset = next[number] as usize;
                    let (key, event) = (logs[number][offset].1, numbers[number][offset]);
                    assert!(last_numbers.insert(key, event) < Some(event), "seed {seed}");
                    next[number] += 1;
                    window.advance([(number as i32, next[number])]);
                }
                assert_ne!(next, before, "seed {seed}");
            }
        }
    }

    #[test]
    fn a_record_that_was_written_during_the_lookup_is_only_a_predecessor() {
        let mut late = scan(&[(1, 7, false)], 0, 1);
        late.end = 0;
        let window = Window::new(&[late, scan(&[(2, 7, true)], 0, 1)]);
        assert_eq!([window.limit(0), window.limit(1)], [0, 0]);
        assert!(!window.is_waiting(0, 0) && window.is_waiting(1, 0));
    }

    /// The topic grows twice. Each event's timestamp is its number.
    #[test]
    fn every_schedule_ends_and_keeps_the_order_of_each_key() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut logs: [Vec<Sample>; 5] = Default::default();
            for time in 0..90_usize {
                let key = random.u64(..12);
                let partition = key % [2_u64, 3, 5][time / 30];
                logs[partition as usize].push((time as i64, key, partition != key % 2));
            }
            let most = random.usize(1..40);
            let mut next = [0_i64; 5];
            let mut times = HashMap::new();
            while next.iter().sum::<i64>() < 90 {
                let before = next;
                let scanned: Vec<_> = logs
                    .iter()
                    .zip(next)
                    .map(|(log, start)| scan(log, start, most))
                    .collect();
                let mut window = Window::new(&scanned);
                loop {
                    let free = (0..next.len())
                        .filter(|&number| next[number] < window.limit(number as i32));
                    let Some(number) = random.choice(free.collect::<Vec<usize>>()) else {
                        break;
                    };
                    let (time, key, _) = logs[number][next[number] as usize];
                    assert!(times.insert(key, time) < Some(time), "seed {seed}");
                    next[number] += 1;
                    window.advance([(number as i32, next[number])]);
                }
                assert_ne!(next, before, "seed {seed}");
            }
        }
    }
}
