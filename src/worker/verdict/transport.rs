//! The note that advises the batching transport. librdkafka delivers every event, so it is no problem.

use crate::common::diagnostic::Step;
use crate::common::log::LogCode;
use crate::observability::{Problem, Severity};

pub(super) fn note(observation: &str) -> Problem {
    let title = "The batching transport suits this load better";
    Problem::new(title, "", LogCode::TransportAdvised)
        .at(Severity::Well)
        .caused_by(Some(observation))
        .step(Step::setting(
            "Let walpost choose the transport",
            "producer.override.transport",
            "auto",
        ))
        .with_caveat(
            "If the worker forbids overrides, set producer.transport in the worker's file instead. \
             To keep librdkafka without this note, set the property to librdkafka.",
        )
}
