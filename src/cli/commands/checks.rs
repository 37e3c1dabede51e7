//! `walpost check`: its results as text or JSON.

use serde_json::{Value, json};

use super::validate::notices;
use crate::admin::check::check_connectors;
use crate::cli::report::Report;
use crate::common::check_result::{Checks, render};
use crate::config::Loaded;
use crate::worker::cluster::survey::check_cluster;

pub(crate) async fn check(loaded: &Loaded) -> Report {
    let checks = if loaded.config.connectors.is_empty() {
        check_cluster(&loaded.config).await
    } else {
        check_connectors(&loaded.config).await
    };
    let (text, code) = render(&checks);
    let results = Vec::from_iter(checks.iter().flat_map(results));
    let json = json!({ "checks": results, "notices": notices(loaded) });
    Report { text, json, code }
}

fn results(checks: &Checks) -> impl Iterator<Item = Value> {
    checks.results.iter().map(|(subject, outcome)| {
        json!({
            "connector": checks.connector,
            "subject": subject.label(),
            "result": outcome.mark().to_lowercase(),
            "message": outcome.diagnostic().to_string(),
            "steps": outcome.steps(),
            "code": outcome.failure().map(|failure| failure.code().name()),
        })
    })
}
