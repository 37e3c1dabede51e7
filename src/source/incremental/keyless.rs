//! Finds out whether a new table without a key has rows from before it entered the publication.
//!
//! Its snapshot can only fail, so doubt costs more than the duplicates that it costs with a key.

use tracing::debug;

use super::tables::CapturedTable;
use crate::common::error::Failure;
use crate::postgres::{Session, identifier, literal};

const ATTEMPT: &str = "look for rows that precede the table's publication";

/// The listing waits for these queries.
const LIMITS: &str = "SET LOCAL lock_timeout = '1s'; SET LOCAL statement_timeout = '5s'";

#[derive(Debug, Clone, Copy)]
pub(crate) enum KeylessRows {
    /// Its file is empty, so no open transaction has written a row either.
    Empty,
    /// Each row was written after the table was added to the publication.
    AfterPublication,
    Unknown,
}

impl KeylessRows {
    pub(super) async fn read(session: &Session, table: &CapturedTable, publication: &str) -> Self {
        let found = Self::query(session, table, publication).await;
        found.unwrap_or_else(|failure| {
            // The failed snapshot reports the table.
            debug!(table = table.label, "{failure}");
            Self::Unknown
        })
    }

    async fn query(
        session: &Session,
        table: &CapturedTable,
        publication: &str,
    ) -> Result<Self, Failure> {
        let oid = table.origin.oid;
        let is_empty = format!(
            "{LIMITS}; SELECT count(*) FROM pg_class \
             WHERE oid = {oid} AND relkind = 'r' AND pg_relation_size(oid) = 0"
        );
        if session.number::<u64>(ATTEMPT, &is_empty).await? > 0 {
            return Ok(Self::Empty);
        }
        let sql = has_only_later_rows(table, publication);
        if session.number::<u64>(ATTEMPT, &sql).await? > 0 {
            return Ok(Self::AfterPublication);
        }
        Ok(Self::Unknown)
    }
}

/// If one transaction has created and added the table, only its commands in between can have written unsent
/// rows. Its savepoints have other transaction ids, but share its command ids, so the first command of each
/// writer is tested. A delete that has not committed overwrites a row's command id.
fn has_only_later_rows(table: &CapturedTable, publication: &str) -> String {
    let oid = table.origin.oid;
    let name = format!(
        "{}.{}",
        identifier(&table.name.0),
        identifier(&table.name.1)
    );
    let name_text = literal(&name);
    let publication = literal(publication);
    format!(
        "{LIMITS}; SELECT count(*) FROM pg_class c \
         JOIN pg_depend d ON classid = 'pg_type'::regclass AND objid = reltype AND deptype = 'i' \
         JOIN pg_publication_rel m ON prrelid = c.oid JOIN pg_publication p ON p.oid = prpubid \
         WHERE c.oid = {oid} AND c.oid = {name_text}::regclass AND pubname = {publication} AND CASE \
         WHEN m.xmin = d.xmin AND relfilenode = c.oid AND NOT row_security_active(c.oid) THEN NOT EXISTS (\
         SELECT FROM ONLY {name} r GROUP BY r.xmin::text HAVING bool_or(r.xmax::text <> '0') \
         OR min(r.cmin::text::bigint) BETWEEN d.cmin::text::bigint + 1 AND m.cmin::text::bigint) END"
    )
}
