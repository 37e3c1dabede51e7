//! Latency from commit to consumer at a steady rate.

use std::fmt;
use std::time::{Duration, Instant};

use super::bound;
use super::debezium::Debezium;
use super::results::{BARE, DEBEZIUM, Results, build_name};
use crate::audit;
use crate::backlog::{Delivery, Setup, Stage};
use crate::latency::{self, Latency, Pace};
use crate::options::Options;
use crate::support::{random, usage};
use crate::workload::{self, CHANGES, PLAIN, Workload};

/// Unmeasured time in which a contender connects and reaches its steady state.
const SETTLE: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) setup: Setup,
    pub(super) partitions: usize,
    pub(super) rate: u64,
    pub(super) brokers: usize,
    /// Inserts and updates of one table, in place of outbox rows.
    pub(super) has_change_events: bool,
}

impl Load {
    fn workload(self) -> &'static Workload {
        if self.has_change_events {
            &CHANGES
        } else {
            &PLAIN
        }
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            setup,
            partitions,
            rate,
            brokers,
            has_change_events,
        } = self;
        let (ms, plural) = (setup.round_trip_ms, if *partitions == 1 { "" } else { "s" });
        write!(
            f,
            "{ms} ms round trip, {partitions} partition{plural}, {rate} events/s"
        )?;
        if *brokers > 1 {
            write!(f, ", {brokers} brokers")?;
        }
        match setup.delivery {
            Delivery::ExactlyOnce => write!(f, ", exactly once"),
            _ if setup.secure => write!(f, ", TLS and SCRAM"),
            _ if *has_change_events => write!(f, ", change events"),
            _ => Ok(()),
        }
    }
}

/// The topics of one row, which all contenders write to in turn.
struct Row<'a> {
    stage: &'a Stage,
    load: Load,
    prefix: String,
    topics: Vec<String>,
    options: &'a Options,
}

pub(super) fn compare(
    stage: &Stage,
    options: &Options,
    debezium: Option<&mut Debezium<'_>>,
    load: Load,
    results: &mut Results,
) {
    let replicated = (load.brokers > 1).then(|| Stage::with_brokers(options, load.brokers));
    let stage = replicated.as_ref().unwrap_or(stage);
    let row = Row::new(stage, load, options);
    // A JVM compiles the paths of each kind of load anew, and new brokers all of theirs.
    let warm_up = SETTLE.max(options.warm_up / 3);
    if !load.setup.secure && !load.has_change_events {
        let warm_up = warm_up * load.brokers as u32;
        let measure = |send: &mut dyn FnMut(u64)| row.measure(warm_up, send);
        let latency = bound::with(&stage.bootstrap(load.setup), load, &row.topics, measure);
        results.add(BARE, &figures(&latency));
    }
    match debezium {
        // A transaction includes the offset, so the worker's topics must be in the same cluster.
        Some(_) if replicated.is_some() && load.setup.delivery == Delivery::ExactlyOnce => {
            row.debezium(&mut Debezium::new(stage), warm_up, results);
        }
        Some(debezium) => row.debezium(debezium, warm_up, results),
        None => {}
    }
    // Several rounds, because one stall of a shared machine decides a round's p99.
    for round in 0..options.rounds {
        // The baseline may predate change events.
        if load.has_change_events {
            row.walpost(false, results);
        } else {
            options.paired(round, |baseline| row.walpost(baseline, results));
        }
    }
}

impl<'a> Row<'a> {
    fn new(stage: &'a Stage, load: Load, options: &'a Options) -> Self {
        let prefix = random::name("cluster");
        let topics: Vec<String> = if load.has_change_events {
            vec![CHANGES.topic(&prefix)]
        } else {
            (0..load.partitions.min(8))
                .map(|n| format!("{prefix}.{n}"))
                .collect()
        };
        let count = topics.len();
        for topic in &topics {
            stage
                .scene
                .kafka
                .create_topic(topic, (load.partitions / count) as i32, &[]);
        }
        stage.prepare(&PLAIN);
        Self {
            stage,
            load,
            prefix,
            topics,
            options,
        }
    }

