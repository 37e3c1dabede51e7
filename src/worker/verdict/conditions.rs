//! What a verdict says of a single event: whether one that is written now arrives, and what holds one up.

use super::{ConnectorVerdict, Verdict};
use crate::admin::locate::advice::{Condition, Conditions};
use crate::common::diagnostic::Diagnostic;
use crate::observability::Severity;

impl Verdict {
    /// Whether an event that is committed now will be delivered.
    ///
    /// The readiness probe also passes in a cluster whose connectors still start, during a pause or a snapshot, and for
    /// a standby, which cannot see whether the active process delivers. The level would demand too much: a sink is
    /// stalled until the first event has created its topic.
    pub(crate) fn is_ready_for_events(&self) -> bool {
        self.kafka.is_none()
            && !self.connectors.is_empty()
            && self.connectors.iter().all(|connector| {
                connector.is_running()
                    && !connector.problems.iter().any(|note| {
                        note.fails_readiness
                            || matches!(note.level, Severity::Failed | Severity::Paused)
                    })
            })
    }

    /// The conditions of the connectors, as far as this process knows them.
    pub(crate) fn conditions(&self) -> Conditions {
        self.connectors
            .iter()
            .filter_map(|connector| Some((connector.name.clone(), connector.condition()?)))
            .collect()
    }
}

impl ConnectorVerdict {
    fn is_running(&self) -> bool {
        self.runs
            .iter()
            .any(|run| run.state == "streaming" || run.state == "reconciling")
    }

    fn condition(&self) -> Option<Condition> {
        let obstacle = [
            Severity::Failed,
            Severity::Paused,
            Severity::Stalled,
            Severity::Waiting,
        ]
        .into_iter()
        .find_map(|level| self.problems.iter().find(|note| note.level == level));
        let Some(note) = obstacle else {
            return self.is_running().then_some(Condition::Working);
        };
        let title = note.title.to_lowercase();
        let cause = note.cause_summary().unwrap_or(&title);
        let summary = match note.level {
            Severity::Failed => format!("an error has stopped the connector: {cause}"),
            Severity::Paused => format!("the connector is {title}"),
            _ => format!("the connector is held up: {cause}"),
        };
        let mut obstacle = Diagnostic::new(summary).steps(note.steps.clone());
        obstacle.details = note.details().to_vec();
        if note.steps.is_empty() {
            obstacle = obstacle.detail(&note.remedy);
        } else if let Some(closing) = note.closing() {
            obstacle = obstacle.caveat(closing);
        }
        Some(Condition::HeldUp(obstacle))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn verdict(state: &str, problems: &Value) -> Verdict {
        let connector = json!({ "name": "a", "runs": [{ "state": state }], "problems": problems });
        serde_json::from_value(json!({ "level": "well", "connectors": [connector] })).unwrap()
    }

    #[test]
    fn only_a_connector_that_delivers_is_ready_for_events() {
        for (state, problems, is_ready) in [
            ("streaming", json!([]), true),
            ("reconciling", json!([]), true),
            ("streaming", json!([{ "level": "attention" }]), true),
            ("streaming", json!([{ "level": "stalled" }]), true),
            ("streaming", json!([{ "fails_readiness": true }]), false),
            ("streaming", json!([{ "level": "paused" }]), false),
            ("streaming", json!([{ "level": "failed" }]), false),
            ("starting", json!([]), false),
            ("snapshotting", json!([]), false),
            ("standby", json!([]), false),
            ("stopped", json!([]), false),
        ] {
            let verdict = verdict(state, &problems);
            assert_eq!(
                verdict.is_ready_for_events(),
                is_ready,
                "{state} {problems}"
            );
        }
        let empty: Verdict = serde_json::from_value(json!({ "level": "well" })).unwrap();
        assert!(!empty.is_ready_for_events());
    }

    #[test]
    fn a_pause_outweighs_a_wait_and_a_standby_knows_no_condition() {
        let problems = json!([{ "level": "stalled" }, { "level": "paused", "title": "Paused" }]);
        assert!(matches!(
            &verdict("paused", &problems).conditions()["a"],
            Condition::HeldUp(obstacle) if obstacle.summary == "the connector is paused"
        ));
        assert!(verdict("standby", &json!([])).conditions().is_empty());
    }
}
