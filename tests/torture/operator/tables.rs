//! The application: its tables, and the transactions that write to them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use fastrand::Rng;
use postgres::{Client, Error, Transaction};

use super::plan::Plan;

pub(super) const CHANGE_TABLES: [&str; 2] = ["items", "notes"];

/// The rows of each table before the first start. Only a snapshot or a repair can publish them.
const EXISTING_ROWS: u64 = 20;

/// Makes the existing rows span several of the server's send buffers.
const PADDING: &str = "repeat('x', 1500)";

/// Exceeds the broker's size limit, also when it is compressed.
const POISON_PADDING: &str =
    "(select string_agg(md5(i::text), '') from generate_series(1, 20000) i)";

/// Keeps a poison row out of the rows that change, whose updates would lack its TOAST value.
pub(super) const POISON_NUMBERS_FROM: u64 = 1_000_000;

/// Only so many of the newest rows change. A later change of a row would hide the loss of an earlier one.
const CHANGING_ROWS: u64 = 8;

/// So few that the writers often meet at one aggregate.
const AGGREGATES: u64 = 3;

/// `outbox.transaction.buffer.bytes` where events are updated. One event without padding fits.
pub(super) const BUFFER_BYTES: usize = 2048;

/// The events of a large transaction. With their padding, it outgrows the buffer in the middle of its updates.
const LARGE_TRANSACTION_EVENTS: u64 = 4;

/// How the application writes an outbox event. It always locks the aggregate, which gives a key's commits an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Habit {
    LocksFirst,
    /// As Hibernate does. Neither a sequence nor the transaction id then has the order of the commits.
    InsertsFirst,
}

impl Habit {
    pub(super) const ALL: [Self; 2] = [Self::LocksFirst, Self::InsertsFirst];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::LocksFirst => "lock before they insert",
            Self::InsertsFirst => "insert before they lock",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tables {
    Outbox,
    ChangeEvents,
}

impl Tables {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Outbox => "outbox",
            Self::ChangeEvents => "change events",
        }
    }

    /// A snapshot reaches its pause point at least so often: twice for each table, and once at its end.
    pub(super) fn snapshot_reads(self) -> u8 {
        match self {
            Self::Outbox => 3,
            Self::ChangeEvents => 5,
        }
    }

    /// The table that gets a poison event, or leaves the publication.
    pub(super) fn first(self) -> &'static str {
        match self {
            Self::Outbox => "outbox",
            Self::ChangeEvents => CHANGE_TABLES[0],
        }
    }

    /// The outbox has only the columns that Debezium's Event Router expects.
    pub(super) fn definition(self) -> String {
        match self {
            Self::Outbox => "create table outbox (id uuid primary key default gen_random_uuid(),
                aggregatetype text not null, aggregateid text not null, type text not null, payload jsonb)"
                .to_owned(),
            Self::ChangeEvents => CHANGE_TABLES
                .map(|table| {
                    format!("create table {table} (id bigint primary key, n bigint not null, padding text);")
                })
                .concat(),
        }
    }
}

#[derive(Clone)]
pub(super) struct Load {
    tables: Tables,
    habit: Habit,
    updates_events: bool,
    is_marked: bool,
    aggregate_type: String,
    /// The numbers of the outbox events, in the order in which they have locked their aggregates.
    lock_order: Arc<Mutex<Vec<u64>>>,
    /// Unlike a sequence, this is not restored, so a new row never looks like a lost one.
    next_number: Arc<AtomicU64>,
}

impl Load {
    /// Inserts the existing rows.
    pub(super) fn new(plan: &Plan, aggregate_type: &str, client: &mut Client) -> Self {
        let load = Self {
            tables: plan.tables,
            habit: plan.habit,
            updates_events: plan.updates_events,
            is_marked: plan.is_marked,
            lock_order: Arc::default(),
            aggregate_type: aggregate_type.to_owned(),
            next_number: Arc::new(AtomicU64::new(EXISTING_ROWS)),
        };
        let inserts: String = (0..EXISTING_ROWS)
            .map(|n| load.insert(n, PADDING))
            .collect();
        client.batch_execute(&inserts).unwrap();
        load
    }

