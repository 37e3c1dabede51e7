//! The settings that get a source or a sink past a poison event whose cause cannot be fixed.

use super::ErrorPolicy;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};

const PAGE: &str = "docs/dead-letter-queue.md";
const TOLERANCE: &str = "errors.tolerance";
/// Leaves room for the suffixes of the dead-letter and audit topics within Kafka's 249 characters.
const MAX_PREFIX_CHARS: usize = 200;

/// The message of the `failure` that stops the outbox connector or the sink `name`.
pub(crate) fn explain(errors: &ErrorPolicy, name: &str, failure: &Failure) -> Diagnostic {
    let message = failure.diagnostic();
    if failure.class() != Class::Poison || errors.tolerate || failure.is_caused_by_config() {
        return message;
    }
    // Steps are one remedy, so beside the cause's own steps the settings remain a sentence.
    if !message.steps.is_empty() {
        return message
            .detail(
                "If the cause cannot be fixed, set errors.tolerance=all to skip the event, and \
                 errors.deadletterqueue.topic.name to keep it in a dead-letter queue.",
            )
            .see(PAGE);
    }
    let mut steps = Vec::new();
    let mut instruction = "If the cause cannot be fixed, send the event to the dead-letter queue";
    if errors.dead_letters.is_none() {
        steps.push(Step::setting(
            "If the cause cannot be fixed, name a dead-letter topic to keep the event",
            "errors.deadletterqueue.topic.name",
            &proposed_topic(name),
        ));
        instruction = "Then let the connector continue past poison events";
    }
    steps.push(Step::setting(instruction, TOLERANCE, "all"));
    message.steps(steps.into_iter().map(Step::manual)).see(PAGE)
}

/// The step for change events, which have no dead-letter queue.
pub(crate) fn skip_row() -> Step {
    let instruction = "If the cause cannot be fixed, skip every row that cannot be published";
    Step::setting(instruction, TOLERANCE, "all").manual()
}

/// A connector's name may have characters that a topic's name must not have.
fn proposed_topic(connector: &str) -> String {
    let legal = connector.replace(
        |letter: char| !letter.is_ascii_alphanumeric() && !matches!(letter, '.' | '_' | '-'),
        "-",
    );
    let prefix: String = legal.chars().take(MAX_PREFIX_CHARS).collect();
    format!("{prefix}.dead-letters")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::DeadLetters;

    fn strict() -> ErrorPolicy {
        ErrorPolicy {
            tolerate: false,
            dead_letters: None,
            is_unordered: false,
            max_retries: None,
            retry_timeout: None,
            max_backoff: Duration::ZERO,
        }
    }

    fn steps(errors: &ErrorPolicy, failure: &Failure) -> Vec<String> {
        let message = explain(errors, "my shop", failure);
        let line = message.to_string();
        assert!(
            message.steps.is_empty() || line.matches("If the cause cannot be fixed").count() == 1,
            "{line}"
        );
        message.steps.into_iter().map(|step| step.text).collect()
    }

    #[test]
    fn the_dead_letter_topic_is_named_before_events_are_tolerated() {
        let poison = Failure::poison("not a valid topic name");
        let topic = "errors.deadletterqueue.topic.name=my-shop.dead-letters";
        assert_eq!(steps(&strict(), &poison), [topic, "errors.tolerance=all"]);

        let mut with_topic = strict();
        with_topic.dead_letters = Some(DeadLetters {
            topic: "letters".to_owned(),
            replication_factor: None,
            context_headers: false,
            by_aggregate: true,
            is_order_default: true,
        });
        assert_eq!(steps(&with_topic, &poison), ["errors.tolerance=all"]);
    }

    #[test]
    fn the_settings_are_no_steps_where_they_cannot_help_or_the_cause_has_a_step() {
        let fixable = Failure::poison("too large").step(Step::command("Raise it", &["raise"]));
        assert_eq!(steps(&strict(), &fixable), ["raise"]);
        let misconfigured = Failure::poison("route").caused_by(Failure::config("no column"));
        assert!(steps(&strict(), &misconfigured).is_empty());
        assert!(steps(&strict(), &Failure::gap("no slot")).is_empty());
        let mut tolerant = strict();
        tolerant.tolerate = true;
        assert!(steps(&tolerant, &Failure::poison("rejected")).is_empty());
    }
}
