//! The next step for an event that `locate` has found, for the CLI and the web UI.

use super::Located;
use crate::admin::shell;
use crate::config::internal::{Config, Connector};
use crate::config::printable;
use crate::sink::{REPLAY_CAVEAT, SinkState, replay_may_reorder};
use crate::verify::outbox::{LocatedEvent, RowState};

/// What follows the state of the source and of each sink: nothing, or "; " and the next step.
pub(crate) fn advice(config: &Config, located: &Located) -> (String, Vec<String>) {
    let Located { event, sinks } = located;
    let id = printable(&event.id);
    let connectors = config.connectors.iter();
    let (of_sinks, of_source): (Vec<&Connector>, Vec<&Connector>) =
        connectors.partition(|one| matches!(one, Connector::Sink(_)));
    // A sink's advice also needs the source's file for this command.
    let resend = of_source.first().map_or_else(String::new, |source| {
        shell::command(config, source, &["resend", &format!("--id={id}")])
    });
    let resend = if event.has_row {
        format!("resend it with outbox_resend if the table has that, or else \"{resend}\"")
    } else {
        "resend it".to_owned()
    };
    let complete = |advice: &str, connector| with_commands(advice, config, connector, &id, &resend);
    let of_source = of_source.into_iter().map(|source| match &event.stopped_by {
        Some(poison) => format!("; a start would not deliver it: {poison}"),
        None => complete(source_advice(event), source),
    });
    let of_sinks = sinks.iter().zip(of_sinks).map(|((_, state), connector)| {
        let advice = match (state, connector) {
            (SinkState::DeadLettered, Connector::Sink(sink)) if replay_may_reorder(sink) => {
                &format!("{}; {REPLAY_CAVEAT}", sink_advice(*state))
            }
            _ => sink_advice(*state),
        };
        complete(advice, connector)
    });
    (of_source.collect(), of_sinks.collect())
}

/// Completes the commands that `advice` has in braces, where `ID` stands for the event. `{RESEND}` becomes
/// `resend`.
fn with_commands(
    advice: &str,
    config: &Config,
    connector: &Connector,
    id: &str,
    resend: &str,
) -> String {
    let event = format!("--id={id}");
    let parts = advice.split(['{', '}']).enumerate().map(|(index, part)| {
        if index % 2 == 0 {
            return part.to_owned();
        }
        if part == "RESEND" {
            return resend.to_owned();
        }
        let words = part
            .split(' ')
            .map(|word| if word == "ID" { &event } else { word });
        format!(
            "\"{}\"",
            shell::command(config, connector, &words.collect::<Vec<_>>())
        )
    });
    parts.collect()
}

fn source_advice(event: &LocatedEvent) -> &'static str {
    match (event.state, event.has_row) {
        (RowState::Published, true) => "",
        (RowState::Published, false) => {
            "; its row is no longer in the outbox, or another producer wrote it"
        }
        (RowState::Pending, _) => {
            "; the connector has not reached it. Start the connector, or check its status and lag"
        }
        (RowState::DeadLettered, _) => {
            "; {dlq list ID} shows why. Fix the cause, then run {dlq replay ID}"
        }
        (RowState::Dropped, _) => {
            "; a transform, errors.tolerance or \"walpost dlq discard\" dropped it. If it is needed, \
             fix the cause and {RESEND}"
        }
        (RowState::Unknown, true) => {
            "; its row exists, but retention or compaction may have removed its record, or it predates \
             the connector or a change of its routing. If a consumer lacks it, {RESEND}"
        }
        (RowState::Unknown, false) => {
            "; no row, record or dead-letter record has this id. Check the id and that its transaction \
             committed; cleanup and retention may also have removed it"
        }
        (RowState::Missing, _) => {
            "; it must be in Kafka, and is not. Run {recover} if the connector has stopped on \
             a gap, otherwise {verify --all --repair}"
        }
    }
}

fn sink_advice(state: SinkState) -> &'static str {
    match state {
        SinkState::Applied => "",
        SinkState::Waiting => {
            "; an earlier version of its key has not been applied. Find it with \"walpost locate --key\""
        }
        SinkState::Pending => {
            "; the sink has not reached it. Start the sink, or check its status and lag"
        }
        SinkState::NotReceived => "; the sink has not received it",
        SinkState::DeadLettered => {
            "; {dlq list ID} shows why. Fix the cause, then run \
             {dlq replay ID}"
        }
        SinkState::Discarded => "; its dead-letter record was discarded. If it is needed, {RESEND}",
        SinkState::Passed => {
            "; errors.tolerance skipped it, or the sink's offset was set past it, unless its inbox row \
             was deleted early. If the read model lacks it, {RESEND}"
        }
        SinkState::Unknown => {
            "; its record is gone, and the inbox proves nothing. Check the read model and \
             {dlq list ID} before you resend it: the sink may apply it again"
        }
        SinkState::NotForSink => "; it is not published to a topic of this sink",
    }
}
