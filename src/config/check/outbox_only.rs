//! Rejects what a connector with `change.events=true` cannot do.

use crate::common::error::Failure;
use crate::config::connector::is_debezium;
use crate::config::problem::Findings;
use crate::config::properties::{CONNECTOR, FRAMEWORK, OWN};
use crate::config::settings::Settings;
use crate::config::source::recovery::{AutomaticRecovery, sets_verify_interval};
use crate::config::validated::SourceConnector;

const NO_ID: &str = "change events have no event id";
const DEFAULT_MAKER: &str = "io.debezium.connector.postgresql.PostgresSourceInfoStructMaker";
const DLQ_TOPIC: &str = "errors.deadletterqueue.topic.name";

/// Reports each property that only an outbox can have.
pub(in crate::config) fn reject(settings: &Settings, findings: &mut Findings) {
    let own = settings.view("", &OWN);
    let framework = settings.view("", &FRAMEWORK);
    let mut reject = |name: &str, is_asked: bool, reason: &str| {
        let remedy = match settings.origin_of("change.events") {
            origin if origin == settings.origin() => String::new(),
            worker => format!(", or override {worker} with change.events=false for an outbox"),
        };
        if is_asked {
            let text =
                format!("is not available with change.events=true: {reason}; remove it{remedy}");
            findings.problem(settings.origin(), name, text);
        }
    };
    let compares = format!("{NO_ID}, so rows cannot be compared with Kafka");
    let recovers = AutomaticRecovery::is_required(settings);
    reject("offset.gap.strategy", recovers, &compares);
    let verifies = sets_verify_interval(settings) && !own.millis("verify.interval.ms").is_zero();
    reject("verify.interval.ms", verifies, &compares);
    for name in [
        "outbox.version.column",
        "outbox.sequence.column",
        "outbox.time.column",
    ] {
        reject(name, own.optional(name).is_some(), &compares);
    }
    let marks = format!("{NO_ID} by which to mark a row, and each mark would be another event");
    for name in ["mark.sent.statement", "mark.unsent.condition"] {
        reject(name, own.optional(name).is_some(), &marks);
    }
    const DROP: &str = "slot.retained.wal.drop.bytes";
    let drops = format!("{NO_ID}, so those of a dropped slot cannot be recovered");
    reject(DROP, own.number::<u64>(DROP) > 0, &drops);

    const MAKER: &str = "sourceinfo.struct.maker";
    let maker = settings.view("", &CONNECTOR).optional(MAKER);
    let is_custom = maker.is_some_and(|class| class.trim() != DEFAULT_MAKER);
    reject(
        MAKER,
        is_custom,
        "walpost runs no Java class, and writes Debezium's default source block",
    );

    const ORDER: &str = "errors.deadletterqueue.order";
    let replays = format!("{NO_ID} by which to replay a dead-letter record");
    let orders = own.configured(ORDER).is_some() && own.choice(ORDER) == "aggregate";
    reject(ORDER, orders, &replays);
    let has_topic = framework.optional(DLQ_TOPIC).is_some();
    // Connect ignores the topic for a source. Without `errors.tolerance=all`, nothing would be written to it.
    let is_leftover = is_debezium(settings) && framework.choice("errors.tolerance") != "all";
    reject(DLQ_TOPIC, has_topic && !is_leftover, &replays);
    if has_topic && is_leftover {
        let text = "has no effect: change events have no dead-letter queue, as in Connect";
        findings.notice(settings.origin(), DLQ_TOPIC, text);
    }
}

impl SourceConnector {
    /// Fails for a connector that publishes change events. `command` needs event ids.
    pub(crate) fn require_outbox(&self, command: &str) -> Result<(), Failure> {
        if self.has_event_ids() {
            Ok(())
        } else {
            Err(Failure::config(format!(
                "connector {:?}: {command} is not available with change.events=true: {NO_ID}; see \
                 docs/change-events.md#what-is-not-available",
                self.name
            )))
        }
    }
}
