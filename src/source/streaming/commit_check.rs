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
//!
//! That check needs no state of walpost's. A partition that was attached and dropped is missed only
//! after a rollback to a savepoint, so such a commit is never trusted with a partitioned outbox.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Fallback;
use crate::error::Failure;
use crate::postgres::{Session, literal};
use crate::source::{SCHEMAS_SINCE, StartOptions, synchronous};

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
    /// It has rolled back to a savepoint.
    pub(super) has_rollback: bool,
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
            self.has_unchanged_catalog(options, version),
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

    /// Until this commit is confirmed, the slot's `catalog_xmin` precedes every transaction that
    /// overlapped it. No row that describes an outbox, or anything that it depends on, may be newer.
    ///
    /// A deleted row has no id, and shows as a table that is missing or not published. A partition
    /// that was attached and dropped leaves nothing at all. The query locks no table.
    fn has_unchanged_catalog(&self, options: &StartOptions, version: u32) -> String {
        let schemas = match version / 10_000 >= SCHEMAS_SINCE {
            true => "SELECT xmin, pnnspid FROM pg_publication_namespace WHERE pnpubid = p.oid",
            false => "SELECT xmin, oid FROM pg_namespace WHERE false",
        };
        let known = options.ownership.all();
        format!(
            "SELECT (WITH RECURSIVE tables (id) AS (SELECT unnest({tables}::oid[])), \
             members (writer, id) AS ({schemas} \
               UNION ALL SELECT xmin, prrelid FROM pg_publication_rel WHERE prpubid = p.oid), \
             objects (id) AS (TABLE tables UNION SELECT id FROM members UNION SELECT unnest(ARRAY( \
               SELECT refobjid FROM pg_depend \
                 WHERE classid IN ('pg_class'::regclass, 'pg_type'::regclass) AND objid = id \
               UNION ALL SELECT inhrelid FROM pg_inherits WHERE inhparent = id \
               UNION ALL SELECT typrelid FROM pg_type WHERE oid = id)) FROM objects) \
             SELECT NOT EXISTS (SELECT FROM (SELECT p.xmin UNION ALL SELECT writer FROM members {writers} \
               ) writers (xid) WHERE age(xid) BETWEEN 0 AND age(catalog_xmin)) \
             AND NOT EXISTS (SELECT FROM tables LEFT JOIN pg_class t ON t.oid = id WHERE t.oid IS NULL \
               OR relkind = 'r' AND NOT puballtables AND NOT EXISTS (SELECT FROM pg_class c, members m \
                 WHERE c.oid = ANY (t.oid || ARRAY(SELECT pg_partition_ancestors(t.oid)::oid)) \
                 AND m.id IN (c.oid, c.relnamespace))) \
             AND NOT ({has_rollback} AND 'p' IN (SELECT relkind FROM pg_class WHERE oid = ANY (ids))) \
             FROM (SELECT ARRAY(TABLE objects)) o (ids)) \
             FROM pg_publication p, pg_replication_slots \
             WHERE pubname = {publication} AND slot_name = {slot} AND catalog_xmin IS NOT NULL",
            tables = array(self.tables.iter().chain(known.keys())),
            writers = (CATALOGS
                .map(|rows| format!("UNION ALL SELECT xmin FROM {rows} = ANY (ids)")))
            .join(" "),
            has_rollback = self.has_rollback,
            publication = literal(&options.publication),
            slot = literal(&options.slot)
        )
    }
}

/// The rows that describe a table, type or schema.
const CATALOGS: [&str; 6] = [
    "pg_class WHERE oid",
    "pg_attribute WHERE attrelid",
    "pg_inherits WHERE inhrelid",
    "pg_type WHERE oid",
    "pg_enum WHERE enumtypid",
    "pg_namespace WHERE oid",
];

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
