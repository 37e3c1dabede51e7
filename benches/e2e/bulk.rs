//! Large transactions: the latency of events beside a bulk job, and many events in one transaction.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rdkafka::consumer::BaseConsumer;

use crate::harness::audit::{follower, row_number};
use crate::harness::backlog::{Backlog, PARTITIONS, PUBLICATION, Setup, Stage};
use crate::harness::ceiling::{self, Stream};
use crate::harness::options::Options;
use crate::harness::workload::{PLAIN, SMALL};
use crate::harness::{contender, report};
use crate::support::wait;

/// 50 events per second.
const INTERVAL: Duration = Duration::from_millis(20);

/// Events continue for this long after the bulk job's commit.
const AFTERWARDS: Duration = Duration::from_secs(2);

/// Numbers of the events inside the bulk transaction, whose latency is not measured.
const INSIDE: u64 = 1_000_000;

#[derive(Clone, Copy, PartialEq)]
enum Reader {
    Bare,
    Walpost,
    Baseline,
}

pub(crate) fn measure(stage: &Stage, options: &Options) {
    let mut readers = vec![
        (Reader::Bare, "bare reader, protocol 2"),
        (Reader::Walpost, "walpost"),
    ];
    readers.extend((options.baseline.is_some()).then_some((Reader::Baseline, "baseline")));
    for (with_events, variant) in [(false, ""), (true, ", with an event at its start and end")] {
        let rows = options.bulk_rows;
        report::headline(&format!(
            "50 events/s beside an INSERT of {rows} unpublished rows{variant}"
        ));
        for &(reader, name) in &readers {
            let (worst, spilled) = beside_bulk_job(stage, reader, rows, with_events);
            let (worst, spilled) = (worst.as_secs_f64(), spilled / 1_000_000);
            println!("  {name:<24} worst latency {worst:>6.2} s, spilled {spilled:>5} MB");
        }
    }
    one_transaction(stage, options);
}

/// Returns the worst latency of an event, and the bytes that the server spilled.
fn beside_bulk_job(stage: &Stage, reader: Reader, rows: u64, with_events: bool) -> (Duration, i64) {
    stage.prepare(&PLAIN);
    let mut client = stage.connect();
    let table = "drop table if exists bulk; create table bulk (id bigint, note text); checkpoint";
    client.batch_execute(table).unwrap();
    let (slot, (prefix, topic)) = (stage.create_slot(), stage.topic("bulk"));
    let mut walpost = (reader != Reader::Bare).then(|| {
        let setup = Setup {
            baseline: reader == Reader::Baseline,
            ..Setup::default()
        };
        let mut walpost = stage.walpost(&PLAIN, &slot, &prefix, setup);
        walpost.wait_streaming();
        walpost
    });
    // It starts at the end offsets, so it must exist before the first event.
    let consumer = follower(&stage.scene.kafka.bootstrap(), &[topic]);
    let stream = Stream {
        port: stage.scene.postgres.port(),
        database: &stage.scene.name,
        slot: &slot,
        publication: PUBLICATION,
    };
    let (arrived, total) = (AtomicU64::new(0), AtomicU64::new(u64::MAX));
    let (written, read) = std::thread::scope(|scope| {
        let reading = scope.spawn(|| {
            let mut times = Vec::new();
            // Returns whether to continue.
            let on_event = |n: u64| {
                if n < INSIDE {
                    times.push((n, Instant::now()));
                    arrived.fetch_add(1, Ordering::Release);
                }
                (times.len() as u64) < total.load(Ordering::Acquire)
            };
            match reader {
                Reader::Bare => read_slot(&stream, on_event),
                Reader::Walpost | Reader::Baseline => read_topic(&consumer, on_event),
            }
            times
        });
        client.batch_execute(&PLAIN.one(0)).unwrap();
        wait::until("the first event arrives", wait::SOON, || {
            arrived.load(Ordering::Acquire) > 0
        });
        let written = write(stage, rows, with_events);
        // One more event wakes the reader.
        total.store(written.len() as u64 + 2, Ordering::Release);
        client
            .batch_execute(&PLAIN.one(written.len() as u64 + 1))
            .unwrap();
        (written, reading.join().unwrap())
    });
    let latencies = read.iter().filter_map(|(n, arrival)| {
        let commit = written.get(usize::try_from(*n).unwrap().checked_sub(1)?)?;
        Some(arrival.duration_since(*commit))
    });
    let worst = latencies.max().unwrap();
    if let Some(walpost) = &mut walpost {
        walpost.stop();
    }
    stage.wait_released(&slot);
    let spilled = "select spill_bytes from pg_stat_replication_slots where slot_name = $1";
    let spilled = client.query_one(spilled, &[&slot]).unwrap().get(0);
    stage.drop_slot(&slot);
    client.batch_execute("drop table bulk").unwrap();
    (worst, spilled)
}

