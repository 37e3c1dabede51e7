//! Logs why a migration has left a table's topic outdated.

use tracing::info;

use super::remedies::strategy;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::log::{LogCode, warn};
use crate::config::{MigrationStrategy, SourceConnector, table_expression};
use crate::observability::{CHANGED_COLUMN_LIST, MarkCause, MarkKind};
use crate::source::tables::{Finding, Findings};

pub(super) fn log_findings(findings: &Findings, connector: &SourceConnector) {
    for table in &findings.detached {
        info!("{table} is a detached partition, and is no longer published");
    }
    for (table, warnings) in &findings.warnings {
        for finding in warnings {
            if finding.cause == MarkCause::Returned && findings.with_column_list.contains(table) {
                log_changed_column_list(table);
            } else {
                log_finding(table, finding, connector);
            }
        }
    }
}

fn log_changed_column_list(table: &str) {
    let warning = Diagnostic::new(format!(
        "{table}: {} ({CHANGED_COLUMN_LIST}), so the topic may differ from the table",
        MarkCause::Returned.text()
    ))
    .step(Step::walpost(
        "Compare the topic with the table, and repair it",
        &["verify", "--repair"],
    ));
    warn!(
        LogCode::RowsChangedWithoutEvents,
        message = warning.as_field()
    );
}

pub(super) fn log_finding(table: &str, finding: &Finding, connector: &SourceConnector) {
    if finding.cause == MarkCause::RowsUnsent {
        let warning = Diagnostic::new(format!(
            "a setting has changed the topic of {table}, so that topic may lack the existing rows"
        ))
        .step(Step::walpost(
            "Take a snapshot of the table",
            &["snapshot", "--table", &table_expression(table)],
        ));
        warn!(
            LogCode::RowsChangedWithoutEvents,
            message = warning.as_field()
        );
        return;
    }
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
    let (code, warning, instruction) = match finding.cause.kind() {
        MarkKind::StaleValues => (
            LogCode::RowsChangedWithoutEvents,
            Diagnostic::new(what).detail(
                "Postgres sends no change for that, so the records of existing rows are stale until a \
                 snapshot or a repair.",
            ),
            "Publish the current values",
        ),
        MarkKind::LeftoverRows | MarkKind::Unknown => (
            LogCode::RowsChangedWithoutEvents,
            Diagnostic::new(format!("{what}, so the topic may differ from the table")),
            "Compare the topic with the table, and repair it",
        ),
        MarkKind::OldKeys | MarkKind::DeletedRows => (
            LogCode::KeyChanged,
            Diagnostic::new(format!("{what}, so records with the old key may stay in the topic")),
            "Compare the topic with the table, and repair it",
        ),
    };
    let may_follow = strategy(connector) == MigrationStrategy::Snapshot
        && finding.cause.kind() == MarkKind::StaleValues;
    let warning = warning.step(if may_follow {
        Step::walpost(
            "See whether walpost takes that snapshot itself",
            &["status"],
        )
    } else {
        Step::walpost(instruction, &["verify", "--repair"])
    });
    warn!(code, message = warning.as_field());
}
