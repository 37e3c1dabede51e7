//! Writers: transactions that share keys, roll back, and change the table.

use std::fmt::Write as _;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use postgres::{Client, SimpleQueryMessage};

use crate::layout::Layout;
use crate::plan::{Step, Work};
use crate::support::Postgres;

/// What an act's database holds. Each event has the next number of its key, drawn under the lock
/// of the key's row: numbers of one key are without gaps and rise in commit order, whoever writes.
const SCHEMA: &str = "
    create table other (id bigint generated always as identity primary key, note text);
    create table counters (key text primary key, n bigint not null);
    create function emit(of text, rows int, size int, ghost bool, out key text, out n bigint)
    language plpgsql as $$
    declare last bigint;
    begin
        insert into counters as c values (of, rows)
            on conflict on constraint counters_pkey do update set n = c.n + rows
            returning c.n into last;
        insert into outbox (id, aggregatetype, aggregateid, n, payload)
            select id, split_part(of, '-', 1), of, i,
                   jsonb_build_object('id', id::text, 'n', i, 'ghost', ghost, 'size', size,
                                      'pad', repeat(chr(97 + (i % 26)::int), size))
            from (select i, event_id(of || ':' || i) id
                  from generate_series(last - rows + 1, last) i order by i) events;
        key := of;
        n := last;
    end $$;";

/// Two partitions, and what is done to them while rows pour in: one gets another name, or is detached
/// and gives its place to a new one.
const PARTITIONS: &str = "
    create table outbox_a partition of outbox for values with (modulus 2, remainder 0);
    create table outbox_b partition of outbox for values with (modulus 2, remainder 1);
    create function fresh() returns text language sql as
        $$ select 'outbox_' || pg_current_xact_id() $$;
    create function some_partition() returns regclass language sql as
        $$ select inhrelid::regclass from pg_inherits
           where inhparent = 'outbox'::regclass order by random() limit 1 $$;
    create function rename_one() returns void language plpgsql as $$
    begin
        execute format('alter table %s rename to %I', some_partition(), fresh());
    end $$;
    create function replace_one() returns void language plpgsql as $$
    declare
        old regclass = some_partition();
        bounds text = (select pg_get_expr(relpartbound, oid) from pg_class where oid = old);
    begin
        execute format('alter table outbox detach partition %s', old);
        execute format('create table %I partition of outbox %s', fresh(), bounds);
    end $$;";

/// Writers find the outbox in either schema.
const MOVE: &str = "
    create schema attic;
    create function move_it() returns void language plpgsql as $$
    declare
        here text = (select relnamespace::regnamespace from pg_class where oid = 'outbox'::regclass);
    begin
        execute format('alter table outbox set schema %I',
                       case here when 'public' then 'attic' else 'public' end);
    end $$;";

/// The statements that fill the database `name`.
pub(crate) fn schema(name: &str, layout: Layout) -> String {
    let (columns, id_function) = layout.columns_and_id_function();
    let table = if layout.is_partitioned {
        format!(
            "create table outbox ({columns}, primary key (id, aggregateid))
             partition by hash (aggregateid); {PARTITIONS}"
        )
    } else {
        format!(
            "create table outbox ({columns}, primary key (id));
             create function rename_one() returns void language sql as '';
             create function replace_one() returns void language sql as '';"
        )
    };
    format!(
        "{table} {id_function} {SCHEMA} {MOVE} alter database {name} set search_path = public, attic"
    )
}

/// A committed transaction: the newest number of each key it wrote, and a WAL position that lies
/// at or behind the end of its commit.
#[derive(Debug, Clone)]
pub(crate) struct Committed {
    pub(crate) position: i64,
    pub(crate) newest: Vec<(String, i64)>,
}

/// The key called `index`; even ones and odd ones go to different topics.
pub(crate) fn key(index: u8) -> String {
    let topic = if index.is_multiple_of(2) { "a" } else { "b" };
    format!("{topic}-{index}")
}

