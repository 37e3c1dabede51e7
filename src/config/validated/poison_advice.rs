//! What an operator does about a poison event: fix its cause and restart, or else get the connector past it.

use super::{ErrorPolicy, SinkConnector, SourceConnector};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};

const PAGE: &str = "docs/dead-letter-queue.md";
const TOLERANCE: &str = "errors.tolerance";
/// Leaves room for the suffixes of the dead-letter and audit topics within Kafka's 249 characters.
const MAX_PREFIX_CHARS: usize = 200;

const SOURCE_REMEDY: &str =
    "Fix the setting, limit or schema that rejects the event, then restart the connector.";
const SINK_REMEDY: &str = "Fix the constraint, statement or setting that rejects the event, then \
    restart the connector.";
const TRIED_AGAIN: &str = "When you restart the connector, it tries the event again.";

/// The message of the `failure` that stops `sink`.
pub(crate) fn explain_for_sink(sink: &SinkConnector, failure: &Failure) -> Diagnostic {
    if !is_about_event(failure) {
        return failure.diagnostic();
    }
    let message = with_remedy(failure.diagnostic(), SINK_REMEDY);
    with_dead_letter_queue(message, &sink.errors, &sink.name)
}

/// The message of the `failure` that stops `source`.
pub(crate) fn explain_for_source(source: &SourceConnector, failure: &Failure) -> Diagnostic {
    if !is_about_event(failure) {
        return failure.diagnostic();
    }
    let message = with_remedy(failure.diagnostic(), SOURCE_REMEDY);
    if source.change_events.is_none() {
        return with_dead_letter_queue(message, &source.errors, &source.name);
    }
    // A failure has a topic if the broker has rejected the record, and others of its row may be published.
    if source.errors.tolerate || failure.topic().is_some() {
        return message.caveat(
            "With change events, errors.tolerance=all skips a row only if walpost finds the fault before \
             sending it: a failed conversion, or a violation of the topic's settings.",
        );
    }
    if message.steps.is_empty() {
        let instruction = "If the cause cannot be fixed, skip every row that cannot be published";
        return message.step(Step::setting(instruction, TOLERANCE, "all").manual());
    }
    message.caveat(
        "If the cause cannot be fixed, set errors.tolerance=all to skip every row that cannot be published.",
    )
}

/// A configuration error has its own remedy, and no setting skips its events.
fn is_about_event(failure: &Failure) -> bool {
    failure.class() == Class::Poison && !failure.is_caused_by_config()
}

/// The steps of the cause are the remedy, if it has any.
fn with_remedy(message: Diagnostic, in_words: &str) -> Diagnostic {
    if message.steps.is_empty() {
        message.with_remedy(in_words)
    } else {
        message.caveat(TRIED_AGAIN)
    }
}

fn with_dead_letter_queue(message: Diagnostic, errors: &ErrorPolicy, name: &str) -> Diagnostic {
    if errors.tolerate {
        return message;
    }
    // All steps are taken, so beside the cause's own steps the settings remain a sentence.
    if !message.steps.is_empty() {
        return message
            .caveat(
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
    use super::*;

    const QUEUE: &str = "errors.deadletterqueue.topic.name";

    fn steps(properties: &[(&str, &str)], failure: &Failure) -> Vec<String> {
        let mut source = SourceConnector::for_test(properties);
        "my shop".clone_into(&mut source.name);
        let message = explain_for_source(&source, failure);
        message.steps.into_iter().map(|step| step.text).collect()
    }

    #[test]
    fn the_remedy_precedes_every_way_to_skip_the_event() {
        let in_words = Failure::poison("rejected");
        let with_step = Failure::poison("too large").step(Step::command("Raise it", &["raise"]));
        let outbox = SourceConnector::for_test(&[]);
        let changes =
            SourceConnector::for_test(&[("change.events", "true"), ("table.include.list", "")]);
        for source in [outbox, changes] {
            for (failure, remedy) in [(&in_words, SOURCE_REMEDY), (&with_step, "`raise`")] {
                let line = explain_for_source(&source, failure).to_string();
                let (before, after) = line.split_once(remedy).unwrap();
                assert!(!before.contains("errors."), "{line}");
                assert!(after.contains("errors.tolerance=all"), "{line}");
                assert!(line.contains("restart the connector"), "{line}");
            }
        }
    }

    #[test]
    fn the_dead_letter_topic_is_named_before_events_are_tolerated() {
        let poison = Failure::poison("not a valid topic name");
        let topic = "errors.deadletterqueue.topic.name=my-shop.dead-letters";
        assert_eq!(steps(&[], &poison), [topic, "errors.tolerance=all"]);
        assert_eq!(
            steps(&[(QUEUE, "letters")], &poison),
            ["errors.tolerance=all"]
        );
    }

    #[test]
    fn the_settings_are_no_steps_where_they_cannot_help_or_the_cause_has_a_step() {
        let fixable = Failure::poison("too large").step(Step::command("Raise it", &["raise"]));
        assert_eq!(steps(&[], &fixable), ["raise"]);
        let misconfigured = Failure::poison("route").caused_by(Failure::config("no column"));
        assert!(steps(&[], &misconfigured).is_empty());
        assert!(steps(&[], &Failure::gap("no slot")).is_empty());
        assert!(steps(&[(TOLERANCE, "all")], &Failure::poison("rejected")).is_empty());
    }
}
