//! A sink with a long dead-letter queue: the memory of whatever reads it, and the time of a replay.

use std::time::{Duration, Instant};

use super::loans::{APPLIED, BLOCKS, HEALTHY, LoanSink, POISON, event_id, payload};
use super::{print_linearity, print_target};
use crate::harness::backlog::Stage;
use crate::support::{Walpost, wait};

const LETTER_BYTES: usize = 1000;
const MAX_MEGABYTES: f64 = 150.0;

pub(super) fn memory(stage: &Stage) {
    for letters in [10_000, 100_000] {
        let mut sink = LoanSink::new(stage, 1, &[]);
        fill_queue(&mut sink, letters);

        let (mut walpost, time) = ordered_start(&mut sink, letters);
        print_peak(
            letters,
            "start that blocks the keys",
            time,
            walpost.peak_memory(),
        );
        walpost.stop();
        sink.scene.sql("analyze inbox");

        let (mut walpost, time) = ordered_start(&mut sink, letters);
        print_peak(letters, "ordered start", time, walpost.peak_memory());

        let began = Instant::now();
        let name = &sink.connector.name;
        let page = walpost.get(&format!("/page/connectors/{name}/dead-letters"));
        let time = began.elapsed();
        let summary = format!("{letters} pending");
        assert!(
            page.body.replace(',', "").contains(&summary),
            "{}",
            page.body
        );
        print_peak(letters, "page", time, walpost.peak_memory());
        walpost.stop();

        let (list, time, peak) = sink.dlq(&["list"]);
        // An indented line continues the one above.
        let entries = list.lines().filter(|line| !line.starts_with(' '));
        assert_eq!(entries.count(), usize::try_from(letters).unwrap());
        print_peak(letters, "dlq list", time, peak);

        let (time, peak) = replay(&mut sink, letters);
        print_peak(letters, "dlq replay", time, peak);
    }
}

fn print_peak(letters: i64, what: &str, time: Duration, peak: u64) {
    let megabytes = peak as f64 / 1e6;
    println!(
        "{letters} letters, {what}: {:.1} s, peak {megabytes:.0} MB",
        time.as_secs_f64()
    );
    print_target(
        &format!("peak / {MAX_MEGABYTES} MB <= 1"),
        megabytes / MAX_MEGABYTES,
        megabytes <= MAX_MEGABYTES,
    );
}

pub(super) fn replay_with_stale_statistics(stage: &Stage) {
    let times = [5_000, 50_000].map(|letters| {
        let mut sink = LoanSink::new(stage, 1, &[]);
        // The server has no autovacuum, so these statistics stay.
        sink.scene.sql("analyze inbox");
        fill_queue(&mut sink, letters);
        let (mut walpost, start_time) = ordered_start(&mut sink, letters);
        walpost.stop();
        let (time, _) = replay(&mut sink, letters);
        println!(
            "{letters} letters, inbox analyzed while empty: start {:.1} s, replay {:.1} s",
            start_time.as_secs_f64(),
            time.as_secs_f64()
        );
        time
    });
    print_linearity("dlq replay", times);
}

/// Leaves `letters` pending records with distinct keys, and one applied event. The sink writes the first
/// record. The others are copies of it, which is faster than having the sink reject each.
fn fill_queue(sink: &mut LoanSink, letters: i64) {
    let value = payload(POISON, LETTER_BYTES);
    sink.send(0, 1, &value);
    sink.send(letters, 1, &payload(HEALTHY, LETTER_BYTES));
    let mut walpost = sink.start();
    sink.wait_count(&mut walpost, APPLIED, 1);
    walpost.stop();
    let first = sink.scene.records("dlq").remove(0);
    for number in 1..letters {
        let id = event_id(number);
        let offset = number.to_string();
        let mut headers = Vec::new();
        for (name, _) in &first.headers {
            let text = match name.as_str() {
                "id" | "__walpost.errors.event.id" => id.as_str(),
                "__walpost.errors.offset" => offset.as_str(),
                other => first.header(other).unwrap(),
            };
            headers.push((name.as_str(), text));
        }
        sink.produce("dlq", number, &value, &headers);
    }
}

/// Returns the running sink, and the time until it streamed.
fn ordered_start(sink: &mut LoanSink, letters: i64) -> (Walpost, Duration) {
    let mut walpost = sink.start();
    walpost.wait_log("\"streaming\"");
    let time = walpost.started().elapsed();
    assert_eq!(sink.scene.number(BLOCKS), Some(letters));
    // The process also reads the queue to count it, which belongs to its peak.
    wait::until("the letters are counted", wait::SOON, || {
        walpost.metrics().sum("walpost_pending_dead_letters", &[]) >= letters as f64
    });
    (walpost, time)
}

/// Mends the read model and replays all letters. Returns the command's time and peak memory.
fn replay(sink: &mut LoanSink, letters: i64) -> (Duration, u64) {
    sink.scene.sql("alter table loan drop constraint known");
    let (said, time, peak) = sink.dlq(&["replay", "--all"]);
    assert_eq!(said, format!("replayed {letters} dead letters\n"));
    assert_eq!(sink.scene.number(APPLIED), Some(letters + 1));
    assert_eq!(sink.scene.number(BLOCKS), Some(0));
    (time, peak)
}
