//! What one file describes, and what files of every kind have.

use super::problem::Findings;
use super::properties::{CONNECTOR, DATABASE, FRAMEWORK, RECONCILE, SINK};
use super::settings::Settings;

/// Debezium's connector, whose place a source takes, and the short names that Connect has for it.
pub(crate) const POSTGRES_CLASSES: [&str; 3] = [
    "io.debezium.connector.postgresql.PostgresConnector",
    "PostgresConnector",
    "Postgres",
];
/// What a Connect cluster calls a sink.
pub(crate) const SINK_CLASS: &str = "walpost.Sink";
/// What it calls a reconciliation.
pub(crate) const RECONCILIATION_CLASS: &str = "walpost.Reconcile";

/// What makes a file a reconciliation.
pub(super) const BUSINESS: &str = "reconcile.business";

/// Whether a file with this key is meant to be a connector. Many other files have a `name`.
pub(super) fn is_connector_property(name: &str) -> bool {
    let families = [&DATABASE, &CONNECTOR, &FRAMEWORK, &SINK, &RECONCILE];
    name != "name" && families.iter().any(|family| family.find(name).is_some())
}

/// Whether the file names Debezium's class, and so was written for Debezium.
pub(super) fn is_debezium(settings: &Settings) -> bool {
    settings
        .get("connector.class")
        .is_some_and(|class| POSTGRES_CLASSES.contains(&class.trim()))
}

/// Whether the file compares a source with a read side, whose topics it names too.
pub(super) fn is_reconciliation(settings: &Settings) -> bool {
    is(settings, RECONCILIATION_CLASS, || {
        settings.get(BUSINESS).is_some()
    })
}

/// Whether the file describes a sink.
pub(super) fn is_sink(settings: &Settings) -> bool {
    !is_reconciliation(settings)
        && is(settings, SINK_CLASS, || {
            let mut names = ["topics", "topics.regex"].iter();
            names.any(|name| settings.get(name).is_some())
        })
}

/// A class that is known here has the word: what else is said may be left over. A file need not name one.
fn is(settings: &Settings, class: &str, seems: impl FnOnce() -> bool) -> bool {
    match settings.get("connector.class").map(str::trim) {
        Some(named)
            if POSTGRES_CLASSES.contains(&named)
                || [SINK_CLASS, RECONCILIATION_CLASS].contains(&named) =>
        {
            named == class
        }
        _ => seems(),
    }
}

/// `name`.
pub(super) fn name(settings: &Settings, findings: &mut Findings) -> String {
    let name = settings.get("name").unwrap_or_default().to_owned();
    if name.trim().is_empty() {
        findings.problem(
            settings.origin(),
            "name",
            "is required and must not be empty",
        );
    } else if name.chars().any(char::is_control) {
        findings.problem(settings.origin(), "name", "contains control characters");
    }
    name
}
