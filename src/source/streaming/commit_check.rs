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
//! commit, even an empty one, therefore waits until it is visible, and checks the catalog.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Fallback;
use crate::error::Failure;
use crate::postgres::Session;
use crate::source::catalog::changes::is_unchanged;
use crate::source::{StartOptions, synchronous};

/// A commit is streamed before it is visible, for as long as it waits for a synchronous standby.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(20);
const VISIBILITY_POLL: Duration = Duration::from_millis(10);

/// What has to be confirmed about a streamed transaction before it is replayed or skipped.
#[derive(Debug)]
pub(crate) struct CommitCheck {
    pub(super) xid: u32,
    /// The subtransactions that wrote its buffered messages.
    pub(super) subxids: Vec<u32>,
    /// The OIDs of the tables in its stream that may be outbox tables.
    pub(super) tables: Vec<u32>,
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
               WHERE pg_xact_status({}) IS DISTINCT FROM 'committed'), ({}), {}",
            with_epoch(&self.xid.to_string()),
            array(&self.subxids),
            with_epoch("xid"),
            is_unchanged(&self.tables, options, version),
            synchronous::MATCHES
        );
        let deadline = Instant::now() + VISIBILITY_TIMEOUT;
        while Instant::now() < deadline {
            let row = session.row("check a streamed commit", &sql).await?;
            let [is_visible, is_complete, has_same_catalog, waits_for_us] =
                [0, 1, 2, 3].map(|column| row.get(column) == Some("t"));
            match () {
                () if !is_visible && waits_for_us => break,
                () if !is_visible => sleep(VISIBILITY_POLL).await,
                () if !is_complete => return Ok(Some(Fallback::UnconfirmedSubtransaction)),
                () if !has_same_catalog => return Ok(Some(Fallback::CatalogChanged)),
                () => return Ok(None),
            }
        }
        Ok(Some(Fallback::UncheckedCommit))
    }
}

/// The 64-bit transaction id that is nearest to the snapshot's xmax, in SQL.
fn with_epoch(xid: &str) -> String {
    format!(
        "(SELECT (xmax + ({xid} - xmax)::bit(32)::int)::text::xid8 \
         FROM CAST(pg_snapshot_xmax(pg_current_snapshot())::text AS bigint) xmax)"
    )
}

fn array<'a>(numbers: impl IntoIterator<Item = &'a u32>) -> String {
    let numbers: Vec<String> = numbers.into_iter().map(u32::to_string).collect();
    format!("'{{{}}}'", numbers.join(","))
}
