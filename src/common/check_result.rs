//! What the checks of a connector or a cluster found. Callers decide on these types, never on the text.

use std::fmt;

use crate::common::error::Failure;
use crate::common::redact::redact;
use crate::common::text::line;

/// What a check examined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    ApplyStatement,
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
    /// Passed: there is no slot yet, and a start would create it.
    WouldCreateSlot {
        snapshot: bool,
    },
    /// What could not be verified, usually for lack of an ACL.
    NotChecked(String),
    /// A probable mistake with which the connector runs.
    Warning(String),
    Failed(Failure),
}

impl Outcome {
    /// The word that begins its line.
    pub(crate) fn mark(&self) -> &'static str {
        match self {
            Self::Passed(_) | Self::WouldCreateSlot { .. } => "ok",
            Self::NotChecked(_) => "SKIP",
            Self::Warning(_) => "WARN",
            Self::Failed(_) => "FAIL",
        }
    }

    /// Its text, for a reader who also sees the mark.
    pub(crate) fn message(&self) -> String {
        match self {
            Self::Warning(warning) => warning.clone(),
            other => other.to_string(),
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

    pub(crate) fn warn(&mut self, subject: Subject, text: impl fmt::Display) {
        self.add(subject, Outcome::Warning(text.to_string()));
    }

    /// Records a check that can only warn. If the check itself fails, its subject is not checked.
    pub(crate) fn warn_if_found(
        &mut self,
        subject: Subject,
        found: Result<Option<impl fmt::Display>, Failure>,
    ) {
        match found {
            Ok(None) => {}
            Ok(Some(warning)) => self.warn(subject, warning),
            Err(failure) => self.add(subject, Outcome::NotChecked(failure.to_string())),
        }
    }

    /// `topics` have one replica on a cluster with more brokers.
    pub(crate) fn warn_of_single_replicas(&mut self, topics: &[String], is_exactly_once: bool) {
        if !topics.is_empty() {
            let markers = if is_exactly_once {
                ", and on Kafka 4.3 and 4.4 even its restart can lose or duplicate events that \
                     are delivered exactly once (KAFKA-20734)"
            } else {
                ""
            };
            let text = format!(
                "the replication factor of {} is 1 on a cluster with more brokers, so the loss of one \
                 broker loses records{markers}; add replicas with kafka-reassign-partitions.sh",
                name_topics(topics)
            );
            self.warn(Subject::Topics, text);
        }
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
    let names = topics.iter().take(NAMED).map(|name| format!("{name:?}"));
    let names = names.collect::<Vec<_>>().join(", ");
    match topics.len() {
        1 => format!("topic {names}"),
        ..=NAMED => format!("topics {names}"),
        count => format!("topics {names} and {} more", count - NAMED),
    }
}

/// One line for each result, and the exit code of the first failure.
pub(crate) fn render(report: &[Checks]) -> (String, u8) {
    let mut text = String::new();
    let mut code = None;
    for Checks { connector, results } in report {
        for (subject, outcome) in results {
            if let Some(failure) = outcome.failure() {
                code.get_or_insert(failure.class().exit_code());
            }
            let mark = outcome.mark();
            let subject = subject.label();
            let outcome = outcome.message();
            // An escaped secret would not be recognized.
            text += &line(&redact(&format!(
                "{mark:<5}{connector}: {subject}: {outcome}"
            )));
        }
    }
    (text, code.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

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
        checks.add(Subject::Records, Outcome::NotChecked("no ACL".to_owned()));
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
