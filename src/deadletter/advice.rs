//! What an operator does about a dead letter, in a source or a sink.

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::DeadLetters;

pub(crate) fn replay_step(event_id: &str) -> Step {
    let instruction = "Once the cause is fixed, replay the event";
    Step::walpost(instruction, &["dlq", "replay", &format!("--id={event_id}")])
}

/// The warning about pending records that Kafka no longer has.
pub(crate) fn loss_warning(summary: String) -> Diagnostic {
    Diagnostic::new(summary)
        .detail("Their events were not delivered, and later events of their aggregates can overtake them.")
        .detail(
            "Find the event ids in earlier warnings, resend the events from the outbox, and keep \
             retention.ms=-1 on the topic. If the connector's status lists the loss, it has the last step.",
        )
        .see("docs/dead-letter-queue.md")
}

/// Whether `failure` is a missing ACL that only the default order needs. Connect's own queue needs just `Write`,
/// and a sink has the blocked keys in its inbox, so it runs.
pub(crate) fn default_order_lacks_acl(topics: &DeadLetters, failure: &Failure) -> bool {
    topics.is_order_default && failure.code() == LogCode::KafkaAclMissing
}
