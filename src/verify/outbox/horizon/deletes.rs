//! Compares the deletes in the server's statistics with those that `sql/cleanup.sql` has recorded.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Deserialize;
use tracing::debug;

use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::offset::{DeleteStatistics, Own, Ownership};
use crate::postgres::Session;

const ATTEMPT: &str = "count the deletes from the outbox";

/// How often the Postgres statistics of deleted outbox rows are read. Each read costs a scan for
/// each table, and stale numbers only make a recovery more cautious.
const READING_INTERVAL: Duration = Duration::from_secs(10);

/// A query for the deletes of each outbox table, and for its cleanup if it has one. It returns at least one row if the
/// server counts deletes.
const COUNTED: &str = "WITH RECURSIVE member (outbox, cleanup, oid) AS (\
    SELECT o.oid, c.oid, o.oid FROM pg_class o LEFT JOIN pg_class c ON c.relnamespace = o.relnamespace \
    AND o.relname = 'outbox' AND c.relname = 'walpost_cleanup' \
    AND has_schema_privilege(c.relnamespace, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') \
    WHERE o.oid = ANY ('{{tables}}'::oid[]) \
    UNION SELECT outbox, cleanup, inhrelid FROM member JOIN pg_inherits ON inhparent = member.oid) \
    SELECT coalesce(round(extract(epoch FROM greatest(a.stats_reset, pg_stat_get_db_stat_reset_time(d.oid))) \
    * 1000000)::bigint, 0) AS reset_us, outbox, cleanup::regclass, deleted FROM pg_stat_archiver a \
    JOIN pg_database d ON datname = current_database() \
    LEFT JOIN (SELECT outbox, cleanup, sum(pg_stat_get_tuples_deleted(oid)) AS deleted FROM member \
    GROUP BY outbox, cleanup) t ON true \
    WHERE NOT pg_is_in_recovery() AND current_setting('track_counts')::boolean";

/// A row of [`COUNTED`].
#[derive(Deserialize)]
struct DeletesRow {
    reset_us: i64,
    outbox: Option<Oid>,
    cleanup: Option<String>,
    deleted: Option<u64>,
}

/// Reads the deletes from the outbox `tables` that their cleanups have not recorded. `None` if the server counts no
/// deletes, as on a standby.
pub(crate) async fn read_deletes(
    session: &Session,
    tables: &[Oid],
) -> Result<Option<DeleteStatistics>, Failure> {
    let oids: Vec<String> = tables.iter().map(Oid::to_string).collect();
    let sql = COUNTED.replace("{tables}", &oids.join(","));
    let rows: Vec<DeletesRow> = session.rows(ATTEMPT, &sql).await?;
    let Some(first) = rows.first() else {
        return Ok(None);
    };
    let mut total = 0;
    let mut unexplained = BTreeMap::<Oid, i64>::new();
    let mut recorded = Vec::new();
    for row in &rows {
        let (Some(table), Some(deleted)) = (row.outbox, row.deleted) else {
            continue;
        };
        total += deleted;
        unexplained.insert(table, deleted.cast_signed());
        if let Some(cleanup) = &row.cleanup {
            // The table of an earlier release lacks the column.
            recorded.push(format!(
                "SELECT {table}::oid AS outbox, to_jsonb(c) ->> 'deleted' AS deleted FROM {cleanup} c"
            ));
        }
    }
    // Read second, so that it includes every delete of the cleanup that the statistics have.
    if !recorded.is_empty() {
        let recorded = recorded.join(" UNION ALL ");
        let sql = format!("SET LOCAL lock_timeout = '100ms'; {recorded}");
        for (table, deleted) in session.rows::<(_, Option<i64>)>(ATTEMPT, &sql).await? {
            if let Some(deleted) = deleted {
                *unexplained.entry(table).or_default() -= deleted;
            }
        }
    }
    unexplained.retain(|_, count| *count != 0);
    Ok(Some(DeleteStatistics {
        reset_us: first.reset_us,
        total,
        unexplained,
    }))
}

/// Polls the Postgres statistics of deletes from outbox tables, and holds the result for the next
/// sample of the server's WAL position.
#[derive(Default)]
pub(super) struct DeleteWatch {
    read_at: Option<Instant>,
    last: Option<DeleteStatistics>,
    has_news: bool,
}

impl DeleteWatch {
    pub(super) fn is_due(&self) -> bool {
        self.read_at
            .is_none_or(|at| at.elapsed() >= READING_INTERVAL)
    }

    /// Reads the delete statistics. Delivery does not depend on them, so a failure only keeps the older ones.
    pub(super) async fn read(&mut self, session: &Session, ownership: &Ownership) {
        self.read_at = Some(Instant::now());
        let mut tables = ownership.all();
        tables.retain(|_, own| matches!(own, Own::Table(_)));
        let tables: Vec<Oid> = tables.into_keys().collect();
        match read_deletes(session, &tables).await {
            Ok(statistics) => {
                self.has_news |= statistics.is_some() && statistics != self.last;
                self.last = statistics;
            }
            Err(error) => debug!(%error, "cannot count deletes"),
        }
    }

    /// Whether the Postgres statistics of deletes from outbox tables have changed since the last
    /// call of [`Self::take_for_sample`].
    pub(super) fn has_news(&self) -> bool {
        self.has_news
    }

    pub(super) fn take_for_sample(&mut self) -> Option<DeleteStatistics> {
        self.has_news = false;
        self.last.clone()
    }
}
