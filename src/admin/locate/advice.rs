//! The next step for an event that `locate` has found, for the CLI and the web UI.

use super::Located;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::config::{Config, Connector};
use crate::sink::{REPLAY_CAVEAT, SinkState, replay_may_reorder};
use crate::verify::outbox::RowState;

/// What the state of the source and of each sink means, and what to do. An empty summary means that there is
/// nothing to add to the state.
pub(crate) fn advice(config: &Config, located: &Located) -> (Diagnostic, Vec<Diagnostic>) {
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
    };
    let states = located.sinks.iter().zip(sinks);
    let of_sinks = states.map(|((_, state), sink)| advisor.of_sink(sink, *state));
    (advisor.of_source(), of_sinks.collect())
}

struct Advisor<'a> {
    config: &'a Config,
    source: &'a Connector,
    located: &'a Located,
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
            (RowState::Pending, _) => Diagnostic::new("the connector has not reached it")
                .detail("Start the connector, or check its status and lag."),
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
            (RowState::Unknown, false) => {
                Diagnostic::new("no row, record or dead-letter record has this id").detail(
                    "Check the id and that its transaction committed. Cleanup and retention may also have \
                     removed it.",
                )
            }
            (RowState::Missing, _) => {
                let step = if self.located.has_gap {
                    self.command(self.source, "Close the slot's gap", &["recover"])
                } else {
                    let words = ["verify", "--all", "--repair"];
                    self.command(self.source, "Publish the missing events", &words)
                };
                Diagnostic::new("it must be in Kafka, and is not").step(step)
            }
        }
    }

    fn of_sink(&self, sink: &Connector, state: SinkState) -> Diagnostic {
        match state {
            SinkState::Applied => Diagnostic::default(),
            SinkState::Waiting => {
                Diagnostic::new("an earlier version of its key has not been applied")
                    .detail("To find it, locate all events of the key with --key.")
            }
            SinkState::Pending => Diagnostic::new("the sink has not reached it")
                .detail("Start the sink, or check its status and lag."),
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

    fn replay(&self, connector: &Connector) -> Diagnostic {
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

    /// `instruction` ends with "resend it". Only an event that still has its row gets a command.
    fn resend(&self, summary: &str, instruction: &str) -> Diagnostic {
        let advice = Diagnostic::new(summary);
        if !self.located.event.has_row {
            return advice.detail(format!("{instruction}."));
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
