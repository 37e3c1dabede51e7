//! The next step for an event that `locate` has found, for the CLI and the web UI.

use std::collections::HashMap;

use super::Located;
use crate::admin::dlq::EarlierLetters;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::text::counted;
use crate::config::{Config, Connector};
use crate::sink::{REPLAY_CAVEAT, SinkState, replay_may_reorder};
use crate::verify::outbox::RowState;

/// The state of a connector that only its process knows.
pub(crate) enum Condition {
    Working,
    /// The connector has failed, is paused or is waiting, as described.
    HeldUp(Diagnostic),
}

/// By the connector's name. It lacks the connectors whose process could not be asked.
pub(crate) type Conditions = HashMap<String, Condition>;

fn obstacle(conditions: &Conditions, connector: &Connector) -> Option<Diagnostic> {
    match conditions.get(connector.name())? {
        Condition::Working => None,
        Condition::HeldUp(obstacle) => Some(obstacle.clone()),
    }
}

/// Why a search that has found nothing proves nothing, if the source is held up.
pub(crate) fn undelivered_caveat(config: &Config, conditions: &Conditions) -> Option<Diagnostic> {
    let source = config
        .connectors
        .iter()
        .find(|connector| matches!(connector, Connector::Source(_)))?;
    let caveat = "an event whose row was deleted is found only once it is published";
    Some(obstacle(conditions, source)?.within(caveat))
}

/// What the state of the source and of each sink means, and what to do. An empty summary means that there is
/// nothing to add to the state.
pub(crate) fn advice(
    config: &Config,
    located: &Located,
    conditions: &Conditions,
) -> (Diagnostic, Vec<Diagnostic>) {
    let connectors = config.connectors.iter();
    let (sinks, sources): (Vec<&Connector>, Vec<&Connector>) =
        connectors.partition(|one| matches!(one, Connector::Sink(_)));
    let Some(source) = sources.first() else {
        return Default::default();
    };
    let advisor = Advisor {
        config,
        source,
        located,
        conditions,
    };
    let states = located.sinks.iter().zip(sinks);
    let of_sinks = states.map(|((_, state), sink)| advisor.of_sink(sink, *state));
    (advisor.of_source(), of_sinks.collect())
}

struct Advisor<'a> {
    config: &'a Config,
    source: &'a Connector,
    located: &'a Located,
    conditions: &'a Conditions,
}

