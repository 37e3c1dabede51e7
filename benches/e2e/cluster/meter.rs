//! The rate of a run, measured in the same way for both delivery modes, and the CPU time of each process.
//!
//! The clock starts when Kafka has the first record, committed or not, and stops when the last one is
//! committed. A clock that started at the first commit would miss the work done while that commit ran.

use std::fs;
use std::time::{Duration, Instant};

use crate::harness::audit::Lookup;
use crate::harness::backlog::Stage;
use crate::support::{usage, wait};

/// Longer than any contender needs.
pub(super) const LIMIT: Duration = Duration::from_secs(300);

/// For short waits only, since each request takes CPU time from the brokers.
pub(super) const FAST_POLL: Duration = Duration::from_millis(5);

pub(super) type Figures = Vec<(&'static str, f64)>;

/// Watches a topic that is about to receive `rows` records.
pub(super) struct Meter<'a> {
    topic: &'a str,
    partitions: i32,
    rows: i64,
    appended: Lookup,
    committed: Lookup,
    brokers: Vec<u32>,
}

/// The state when the first records were appended.
pub(super) struct Start {
    pub(super) time: Instant,
    records: i64,
    contender: u32,
    cpu_clocks: Vec<CpuClock>,
}

struct CpuClock {
    figure: &'static str,
    pids: Vec<u32>,
    before: Duration,
}

impl Start {
    /// Reports the CPU time of `pids` from now on as `figure`.
    pub(super) fn track_cpu(&mut self, figure: &'static str, pids: &[u32]) {
        self.cpu_clocks.push(CpuClock {
            figure,
            pids: pids.to_vec(),
            before: total_cpu(pids),
        });
    }
}

impl<'a> Meter<'a> {
    pub(super) fn new(stage: &Stage, topic: &'a str, rows: u64) -> Self {
        let bootstrap = stage.scene.kafka.bootstrap();
        let committed = Lookup::new(&bootstrap);
        let meter = Self {
            topic,
            partitions: committed.partitions(topic),
            rows: rows.cast_signed(),
            appended: Lookup::with_isolation(&bootstrap, "read_uncommitted"),
            committed,
            brokers: broker_pids(),
        };
        // Connects both clients, so that their first measured requests are not late.
        assert_eq!(meter.count(&meter.appended), 0);
        assert_eq!(meter.count(&meter.committed), 0);
        meter
    }

    fn count(&self, lookup: &Lookup) -> i64 {
        lookup.end_offsets(self.topic, self.partitions).iter().sum()
    }

    /// Waits for the first record of the process `contender`.
    pub(super) fn start(&self, contender: u32) -> Start {
        let deadline = Instant::now() + 2 * wait::SOON;
        let mut start = loop {
            let time = Instant::now();
            let records = self.count(&self.appended);
            if records > 0 {
                break Start {
                    time,
                    records,
                    contender,
                    cpu_clocks: Vec::new(),
                };
            }
            assert_running(contender, deadline);
            std::thread::sleep(FAST_POLL);
        };
        start.track_cpu("cpu_us_per_event", &[contender]);
        start.track_cpu("broker_cpu_us_per_event", &self.brokers);
        start.track_cpu("harness_cpu_us_per_event", &[std::process::id()]);
        start
    }

    /// Waits until the end offsets add up to the rows, and no transaction is open. Offsets include
    /// transaction markers, so a caller with few records per transaction must first wait for the last one.
    pub(super) fn finish(&self, start: &Start, pause: Duration) -> Figures {
        let elapsed = loop {
            let committed = self.count(&self.committed);
            let elapsed = start.time.elapsed();
            if committed >= self.rows && committed == self.count(&self.appended) {
                break elapsed;
            }
            assert_running(start.contender, start.time + LIMIT);
            std::thread::sleep(pause);
        };
        let events = (self.rows - start.records) as f64;
        assert!(
            events > 0.0,
            "all records arrived at once; raise BENCH_ROWS"
        );
        let mut figures = vec![
            ("events_per_s", events / elapsed.as_secs_f64()),
            ("peak_mb", usage::peak_memory(start.contender) as f64 / 1e6),
        ];
        for clock in &start.cpu_clocks {
            let used = total_cpu(&clock.pids).saturating_sub(clock.before);
            figures.push((clock.figure, used.as_secs_f64() * 1e6 / events));
        }
        figures
    }
}

/// Ends a wait for records that will not arrive.
pub(super) fn assert_running(contender: u32, deadline: Instant) {
    assert!(usage::memory(contender) > 0, "the contender has exited");
    assert!(Instant::now() < deadline, "timed out waiting for records");
}

fn total_cpu(pids: &[u32]) -> Duration {
    pids.iter().copied().map(usage::cpu).sum()
}

/// All brokers that this process has started, including an idle one of other rows.
fn broker_pids() -> Vec<u32> {
    let mut brokers = Vec::new();
    for thread in fs::read_dir("/proc/self/task").unwrap().flatten() {
        let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        for pid in children.split_whitespace() {
            let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            if command.split('\0').any(|word| word == "kafka.Kafka") {
                brokers.push(pid.parse().unwrap());
            }
        }
    }
    brokers
}
