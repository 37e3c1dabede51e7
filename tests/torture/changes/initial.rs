//! The initial snapshot of an act: its method, and what interrupts it.

use super::event::{self, Event, Op};
use super::tables::{self, TABLES};
use super::{Changes, Setup, load};
use crate::plan::{Link, mixed};
use crate::source;
use crate::stage::Servers;
use crate::support::checker::{Breach, Findings, Promise};

/// `snapshot.method`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    Transaction,
    Incremental,
}

impl Method {
    /// A bug that `environment` injects must show as its own kind of breach, not as a misplaced snapshot row.
    pub(super) fn draw(act: u64, environment: &[(&str, &str)]) -> Self {
        if environment.is_empty() && mixed(0x3E7D, act).bool() {
            Self::Incremental
        } else {
            Self::Transaction
        }
    }

    pub(super) fn value(self) -> &'static str {
        match self {
            Self::Transaction => "transaction",
            Self::Incremental => "incremental",
        }
    }

    /// The rows of each table in a large snapshot, which takes several Kafka transactions.
    pub(super) fn many_rows(self) -> u32 {
        match self {
            Self::Transaction => 150,
            // Three chunks. Each takes several round trips through the relays.
            Self::Incremental => 55,
        }
    }

    /// Every table has a key, so the incremental method must read none in a transaction.
    pub(super) fn check(self, events: &[Event], findings: &mut Findings) {
        if self == Self::Incremental
            && let Some(read) = events.iter().find(|it| it.op == Op::Read)
        {
            let key = event::describe(&read.key);
            let text = format!("{key} is from a transactional snapshot");
            findings.breach(Breach::Altered, text);
        }
    }
}

/// How the first attempt at a snapshot ends, when it has read some of the tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Interruption {
    Kill,
    Disconnect,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Snapshot {
    pub(super) rows_per_table: u32,
    pub(super) interruption: Option<Interruption>,
}

impl Snapshot {
    pub(super) fn draw(rng: &mut fastrand::Rng, method: Method) -> Self {
        let interruptions = [Interruption::Kill, Interruption::Disconnect];
        Self {
            rows_per_table: if rng.bool() { 30 } else { method.many_rows() },
            interruption: rng.choice(interruptions).filter(|_| match method {
                Method::Transaction => rng.bool(),
                Method::Incremental => rng.u8(..4) > 0,
            }),
        }
    }
}

impl<'a> Changes<'a> {
    /// Opens act `number` of `MODE=loads`.
    pub(crate) fn with_interrupted_snapshot(
        servers: &'a Servers,
        (seed, number): (u64, u64),
        promise: Promise,
    ) -> Self {
        let mut rng = mixed(seed ^ 0xF125, number);
        let store = source::store(seed, number, promise);
        let mut setup = Setup::draw(&mut rng, seed.wrapping_add(number), promise, store, &[]);
        let mut snapshot = Snapshot::draw(&mut rng, setup.method);
        snapshot.interruption.get_or_insert(Interruption::Kill);
        setup.snapshot = Some(snapshot);
        Self::with_setup(servers, seed, &mut rng, setup, &[])
    }

    /// Returns the text of the row at which the relay stalls the snapshot. An incremental one stalls inside
    /// any table, so that migrations meet finished, partly read and unread tables.
    pub(super) fn choose_stalling_row(
        &mut self,
        snapshot: Snapshot,
        rng: &mut fastrand::Rng,
    ) -> &'static str {
        if self.setup.method == Method::Transaction {
            return tables::LAST_ROW;
        }
        let table = TABLES[rng.usize(..TABLES.len())];
        let sql = tables::mark_inner_row(table, snapshot.rows_per_table);
        self.stage.scene.sql(&sql);
        tables::INNER_ROW
    }

    /// Changes rows while the snapshot is stalled, and ends the stall. Migrations follow: as a backlog after a
    /// kill, and otherwise beside the stream or the repeated transactional snapshot.
    pub(super) fn interrupt_snapshot(
        &mut self,
        interruption: Interruption,
        round: u64,
        rng: &mut fastrand::Rng,
    ) {
        let migrations = self.draw_migrations(round, rng);
        let relay = self.servers.relay(Link::Postgres);
        let scene = &self.stage.scene;
        load::write(&scene.postgres, &scene.name, &load::writer(rng, 12));
        if interruption == Interruption::Disconnect {
            // The stalled transaction holds a lock, which a migration would wait for.
            if self.setup.method == Method::Transaction {
                relay.cut();
            }
            load::write(&scene.postgres, &scene.name, &migrations);
            if self.setup.method == Method::Incremental {
                relay.cut();
            }
            return;
        }
        for walpost in &mut self.stage.walposts {
            walpost.kill();
        }
        relay.cut();
        load::write(&scene.postgres, &scene.name, &migrations);
        self.start_all_again();
    }
}
