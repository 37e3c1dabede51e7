//! Asks the server whether a committed transaction was streamed as version 1 would have sent it.
//!
//! Stream Abort is not reliable. Postgres can omit it for a subtransaction that it has read back
//! from a spill file in several batches. So `pg_xact_status` must confirm every subtransaction that
//! has buffered rows. A logical message carries only the top-level transaction id, and can never be
//! confirmed.
//!
//! A streamed transaction can be decoded with an old catalog. Transactions between its blocks refill
//! the walsender's caches without its own DDL, and a block that ends at a rolled-back subtransaction
//! loses the DDL of others. Rows are then missing or wrong, and the stream does not show it. Each
//! commit, even an empty one, therefore waits until it is visible, and checks the catalog for written
//! and for deleted rows. That check does not rely on Stream Abort either.
//!
//! Written catalog rows show in their `xmin`, and deleted ones in the index entries that Postgres keeps for the
//! slot. Postgres does not promise to keep those, so major versions above `NEWEST_TESTED_MAJOR` use version 1.
//!
//! A transaction falls back if it overlaps or closely follows a change to the publication, or to a
//! published table or its partitions, types or schema. The removal of any table from a publication, or of
//! any partition from its parent, counts too. On a replica, large transactions keep falling back after any
//! partition was dropped. A commit that waits more than 20 s for a synchronous replica also falls back, and
//! later events wait meanwhile.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Fallback;
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::common::xid::{FullXid, Xid};
use crate::postgres::Session;
use crate::source::catalog::changes::is_unchanged;
use crate::source::{Catalog, StartOptions, Visibility};

const ATTEMPT: &str = "check a streamed commit";

/// Beyond this many later transactions, one of them is assumed to have aborted.
const MAX_CHECKED_XIDS: u32 = 100_000;

/// A commit is streamed before it is visible, for as long as it waits for a synchronous standby.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(20);
const VISIBILITY_POLL: Duration = Duration::from_millis(10);

/// What has to be confirmed about a streamed transaction before it is replayed or skipped.
#[derive(Debug)]
pub(crate) struct CommitCheck {
    pub(super) xid: Xid,
    /// The subtransactions that wrote its buffered messages.
    pub(super) subxids: Vec<Xid>,
    /// The OIDs of the tables in its stream that may be outbox tables.
    pub(super) tables: Vec<Oid>,
    /// The OIDs of the tables whose rows were discarded.
    pub(super) other_tables: Vec<Oid>,
}

impl CommitCheck {
    /// The reason for a fallback, if there is one. `version` is the `server_version_num`.
    pub(super) async fn run(
        &self,
        session: &Session,
        options: &StartOptions,
        version: u32,
    ) -> Result<Option<Fallback>, Failure> {
        let deadline = Instant::now() + VISIBILITY_TIMEOUT;
        let mut snapshot = Visibility::read(session).await?;
        while snapshot.hides(self.xid) {
            if snapshot.may_await_walpost || Instant::now() >= deadline {
                return Ok(Some(Fallback::UncheckedCommit));
            }
            sleep(VISIBILITY_POLL).await;
            snapshot = Visibility::read(session).await?;
        }
        // Read after the snapshot, because the states are final only once the commit is visible.
        if !holds(session, &all_committed(&self.subxids, snapshot.xmax)).await? {
            return Ok(Some(Fallback::UnconfirmedSubtransaction));
        }
        let xid = self.xid.widen_near(snapshot.xmax);
        let mut tables = self.tables.clone();
        // A discarded table may have been streamed under an old name or parent. That takes a rollback,
        // because the transaction's own DDL locks out the writers that could refill the caches.
        if !self.other_tables.is_empty() && !holds(session, &nothing_aborted_since(xid)).await? {
            tables.extend(&self.other_tables);
        }
        // In this order, a row that is deleted between the two queries is seen by both.
        let has_same_catalog = holds(session, &is_unchanged(&tables, options, version)).await?
            && !Catalog::new(session)
                .may_have_lost_members(&options.publication, version)
                .await?;
        Ok((!has_same_catalog).then_some(Fallback::CatalogChanged))
    }
}

/// Whether the query returns true, as opposed to false, NULL or no row.
async fn holds(session: &Session, query: &str) -> Result<bool, Failure> {
    let sql = format!("SELECT ({query})");
    session.query(ATTEMPT, &sql).await?.is_true()
}

/// A query for whether no later transaction id has aborted, and so no subtransaction of `xid`.
fn nothing_aborted_since(xid: FullXid) -> String {
    format!(
        "SELECT CASE WHEN high - low <= {MAX_CHECKED_XIDS} THEN NOT EXISTS ( \
           SELECT FROM (SELECT generate_series(low, high - 1)) later (xid) \
           WHERE coalesce(pg_xact_status(xid::text::xid8), 'aborted') = 'aborted') END \
         FROM CAST({xid} AS bigint) low, \
           CAST(pg_snapshot_xmax(pg_current_snapshot())::text AS bigint) high"
    )
}

/// A query for whether each of these transactions, which are near `xmax`, has committed.
fn all_committed(xids: &[Xid], xmax: FullXid) -> String {
    let ids: Vec<String> = xids
        .iter()
        .map(|xid| xid.widen_near(xmax).to_string())
        .collect();
    format!(
        "NOT EXISTS (SELECT FROM unnest('{{{}}}'::xid8[]) xid \
         WHERE pg_xact_status(xid) IS DISTINCT FROM 'committed')",
        ids.join(",")
    )
}
