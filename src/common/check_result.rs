//! What the checks of a connector or a cluster found. Callers decide on these types, never on the text.

use std::fmt;

use crate::common::diagnostic::{Diagnostic, Layout, Step};
use crate::common::error::Failure;
use crate::common::text::some_of;

/// What a check examined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    ApplyStatement,
    ChangedDefault,
    Cleanup,
    Comparison,
    Connection,
    Connectors,
    DatabaseObjects,
    DeadLetters,
    Events,
    Failover,
    Heartbeat,
    Inbox,
    InboxRetention,
    Kafka,
    Marking,
    Offsets,
    Partitioner,
    Postgres,
    ReadModel,
    ReadOnly,
    Records,
    RecoveryOrder,
    Repairs,
    Replication,
    SchemaRegistry,
    Service,
    Source,
    Startup,
    SynchronousReplication,
    Takeover,
    TimeZone,
    Topics,
    Transactions,
    Verification,
    WalRetention,
    Workers,
}

impl Subject {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::ApplyStatement => "apply.statement",
            Self::ChangedDefault => "changed default",
            Self::Cleanup => "cleanup",
            Self::Comparison => "comparison",
            Self::Connection => "connection",
            Self::Connectors => "connectors",
            Self::DatabaseObjects => "database objects",
            Self::DeadLetters => "dead letters",
            Self::Events => "events",
            Self::Failover => "failover",
            Self::Heartbeat => "heartbeat",
            Self::Inbox => "inbox",
            Self::InboxRetention => "inbox memory",
            Self::Kafka => "kafka",
            Self::Marking => "marking",
            Self::Offsets => "offsets",
            Self::Partitioner => "partitioner",
            Self::Postgres => "postgres",
            Self::ReadModel => "read model",
            Self::ReadOnly => "read-only",
            Self::Records => "records",
            Self::RecoveryOrder => "recovery order",
            Self::Repairs => "repairs",
            Self::Replication => "replication",
            Self::SchemaRegistry => "schema registry",
            Self::Service => "service",
            Self::Source => "source",
            Self::Startup => "start-up",
            Self::SynchronousReplication => "synchronous replication",
            Self::Takeover => "take-over",
            Self::TimeZone => "time zone",
            Self::Topics => "topics",
            Self::Transactions => "transactions",
            Self::Verification => "verification",
            Self::WalRetention => "wal retention",
            Self::Workers => "workers",
        }
    }
}

/// The result of one check. A fact that a caller decides on gets a variant of its own.
#[derive(Debug)]
pub(crate) enum Outcome {
    Passed(String),
    /// Passed, with a message that has further parts, such as optional steps.
    Noted(Diagnostic),
    /// Passed: its steps are the statements that a start would run by itself.
    WouldRun(Diagnostic),
    /// Passed: there is no slot yet, and a start would create it.
    WouldCreateSlot {
        snapshot: bool,
    },
    /// What could not be verified, usually for lack of an ACL.
    NotChecked(Diagnostic),
    /// A probable mistake with which the connector runs.
    Warning(Diagnostic),
    Failed(Failure),
}

impl Outcome {
    pub(crate) fn warning(message: impl Into<Diagnostic>) -> Self {
        Self::Warning(message.into())
    }

    pub(crate) fn not_checked(message: impl Into<Diagnostic>) -> Self {
        Self::NotChecked(message.into())
    }

    /// The word that begins its line.
    pub(crate) fn mark(&self) -> &'static str {
        match self {
            Self::Passed(_) | Self::Noted(_) | Self::WouldRun(_) | Self::WouldCreateSlot { .. } => {
                "ok"
            }
            Self::NotChecked(_) => "SKIP",
            Self::Warning(_) => "WARN",
            Self::Failed(_) => "FAIL",
        }
    }

    /// Its message, for a reader who also sees the mark.
    pub(crate) fn diagnostic(&self) -> Diagnostic {
        match self {
            Self::Passed(_) | Self::WouldCreateSlot { .. } => Diagnostic::new(self.to_string()),
            Self::NotChecked(reason) => reason.clone().within("not checked"),
            Self::Noted(message) | Self::WouldRun(message) | Self::Warning(message) => {
                message.clone()
            }
            Self::Failed(failure) => failure.diagnostic(),
        }
    }

    /// The steps that the user may take.
    pub(crate) fn steps(&self) -> Vec<Step> {
        match self {
            Self::WouldRun(_) => Vec::new(),
            other => other.diagnostic().steps,
        }
    }

    pub(crate) fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Failed(failure) => Some(failure),
            _ => None,
        }
    }
}

impl From<String> for Outcome {
    fn from(text: String) -> Self {
        Self::Passed(text)
    }
}

impl<T: Into<Outcome>> From<Result<T, Failure>> for Outcome {
    fn from(result: Result<T, Failure>) -> Self {
        result.map_or_else(Self::Failed, Into::into)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Passed(text) => f.write_str(text),
            Self::Noted(message) | Self::WouldRun(message) => message.fmt(f),
            Self::WouldCreateSlot { snapshot: true } => {
                f.write_str("would create the slot, publish the existing rows, then stream")
            }
            Self::WouldCreateSlot { .. } => f.write_str("would create the slot and stream"),
            Self::NotChecked(text) => write!(f, "not checked: {text}"),
            Self::Warning(text) => write!(f, "warning: {text}"),
            Self::Failed(failure) => failure.fmt(f),
        }
    }
}

/// The results for one connector, in the order of their checks.
#[derive(Debug)]
pub(crate) struct Checks {
    pub(crate) connector: String,
    pub(crate) results: Vec<(Subject, Outcome)>,
}

