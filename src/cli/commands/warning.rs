//! Clears a running connector's warning that Kafka may lack rows or changes.

use serde_json::{Value, json};

use super::connector_api::{ConnectorApi, with_hint};
use super::worker_url;
use crate::cli::OutputFormat;
use crate::cli::delivery::VerifyChanges;
use crate::common::error::Failure;
use crate::common::text::line;
use crate::config::Config;
use crate::worker::http::snapshot_bodies::{Clearance, Cleared};

/// What a comparison has done to the warning.
pub(super) enum Warning {
    None,
    Cleared,
    /// With the failure, if the result should have cleared it.
    Stays(Option<Failure>),
}

impl Warning {
    /// Clears the warning with this `id`, which a comparison has disproved.
    pub(super) async fn clear(config: &Config, url: Option<&str>, id: &str) -> Self {
        let clearance = Clearance {
            id: Some(id.to_owned()),
            tables: None,
        };
        match request(config, url, &clearance).await {
            Ok(_) => Self::Cleared,
            Err(failure) => Self::Stays(Some(failure)),
        }
    }

    pub(super) fn add_to_json(&self, result: &mut Value) {
        let (warning, error) = match self {
            Self::None => (None, None),
            Self::Cleared => (Some("cleared"), None),
            Self::Stays(failure) => (Some("stays"), failure.as_ref().map(Failure::to_string)),
        };
        result["warning"] = json!(warning);
        result["warning_error"] = json!(error);
    }
}

/// `walpost verify --dismiss`. Returns what to print.
pub(crate) async fn dismiss(
    config: &Config,
    options: &VerifyChanges,
    format: OutputFormat,
) -> Result<String, Failure> {
    let body = Clearance {
        id: None,
        tables: Some(options.tables.clone()).filter(|tables| !tables.is_empty()),
    };
    let answer = request(config, options.url.as_deref(), &body).await?;
    Ok(match format {
        OutputFormat::Text => line(&answer.message),
        OutputFormat::Json => format!("{}\n", json!(answer)),
    })
}

async fn request(config: &Config, url: Option<&str>, body: &Clearance) -> Result<Cleared, Failure> {
    let api = running_connector(config, url)?;
    let answer = api.post("drift/clear", body).await;
    answer.map_err(with_url_hint)?.into_body()
}

pub(super) fn running_connector(
    config: &Config,
    url: Option<&str>,
) -> Result<ConnectorApi, Failure> {
    let url = worker_url::or_listener(url, &config.worker)?;
    let name = &config.single_source("verify")?.name;
    Ok(ConnectorApi::new(&url, name, None))
}

pub(super) fn with_url_hint(failure: Failure) -> Failure {
    with_hint(
        failure,
        Some("--url names the walpost that runs the connector"),
    )
}