    fn debezium(&self, debezium: &mut Debezium<'_>, warm_up: Duration, results: &mut Results) {
        let (slot, setup) = (self.stage.create_slot(), self.load.setup);
        let (worker, connector) =
            self.stage
                .files_for(self.load.workload(), &slot, &self.prefix, setup);
        let files = (worker, connector.set("poll.interval.ms", "5"));
        let mut warm_up = if debezium.is_running(setup.delivery) {
            warm_up
        } else {
            warm_up * 3
        };
        debezium.run(setup.delivery, files, |pid| {
            for _ in 0..self.options.rounds {
                results.add(DEBEZIUM, &self.commit(warm_up, pid));
                warm_up = Duration::from_secs(1);
            }
        });
        self.stage.drop_slot(&slot);
    }

    fn walpost(&self, baseline: bool, results: &mut Results) {
        let setup = Setup {
            baseline,
            ..self.load.setup
        };
        let slot = self.stage.create_slot();
        let (worker, connector) =
            self.stage
                .files_for(self.load.workload(), &slot, &self.prefix, setup);
        let worker = worker.set("offset.storage.replication.factor", "-1");
        // A name of its own, so that it finds no stored offset.
        let mut walpost = self.stage.start((worker, connector.named(&slot)), setup);
        if self.load.has_change_events {
            walpost.allow("a TRUNCATE of");
        }
        walpost.wait_streaming();
        results.add(build_name(baseline), &self.commit(SETTLE, walpost.pid()));
        walpost.stop();
        self.stage.drop_slot(&slot);
    }

    /// Commits one row per transaction while process `pid` publishes them.
    fn commit(&self, warm_up: Duration, pid: u32) -> Vec<(&'static str, f64)> {
        let mut client = self.stage.connect();
        let insert = workload::spread_insert(self.topics.len());
        // Every contender gets the same ids.
        let (reset, statements) = if self.load.has_change_events {
            ("truncate outbox", [workload::update_previous_row(), insert])
        } else {
            (
                "alter table outbox drop constraint if exists outbox_pkey",
                [insert.clone(), insert],
            )
        };
        client.batch_execute(reset).unwrap();
        let [even, odd] = statements.map(|sql| client.prepare(&sql).unwrap());
        let (began, cpu) = (Instant::now(), usage::cpu(pid));
        let latency = self.measure(warm_up, &mut |n: u64| {
            let statement = if n.is_multiple_of(2) { &even } else { &odd };
            client.execute(statement, &[&n.cast_signed()]).unwrap();
        });
        let busy = (usage::cpu(pid) - cpu).div_duration_f64(began.elapsed());
        let mut figures = figures(&latency);
        figures.extend([
            ("cpu_percent", busy * 100.0),
            ("peak_mb", usage::peak_memory(pid) as f64 / 1e6),
        ]);
        figures
    }

    fn measure(&self, warm_up: Duration, write: &mut dyn FnMut(u64)) -> Latency {
        let consumer = audit::follower(&self.stage.bootstrap(self.load.setup), &self.topics);
        let rate = self.load.rate;
        let pace = Pace {
            rate,
            unmeasured: rate * warm_up.as_secs(),
            samples: rate * self.options.latency_time.as_secs(),
        };
        latency::follow(&consumer, pace, |n| {
            let began = Instant::now();
            write(n);
            began
        })
    }
}

fn figures(latency: &Latency) -> Vec<(&'static str, f64)> {
    let ms = |share| latency.at(share).as_secs_f64() * 1e3;
    vec![
        ("p50_ms", ms(0.5)),
        ("p99_ms", ms(0.99)),
        ("events_per_s", latency.rate),
    ]
}