impl Checks {
    pub(crate) fn new(connector: &str) -> Self {
        Self {
            connector: connector.to_owned(),
            results: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, subject: Subject, outcome: impl Into<Outcome>) {
        self.results.push((subject, outcome.into()));
    }

    pub(crate) fn warn(&mut self, subject: Subject, message: impl Into<Diagnostic>) {
        self.add(subject, Outcome::warning(message));
    }

    /// Records a check that can only warn. If the check itself fails, its subject is not checked.
    pub(crate) fn warn_if_found(
        &mut self,
        subject: Subject,
        found: Result<Option<impl Into<Diagnostic>>, Failure>,
    ) {
        match found {
            Ok(None) => {}
            Ok(Some(warning)) => self.warn(subject, warning),
            Err(failure) => self.add(subject, Outcome::not_checked(&failure)),
        }
    }

    /// `topics` have one replica on a cluster with more brokers.
    pub(crate) fn warn_of_single_replicas(&mut self, topics: &[String], is_exactly_once: bool) {
        if topics.is_empty() {
            return;
        }
        let mut warning = Diagnostic::new(format!(
            "the replication factor of {} is 1 on a cluster with more brokers",
            name_topics(topics)
        ))
        .detail("The loss of one broker loses records.");
        if is_exactly_once {
            warning = warning.detail(
                "On Kafka 4.3 and 4.4, even its restart can lose or duplicate events that are delivered \
                 exactly once (KAFKA-20734).",
            );
        }
        self.warn(
            Subject::Topics,
            warning.detail("Add replicas with kafka-reassign-partitions.sh."),
        );
    }

    pub(crate) fn has_failed(&self, subject: Subject) -> bool {
        self.results
            .iter()
            .any(|(its, outcome)| *its == subject && outcome.failure().is_some())
    }
}

/// Names the first few of `topics`.
pub(crate) fn name_topics(topics: &[String]) -> String {
    const NAMED: usize = 10;
    let noun = if topics.len() == 1 { "topic" } else { "topics" };
    let names = some_of(topics.iter().map(|name| format!("{name:?}")), NAMED);
    format!("{noun} {names}")
}

/// The results, each with its further parts indented below its first line, and the exit code of the first failure.
pub(crate) fn render(report: &[Checks]) -> (String, u8) {
    let mut text = String::new();
    let mut code = None;
    let layout = Layout::stdout();
    for Checks { connector, results } in report {
        for (subject, outcome) in results {
            if let Some(failure) = outcome.failure() {
                code.get_or_insert(failure.class().exit_code());
            }
            let mark = outcome.mark();
            let subject = subject.label();
            let prefix = format!("{mark:<5}{connector}: {subject}: ");
            text += &layout.diagnostic(&prefix, &outcome.diagnostic());
        }
    }
    (text, code.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::error::Class;

    #[test]
    fn the_parts_of_a_finding_are_indented_below_its_line() {
        let message = Diagnostic::new("no limit")
            .detail("The disk can fill up.")
            .step(Step::sql("Set one", "SELECT 1"));
        let parts = "no limit\n  The disk can fill up.\n  Set one:\n    SELECT 1;\n";
        let failure = Failure::of(Class::Config, message.clone());
        for (outcome, start, steps) in [
            (Outcome::Noted(message.clone()), "ok   shop: source: ", 1),
            (Outcome::WouldRun(message.clone()), "ok   shop: source: ", 0),
            (
                Outcome::not_checked(&failure),
                "SKIP shop: source: not checked: ",
                1,
            ),
            (Outcome::warning(message), "WARN shop: source: ", 1),
            (Outcome::Failed(failure), "FAIL shop: source: ", 1),
        ] {
            assert_eq!(outcome.steps().len(), steps, "{start}");
            let mut checks = Checks::new("shop");
            checks.add(Subject::Source, outcome);
            assert_eq!(render(&[checks]).0, format!("{start}{parts}"));
        }
    }

    #[test]
    fn a_failed_search_for_a_warning_is_reported_as_not_checked() {
        let mut checks = Checks::new("shop");
        for found in [
            Ok(None),
            Ok(Some("at risk")),
            Err(Failure::config("denied")),
        ] {
            checks.warn_if_found(Subject::Failover, found);
        }
        let expected = "WARN shop: failover: at risk\nSKIP shop: failover: not checked: denied\n";
        assert_eq!(render(&[checks]), (expected.to_owned(), 0));
    }

    #[test]
    fn the_type_of_a_result_decides_its_mark_and_the_first_failure_the_exit_code() {
        let mut checks = Checks::new("shop");
        checks.add(Subject::Source, "warning: is a host name".to_owned());
        checks.add(Subject::Records, Outcome::not_checked("no ACL".to_owned()));
        checks.add(
            Subject::Startup,
            Outcome::WouldCreateSlot { snapshot: false },
        );
        checks.warn(Subject::Topics, "none is created");
        assert!(!checks.has_failed(Subject::Topics));
        let mut report = vec![checks];
        let passed = "ok   shop: source: warning: is a host name\n\
                      SKIP shop: records: not checked: no ACL\n\
                      ok   shop: start-up: would create the slot and stream\n\
                      WARN shop: topics: none is created\n";
        assert_eq!(render(&report), (passed.to_owned(), 0));

        let mut checks = Checks::new("view");
        checks.add(Subject::Kafka, Outcome::Failed(Failure::retriable("down")));
        checks.add(Subject::Inbox, Err::<String, _>(Failure::config("missing")));
        assert!(checks.has_failed(Subject::Kafka) && !checks.has_failed(Subject::Postgres));
        report.push(checks);
        let failed = "FAIL view: kafka: down\nFAIL view: inbox: missing\n";
        assert_eq!(render(&report), (format!("{passed}{failed}"), 5));
    }
}
