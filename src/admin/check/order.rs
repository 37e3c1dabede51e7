//! Warns of an outbox table whose rows a recovery could sort by time only.
//!
//! Versions count as an order if they are set, and distinct within each key, in the latest 1,000 rows.

use crate::common::check_result::{Checks, Subject};
use crate::common::error::Failure;
use crate::config::SnapshotMode;
use crate::config::internal::SourceConnector;
use crate::postgres::{Session, literal, qualified};
use crate::source::ComparedTable;
use crate::verify::outbox::sample_versions;

pub(crate) async fn check_recovery_order(
    session: &Session,
    connector: &SourceConnector,
    tables: &[ComparedTable],
    checks: &mut Checks,
) {
    if connector.snapshot.mode == SnapshotMode::InitialOnly {
        return;
    }
    // Records without a key have no order to keep.
    let keyed = tables.iter().filter(|table| table.columns.key.is_some());
    for table in keyed {
        checks.warn_if_found(
            Subject::RecoveryOrder,
            warning(session, connector, table).await,
        );
    }
}

async fn warning(
    session: &Session,
    connector: &SourceConnector,
    table: &ComparedTable,
) -> Result<Option<String>, Failure> {
    const SETTING: &str = "SELECT current_setting('track_commit_timestamp')";
    let setting = session.row("read track_commit_timestamp", SETTING).await?;
    if setting.get(0) == Some("on") {
        return Ok(None);
    }
    let Some((lack, remedy)) = lack_of_sequence(session, table).await? else {
        return Ok(None);
    };
    let Some(versions) = lack_of_versions(session, connector, table).await? else {
        return Ok(None);
    };
    Ok(Some(format!(
        "a recovery can reorder the events of a key, because table {} {lack}, \
         {versions}, and there are no commit timestamps; set track_commit_timestamp = on and restart \
         Postgres, name a column that orders the events in outbox.sequence.column or \
         outbox.version.column, or {remedy}",
        table.label
    )))
}

/// Why no sequence column orders the events, and what to do about it.
async fn lack_of_sequence(
    session: &Session,
    table: &ComparedTable,
) -> Result<Option<(String, String)>, Failure> {
    let Some(name) = &table.columns.sequence else {
        let remedy = format!("add a sequence column with: {}", add_sequence(table));
        return Ok(Some(("has no sequence column".to_owned(), remedy)));
    };
    if !table.lacks_sequence_values(session).await? {
        return Ok(None);
    }
    let lack = format!("has NULL in its sequence column {name:?}");
    let remedy = "give that column a default, and its writers USAGE on the sequence (see \
                  docs/outbox.md#sequence-column)";
    Ok(Some((lack, remedy.to_owned())))
}

/// The column of `sql/outbox.sql`. Adding it with its final default would rewrite the table.
fn add_sequence(table: &ComparedTable) -> String {
    let (schema, name) = &table.state.name;
    let sequence = qualified(schema, &format!("{name}_seq_seq"));
    format!(
        "CREATE SEQUENCE IF NOT EXISTS {sequence}; GRANT USAGE ON SEQUENCE {sequence} TO PUBLIC; ALTER TABLE \
         {0} ADD seq bigint DEFAULT 0; ALTER TABLE {0} ALTER seq SET DEFAULT CASE WHEN \
         has_sequence_privilege({1}::regclass, 'USAGE') THEN nextval({1}) END",
        table.state.qualified(),
        literal(&sequence)
    )
}

/// Why versions do not order the events. A column is not enough: many applications never set it.
async fn lack_of_versions(
    session: &Session,
    connector: &SourceConnector,
    table: &ComparedTable,
) -> Result<Option<String>, Failure> {
    let Some(name) = &table.columns.version else {
        return Ok(Some("it has no version column".to_owned()));
    };
    let is_required = table.state.column(name).is_some_and(|it| it.not_null);
    let sample = sample_versions(session, connector, table).await?;
    Ok(match (sample.sortable, sample.unsortable) {
        (0, 0) if table.columns.version_is_guessed && !is_required => {
            Some(format!("no row shows that its column {name:?} is set"))
        }
        (_, 0) => None,
        _ => Some(format!(
            "its column {name:?} is NULL or repeated within a key in recent rows"
        )),
    })
}
