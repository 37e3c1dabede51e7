//! When an outbox's publication has `update`, with which the stream sees a row as it was committed.
//!
//! Postgres rejects the application's updates of a published table without a replica identity, or with a row filter or
//! a column list that does not fit that identity. So only a new publication gains `update`, and a step that adds such a
//! table removes it first. `sql/publication.sql` repeats this rule.

use crate::common::diagnostic::Step;
use crate::postgres::identifier;
use crate::source::catalog::Table;

/// Whether a new publication of all rows and columns of the `tables` gets updates. Marking would send every row a
/// second time, and an empty publication may get any table.
pub(crate) fn gains_updates(tables: &[Table], marks_rows: bool) -> bool {
    !marks_rows && !tables.is_empty() && !tables.iter().any(Table::lacks_identity)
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
    fn only_unmarked_tables_that_all_have_an_identity_gain_updates() {
        let table = |identity| Table {
            identity,
            ..Table::default()
        };
        assert!(gains_updates(&[table('f')], false));
        assert!(!gains_updates(&[table('f')], true));
        assert!(!gains_updates(&[table('f'), table('d')], false));
        assert!(!gains_updates(&[], false));
    }
}
