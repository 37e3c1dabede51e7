//! Looks for signs that old rows leave an outbox table. Reads statistics and a bounded sample.

use serde::Deserialize;

use super::ComparedTable;
use super::query::column_or_null;
use crate::common::error::Failure;
use crate::common::table::TableName;
use crate::postgres::{Session, literal, query_sample};
use crate::source::catalog::oid_array;

/// Whether the cutoff in a schema's `walpost_cleanup` is that of its table with this name. The row names no
/// table, because every release of `sql/cleanup.sql` cleans only this one.
pub(crate) fn has_cutoff(table: &str) -> bool {
    table == "outbox"
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
pub(crate) struct CleanupSigns {
    pub(crate) has_rows: bool,
    /// The age of the oldest sampled row; `None` without a time column.
    pub(crate) oldest_days: Option<f64>,
    /// The number of rows deleted from the table since the server's statistics were reset.
    pub(crate) deleted: f64,
    pub(crate) inserted: f64,
    /// `sql/cleanup.sql` is installed for the table.
    pub(crate) is_installed: bool,
    #[serde(skip)]
    pub(crate) last_run: Option<CleanupRun>,
}

/// A run of `sql/cleanup.sql` that has recorded a cutoff.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct CleanupRun {
    pub(crate) days_ago: f64,
    pub(crate) cutoff_age_days: f64,
}

impl CleanupSigns {
    pub(crate) async fn read(session: &Session, table: &ComparedTable) -> Result<Self, Failure> {
        let attempt = format!("look for a cleanup of table {}", table.label);
        let days = |time: &str| {
            format!("(date_part('epoch', now()) - date_part('epoch', {time})) / 86400")
        };
        let cutoffs = TableName::new(&table.state.name.schema, "walpost_cleanup").quoted();
        let sql = format!(
            "SELECT found > 0 AS has_rows, {} AS oldest_days, coalesce(deleted, 0) AS deleted, \
             coalesce(inserted, 0) AS inserted, to_regclass({}) IS NOT NULL AS is_installed \
             FROM (SELECT count(*), min(t) FROM (SELECT {} FROM {} LIMIT 10000) r (t)) s (found, oldest), \
             (SELECT sum(pg_stat_get_tuples_deleted(o)), sum(pg_stat_get_tuples_inserted(o)) \
             FROM unnest({}) o) a (deleted, inserted)",
            days("oldest"),
            literal(&cutoffs),
            column_or_null(&table.columns.time, "timestamptz"),
            table.source(),
            oid_array(table.member_oids())
        );
        let mut signs: Self = query_sample(session, &attempt, &sql).await?.row()?;
        signs.is_installed &= has_cutoff(&table.state.name.table);
        if signs.is_installed {
            let sql = format!(
                "SELECT {} AS days_ago, {} AS cutoff_age_days FROM {cutoffs} \
                 HAVING count(recorded_at) > 0 AND count(cutoff) > 0",
                days("max(recorded_at)"),
                days("max(cutoff)")
            );
            signs.last_run = query_sample(session, &attempt, &sql)
                .await?
                .optional_row()?;
        }
        Ok(signs)
    }
}
