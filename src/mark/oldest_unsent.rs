//! Measures the age of the oldest unsent row. Unlike the lag, it includes dead-lettered and skipped rows.
//!
//! Sent rows can be most of a table, so a query runs only if its plan reads nothing but indexes on the sent
//! marker. Only the planner knows which index serves `mark.unsent.condition`.

use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::Value;
use tokio::time::sleep;
use tracing::info;

use super::queue::MarkQueue;
use super::tables::with_descendants;
use super::{MarkerOptions, Target};
use crate::common::error::Failure;
use crate::config::mentions;
use crate::postgres::{LockTimeout, Session, identifier};
use crate::source::{Catalog, ComparedTable};
use crate::verify::outbox::listed_outbox_tables;

const ATTEMPT: &str = "find the oldest unsent row";

const INTERVAL: Duration = Duration::from_secs(5);

/// How often to look whether the connector has connected.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The delay after a failure doubles up to this, since a missing index usually stays missing.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// A pause is at least this many times as long as the measurement before it.
const PAUSE_FACTOR: u32 = 20;

/// A new session finds new and renamed tables, and follows the connector to another server.
const SESSION_LIFETIME: Duration = Duration::from_secs(60);

/// A `timestamp` column needs the time zone in which the application writes.
const SETTINGS: &str = "SET enable_seqscan = off; SET jit = off; SET max_parallel_workers_per_gather = 0; \
    SET statement_timeout = '2s'; SET TimeZone = DEFAULT";

/// Reports the age for as long as the connector runs. Never returns.
pub(super) async fn watch(options: &MarkerOptions, queue: &MarkQueue) {
    let mut delay = INTERVAL;
    let mut logged = None;
    loop {
        let Some(target) = queue.target().filter(|_| !queue.is_standby()) else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        let Err(failure) = measure_in_session(options, queue, &target).await else {
            delay = INTERVAL;
            logged = None;
            continue;
        };
        queue.set_oldest_unsent(None);
        let reason = failure.to_string();
        if logged.as_ref() != Some(&reason) {
            info!(reason, "the age of the oldest unsent row is not reported");
            logged = Some(reason);
        }
        sleep(delay).await;
        delay = MAX_RETRY_DELAY.min(delay * 2);
    }
}

async fn measure_in_session(
    options: &MarkerOptions,
    queue: &MarkQueue,
    target: &Target,
) -> Result<(), Failure> {
    let (session, connector, listing) = options
        .sessions
        .connect_and_list(&target.connector, "unsent")
        .await?;
    let tables = listed_outbox_tables(Catalog::listed(&session, &listing), &connector).await?;
    drop(listing);
    for table in &tables {
        table.check(&connector.database.user, &connector.recovery)?;
    }
    // With `off`, a policy that is created later is an error, instead of an age of 0.
    let has_policies = tables.iter().any(|table| table.state.row_security);
    let settings = format!(
        "{SETTINGS}; SET row_security = {has_policies}; {}",
        LockTimeout::Long.for_session()
    );
    session.run(ATTEMPT, &settings).await?;
    let opened = Instant::now();
    while opened.elapsed() < SESSION_LIFETIME {
        if queue.is_standby() {
            queue.set_oldest_unsent(None);
            break;
        }
        let began = Instant::now();
        let mut ages = Vec::new();
        for table in &tables {
            ages.push(age_seconds(&session, table).await?);
        }
        queue.set_oldest_unsent(ages.into_iter().max());
        sleep(INTERVAL.max(began.elapsed() * PAUSE_FACTOR)).await;
    }
    Ok(())
}