    fn insert(&self, n: u64, padding: &str) -> String {
        match self.tables {
            Tables::Outbox => format!(
                "insert into outbox (aggregatetype, aggregateid, type, payload)
                 values ('{}', {n} % {AGGREGATES}, 'Written',
                         jsonb_build_object('n', {n}, 'padding', {padding}));",
                self.aggregate_type
            ),
            Tables::ChangeEvents => CHANGE_TABLES
                .map(|table| format!("insert into {table} values ({n}, {n}, {padding});"))
                .concat(),
        }
    }

    pub(super) fn lock_order(&self) -> Vec<u64> {
        self.lock_order.lock().unwrap().clone()
    }

    /// Writes all but the commit. A transaction locks one aggregate or older row at most, and thus cannot deadlock.
    fn write(&self, transaction: &mut Transaction<'_>, random: &mut Rng) -> Result<(), Error> {
        if self.updates_events && random.u8(..3) == 0 {
            return self.write_large(transaction, random);
        }
        let n = self.next_number.fetch_add(1, Ordering::Relaxed);
        match self.tables {
            Tables::Outbox => self.write_events(transaction, &[n], "null", random),
            Tables::ChangeEvents => transaction.batch_execute(&self.changes(n, random)),
        }
    }

    fn write_large(
        &self,
        transaction: &mut Transaction<'_>,
        random: &mut Rng,
    ) -> Result<(), Error> {
        let count = LARGE_TRANSACTION_EVENTS * AGGREGATES;
        let first = self.next_number.fetch_add(count, Ordering::Relaxed);
        let numbers: Vec<u64> = (first..first + count)
            .step_by(AGGREGATES as usize)
            .collect();
        self.write_events(transaction, &numbers, PADDING, random)
    }

    /// The `numbers` belong to one aggregate.
    fn write_events(
        &self,
        transaction: &mut Transaction<'_>,
        numbers: &[u64],
        padding: &str,
        random: &mut Rng,
    ) -> Result<(), Error> {
        let lock = format!(
            "select pg_advisory_xact_lock(125, {} % {AGGREGATES});",
            numbers[0]
        );
        let mut inserts = String::new();
        let mut updates = String::new();
        for &n in numbers {
            if !self.updates_events {
                inserts += &self.insert(n, padding);
                continue;
            }
            let draft = if random.bool() {
                "null".to_owned()
            } else {
                format!("jsonb_build_object('n', {n}, 'draft', true)")
            };
            inserts += &format!(
                "insert into outbox (aggregatetype, aggregateid, type, payload)
                 values ('{}', {n} % {AGGREGATES}, 'Draft {n}', {draft});",
                self.aggregate_type
            );
            updates += &format!(
                "savepoint flush;
                 update outbox set type = 'Written', payload = jsonb_build_object('n', {n}, 'padding', {padding})
                 where type = 'Draft {n}';"
            );
        }
        let statements = match self.habit {
            Habit::LocksFirst => format!("{lock} {inserts} {updates}"),
            Habit::InsertsFirst => {
                // The pause lets another transaction overtake this one.
                let seconds = random.f32() / 10.0;
                format!("{inserts} select pg_sleep({seconds}); {lock} {updates}")
            }
        };
        transaction.batch_execute(&statements)?;
        self.lock_order.lock().unwrap().extend(numbers);
        Ok(())
    }

    fn changes(&self, n: u64, random: &mut Rng) -> String {
        let table = random.choice(CHANGE_TABLES).unwrap();
        let id = n - random.u64(1..=CHANGING_ROWS);
        let change = if random.bool() {
            format!("update {table} set n = {n} where id = {id}")
        } else {
            format!("delete from {table} where id = {id}")
        };
        self.insert(n, "null") + &change
    }

