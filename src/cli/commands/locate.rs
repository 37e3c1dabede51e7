//! `walpost locate`: its result as text or JSON.

use rdkafka::Message as _;
use rdkafka::message::OwnedMessage;
use serde_json::{Map, Value, json};

use super::ListFormat;
use crate::admin::advice::advice;
use crate::admin::locate::Located;
use crate::admin::verify::SlotUse;
use crate::common::error::Failure;
use crate::comparison::Target;
use crate::config::internal::Config;
use crate::config::printable;

/// Finds the events of `target` in a source and its sinks, and returns what to print.
///
/// # Errors
/// The configuration does not have exactly one source, or a server cannot be read.
pub(crate) async fn locate(
    config: &Config,
    target: &Target,
    format: ListFormat,
) -> Result<String, Failure> {
    let events =
        crate::admin::locate::locate(config, &target.clone().into(), SlotUse::IfIdle).await?;
    Ok(match format {
        ListFormat::Json => events.iter().map(json_line).collect(),
        _ if events.is_empty() => "no row, record or dead-letter record has this key\n".to_owned(),
        _ => events
            .iter()
            .map(|event| text(config, event))
            .collect::<Vec<_>>()
            .join("\n"),
    })
}

fn json_line(Located { event, sinks }: &Located) -> String {
    let place = |record: &OwnedMessage| json!({"topic": record.topic(), "partition": record.partition(), "offset": record.offset()});
    let records: Vec<Value> = event.records.iter().map(place).collect();
    let sinks = sinks
        .iter()
        .map(|(name, state)| (name.clone(), state.label().into()));
    let sinks: Map<String, Value> = sinks.collect();
    let line =
        json!({"id": event.id, "state": event.state.label(), "records": records, "sinks": sinks});
    format!("{line}\n")
}

fn text(config: &Config, located: &Located) -> String {
    let Located { event, sinks } = located;
    let (of_source, of_sinks) = advice(config, located);
    let id = printable(&event.id);
    let state = event.state.label();
    let mut text = format!("event {id}\n  source: {state}{of_source}\n");
    for record in &event.records {
        let topic = record.topic();
        let partition = record.partition();
        let offset = record.offset();
        text += &format!("  record: topic {topic}, partition {partition}, offset {offset}\n");
    }
    for ((name, state), advice) in sinks.iter().zip(of_sinks) {
        text += &format!("  sink {}: {}{advice}\n", printable(name), state.label());
    }
    text
}