impl Advisor<'_> {
    fn of_source(&self) -> Diagnostic {
        let event = &self.located.event;
        if let Some(poison) = &event.stopped_by {
            return poison.clone().within("a start would not deliver it");
        }
        match (event.state, event.has_row) {
            (RowState::Published, true) => Diagnostic::default(),
            (RowState::Published, false) => {
                "its row is no longer in the outbox, or another producer wrote it".into()
            }
            (RowState::Pending, _) => self.pending(
                self.source,
                "the connector has not published it yet",
                "Start the connector, or check its status and lag.",
            ),
            (RowState::DeadLettered, _) => self.replay(self.source),
            (RowState::Dropped, _) => self.resend(
                "a transform or errors.tolerance dropped it, or its dead-letter record was discarded",
                "If it is needed, fix the cause and resend it",
            ),
            (RowState::Unknown, true) => self.resend(
                "its row exists, but retention or compaction may have removed its record, or it predates \
                 the connector or a change of its routing",
                "If a consumer lacks it, resend it",
            ),
            (RowState::Unknown, false) => undelivered_caveat(self.config, self.conditions).unwrap_or_else(|| {
                Diagnostic::new("no row, record or dead-letter record has this id").detail(
                    "Check the id and that its transaction committed. Cleanup and retention may also have \
                     removed it.",
                )
            }),
            (RowState::Missing, _) => {
                let summary = "it must be in Kafka, and is not";
                self.close_gap(summary).unwrap_or_else(|| {
                    let words = ["verify", "--all", "--repair"];
                    let repair = self.command(self.source, "Publish the missing events", &words);
                    Diagnostic::new(summary).step(repair)
                })
            }
        }
    }

    fn of_sink(&self, sink: &Connector, state: SinkState) -> Diagnostic {
        match state {
            SinkState::Applied { .. } => Diagnostic::default(),
            SinkState::Waiting => {
                Diagnostic::new("an earlier version of its key has not been applied")
                    .detail("To find it, locate all events of the key with --key.")
            }
            // A sink stores nothing about an event that stops it, so its offsets cannot tell the causes apart.
            SinkState::Pending => self.pending(
                sink,
                "the sink has not applied it yet",
                "No running process has reported on the sink. If its process has exited, the log has the \
                 cause. If it runs elsewhere, name it with --url.",
            ),
            SinkState::NotReceived => "the sink has not received it".into(),
            SinkState::DeadLettered => self.replay(sink),
            SinkState::Discarded => self.resend(
                "its dead-letter record was discarded",
                "If it is needed, resend it",
            ),
            SinkState::Passed => self.resend(
                "errors.tolerance skipped it, or the sink's offset was set past it, unless its inbox row \
                 was deleted early",
                "If the read model lacks it, resend it",
            ),
            SinkState::Unknown
                if !self.located.event.has_row && obstacle(self.conditions, self.source).is_some() =>
            {
                "neither Kafka nor the inbox has it".into()
            }
            SinkState::Unknown => Diagnostic::new("its record is gone, and the inbox proves nothing")
                .detail("Check the read model before you resend it: the sink may apply it again.")
                .step(self.command(
                    sink,
                    "Look for a dead-letter record too",
                    &["dlq", "list", &self.id_option()],
                )),
            SinkState::NotForSink => "it is not published to a topic of this sink".into(),
        }
    }

    /// Explains why `connector` has yet to pass the event on, or else adds the advice `if_unknown`.
    fn pending(&self, connector: &Connector, summary: &str, if_unknown: &str) -> Diagnostic {
        match self.conditions.get(connector.name()) {
            Some(Condition::HeldUp(obstacle)) => obstacle.clone().within(summary),
            Some(Condition::Working) => {
                Diagnostic::new(summary).detail("The connector is running, and reports no error.")
            }
            None => Diagnostic::new(summary).detail(if_unknown),
        }
    }

    /// The remedy if the slot has a gap, which neither a repair nor a resend may pass. The steps of a connector that
    /// has stopped at the gap include its restart.
    fn close_gap(&self, summary: &str) -> Option<Diagnostic> {
        let gap = self.located.gap.as_ref()?;
        let remedy = obstacle(self.conditions, self.source).unwrap_or_else(|| {
            let files = self.config.definition.files_of(self.source);
            gap.clone().for_connector(&files)
        });
        Some(remedy.within(summary))
    }

    fn replay(&self, connector: &Connector) -> Diagnostic {
        if let Some(earlier) = self.located.earlier_letters.get(connector.name()) {
            return self.replay_after(connector, earlier);
        }
        let id = self.id_option();
        let mut advice = Diagnostic::new("it waits in the dead-letter queue");
        if matches!(connector, Connector::Sink(sink) if replay_may_reorder(sink)) {
            advice = advice.detail(format!("The sink blocks no key, so {REPLAY_CAVEAT}."));
        }
        advice.steps([
            self.command(connector, "Show the cause", &["dlq", "list", &id]),
            self.command(
                connector,
                "Fix the cause, and replay it",
                &["dlq", "replay", &id],
            ),
        ])
    }

    /// A replay rejects a dead letter whose key has earlier ones, unless it includes those.
    fn replay_after(&self, connector: &Connector, earlier: &EarlierLetters) -> Diagnostic {
        let advice = Diagnostic::new(format!(
            "it waits in the dead-letter queue, behind {} of its key",
            counted(earlier.count, "earlier event", "earlier events")
        ));
        if !earlier.has_all_ids() {
            return advice.steps([
                self.command(connector, "Show the causes", &["dlq", "list"]),
                self.command(
                    connector,
                    "Fix the causes, and replay the whole queue, or only this key with --key instead of --all",
                    &["dlq", "replay", "--all"],
                ),
            ]);
        }
        let ids = earlier.ids.iter().chain([&self.located.event.id]);
        let options: Vec<String> = ids.map(|id| format!("--id={id}")).collect();
        let options: Vec<&str> = options.iter().map(String::as_str).collect();
        advice.steps([
            self.command(
                connector,
                "Show the causes",
                &[&["dlq", "list"], &options[..]].concat(),
            ),
            self.command(
                connector,
                "Fix the causes, and replay these events in their order",
                &[&["dlq", "replay"], &options[..]].concat(),
            ),
        ])
    }

    /// `instruction` ends with "resend it". Only an event that still has its row gets a command.
    fn resend(&self, summary: &str, instruction: &str) -> Diagnostic {
        let mut advice = Diagnostic::new(summary);
        if !self.located.event.has_row {
            return advice.detail(format!("{instruction}."));
        }
        if let Some(remedy) = self.close_gap(&format!("{summary}; it cannot be resent now")) {
            return remedy;
        }
        if let Connector::Source(source) = self.source
            && source
                .errors
                .letters_in_use()
                .is_some_and(|topics| topics.by_aggregate)
        {
            advice = advice.detail(
                "If the source has pending dead letters of its key, replay or discard those before a resend.",
            );
        }
        let instruction =
            format!("{instruction} with outbox_resend if the table has that, or else run");
        advice.step(self.command(self.source, &instruction, &["resend", &self.id_option()]))
    }

    fn id_option(&self) -> String {
        format!("--id={}", self.located.event.id)
    }

    fn command(&self, connector: &Connector, instruction: &str, words: &[&str]) -> Step {
        let mut step = Step::walpost(instruction, words);
        step.complete(&self.config.definition.files_of(connector));
        step
    }
}