    pub(super) fn commit_some(&self, client: &mut Client, random: &mut Rng) {
        for _ in 0..random.u8(1..=4) {
            let mut transaction = client.transaction().unwrap();
            self.write(&mut transaction, random).unwrap();
            transaction.commit().unwrap();
        }
    }

    /// Commits an outbox event of each aggregate.
    pub(super) fn commit_to_each_key(&self, client: &mut Client, random: &mut Rng) {
        let first = self.next_number.fetch_add(AGGREGATES, Ordering::Relaxed);
        for n in first..first + AGGREGATES {
            let mut transaction = client.transaction().unwrap();
            self.write_events(&mut transaction, &[n], "null", random)
                .unwrap();
            transaction.commit().unwrap();
        }
    }

    /// Commits updated events in transactions on both sides of the buffer's size.
    pub(super) fn commit_small_and_large(&self, client: &mut Client, random: &mut Rng) {
        self.commit_to_each_key(client, random);
        let mut transaction = client.transaction().unwrap();
        self.write_large(&mut transaction, random).unwrap();
        transaction.commit().unwrap();
    }

    /// Commits a row that is too large for its topic, and a good one after it.
    pub(super) fn commit_poison(&self, client: &mut Client) {
        let n = self.next_number.fetch_add(1, Ordering::Relaxed);
        let large = POISON_NUMBERS_FROM + n;
        let poison = match self.tables {
            Tables::Outbox => self.insert(large, POISON_PADDING),
            Tables::ChangeEvents => format!(
                "insert into {} values ({large}, {large}, {POISON_PADDING});",
                self.tables.first()
            ),
        };
        let statements = poison + &self.insert(n, "null");
        client.batch_execute(&statements).unwrap();
    }

    /// Commits an outbox event, deletes its row, and returns its id. Marking requires that no unsent row is deleted.
    pub(super) fn commit_and_delete(&self, client: &mut Client) -> Option<String> {
        if self.tables != Tables::Outbox || self.is_marked {
            return None;
        }
        let n = self.next_number.fetch_add(1, Ordering::Relaxed);
        client.batch_execute(&self.insert(n, "null")).unwrap();
        let delete = format!("delete from outbox where payload ->> 'n' = '{n}' returning id::text");
        Some(client.query_one(&delete, &[]).unwrap().get(0))
    }

    /// Commits an outbox event, deletes all rows as a cleanup does that is ahead of the connector, and returns the
    /// event's id.
    pub(super) fn commit_and_clean_up(&self, client: &mut Client) -> Option<String> {
        let id = self.commit_and_delete(client)?;
        client.batch_execute("delete from outbox").unwrap();
        Some(id)
    }

    pub(super) fn start_writer(&self, mut client: Client, mut random: Rng) -> Writer {
        let load = self.clone();
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            let continues_after = |milliseconds| {
                let waited = stopped.recv_timeout(Duration::from_millis(milliseconds));
                waited == Err(RecvTimeoutError::Timeout)
            };
            // The pauses grow, so that a slow machine does not get many more rows.
            let mut max_pause_ms = 100;
            while continues_after(random.u64(..max_pause_ms)) {
                max_pause_ms += 50;
                let mut transaction = client.transaction()?;
                load.write(&mut transaction, &mut random)?;
                if continues_after(random.u64(..80)) {
                    transaction.commit()?;
                }
            }
            Ok(())
        });
        Writer { stop, thread }
    }
}

/// A thread whose transactions overlap with those of the others.
pub(super) struct Writer {
    stop: Sender<()>,
    thread: JoinHandle<Result<(), Error>>,
}

impl Writer {
    pub(super) fn stop(self) {
        drop(self.stop);
        let result = self.thread.join().unwrap();
        result.expect("the application's writes succeed");
    }
}
