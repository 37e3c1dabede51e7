//! What an operator of a source needs during an incident, each at a usual size and at ten times that.

mod change_events;
mod letter_page;
mod lost_events;
mod outbox;
mod preview;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use crate::harness::audit::Lookup;
use crate::harness::backlog::Stage;
use crate::harness::options::Options;
use crate::harness::report;
use crate::support::usage;

/// One row of the part.
struct Incident {
    name: &'static str,
    usual_size: u64,
    /// What the size counts.
    unit: &'static str,
    measure: fn(&Stage, u64),
}

const INCIDENTS: &[Incident] = &[
    Incident {
        name: "source-letters",
        usual_size: 10_000,
        unit: "settled dead letters",
        measure: outbox::list_letters,
    },
    Incident {
        name: "source-pending",
        usual_size: 10_000,
        unit: "pending dead letters",
        measure: letter_page::look_and_replay,
    },
    Incident {
        name: "source-settled",
        usual_size: 10_000,
        unit: "settled dead letters",
        measure: letter_page::look_after_discard,
    },
    Incident {
        name: "source-keys",
        usual_size: 5_000,
        unit: "keys",
        measure: change_events::repair_keys,
    },
    Incident {
        name: "source-repair",
        usual_size: 100_000,
        unit: "events",
        measure: lost_events::repair,
    },
    Incident {
        name: "source-verify",
        usual_size: 100,
        unit: "tables",
        measure: change_events::verify_tables,
    },
    Incident {
        name: "source-preview",
        usual_size: 300,
        unit: "tables",
        measure: preview::count_statements,
    },
    Incident {
        name: "source-skip",
        usual_size: 30_000,
        unit: "events",
        measure: outbox::skip_events,
    },
    Incident {
        name: "source-locate",
        usual_size: 50_000,
        unit: "events",
        measure: outbox::locate_and_resend,
    },
];

/// Runs the rows that `BENCH_PARTS` selects.
pub(crate) fn measure(stage: &Stage, options: &Options) {
    let mut failed = Vec::new();
    for incident in INCIDENTS {
        if !options.part("incidents-source") && !options.part(incident.name) {
            continue;
        }
        for size in [incident.usual_size, 10 * incident.usual_size] {
            let row = format!("{}: {size} {}", incident.name, incident.unit);
            report::headline(&row);
            // Each row has its own database and topics, so a failure does not spoil the next.
            if catch_unwind(AssertUnwindSafe(|| (incident.measure)(stage, size))).is_err() {
                println!("failed");
                failed.push(row);
            }
        }
    }
    assert!(failed.is_empty(), "these rows failed: {failed:?}");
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
