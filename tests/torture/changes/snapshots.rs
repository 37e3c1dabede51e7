//! Incremental snapshots. A consumer that joins with a round must end up with the tables that were
//! signaled in it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::event::{self, Columns, Event, Key};
use super::fold::Fold;
use super::load::{NEW_VERSION, Statement, Transaction, any_table};
use super::migrations::Migrated;
use super::tables::TABLES;
use crate::stage::Stage;
use crate::support::checker::Findings;
use crate::support::table_oracle::list;
use crate::support::{http, usage};

/// Rows whose TOAST values no writer changes, so that only a snapshot brings them to a new consumer.
const FIRST_COLD_ROW: u32 = 500;
const LAST_COLD_ROW: u32 = 505;

/// The transactions of a further writer. It signals only if the stream `has_started`.
pub(super) fn writer(rng: &mut fastrand::Rng, has_started: bool) -> Vec<Transaction> {
    let cold = TABLES.map(|table| {
        let rows = table.new_rows(FIRST_COLD_ROW, LAST_COLD_ROW, 1);
        format!(
            "insert into {} {rows} on conflict do nothing",
            table.insert_target()
        )
    });
    let mut transactions = Vec::from_iter(cold.map(|sql| vec![Statement::Sql(sql)]));
    if !has_started || rng.u8(..3) == 0 {
        return transactions;
    }
    let table = any_table(rng);
    let update = |row: u32| {
        let rows = format!("n between {row} and {}", row + 2);
        Statement::Sql(format!(
            "update {} set {NEW_VERSION} where {rows}",
            table.name
        ))
    };
    let other = any_table(rng);
    let meanwhile = format!("{}; {}", signal(table.name), signal(other.name));
    transactions.push(if rng.bool() {
        vec![Statement::Sql(meanwhile)]
    } else {
        let delay = Duration::from_millis(rng.u64(100..800));
        let begin = Statement::Sql("begin".to_owned());
        vec![
            begin,
            update(FIRST_COLD_ROW),
            Statement::DelayedCommit { delay, meanwhile },
        ]
    });
    let pause = Statement::Sql("select pg_sleep(0.002)".to_owned());
    transactions.extend(vec![
        vec![update(FIRST_COLD_ROW + 3), pause];
        rng.usize(..150)
    ]);
    transactions
}

fn signal(table: &str) -> String {
    format!(
        r#"insert into signals values (gen_random_uuid(), 'execute-snapshot', '{{"data-collections": ["public.{table}"]}}')"#
    )
}

/// A signal that [`compare`] does not see.
pub(super) fn unrecorded_signal(table: &str) -> String {
    format!(
        "do $$ declare sent text; begin {} returning id into sent; delete from signals where id = sent; end $$",
        signal(table)
    )
}

/// `Ok` once the active process reports every snapshot as completed. It must have streamed the signals.
pub(super) fn completed(stage: &Stage, migrated: &Migrated) -> Result<(), String> {
    let statuses = stage.walposts.iter().filter_map(|walpost| {
        let port = usage::listening_port(walpost.pid())?;
        Some(http::get(port, "/status?scope=worker")?.json()["connectors"][0].take())
    });
    let active = Vec::from_iter(statuses.filter(|status| status["state"] == "streaming"));
    let [status] = &active[..] else {
        return Err(format!("{} processes are streaming", active.len()));
    };
    if status["is_listing_tables"] == true {
        return Err("the stream has not listed its tables".to_owned());
    }
    let load = &status["initial_load"];
    // The fold shows whether the load has given up any table but a withheld one.
    let is_excused = load["state"] == "failed" && migrated.has_lost_rules;
    if !load.is_null() && load["state"] != "completed" && !is_excused {
        return Err(format!("the initial load is not complete: {load}"));
    }
    let mut snapshots = status["incremental_snapshots"]
        .as_array()
        .into_iter()
        .flatten();
    let is_obsolete =
        |it: &Value| it["state"] == "stopped" && migrated.has_left(it["table"].as_str().unwrap());
    // The rules of its root no longer match a detached partition, although it may still be published.
    let is_withheld = |it: &Value| {
        let cause = it["cause"].as_str().unwrap_or_default();
        it["state"] == "failed"
            && cause.contains("takes no snapshot of the table")
            && migrated.is_former_partition(it["table"].as_str().unwrap())
    };
    // A further migration can rule out an automatic snapshot, and the topic then stays outdated.
    let outdated = list(&status["marked_tables"]);
    let is_ruled_out = |it: &Value| {
        it["state"] == "stopped" && outdated.iter().any(|mark| mark["table"] == it["table"])
    };
    let has_ended = |it: &Value| {
        it["state"] == "completed" || is_obsolete(it) || is_withheld(it) || is_ruled_out(it)
    };
    match snapshots.find(|it| !has_ended(it)) {
        Some(snapshot) => Err(format!("a snapshot is not complete: {snapshot}")),
        None => Ok(()),
    }
}

/// Gives an empty `fold` only the `events` of this round, for the tables that it has signaled.
pub(super) fn compare(
    stage: &mut Stage,
    mut fold: Fold,
    events: &[Event],
    rows: &BTreeMap<Key, Columns>,
    findings: &mut Findings,
) {
    let signaled = stage.ask_surely(
        "with taken as (delete from signals returning data)
         select split_part(data::json -> 'data-collections' ->> 0, '.', 2), 0::bigint from taken",
    );
    let tables = Vec::from_iter(signaled.iter().map(|(name, _)| event::table_index(name)));
    let mut rows = rows.clone();
    let events = events.iter().filter(|event| tables.contains(&event.key.0));
    events.for_each(|event| fold.apply(event.clone()));
    rows.retain(|key, _| tables.contains(&key.0));
    fold.compare(rows, findings);
}
