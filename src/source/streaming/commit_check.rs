//! Asks the server whether a committed transaction was streamed as version 1 would have sent it.
//!
//! Stream Abort is not reliable. Postgres can omit it for a subtransaction that it has read back
//! from a spill file in several batches. So `pg_xact_status` must confirm every subtransaction that
//! has buffered rows. A logical message carries only the top-level transaction id, and can never be
//! confirmed.
//!
//! A streamed transaction can be decoded without its own DDL, because transactions between its
//! blocks refill the walsender's caches. Rows can then be missing or wrong, and the stream does not
//! show it. Each commit, even an empty one, therefore waits until it is visible, and falls back if
//! a relevant catalog row is as new as the transaction.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Fallback;
use crate::error::Failure;
use crate::postgres::{Session, literal};
use crate::source::SCHEMAS_SINCE;
use crate::source::synchronous;

/// A commit is streamed before it is visible, for as long as it waits for a synchronous standby.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(20);
const VISIBILITY_POLL: Duration = Duration::from_millis(10);

/// What has to be confirmed about a streamed transaction before it is replayed or skipped.
#[derive(Debug)]
pub(crate) struct CommitCheck {
    pub(super) xid: u32,
    /// The subtransactions that wrote its buffered messages.
    pub(super) subxids: Vec<u32>,
    /// The OIDs of the tables whose rows are buffered.
    pub(super) tables: Vec<u32>,
}

impl CommitCheck {
    /// The reason for a fallback, if there is one. `version` is the `server_version_num`.
    pub(super) async fn run(
        &self,
        session: &Session,
        publication: &str,
        version: u32,
    ) -> Result<Option<Fallback>, Failure> {
        let sql = format!(
            "SELECT pg_visible_in_snapshot({}, pg_current_snapshot()), {}, {}, {}",
            with_epoch(&self.xid.to_string()),
            self.has_no_aborted_subtransaction(),
            self.has_unchanged_catalog(publication, version),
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

    /// The server can omit Stream Abort for a subtransaction that it streamed from a spill file.
    fn has_no_aborted_subtransaction(&self) -> String {
        format!(
            "NOT EXISTS (SELECT FROM unnest({}::bigint[]) xid \
             WHERE pg_xact_status({}) IS DISTINCT FROM 'committed')",
            array(&self.subxids),
            with_epoch("xid")
        )
    }

    /// Between two blocks, other transactions fill the walsender's caches with a catalog that lacks
    /// this transaction's own changes. That matters for DDL that does not block the outbox's writers:
    /// of the publication, of an enum and of a schema.
    ///
    /// Subtransactions that sent nothing are unknown, so every later transaction id is suspect. A
    /// deleted member of the publication has no id, and shows as a table that is no longer published.
    fn has_unchanged_catalog(&self, publication: &str, version: u32) -> String {
        let schemas = match version / 10_000 >= SCHEMAS_SINCE {
            true => "SELECT xmin, pnnspid FROM pg_publication_namespace WHERE pnpubid = p.oid",
            false => "SELECT xmin, oid FROM pg_namespace WHERE false",
        };
        format!(
            "(SELECT (WITH tables AS (SELECT unnest({tables}::oid[]) AS relid), \
             schemas (writer, nspid) AS ({schemas}), \
             members (writer, relid) AS (SELECT xmin, prrelid FROM pg_publication_rel WHERE prpubid = p.oid), \
             writers (xid) AS (SELECT p.xmin UNION ALL SELECT writer FROM schemas \
               UNION ALL SELECT writer FROM members \
               UNION ALL SELECT xmin FROM pg_enum WHERE EXISTS (TABLE tables) \
               UNION ALL SELECT n.xmin FROM tables JOIN pg_class c ON c.oid = relid \
                 JOIN pg_namespace n ON n.oid = relnamespace) \
             SELECT NOT EXISTS (SELECT FROM writers WHERE age(xid) BETWEEN 0 AND age('{xid}'::xid)) \
             AND (p.puballtables OR NOT EXISTS (SELECT FROM tables t WHERE NOT EXISTS ( \
               SELECT FROM pg_class c \
               WHERE c.oid = ANY (t.relid || ARRAY(SELECT pg_partition_ancestors(t.relid)::oid)) \
               AND (c.oid IN (SELECT relid FROM members) OR relnamespace IN (SELECT nspid FROM schemas)))))) \
             FROM pg_publication p WHERE pubname = {publication})",
            tables = array(&self.tables),
            xid = self.xid,
            publication = literal(publication)
        )
    }
}

/// The 64-bit transaction id that is nearest to the snapshot's xmax, in SQL.
fn with_epoch(xid: &str) -> String {
    format!(
        "(SELECT (xmax + ({xid} - xmax)::bit(32)::int)::text::xid8 \
         FROM CAST(pg_snapshot_xmax(pg_current_snapshot())::text AS bigint) xmax)"
    )
}

fn array(numbers: &[u32]) -> String {
    let numbers: Vec<String> = numbers.iter().map(u32::to_string).collect();
    format!("'{{{}}}'", numbers.join(","))
}