/// The aggregate type whose topic the connector creates in `round`.
pub(crate) fn new_aggregate(round: u64) -> String {
    format!("new{round}")
}

/// Runs the work of one writer. What a lost connection leaves undecided is not in `committed`.
pub(crate) fn write(
    server: &Postgres,
    database: &str,
    work: &[Work],
    committed: &Mutex<Vec<Committed>>,
) {
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut client: Option<Client> = None;
    for piece in work {
        let mut connection = match client.take() {
            Some(open) => open,
            None => loop {
                match server.try_connect(database) {
                    Ok(open) => break open,
                    Err(error) => {
                        assert!(Instant::now() < deadline, "a writer connects: {error}");
                        std::thread::sleep(Duration::from_millis(20));
                    }
                }
            },
        };
        match run(&mut connection, piece) {
            Ok(done) => committed.lock().unwrap().extend(done),
            Err(error) => {
                // A mistake in our SQL must not pass for a fault.
                let ours = error.as_db_error().is_some_and(|error| {
                    let class = &error.code().code()[..2];
                    !matches!(class, "57" | "53" | "40" | "55")
                });
                assert!(!ours, "{piece:?}: {error:?}");
            }
        }
        if !connection.is_closed() && connection.simple_query("select 1").is_ok() {
            client = Some(connection);
        }
    }
}

fn run(client: &mut Client, work: &Work) -> Result<Option<Committed>, postgres::Error> {
    let (steps, commit) = match work {
        Work::Ddl(sql) => {
            client.simple_query("set lock_timeout = '2s'")?;
            return client.simple_query(sql).map(|_| None);
        }
        Work::Transaction { steps, commit } => (steps, *commit),
    };
    let messages = client.simple_query(&script(steps, commit))?;
    if !commit {
        return Ok(None);
    }
    let mut done = Committed {
        position: 0,
        newest: Vec::new(),
    };
    for message in &messages {
        let SimpleQueryMessage::Row(row) = message else {
            continue;
        };
        let number = |column: &str| row.try_get(column).ok()??.parse().ok();
        if let (Ok(Some(key)), Some(n)) = (row.try_get("key"), number("n")) {
            done.newest.push((key.to_owned(), n));
        }
        if let Some(position) = number("position") {
            done.position = position;
        }
    }
    Ok(Some(done))
}

fn script(steps: &[Step], commit: bool) -> String {
    let mut sql = "begin;".to_owned();
    for step in steps {
        let written = match *step {
            Step::Emit {
                key: index,
                rows,
                size,
            } => write!(
                sql,
                "select key, n from emit('{}', {rows}, {size}, {});",
                key(index),
                !commit
            ),
            Step::EmitToNewTopic {
                round,
                key,
                rows,
                size,
            } => write!(
                sql,
                "select key, n from emit('{}-{key}', {rows}, {size}, {});",
                new_aggregate(round),
                !commit
            ),
            Step::Ghost { key: index, rows } => write!(
                sql,
                "savepoint s; select n ghost from emit('{}', {rows}, 10, true); rollback to s;",
                key(index)
            ),
            Step::Delete => write!(
                sql,
                "delete from outbox where xmin = pg_current_xact_id()::xid;"
            ),
            Step::Other => write!(
                sql,
                "insert into other (note) values ('x');
                 select pg_logical_emit_message(true, 'p', 'x');"
            ),
            Step::Sql(statements) => write!(sql, "{statements}"),
            Step::Sleep(time) => write!(sql, "select pg_sleep({});", time.as_secs_f64()),
        };
        written.expect("a string grows");
    }
    let end = if commit { "commit" } else { "rollback" };
    write!(
        sql,
        "{end}; select (pg_current_wal_insert_lsn() - '0/0')::bigint position;"
    )
    .expect("a string grows");
    sql
}
