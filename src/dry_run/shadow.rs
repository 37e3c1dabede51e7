//! `walpost shadow`: compares the records that we would produce with the live connector's.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::driver::Run;
use super::{Router, changes, outbox_events};
use crate::common::error::Failure;
use crate::common::log::error;
use crate::config::{Config, SourceConnector, Worker};
use crate::postgres::Session;
use crate::start::{StartupFacts, has_omitted_unknown_types};

/// The options of `walpost shadow`.
#[derive(Debug, Clone)]
pub(crate) struct ShadowRequest {
    /// End the window after this time.
    pub(crate) duration: Option<Duration>,
    /// End the window after this many events.
    pub(crate) events: Option<u64>,
    /// How long to wait for the live connector after the window.
    pub(crate) grace: Duration,
    /// Include a pair of records for each cause.
    pub(crate) show_values: bool,
    /// Report as JSON.
    pub(crate) json: bool,
}

/// The connector with the columns that a start would publish. The startup checks report what cannot be read.
async fn as_started(worker: &Worker, configured: &SourceConnector) -> SourceConnector {
    let mut connector = configured.clone();
    if connector.change_events.is_some()
        && let Ok(session) = Session::open(&connector.database, "shadow").await
        && let Ok(facts) = StartupFacts::read(worker, &connector, &session).await
        && has_omitted_unknown_types(&connector, &facts)
    {
        connector.routing.values.include_unknown = Some(false);
    }
    connector
}

/// Compares until the window ends or `stop` is cancelled, passes the report to `output`, and
/// returns the exit code.
///
/// # Errors
/// `run` would not start, or Postgres or Kafka cannot be read. What was compared until then is still reported.
pub(crate) async fn shadow(
    config: &Config,
    request: &ShadowRequest,
    stop: &CancellationToken,
    output: impl Fn(&str) -> Result<(), Failure>,
) -> Result<u8, Failure> {
    let connector = &Box::pin(as_started(&config.worker, config.single_source("shadow")?)).await;
    let router = Router::connect(connector, "shadow", Duration::from_secs(10)).await?;
    let run = Run::open(&config.worker, connector, router, request, stop)?;
    let (report, outcome) = match connector.change_events {
        Some(_) => Box::pin(changes::compare(run)).await?,
        None => Box::pin(outbox_events::compare(run)).await?,
    };
    output(&if request.json {
        report.json()
    } else {
        report.text()
    })?;
    match outcome {
        Err(failure) if report.has_findings() => {
            error!(failure.code(), error = %failure, "the comparison ended early")
        }
        other => other?,
    }
    Ok(report.exit_code())
}
