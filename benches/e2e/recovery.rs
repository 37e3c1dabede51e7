//! How soon events flow again after a fault, from its end: when the server accepts connections
//! again, or at once where nothing stays away.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::harness::backlog::{Delivery, Stage};
use crate::harness::options::Options;
use crate::harness::report;
use crate::harness::workload::PLAIN;
use crate::support::postgres::Shutdown;
use crate::support::process::Walpost;
use crate::support::wait;

/// How long a server is away before it starts again: long enough for a connector to lose patience.
const AWAY: Duration = Duration::from_secs(5);

/// Between two looks.
const POLL: Duration = Duration::from_millis(3);

/// What goes wrong.
#[derive(Debug, Clone, Copy)]
enum Fault {
    WalsenderEnded,
    PostgresCrashed,
    KafkaKilled,
    ActiveKilled,
}

impl Fault {
    const ALL: [Self; 4] = [
        Self::WalsenderEnded,
        Self::PostgresCrashed,
        Self::KafkaKilled,
        Self::ActiveKilled,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::WalsenderEnded => "walsender ended",
            Self::PostgresCrashed => "Postgres crashed, started again",
            Self::KafkaKilled => "Kafka killed, started again",
            Self::ActiveKilled => "walpost killed beside a standby",
        }
    }
}

/// Time from the end of a fault.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Back {
    /// Until the slot is streamed.
    pub(crate) streamed: Duration,
    /// Until an event that was committed during the fault is delivered, stored and confirmed.
    pub(crate) confirmed: Duration,
}

/// Every fault in turn, again and again, with events between.
pub(crate) fn compare(stage: &Stage, options: &Options) {
    report::headline("recovery, from the end of the fault");
    report::recovery_header();
    for delivery in [Delivery::AtLeastOnce, Delivery::ExactlyOnce] {
        let mut run = Run::start(stage, delivery);
        for fault in Fault::ALL {
            let times: Vec<Back> = (0..options.rounds).map(|_| run.suffer(fault)).collect();
            report::recovery(fault.name(), delivery, &times);
        }
        run.finish();
    }
}

/// A connector that is at work.
struct Run<'a> {
    stage: &'a Stage,
    slot: String,
    walpost: Walpost,
    events: u64,
}

impl<'a> Run<'a> {
    fn start(stage: &'a Stage, delivery: Delivery) -> Self {
        stage.prepare(&PLAIN);
        let slot = stage.create_slot();
        let (prefix, _) = stage.topic("recovery");
        let mut walpost = stage
            .walpost(&PLAIN, &slot, &prefix, delivery)
            .allowing_any_warning();
        walpost.wait_ready();
        let mut run = Self {
            stage,
            slot,
            walpost,
            events: 0,
        };
        run.settle();
        run
    }

    fn finish(mut self) {
        self.walpost.stop();
        self.stage.drop_slot(&self.slot);
    }

    /// Commits an event; where the WAL is then.
    fn event(&mut self) -> i64 {
        self.events += 1;
        let mut client = self.stage.connect();
        client.batch_execute(&PLAIN.one(self.events)).unwrap();
        let position = "select (pg_current_wal_lsn() - '0/0')::bigint";
        client.query_one(position, &[]).unwrap().get(0)
    }

    /// Waits until an event went all the way.
    fn settle(&mut self) {
        let position = self.event();
        let mut client = self.stage.connect();
        wait::until("an event is confirmed", wait::SOON, || {
            self.stage.confirmed(&mut client, &self.slot) >= position
        });
    }

    /// The server's process that streams from the slot.
    fn walsender(&self) -> Option<i32> {
        let active = "select active_pid from pg_replication_slots where slot_name = $1";
        let mut client = self.stage.connect();
        client.query_one(active, &[&self.slot]).unwrap().get(0)
    }

    fn suffer(&mut self, fault: Fault) -> Back {
        self.settle();
        let (postgres, kafka) = (&self.stage.scene.postgres, &self.stage.scene.kafka);
        let before = self.walsender();
        let over = match fault {
            Fault::WalsenderEnded => {
                let mut client = self.stage.connect();
                client
                    .execute("select pg_terminate_backend($1)", &[&before])
                    .unwrap();
                Instant::now()
            }
            Fault::PostgresCrashed => {
                postgres.stop(Shutdown::Immediate);
                std::thread::sleep(AWAY);
                postgres.start();
                Instant::now()
            }
            Fault::KafkaKilled => {
                kafka.kill_node(0);
                let event = self.event();
                std::thread::sleep(AWAY);
                return std::thread::scope(|scope| {
                    // It waits for clients of its own, whose time is not ours.
                    scope.spawn(|| kafka.start_node(0));
                    self.measure(accepts(kafka.port()), before, event)
                });
            }
            Fault::ActiveKilled => {
                let mut standby = self.walpost.again();
                wait::until("the second waits", wait::SOON, || {
                    standby.get("/status").json()["connectors"][0]["role"] == "standby"
                });
                self.walpost.kill();
                self.walpost = standby;
                Instant::now()
            }
        };
        let event = self.event();
        self.measure(over, before, event)
    }

    /// Waits for the slot to be streamed, by another process of the server unless that one stayed,
    /// and for `event` to be confirmed.
    fn measure(&self, over: Instant, before: Option<i32>, event: i64) -> Back {
        let mut client = self.stage.connect();
        let look = "select active_pid, (confirmed_flush_lsn - '0/0')::bigint
                    from pg_replication_slots where slot_name = $1";
        let mut streamed = None;
        let deadline = over + wait::SOON;
        loop {
            let row = client.query_one(look, &[&self.slot]).unwrap();
            let (pid, confirmed): (Option<i32>, i64) = (row.get(0), row.get(1));
            let elapsed = over.elapsed();
            if pid.is_some() && (pid != before || confirmed >= event) {
                streamed.get_or_insert(elapsed);
            }
            if let Some(streamed) = streamed
                && confirmed >= event
            {
                return Back {
                    streamed,
                    confirmed: elapsed,
                };
            }
            assert!(Instant::now() < deadline, "{}", self.walpost.log());
            std::thread::sleep(POLL);
        }
    }
}

/// When somebody listens at `port`.
fn accepts(port: u16) -> Instant {
    wait::until("the port is open", wait::SOON, || {
        TcpStream::connect(("127.0.0.1", port)).is_ok()
    });
    Instant::now()
}
