//! Warns of an outbox table whose rows a recovery could sort by time only.
//!
//! Versions count as an order if they are set, and distinct within each key, in the latest 1,000 rows.

use crate::common::check_result::{Checks, Subject};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::config::{SnapshotMode, SourceConnector};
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
) -> Result<Option<Diagnostic>, Failure> {
    const SETTING: &str = "SELECT current_setting('track_commit_timestamp')";
    let setting = session.row("read track_commit_timestamp", SETTING).await?;
    if setting.get(0) == Some("on") {
        return Ok(None);
    }
    let Some(lack) = lack_of_sequence(session, table).await? else {
        return Ok(None);
    };
    let Some(versions) = lack_of_versions(session, connector, table).await? else {
        return Ok(None);
    };
    let warning = Diagnostic::new(format!(
        "a recovery can reorder the events of a key, because table {} {lack}, {versions}, and there are no \
         commit timestamps",
        table.label
    ))
    .detail(
        "If a column orders the events, name it in outbox.sequence.column or outbox.version.column. \
         Restarting Postgres with track_commit_timestamp = on also gives an order.",
    );
    if table.columns.sequence.is_none() {
        return Ok(Some(warning.steps(add_sequence(table))));
    }
    let remedy = "Otherwise, give that column a default, and its writers USAGE on the sequence.";
    Ok(Some(
        warning
            .detail(remedy)
            .see("docs/outbox-reference.md#sequence-column"),
    ))
}

/// Why no sequence column orders the events.
async fn lack_of_sequence(
    session: &Session,
    table: &ComparedTable,
) -> Result<Option<String>, Failure> {
    let Some(name) = &table.columns.sequence else {
        return Ok(Some("has no sequence column".to_owned()));
    };
    let has_nulls = table.lacks_sequence_values(session).await?;
    Ok(has_nulls.then(|| format!("has NULL in its sequence column {name:?}")))
}

/// The column of `sql/outbox.sql`. Adding it with its final default would rewrite the table.
fn add_sequence(table: &ComparedTable) -> Vec<Step> {
    let (schema, name) = &table.state.name;
    let sequence = qualified(schema, &format!("{name}_seq_seq"));
    let text = literal(&sequence);
    let table = table.state.qualified();
    Step::statements(
        "Otherwise, add a sequence column",
        [
            format!("CREATE SEQUENCE IF NOT EXISTS {sequence}"),
            format!("GRANT USAGE ON SEQUENCE {sequence} TO PUBLIC"),
            format!("ALTER TABLE {table} ADD seq bigint DEFAULT 0"),
            format!(
                "ALTER TABLE {table} ALTER seq SET DEFAULT CASE WHEN \
                 has_sequence_privilege({text}::regclass, 'USAGE') THEN nextval({text}) END"
            ),
        ],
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
