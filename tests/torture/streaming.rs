//! Rounds in which the server streams every transaction above 64 kB while it is in progress.

use std::fmt;

use crate::plan::{Step, Work, generator};
use crate::stage::Stage;
use crate::support::Connector;

/// Makes the server send a block.
const BULK: Step =
    Step::Sql("insert into other (note) select repeat('x', 200) from generate_series(1, 400);");

const SAVEPOINT: Step = Step::Sql("savepoint streamed;");
const ROLLBACK: Step = Step::Sql("rollback to streamed; release streamed;");
const RELEASE: Step = Step::Sql("release streamed;");

/// What a savepoint does before it is rolled back. The last three are rare: a logical message, more
/// than walpost buffers, and enough changes for a large spill file.
const ROLLED_BACK: [&str; 6] = [
    "select n ghost from emit('a-0', 300, 100, true);",
    "savepoint nested; select n ghost from emit('b-1', 5, 10, true); release nested;",
    "set local lock_timeout = '2s'; alter table outbox drop payload;
     insert into outbox (id, aggregatetype, aggregateid) values (event_id('ghost'), 'a', 'a-0');",
    r#"select pg_logical_emit_message(true, 'outbox', '{"id": "a-0:1", "aggregatetype": "a",
       "aggregateid": "a-0", "type": "T", "payload": {"n": 1, "ghost": true}}');"#,
    "select n ghost from emit('a-0', 150, 60000, true);",
    "select n ghost from emit('b-1', 1, 10, true);
     insert into other (note) select 'x' from generate_series(1, 5000); select pg_sleep(0.3);",
];

const COMMITTED_DDL: [&str; 2] = [
    "set local lock_timeout = '2s'; alter table outbox add if not exists streamed int;",
    "set local lock_timeout = '2s'; alter table outbox drop if exists streamed;",
];

/// Lets the connector read logical messages, except those of [`Step::Other`].
pub(crate) fn with_messages(connector: Connector) -> Connector {
    let decode = "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";
    connector
        .set("transforms", "decode,outbox")
        .set("transforms.decode.type", decode)
        .set("message.prefix.include.list", "outbox")
}

/// Sets `logical_decoding_work_mem` for the round, and returns its additional writers.
pub(crate) fn prepare(stage: &mut Stage, seed: u64, round: u64) -> Vec<Vec<Work>> {
    let streams = !round.is_multiple_of(2);
    let memory = if streams { "64kB" } else { "64MB" };
    let mut client = stage.scene.connect();
    let setting = format!("alter system set logical_decoding_work_mem = '{memory}'");
    // The checkpoint lets the slot's restart_lsn advance, which ends an earlier round's fallback.
    for sql in [&setting, "select pg_reload_conf()", "checkpoint"] {
        client.batch_execute(sql).unwrap();
    }
    let mut rng = generator(seed ^ 0x57EA, round);
    let writers = if streams { 2 } else { 0 };
    (0..writers)
        .map(|_| (0..rng.u8(2..5)).map(|_| transaction(&mut rng)).collect())
        .collect()
}

fn transaction(rng: &mut fastrand::Rng) -> Work {
    let key = rng.u8(..4);
    let emit = |rows, size| Step::Emit { key, rows, size };
    let mut steps = vec![emit(1, 10), BULK];
    for _ in 0..rng.u8(1..4) {
        match rng.u8(..40) {
            0 => steps.push(emit(1500, 6000)),
            1..4 => steps.push(Step::Sql(COMMITTED_DDL[rng.usize(..2)])),
            4..30 => steps.extend([SAVEPOINT, emit(rng.u32(1..200), 100), BULK, RELEASE]),
            // Rarer, because the fallback after a rollback usually lasts for the rest of the round.
            kind => {
                let choices = if kind < 36 { 0..3 } else { 3..6 };
                let sql = Step::Sql(ROLLED_BACK[rng.usize(choices)]);
                steps.extend([SAVEPOINT, sql, BULK, ROLLBACK]);
            }
        }
        steps.push(emit(1, 10));
    }
    Work::Transaction {
        steps,
        commit: rng.u8(..5) != 0,
    }
}

/// The rounds of an act in which the server is known to have streamed. Its counter misses some,
/// because a crash or a new slot resets it.
#[derive(Default)]
pub(crate) struct StreamedRounds {
    rounds: u64,
    transactions: i64,
    last_count: i64,
}

impl StreamedRounds {
    /// Call this after each round.
    pub(crate) fn observe(&mut self, stage: &mut Stage) {
        let count = stage.ask_surely(&format!(
            "select '', coalesce(sum(stream_txns), 0)::bigint from pg_stat_replication_slots
             where slot_name = '{}'",
            stage.scene.name
        ))[0]
            .1;
        let before = std::mem::replace(&mut self.last_count, count);
        let streamed = if count < before {
            count
        } else {
            count - before
        };
        self.rounds += u64::from(streamed > 0);
        self.transactions += streamed;
    }
}

impl fmt::Display for StreamedRounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (transactions, rounds) = (self.transactions, self.rounds);
        write!(
            f,
            "at least {transactions} streamed transactions in {rounds} rounds"
        )
    }
}
