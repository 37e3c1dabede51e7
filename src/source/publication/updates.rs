//! When an outbox's publication has `update`, with which the stream sees a row as it was committed.
//!
//! Postgres rejects the application's updates of a published table without a replica identity, or with a row filter or
//! a column list that does not fit that identity. So only a new publication gains `update`, and a step that adds such a
//! table removes it first. `sql/publication.sql` repeats this rule.

use serde::Deserialize;

use super::identity_statements;
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::lsn::CommitInfo;
use crate::common::xid::Xid;
use crate::config::{Autocreate, SourceConnector};
use crate::postgres::{identifier, literal};
use crate::source::catalog::{Catalog, Table};
use crate::source::stream::facts::StreamFacts;

/// Whether the connector's publication has updates, and for which transactions that is known.
///
/// Postgres decodes a change with the publication's options of its time, and the catalog has only today's. The id of
/// the transaction that has set them does not show when it committed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct PublishedUpdates {
    has_updates: bool,
    /// The transaction that has set the options. `None` if it is too old to be compared with other ids.
    set_by: Option<Xid>,
    /// A transaction before this one may have had other options, although it does not precede `set_by`. `None` if
    /// the slot has no such transaction.
    certain_from: Option<Xid>,
    /// The options were set together with the oldest table, as by `CREATE PUBLICATION`.
    is_as_old_as_tables: bool,
}

impl PublishedUpdates {
    /// Describes the connector's publication, or else the one that a start would create. A `stream` remembers when it
    /// has first seen the options. Postgres describes each table again after they change.
    pub(crate) async fn read(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        stream: Option<&StreamFacts>,
    ) -> Result<Self, Failure> {
        // An id plus its age is the next id, which belongs to a transaction that has not written yet.
        let sql = format!(
            "SELECT json_build_object('has_updates', pubupdate, \
             'set_by', CASE WHEN age(p.xmin) BETWEEN 0 AND 2 ^ 30 THEN p.xmin::text::bigint END, \
             'certain_from', CASE WHEN age(p.xmin) BETWEEN 0 AND (SELECT age(catalog_xmin) \
             FROM pg_replication_slots WHERE slot_name = {}) THEN (p.xmin::text::bigint + age(p.xmin)) & 4294967295 END, \
             'is_as_old_as_tables', (p.xmin = (SELECT r.xmin FROM pg_publication_rel r WHERE prpubid = p.oid \
             ORDER BY r.oid LIMIT 1)) IS TRUE) FROM pg_publication p WHERE pubname = {}",
            literal(&connector.slot.name),
            literal(&connector.publication.name)
        );
        let mut found: Vec<Self> = catalog.rows("read the publication's options", &sql).await?;
        let Some(mut updates) = found.pop() else {
            let (_, tables) = catalog.own_tables(&connector.tables).await?;
            return Ok(Self {
                has_updates: is_created_with_updates(connector, &tables),
                ..Self::default()
            });
        };
        let Some(stream) = stream else {
            // No other reader publishes from the slot.
            updates.certain_from = None;
            return Ok(updates);
        };
        if updates.certain_from.is_none() {
            return Ok(updates);
        }
        if let Some(earlier) = stream.published_updates()
            && earlier.set_by == updates.set_by
        {
            return Ok(earlier);
        }
        let catalogs =
            ["pg_publication", "pg_publication_rel"].map(|name| format!("{name} WHERE oid > 0"));
        // There were no earlier options, unless the publication or its tables have replaced others.
        if updates.is_as_old_as_tables && !catalog.may_have_lost_rows(&catalogs).await? {
            updates.certain_from = None;
        }
        stream.set_published_updates(updates);
        Ok(updates)
    }

    /// Whether the server sends the updates of a transaction; `None` if that is not known. `commit` is `None` for a
    /// row that was read from its table. Such a row is judged like a new one, so that a snapshot, a repair and a
    /// verification agree with the stream.
    pub(crate) fn are_sent(self, commit: Option<CommitInfo>) -> Option<bool> {
        match (commit, self.certain_from.or(self.set_by)) {
            (Some(commit), Some(first)) if Xid::new(commit.xid).precedes(first) => None,
            _ => Some(self.has_updates),
        }
    }
}

/// Whether a new publication of all rows and columns of the `tables` gets updates. An empty publication may get any
/// table.
pub(crate) fn gains_updates(tables: &[Table]) -> bool {
    !tables.is_empty() && !tables.iter().any(Table::lacks_identity)
}

/// Whether the publication that a start creates for the `tables` has updates.
pub(in crate::source) fn is_created_with_updates(
    connector: &SourceConnector,
    tables: &[Table],
) -> bool {
    let has_tables = connector.publication.autocreate != Autocreate::NoTables;
    connector.change_events.is_some()
        || identity_statements(connector, tables).is_some()
        || (has_tables && gains_updates(tables))
}

/// The `publish` option of a publication without deletes.
pub(crate) fn publish_option(has_updates: bool, has_truncates: bool) -> String {
    let updates = if has_updates { ", update" } else { "" };
    let truncates = if has_truncates { ", truncate" } else { "" };
    format!("publish = 'insert{updates}{truncates}'")
}

/// The statement after which the tables of the `publication` need no replica identity.
pub(in crate::source) fn narrowing_statement(publication: &str, has_truncates: bool) -> String {
    format!(
        "ALTER PUBLICATION {} SET ({})",
        identifier(publication),
        publish_option(false, has_truncates)
    )
}

/// That statement as a step of its own. In one transaction with it, the addition of a publication's only table would
/// look like the publication's creation, and the table's earlier rows would not be reported as missing.
pub(in crate::source) fn narrowing_step(publication: &str, has_truncates: bool) -> Step {
    Step::sql(
        "As the publication's owner, first publish only inserts, so that Postgres rejects no update",
        narrowing_statement(publication, has_truncates),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tables_that_all_have_an_identity_gain_updates() {
        let table = |identity| Table {
            identity,
            ..Table::default()
        };
        assert!(gains_updates(&[table('f')]));
        assert!(!gains_updates(&[table('f'), table('d')]));
        assert!(!gains_updates(&[]));
    }

    #[test]
    fn updates_are_not_known_for_a_transaction_that_may_have_written_before_the_options() {
        let updates = PublishedUpdates {
            has_updates: true,
            set_by: Some(Xid::new(5)),
            certain_from: Some(Xid::new(7)),
            is_as_old_as_tables: false,
        };
        let are_sent =
            [u32::MAX, 4, 6, 7].map(|xid| updates.are_sent(Some(CommitInfo { xid, time_us: 0 })));
        assert_eq!(are_sent, [None, None, None, Some(true)]);
        assert_eq!(updates.are_sent(None), Some(true));
    }
}
