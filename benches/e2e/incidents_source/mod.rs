//! What an operator of a source needs during an incident, each at a usual size and at ten times that.

mod change_events;
mod letter_page;
mod lost_events;
mod outbox;
mod preview;

use std::fmt;
use std::time::Instant;

use crate::harness::audit::Lookup;
use crate::harness::backlog::Stage;
use crate::incidents::Row;
use crate::support::usage;

pub(crate) const ROWS: &[Row] = &[
    ("source-letters", |stage| {
        at_both_sizes(stage, 10_000, "settled dead letters", outbox::list_letters);
    }),
    ("source-pending", |stage| {
        at_both_sizes(
            stage,
            10_000,
            "pending dead letters",
            letter_page::look_and_replay,
        );
    }),
    ("source-settled", |stage| {
        at_both_sizes(
            stage,
            10_000,
            "settled dead letters",
            letter_page::look_after_discard,
        );
    }),
    ("source-keys", |stage| {
        at_both_sizes(stage, 5_000, "keys", change_events::repair_keys);
    }),
    ("source-repair", |stage| {
        at_both_sizes(stage, 100_000, "events", lost_events::repair);
    }),
    ("source-verify", |stage| {
        at_both_sizes(stage, 100, "tables", change_events::verify_tables);
    }),
    ("source-preview", |stage| {
        at_both_sizes(stage, 300, "tables", preview::count_statements);
    }),
    ("source-skip", |stage| {
        at_both_sizes(stage, 30_000, "events", outbox::skip_events);
    }),
    ("source-locate", |stage| {
        at_both_sizes(stage, 50_000, "events", outbox::locate_and_resend);
    }),
];

/// `unit` is what the size counts.
fn at_both_sizes(stage: &Stage, usual_size: u64, unit: &str, measure: fn(&Stage, u64)) {
    for size in [usual_size, 10 * usual_size] {
        println!("With {size} {unit}:");
        measure(stage, size);
    }
}

/// The time of some work, and what the stage's broker has written meanwhile to sockets and files.
#[derive(Clone, Copy)]
struct Effort {
    seconds: f64,
    broker_bytes: f64,
}

impl Effort {
    fn of(stage: &Stage, work: impl FnOnce()) -> Self {
        let broker = stage.scene.kafka.pid();
        let before = usage::written(broker);
        let seconds = seconds(work);
        Self {
            seconds,
            broker_bytes: (usage::written(broker) - before) as f64,
        }
    }

    fn against(self, baseline: Self) -> String {
        format!(
            "{self}: {:.2} times the time, {:.2} times the bytes",
            self.seconds / baseline.seconds,
            self.broker_bytes / baseline.broker_bytes
        )
    }
}

impl fmt::Display for Effort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = self.broker_bytes / 1e6;
        write!(f, "{:.2} s, {megabytes:.2} MB from Kafka", self.seconds)
    }
}

fn seconds(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}

/// The records of a topic that was written without transactions.
fn records(stage: &Stage, topic: &str) -> u64 {
    let lookup = Lookup::new(&stage.scene.kafka.bootstrap());
    let ends = lookup.end_offsets(topic, lookup.partitions(topic));
    ends.iter().sum::<i64>().cast_unsigned()
}