/// 0 if no unsent row has a time in the past.
async fn age_seconds(session: &Session, table: &ComparedTable) -> Result<u64, Failure> {
    let label = &table.label;
    let Some(time) = table.columns.time.as_deref() else {
        return Err(Failure::config(format!(
            "table {label} has no known timestamp column; if it has one of type timestamptz or timestamp, \
             set outbox.time.column"
        )));
    };
    let mut condition = table
        .unsent_condition
        .as_deref()
        .unwrap_or("true")
        .to_owned();
    let names = table
        .state
        .columns
        .iter()
        .map(|column| column.name.as_str());
    let mut markers: Vec<&str> = names
        .filter(|name| *name != time && mentions(&condition, name))
        .collect();
    // Where marking deletes, every row is unsent, and an index on the time finds the oldest.
    if markers.is_empty() {
        markers.push(time);
        condition += &format!(" AND {} >= '-infinity'", identifier(time));
    }
    let indexes = Index::read_all(session, table).await?;
    // `OFFSET 0` keeps the planner from walking an index on the time through all sent rows. A bitmap scan
    // comes last, because it revisits the entries of marked rows until the next vacuum.
    for (fence, bitmap_scans) in [("", "off"), ("OFFSET 0", "off"), ("OFFSET 0", "on")] {
        let setting = format!("SET LOCAL enable_bitmapscan = {bitmap_scans}");
        // The upper limit covers -infinity.
        let query = format!(
            "SELECT least(greatest(date_part('epoch', now()) - date_part('epoch', min(t)::timestamptz), 0), 1e12)::bigint \
             FROM (SELECT {} FROM {} AND {condition} {fence}) unsent (t)",
            identifier(time),
            table.source()
        );
        let explain = format!("{setting}; EXPLAIN (FORMAT JSON) {query}");
        let plan: String = session.row(ATTEMPT, &explain).await?;
        let plan = serde_json::from_str::<Value>(&plan);
        if plan.is_ok_and(|plan| skips_sent_rows(&plan[0]["Plan"], &indexes, &markers)) {
            return session.row(ATTEMPT, &format!("{setting}; {query}")).await;
        }
    }
    Err(Failure::config(format!(
        "no index of table {label} finds the unsent rows; create one on {}, with mark.unsent.condition as its \
         WHERE clause",
        identifier(time)
    )))
}

#[derive(Deserialize)]
struct Index {
    name: String,
    /// `None` if the index has just been dropped.
    first_key: Option<String>,
    predicate: Option<String>,
}

impl Index {
    /// The indexes of the table, and of its partitions and children.
    async fn read_all(session: &Session, table: &ComparedTable) -> Result<Vec<Self>, Failure> {
        let sql = format!(
            "SELECT relname AS name, pg_get_indexdef(indexrelid, 1, true) AS first_key, \
             pg_get_expr(indpred, indrelid) AS predicate \
             FROM pg_index JOIN pg_class c ON c.oid = indexrelid WHERE indrelid IN (SELECT oid FROM ({}) tree)",
            with_descendants(std::slice::from_ref(table))
        );
        session.rows(ATTEMPT, &sql).await
    }

    /// Whether `column` limits the entries that a scan with this index condition reads.
    fn is_limited_by(&self, column: &str, condition: &str) -> bool {
        let has_column = |sql: Option<&str>| sql.is_some_and(|sql| mentions(sql, column));
        has_column(self.predicate.as_deref())
            || (has_column(self.first_key.as_deref()) && mentions(condition, column))
    }
}

/// Whether each scan of a plan uses an index that one of the columns `markers` limits.
fn skips_sent_rows(node: &Value, indexes: &[Index], markers: &[&str]) -> bool {
    let is_limited = match node["Index Name"].as_str() {
        Some(name) => {
            let condition = node["Index Cond"].as_str().unwrap_or_default();
            let index = indexes.iter().find(|index| index.name == name);
            index.is_some_and(|index| {
                markers
                    .iter()
                    .any(|marker| index.is_limited_by(marker, condition))
            })
        }
        // The children of a bitmap heap scan name its indexes.
        None => node["Relation Name"].is_null() || node["Node Type"] == "Bitmap Heap Scan",
    };
    let mut children = node["Plans"].as_array().into_iter().flatten();
    is_limited && children.all(|child| skips_sent_rows(child, indexes, markers))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_partial_index_or_a_first_key_on_the_marker_skips_sent_rows() {
        let indexes = [
            ("partial", "id", "(state = 0)"),
            ("first", "state", ""),
            ("other", "created_at", ""),
            ("tenant", "id", "(tenant = 1)"),
        ]
        .map(|(name, first_key, predicate)| Index {
            name: name.to_owned(),
            first_key: Some(first_key.to_owned()),
            predicate: Some(predicate.to_owned()),
        });
        let scan =
            |index: &str, condition: &str| json!({"Index Name": index, "Index Cond": condition});
        let bitmap = |index: Value| json!({"Node Type": "Bitmap Heap Scan", "Relation Name": "t", "Plans": [index]});
        let whole = json!({"Node Type": "Seq Scan", "Relation Name": "t"});
        for (scans, expected) in [
            (vec![scan("partial", "")], true),
            (vec![bitmap(scan("first", "(state = 0)"))], true),
            (vec![scan("first", "")], false),
            (vec![bitmap(scan("other", "(state = 0)"))], false),
            (vec![scan("other", "(created_at IS NOT NULL)")], false),
            (vec![scan("tenant", "")], false),
            (vec![scan("partial", ""), whole], false),
        ] {
            let plan = json!({"Node Type": "Append", "Plans": scans});
            assert_eq!(
                skips_sent_rows(&plan, &indexes, &["state"]),
                expected,
                "{plan}"
            );
        }
    }
}
