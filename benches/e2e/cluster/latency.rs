//! Latency from commit to consumer at a steady rate.

use std::fmt;
use std::time::{Duration, Instant};

use super::bound;
use super::debezium::Debezium;
use super::results::{BARE, Results};
use super::turns::{Contender, Turn, turns};
use crate::harness::audit;
use crate::harness::backlog::{Delivery, Setup, Stage};
use crate::harness::options::{Options, Step};
use crate::harness::workload::{self, CHANGES, PLAIN, Workload};
use crate::latency::{self, Latency, Pace};
use crate::support::{random, usage};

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
    mut debezium: Option<&mut Debezium<'_>>,
    load: Load,
    results: &mut Results,
) {
    let row = Row::new(stage, load, options);
    for turn in turns(options, debezium.is_some()) {
        match (turn.contender, &mut debezium) {
            (Contender::Debezium, Some(debezium)) => row.debezium(debezium, turn, results),
            _ => row.walpost(turn.for_delivery(load.setup.delivery), results),
        }
    }
    if options.runs(Step::References) && !load.setup.secure && !load.has_change_events {
        let measure = |send: &mut dyn FnMut(u64)| row.measure(SETTLE, send);
        let latency = bound::with(&stage.bootstrap(load.setup), load, &row.topics, measure);
        results.add_latency(BARE, &latency, &[]);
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

    /// How long the load runs before `turn` is measured.
    fn unmeasured(&self, turn: Turn) -> Duration {
        if turn.is_warm_up {
            // Each new broker has a JVM of its own to warm up.
            SETTLE.max(self.options.warm_up / 3) * self.load.brokers as u32
        } else {
            SETTLE
        }
    }

    fn debezium(&self, debezium: &mut Debezium<'_>, turn: Turn, results: &mut Results) {
        let (slot, setup) = (self.stage.create_slot(), self.load.setup);
        let (worker, connector) =
            self.stage
                .files_for(self.load.workload(), &slot, &self.prefix, setup);
        let files = (worker, connector.named(&slot).set("poll.interval.ms", "5"));
        let unmeasured = if debezium.is_running(setup.delivery) {
            self.unmeasured(turn)
        } else {
            self.unmeasured(turn).max(self.options.warm_up)
        };
        debezium.run(setup.delivery, files, |pid| {
            self.commit(turn, unmeasured, pid, results);
        });
        self.stage.drop_slot(&slot);
    }

    fn walpost(&self, turn: Turn, results: &mut Results) {
        let setup = turn.setup(self.load.setup);
        let slot = self.stage.create_slot();
        let (worker, connector) =
            self.stage
                .files_for(self.load.workload(), &slot, &self.prefix, setup);
        let worker = worker.set("offset.storage.replication.factor", "-1");
        // A name of its own, so that it finds no stored offset.
        let mut walpost = self.stage.start((worker, connector.named(&slot)), setup);
        if self.load.has_change_events {
            // Each turn begins with a truncate.
            walpost.allow_codes(&["rows_changed_without_events"]);
        }
        walpost.wait_streaming();
        self.commit(turn, self.unmeasured(turn), walpost.pid(), results);
        walpost.stop();
        self.stage.drop_slot(&slot);
    }

    /// Commits one row per transaction while process `pid` publishes them.
    fn commit(&self, turn: Turn, warm_up: Duration, pid: u32, results: &mut Results) {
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
        let usage = [
            ("cpu_percent", busy * 100.0),
            ("peak_mb", usage::peak_memory(pid) as f64 / 1e6),
        ];
        results.add_latency(&turn.name(), &latency, &usage);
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
