//! What to do about errors: `errors.*`, the same for every kind of connector.

use std::time::Duration;

use super::connector::is_sink;
use super::problem::Findings;
use super::properties::{CONNECTOR, FRAMEWORK, OWN};
use super::settings::Settings;
use super::validated::{DeadLetters, ErrorPolicy};
use super::{ChangeEvents, value};

const ORDER: &str = "errors.deadletterqueue.order";

/// Reads `errors.*`.
pub(super) fn read(settings: &Settings, findings: &mut Findings) -> ErrorPolicy {
    let view = settings.view("", &CONNECTOR);
    let framework = settings.view("", &FRAMEWORK);
    let retries: i64 = view.number("errors.max.retries");
    let budget: i64 = framework.number("errors.retry.timeout");
    ErrorPolicy {
        tolerate: framework.choice("errors.tolerance") == "all",
        dead_letters: dead_letters(settings, findings),
        is_unordered: settings.view("", &OWN).choice(ORDER) == "none",
        max_retries: u32::try_from(retries).ok(),
        retry_timeout: u64::try_from(budget)
            .ok()
            .filter(|budget| *budget > 0)
            .map(Duration::from_millis),
        max_backoff: view.millis("retriable.restart.connector.wait.ms").min(
            match framework.millis("errors.retry.delay.max.ms") {
                // Attempts without any pause would only keep the servers busy.
                Duration::ZERO => Duration::MAX,
                longest => longest,
            },
        ),
    }
}

fn dead_letters(settings: &Settings, findings: &mut Findings) -> Option<DeadLetters> {
    const TOPIC: &str = "errors.deadletterqueue.topic.name";
    const FACTOR: &str = "errors.deadletterqueue.topic.replication.factor";
    if !is_sink(settings) && ChangeEvents::is_enabled(settings) {
        return None;
    }
    let framework = settings.view("", &FRAMEWORK);
    let own = settings.view("", &OWN);
    let by_aggregate = own.choice(ORDER) == "aggregate";
    let is_order_default = own.configured(ORDER).is_none();
    let Some(topic) = framework.optional(TOPIC) else {
        if by_aggregate && !is_order_default {
            findings.problem(settings.origin(), ORDER, format!("requires {TOPIC}"));
        }
        return None;
    };
    let letters = DeadLetters {
        topic: topic.trim().to_owned(),
        replication_factor: framework
            .configured(FACTOR)
            .map(|_| framework.number(FACTOR)),
        context_headers: framework.flag("errors.deadletterqueue.context.headers.enable"),
        by_aggregate,
        is_order_default,
    };
    if let Err(expected) = value::topic_name(&letters.audit_topic()) {
        findings.problem(
            settings.origin(),
            TOPIC,
            format!("{:?} is not valid: {expected}", letters.topic),
        );
    }
    if framework.choice("errors.tolerance") != "all" {
        findings.notice(
            settings.origin(),
            TOPIC,
            "has no effect while errors.tolerance=none stops at a poison event; set \
             errors.tolerance=all",
        );
    }
    Some(letters)
}
