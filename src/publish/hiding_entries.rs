//! Applies the [test for the entries that hide something](EntryTest) to a start, a running connector and `check`.

use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::config::{ColumnMismatch, SourceConnector};
use crate::observability::{ConcernKind, Telemetry};
use crate::offset::{HiddenNames, OffsetStore};
use crate::records::found_fields;
use crate::source::{Catalog, EntryTest, LastListing};

/// Fails if an entry that hides nothing would stop a start. Otherwise returns the warning about such entries.
pub(crate) async fn verify_entries(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    earlier: &LastListing,
) -> Result<Option<Diagnostic>, Failure> {
    let test = EntryTest::run(catalog, connector, earlier.hidden_names(), found_fields);
    let Some(problem) = Box::pin(test).await?.problem else {
        return Ok(None);
    };
    if !connector.routing.columns.mismatch.fails || !earlier.knows_matched_entries {
        return Ok(Some(as_warning(connector, problem)));
    }
    let problem = problem.within(ColumnMismatch::STOPS);
    Err(Failure::of(Class::Config, problem).coded(LogCode::ColumnRuleMismatch))
}

/// Stores which entries match, and asks for attention while one fails the test.
pub(super) async fn follow_entries(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    store: &OffsetStore,
    telemetry: &Telemetry,
) -> Result<(), Failure> {
    let stored = store.with_hidden_names(HiddenNames::clone);
    let test = Box::pin(EntryTest::run(catalog, connector, &stored, found_fields)).await?;
    store.change_hidden_names(|names| names.add_matched(&test.matched));
    let warning = test.problem.map(|problem| as_warning(connector, problem));
    telemetry.set_concerns(ConcernKind::UnmatchedEntry, warning);
    Ok(())
}

fn as_warning(connector: &SourceConnector, problem: Diagnostic) -> Diagnostic {
    if !connector.routing.columns.mismatch.fails {
        return problem;
    }
    problem.detail(
        "Only the first start from an offset of Debezium or of an earlier release accepts such an entry, so edit the \
         file before the next start.",
    )
}
