//! The initial snapshot of an act: its method, and what interrupts it.

use super::event::{self, Event, Op};
use super::tables::{self, TABLES};
use super::{Changes, load};
use crate::plan::{Link, mixed};
use crate::support::checker::{Breach, Findings};

/// `snapshot.method`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    Transaction,
    Incremental,
}

impl Method {
    pub(super) fn draw(act: u64) -> Self {
        if mixed(0x3E7D, act).bool() {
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
            // Only the smaller one fits into a Kafka transaction.
            rows_per_table: if rng.bool() { 30 } else { 150 },
            interruption: rng.choice(interruptions).filter(|_| match method {
                Method::Transaction => rng.bool(),
                Method::Incremental => rng.u8(..4) > 0,
            }),
        }
    }
}

impl Changes<'_> {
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

    /// Changes rows while the snapshot is stalled, and ends the stall. An incremental snapshot also meets
    /// migrations: as a backlog after a kill, and otherwise beside the stream.
    pub(super) fn interrupt_snapshot(
        &mut self,
        interruption: Interruption,
        round: u64,
        rng: &mut fastrand::Rng,
    ) {
        let migrations = match self.setup.method {
            Method::Transaction => Vec::new(),
            Method::Incremental => self.draw_migrations(round, rng),
        };
        let relay = self.servers.relay(Link::Postgres);
        let scene = &self.stage.scene;
        load::write(&scene.postgres, &scene.name, &load::writer(rng, 12));
        if interruption == Interruption::Disconnect {
            load::write(&scene.postgres, &scene.name, &migrations);
            relay.cut();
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