/// Runs the bulk job beside the events 1, 2, ..., and returns when each event's COMMIT was sent.
fn write(stage: &Stage, rows: u64, with_events: bool) -> Vec<Instant> {
    let event = |n| {
        if with_events {
            PLAIN.one(n)
        } else {
            String::new()
        }
    };
    let job = format!(
        "begin; {}; insert into bulk select n, repeat('x', 120) from generate_series(1, {rows}) n; {}; commit",
        event(INSIDE),
        event(INSIDE + 1)
    );
    let (done, mut job_client) = (AtomicBool::new(false), stage.connect());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let result = job_client.batch_execute(&job);
            std::thread::sleep(AFTERWARDS);
            done.store(true, Ordering::Release);
            result.unwrap();
        });
        let (mut client, mut commits, mut due) = (stage.connect(), Vec::new(), Instant::now());
        while !done.load(Ordering::Acquire) {
            let insert = PLAIN.one(commits.len() as u64 + 1);
            client.batch_execute(&format!("begin; {insert}")).unwrap();
            commits.push(Instant::now());
            client.batch_execute("commit").unwrap();
            due += INTERVAL;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        commits
    })
}

fn read_topic(consumer: &BaseConsumer, mut on_event: impl FnMut(u64) -> bool) {
    loop {
        let message = consumer
            .poll(Duration::from_secs(600))
            .expect("an event arrives");
        if message.is_ok_and(|message| !on_event(row_number(&message))) {
            return;
        }
    }
}

fn read_slot(stream: &Stream<'_>, mut on_event: impl FnMut(u64) -> bool) {
    ceiling::follow_streaming(stream, |insert| {
        let text = String::from_utf8_lossy(insert);
        let (before, after) = PLAIN.proof;
        let (_, rest) = text.split_once(before).unwrap();
        on_event(rest.split_once(after).unwrap().0.parse().unwrap())
    });
}

/// More events than walpost buffers, so that it reads them again with protocol version 1.
fn one_transaction(stage: &Stage, options: &Options) {
    let rows = options.bulk_events;
    report::headline(&format!(
        "{rows} events in one transaction, from the process's start"
    ));
    let contenders = 1 + usize::from(options.baseline.is_some());
    let backlog = Backlog::write(stage, &SMALL, rows, rows, PARTITIONS, contenders);
    let mut times = Vec::new();
    for (index, name) in ["walpost", "baseline"]
        .into_iter()
        .take(contenders)
        .enumerate()
    {
        let setup = Setup {
            baseline: index == 1,
            ..Setup::default()
        };
        let run = contender::walpost(&backlog, backlog.slot(index), setup);
        let (time, peak) = (rows as f64 / run.whole_rate, run.peak / 1_000_000);
        println!("  {name:<24} {time:>6.2} s, peak memory {peak} MB");
        times.push(time);
    }
    if let [time, baseline] = times[..] {
        println!("  {:.2} times the baseline's time", time / baseline);
    }
}
