//! Worker files are shared between all kinds of connectors. A property that nothing in this process uses is no
//! reason to reject one.

use crate::config::problem::Findings;
use crate::config::validated::{Connector, Worker};

/// Turns the problems of unused worker properties into notices. Without connectors the worker is in cluster
/// mode, and each of its sinks is validated together with the worker's properties when it starts.
pub(in crate::config) fn excuse(
    worker: &Worker,
    connectors: &[Connector],
    findings: &mut Findings,
) {
    let only_sources = connectors
        .iter()
        .all(|connector| matches!(connector, Connector::Source(_)));
    let from_files = !connectors.is_empty();
    let unused = [
        ("consumer.", only_sources, "a source has no consumer"),
        ("config.storage.", from_files, "only cluster mode uses it"),
        ("status.storage.", from_files, "only cluster mode uses it"),
        (
            "rest.advertised.port",
            from_files,
            "only cluster mode needs it",
        ),
        (
            "listeners.https.",
            worker.listeners.iter().all(|listener| !listener.tls),
            "no listener uses HTTPS",
        ),
    ];
    for problem in std::mem::take(&mut findings.problems) {
        let name = problem.property.as_deref().unwrap_or_default();
        match unused
            .iter()
            .find(|(prefix, unused, _)| *unused && name.starts_with(prefix))
        {
            Some((.., reason)) => {
                findings.notice(&problem.origin, name, format!("has no effect: {reason}"))
            }
            None => findings.problems.push(problem),
        }
    }
}
