//! Sends the result of a comparison to the connector, which clears or raises the marks of its tables.

use super::with_url_hint;
use crate::cli::commands::connector_api::ConnectorApi;
use crate::cli::delivery::VerifyChanges;
use crate::common::error::Failure;
use crate::common::record::wall_clock_ms;
use crate::config::{MigrationStrategy, SourceConnector};
use crate::observability::{LastComparison, MarkedTable};
use crate::source::tables::ComparisonResult;
use crate::verify::changes::{Comparison, Report};
use crate::worker::http::snapshot_bodies::RemainingMarks;

/// The connector's marks after a comparison.
pub(super) struct Marks {
    pub(super) tables: Vec<MarkedTable>,
    /// Why the connector has not got the result.
    pub(super) failure: Option<Failure>,
}

impl Marks {
    /// Those that the status had before the comparison.
    pub(super) fn before(comparison: &Comparison<'_>, connector: &SourceConnector) -> Self {
        let options = connector.change_events.as_ref();
        let is_reported = options.is_some_and(|it| it.migration_strategy != MigrationStrategy::Log);
        let tables = if is_reported {
            comparison.marked.clone()
        } else {
            Vec::new()
        };
        Self {
            tables,
            failure: None,
        }
    }
}

pub(super) fn result(
    report: &Report,
    options: &VerifyChanges,
    is_repair: bool,
) -> ComparisonResult {
    ComparisonResult {
        summary: LastComparison {
            timestamp_seconds: wall_clock_ms() / 1_000,
            verdict: report.verdict(),
            tables: report.tables.len() as u64,
            all_tables: options.tables.is_empty(),
        },
        is_repair,
        tables: report.results(),
    }
}

/// Returns the tables that are still marked.
pub(super) async fn send(
    api: &ConnectorApi,
    result: &ComparisonResult,
) -> Result<Vec<MarkedTable>, Failure> {
    let answer = api.post_to_active("drift/comparison", result).await;
    let remaining: RemainingMarks = answer.map_err(with_url_hint)?.into_body()?;
    Ok(remaining.marked_tables)
}
