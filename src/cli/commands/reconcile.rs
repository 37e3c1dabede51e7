//! `walpost reconcile`: findings and totals on standard output.

use std::fmt::Display;

use serde::Serialize;

use crate::cli::OutputFormat;
use crate::common::error::Failure;
use crate::common::log::error;
use crate::config::{Config, Connector};
use crate::reconcile::{ReconcileRequest, json, run_once};

/// The exit code where differences are left.
const DIFFERENT: u8 = 3;

/// Runs the reconciliations one after the other and returns the exit code. One that fails does not keep the
/// others from their run.
///
/// # Errors
/// The first failure of all.
pub(crate) async fn reconcile(
    config: &Config,
    request: &ReconcileRequest,
    format: OutputFormat,
    tell: impl Fn(&str) -> Result<(), Failure>,
) -> Result<u8, Failure> {
    if config.connectors.is_empty() {
        return Err(Failure::config(
            "name a file with reconcile.business, or such a connector of the worker's cluster",
        ));
    }
    let mut code = 0;
    let mut failed = None;
    for connector in &config.connectors {
        let Connector::Reconciliation(reconciliation) = connector else {
            return Err(Failure::config(format!(
                "{}: is not a reconciliation; set reconcile.business",
                connector.origin()
            )));
        };
        let done = run_once(reconciliation, request, |finding| {
            tell(&line(format, finding))
        })
        .await;
        match done {
            Ok(totals) => {
                tell(&line(format, &totals))?;
                if totals.differences > 0 {
                    code = DIFFERENT;
                }
            }
            Err(failure) if failed.is_none() => failed = Some(failure.within(connector.name())),
            Err(failure) => {
                let failure = failure.within(connector.name());
                error!(failure.code(), message = failure.diagnostic().as_field());
            }
        }
    }
    failed.map_or(Ok(code), Err)
}

fn line<T: Display + Serialize>(format: OutputFormat, what: &T) -> String {
    match format {
        OutputFormat::Text => format!("{what}\n"),
        OutputFormat::Json => format!("{}\n", json(what)),
    }
}
