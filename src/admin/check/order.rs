//! Warns of an outbox table whose recovery would stop, because nothing shows the order of a key's events.
//!
//! Versions count as an order if they are set, and distinct within each key, in the latest 1,000 rows.

use crate::common::check_result::{Checks, Subject};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::config::{SnapshotMode, SourceConnector};
use crate::postgres::Session;
use crate::source::ComparedTable;
use crate::source::catalog::oid_array;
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
    let Some(timestamps) = lack_of_commit_timestamps(session, table).await? else {
        return Ok(None);
    };
    let mut has_null_sequence = false;
    if table.columns.sequence_is_named {
        has_null_sequence = table.lacks_sequence_values(session).await?;
        if !has_null_sequence {
            return Ok(None);
        }
    }
    let Some(versions) = lack_of_versions(session, connector, table).await? else {
        return Ok(None);
    };
    let warning = Diagnostic::new(format!(
        "a recovery of table {} stops if a key has missing events of several transactions, because {versions}, \
         and {timestamps}",
        table.label
    ))
    .detail(
        "Commit timestamps show the order of rows that are not updated: set track_commit_timestamp = on, and \
         restart Postgres. A counter for each key shows it too, if outbox.version.column names it.",
    );
    Ok(Some(match &table.columns.sequence {
        Some(name) if has_null_sequence => warning
            .detail(format!(
                "The table has NULL in its sequence column {name:?}. Give that column a default, and its writers \
                 USAGE on the sequence."
            ))
            .see("docs/outbox-reference.md#sequence-column"),
        Some(name) => warning.detail(format!(
            "If each transaction locks its aggregate before it inserts the event, and no topic is compacted, \
             outbox.sequence.column={name} is enough."
        )),
        None => warning,
    }))
}

/// Why commit timestamps do not order the events. Marking does not update the rows that a recovery publishes.
async fn lack_of_commit_timestamps(
    session: &Session,
    table: &ComparedTable,
) -> Result<Option<&'static str>, Failure> {
    let oids = oid_array(table.member_oids());
    let sql = format!(
        "SELECT current_setting('track_commit_timestamp')::boolean, \
         EXISTS (SELECT FROM unnest({oids}) part WHERE pg_stat_get_tuples_updated(part) > 0)"
    );
    let (is_tracked, has_updates): (bool, bool) =
        session.row("read track_commit_timestamp", &sql).await?;
    Ok(if !is_tracked {
        Some("there are no commit timestamps")
    } else if has_updates && table.unsent_condition.is_none() {
        Some("updates have changed the commit timestamps of its rows")
    } else {
        None
    })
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
