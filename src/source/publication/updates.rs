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

/// The transactions whose updates the connector's publication is known to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PublishedUpdates {
    None,
    /// This transaction has set the publication's options. Postgres decodes a change with the options of its time,
    /// and the catalog does not keep the earlier ones.
    Since(Xid),
    All,
}

impl PublishedUpdates {
    /// If the publication does not exist, the result is that of the publication which a start would create.
    pub(in crate::source) async fn read(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
    ) -> Result<Self, Failure> {
        #[derive(Deserialize)]
        struct Options {
            has_updates: bool,
            /// `None` if it is too old to be compared with the id of a waiting transaction.
            xid: Option<Xid>,
        }
        let sql = format!(
            "SELECT json_build_object('has_updates', pubupdate, \
             'xid', CASE WHEN age(xmin) BETWEEN 0 AND 2 ^ 30 THEN xmin::text::bigint END) \
             FROM pg_publication WHERE pubname = {}",
            literal(&connector.publication.name)
        );
        let found: Vec<Options> = catalog.json("read the publication's options", &sql).await?;
        let Some(options) = found.first() else {
            let (_, tables) = catalog.own_tables(&connector.tables).await?;
            return Ok(if is_created_with_updates(connector, &tables) {
                Self::All
            } else {
                Self::None
            });
        };
        if !options.has_updates {
            return Ok(Self::None);
        }
        Ok(options.xid.map_or(Self::All, Self::Since))
    }

    /// `commit` is `None` for a row that was read from its table. Such a row is judged like a new one, so that a
    /// snapshot, a repair and a verification agree with the stream.
    pub(crate) fn include(self, commit: Option<CommitInfo>) -> bool {
        match self {
            Self::None => false,
            Self::Since(xid) => commit.is_none_or(|commit| !Xid::new(commit.xid).precedes(xid)),
            Self::All => true,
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
    fn updates_are_not_known_for_a_transaction_that_is_older_than_the_options() {
        let of = |xid| Some(CommitInfo { xid, time_us: 0 });
        let updates = PublishedUpdates::Since(Xid::new(5));
        assert!(updates.include(of(5)) && updates.include(of(6)) && updates.include(None));
        assert!(!updates.include(of(4)) && !updates.include(of(u32::MAX)));
        assert!(!PublishedUpdates::None.include(None));
    }
}
