//! Logs why a migration has left a table's topic outdated.

use tracing::info;

use crate::common::log::{LogCode, warn};
use crate::observability::{MarkCause, MarkKind};
use crate::source::tables::{Finding, Findings};

pub(super) fn log_findings(findings: &Findings) {
    for table in &findings.detached {
        info!("{table} is a detached partition, and is no longer published");
    }
    for (table, findings) in &findings.warnings {
        for finding in findings {
            log_finding(table, finding);
        }
    }
}

pub(super) fn log_finding(table: &str, finding: &Finding) {
    let text = finding.cause.text();
    let what = match (finding.cause, &finding.column) {
        (MarkCause::ColumnAdded, Some(column)) => {
            format!("column {column} was added to {table} with a default")
        }
        (MarkCause::PartitionRemoved, _) => {
            format!("a partition of {table} was dropped or detached")
        }
        (_, Some(column)) => format!("{table}, column {column}: {text}"),
        (_, None) => format!("{table}: {text}"),
    };
    match finding.cause.kind() {
        MarkKind::StaleValues => warn!(
            LogCode::RowsChangedWithoutEvents,
            "{what}; Postgres sends no change for that, so the records of existing rows are stale until a \
             snapshot (\"walpost snapshot\", or migration.strategy=snapshot) or \"walpost verify --repair\""
        ),
        MarkKind::LeftoverRows => warn!(
            LogCode::RowsChangedWithoutEvents,
            "{what}, so Kafka may keep rows that the table lacks; to delete them, run \"walpost verify --repair\""
        ),
        MarkKind::OldKeys | MarkKind::DeletedRows => warn!(
            LogCode::KeyChanged,
            "{what}, so records with the old key may stay in the topic; run \"walpost verify --repair\""
        ),
    }
}
