//! How often the publications of the database were altered, as the catalog and the server's statistics show it.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::Catalog;
use super::changes::STATISTICS_RESET;
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::postgres::{epoch_microseconds, literal};

/// The number of updates of `pg_publication` that sessions have reported, including those that were rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
pub(crate) struct UpdateCount {
    /// When the server has started or last lost its statistics. Only counts with the same time are comparable.
    pub(crate) since_us: i64,
    pub(crate) updates: u64,
}

/// The rows of `pg_publication` in one snapshot.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct PublicationRows {
    /// A hash of the row of the connector's publication, without its owner.
    pub(crate) settings: i32,
    /// By the OID of each publication, the transaction that has written its row.
    pub(crate) xids: BTreeMap<Oid, Xid>,
}

/// Only a role with `pg_read_all_stats` sees the state of another role's session, but every role sees its locks.
/// Autovacuum has no role.
const BUSY_SESSIONS: &str = "SELECT pid FROM pg_stat_activity \
    WHERE datname = current_database() AND usesysid IS NOT NULL AND pid <> pg_backend_pid() \
    AND pid NOT IN (SELECT pid FROM pg_stat_replication) \
    AND (state NOT IN ('idle', 'disabled') \
    OR pid IN (SELECT pid FROM pg_locks WHERE locktype = 'virtualxid'))";

impl Catalog<'_> {
    /// `None` if the count cannot be trusted. Before Postgres 15, reports can be lost without a trace, and a replica
    /// does not count what it replays.
    pub(crate) async fn update_count(self) -> Result<Option<UpdateCount>, Failure> {
        let since = format!("greatest(pg_postmaster_start_time(), {STATISTICS_RESET})");
        let sql = format!(
            "SELECT json_build_object('since_us', {}::bigint, \
             'updates', pg_stat_get_tuples_updated('pg_publication'::regclass)) \
             WHERE current_setting('server_version_num')::int >= 150000 \
             AND current_setting('track_counts')::bool AND NOT pg_is_in_recovery()",
            epoch_microseconds(&since)
        );
        let mut counts: Vec<UpdateCount> =
            self.rows("count the updates of publications", &sql).await?;
        Ok(counts.pop())
    }

    /// `None` if the connector's `publication` does not exist.
    pub(crate) async fn publication_rows(
        self,
        publication: &str,
    ) -> Result<Option<PublicationRows>, Failure> {
        let sql = format!(
            "SELECT json_build_object('settings', hashtext((to_jsonb(p) - 'pubowner')::text), \
             'xids', (SELECT json_object_agg(oid, xmin::text::bigint) FROM pg_publication)) \
             FROM pg_publication p WHERE pubname = {}",
            literal(publication)
        );
        let mut rows: Vec<PublicationRows> =
            self.rows("read the versions of publications", &sql).await?;
        Ok(rows.pop())
    }

    /// The process ids of the database's other sessions that are in a transaction.
    pub(crate) async fn busy_sessions(self) -> Result<BTreeSet<i32>, Failure> {
        let pids: Vec<i32> = self
            .rows("look for open transactions", BUSY_SESSIONS)
            .await?;
        Ok(pids.into_iter().collect())
    }
}
