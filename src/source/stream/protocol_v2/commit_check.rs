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
use crate::common::xid::Xid;
use crate::postgres::Session;
use crate::source::catalog::changes::is_unchanged;
use crate::source::server::synchronous;
use crate::source::{Catalog, StartOptions};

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
        let sql = format!(
            "SELECT pg_visible_in_snapshot({}, pg_current_snapshot()), \
             NOT EXISTS (SELECT FROM unnest({}::bigint[]) xid \
               WHERE pg_xact_status({}) IS DISTINCT FROM 'committed'), {}",
            with_epoch(&self.xid.to_string()),
            array(&self.subxids),
            with_epoch("xid"),
            synchronous::MATCHES
        );
        let deadline = Instant::now() + VISIBILITY_TIMEOUT;
        while Instant::now() < deadline {
            let row = session.row(ATTEMPT, &sql).await?;
            let [is_visible, is_complete, waits_for_us] =
                [0, 1, 2].map(|column| row.get(column) == Some("t"));
            match () {
                () if !is_visible && waits_for_us => break,
                () if !is_visible => sleep(VISIBILITY_POLL).await,
                () if !is_complete => return Ok(Some(Fallback::UnconfirmedSubtransaction)),
                () => {
                    let has_same_catalog = self.has_same_catalog(session, options, version).await?;
                    return Ok((!has_same_catalog).then_some(Fallback::CatalogChanged));
                }
            }
        }
        Ok(Some(Fallback::UncheckedCommit))
    }

    async fn has_same_catalog(
        &self,
        session: &Session,
        options: &StartOptions,
        version: u32,
    ) -> Result<bool, Failure> {
        let mut tables = self.tables.clone();
        // A discarded table may have been streamed under an old name or parent. That takes a rollback,
        // because the transaction's own DDL locks out the writers that could refill the caches.
        if !self.other_tables.is_empty()
            && !holds(session, &nothing_aborted_since(self.xid)).await?
        {
            tables.extend(&self.other_tables);
        }
        // In this order, a row that is deleted between the two queries is seen by both.
        Ok(
            holds(session, &is_unchanged(&tables, options, version)).await?
                && !Catalog::new(session)
                    .may_have_lost_members(&options.publication, version)
                    .await?,
        )
    }
}

/// Whether the query returns true, as opposed to false, NULL or no row.
async fn holds(session: &Session, query: &str) -> Result<bool, Failure> {
    let row = session.row(ATTEMPT, &format!("SELECT ({query})")).await?;
    Ok(row.get(0) == Some("t"))
}

/// A query for whether no later transaction id has aborted, and so no subtransaction of `xid`.
fn nothing_aborted_since(xid: Xid) -> String {
    format!(
        "SELECT CASE WHEN high - low <= {MAX_CHECKED_XIDS} THEN NOT EXISTS ( \
           SELECT FROM (SELECT generate_series(low, high - 1)) later (xid) \
           WHERE coalesce(pg_xact_status(xid::text::xid8), 'aborted') = 'aborted') END \
         FROM CAST({}::text AS bigint) low, \
           CAST(pg_snapshot_xmax(pg_current_snapshot())::text AS bigint) high",
        with_epoch(&xid.to_string())
    )
}

/// The 64-bit transaction id that is nearest to the snapshot's xmax, in SQL.
fn with_epoch(xid: &str) -> String {
    format!(
        "(SELECT (xmax + ({xid} - xmax)::bit(32)::int)::text::xid8 \
         FROM CAST(pg_snapshot_xmax(pg_current_snapshot())::text AS bigint) xmax)"
    )
}

fn array(xids: &[Xid]) -> String {
    let numbers: Vec<String> = xids.iter().map(Xid::to_string).collect();
    format!("'{{{}}}'", numbers.join(","))
}
