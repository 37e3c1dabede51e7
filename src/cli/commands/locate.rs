//! `walpost locate`: its result as text or JSON.

use std::collections::HashSet;

use rdkafka::Message as _;
use rdkafka::message::{Headers as _, OwnedMessage};
use serde_json::{Map, Value, json};

use super::{process, status};
use crate::admin::locate::Located;
use crate::admin::locate::advice::{Conditions, advice, undelivered_caveat};
use crate::admin::verify::SlotUse;
use crate::avro::Side;
use crate::cli::OutputFormat;
use crate::cli::delivery::Locate;
use crate::common::diagnostic::{Diagnostic, Layout};
use crate::common::error::Failure;
use crate::common::text::{line, rfc3339};
use crate::config::{Config, Connector, printable};
use crate::dry_run::display;
use crate::registry::Reader;

/// Finds the named events in a source and its sinks, and returns what to print.
///
/// # Errors
/// The configuration does not have exactly one source, or a server cannot be read.
pub(crate) async fn locate(config: &Config, options: &Locate) -> Result<String, Failure> {
    let format = options.format;
    let query = options.target().into();
    let events = crate::admin::locate::locate(config, &query, SlotUse::IfIdle).await?;
    let conditions = ask_processes(config, options).await;
    if events.is_empty() && format != OutputFormat::Json {
        let mut text = "no row, record or dead-letter record has this key\n".to_owned();
        if let Some(caveat) = undelivered_caveat(config, &conditions) {
            text += &Layout::stdout().diagnostic("", &caveat);
        }
        return Ok(text);
    }
    let mut contents = options.show_values.then(|| Contents::new(config));
    let mut entries = Vec::new();
    for located in &events {
        let mut records = Vec::new();
        for record in &located.event.records {
            let content = match &mut contents {
                Some(contents) => Some(contents.read(record).await?),
                None => None,
            };
            records.push(ShownRecord { record, content });
        }
        entries.push(match format {
            OutputFormat::Json => json_line(config, located, &conditions, &records),
            _ => text(config, located, &conditions, &records),
        });
    }
    let separator = if format == OutputFormat::Json {
        ""
    } else {
        "\n"
    };
    Ok(entries.join(separator))
}

/// Asks the process of each file about all connectors. Without a running process, the advice is only less specific.
async fn ask_processes(config: &Config, options: &Locate) -> Conditions {
    let listener = &options.listener;
    let mut conditions = Conditions::new();
    let mut asked = HashSet::new();
    for file in &options.files {
        if let Ok(mut process) = process::for_one_connector(&file.to_string_lossy(), listener).await
            && asked.insert(process.url().to_owned())
        {
            // The `listeners` of one file serve all connectors of its process.
            process.connectors = config
                .connectors
                .iter()
                .map(|connector| connector.name().to_owned())
                .collect();
            if let Ok((verdict, _)) = status::fetch(&process).await {
                conditions.extend(verdict.conditions());
            }
        }
    }
    conditions
}

struct ShownRecord<'a> {
    record: &'a OwnedMessage,
    /// Set only with `--show-values`.
    content: Option<Content>,
}

/// A record's data, each part in the form of [`display::encode`].
struct Content {
    key: Value,
    headers: Vec<(String, Value)>,
    value: Value,
}

/// Reads the data of records, and turns Avro into JSON.
struct Contents {
    avro_key: Option<Reader>,
    avro_value: Option<Reader>,
}

impl Contents {
    fn new(config: &Config) -> Self {
        let converters = config
            .connectors
            .iter()
            .find_map(|connector| match connector {
                Connector::Source(source) => Some(&source.routing.converters),
                _ => None,
            });
        let key = converters.and_then(|it| it.key.avro());
        let value = converters.and_then(|it| it.value.avro());
        Self {
            avro_key: key.map(|options| Reader::new(Side::Key, options)),
            avro_value: value.map(|options| Reader::new(Side::Value, options)),
        }
    }

    async fn read(&mut self, record: &OwnedMessage) -> Result<Content, Failure> {
        let headers = record.headers().into_iter().flat_map(|all| all.iter());
        let headers = headers.map(|header| (header.key.to_owned(), display::encode(header.value)));
        let headers = headers.collect();
        Ok(Content {
            key: decode(self.avro_key.as_mut(), record, record.key()).await?,
            headers,
            value: decode(self.avro_value.as_mut(), record, record.payload()).await?,
        })
    }
}

/// `bytes` are the record's key or value. They are shown as they are unless `avro` can decode them, since
/// a topic may also have records of an earlier converter.
async fn decode(
    avro: Option<&mut Reader>,
    record: &OwnedMessage,
    bytes: Option<&[u8]>,
) -> Result<Value, Failure> {
    if let Some(reader) = avro {
        reader.fetch(record).await?;
        if let Ok(Some(decoded)) = reader.decode(record) {
            return Ok(decoded.json.into());
        }
    }
    Ok(display::encode(bytes))
}

fn json_line(
    config: &Config,
    located: &Located,
    conditions: &Conditions,
    records: &[ShownRecord<'_>],
) -> String {
    let Located { event, sinks, .. } = located;
    let (of_source, of_sinks) = advice(config, located, conditions);
    let mut steps = of_source.steps;
    for step in of_sinks.into_iter().flat_map(|advice| advice.steps) {
        // The source and several sinks may advise the same resend.
        if !steps.iter().any(|known| known.text == step.text) {
            steps.push(step);
        }
    }
    let records: Vec<Value> = records.iter().map(record_json).collect();
    let sinks = sinks
        .iter()
        .map(|(name, state)| (name.clone(), state.label().into()));
    let sinks: Map<String, Value> = sinks.collect();
    let times: Map<String, Value> = located
        .times
        .iter()
        .map(|(stage, time_ms)| (stage.clone(), rfc3339(*time_ms).into()))
        .collect();
    let object = json!({
        "id": event.id, "state": event.state.label(), "records": records, "sinks": sinks,
        "type": event.event_type(), "time": event.time_ms().map(rfc3339), "times": times, "steps": steps,
    });
    line(&object.to_string())
}

fn record_json(ShownRecord { record, content }: &ShownRecord<'_>) -> Value {
    let mut object = json!({"topic": record.topic(), "partition": record.partition(), "offset": record.offset()});
    if let Some(content) = content {
        let headers = content.headers.iter();
        object["key"] = content.key.clone();
        object["headers"] = headers
            .map(|(name, value)| json!({"name": name, "value": value}))
            .collect();
        object["value"] = content.value.clone();
    }
    object
}

fn text(
    config: &Config,
    located: &Located,
    conditions: &Conditions,
    records: &[ShownRecord<'_>],
) -> String {
    let Located { event, sinks, .. } = located;
    let (of_source, of_sinks) = advice(config, located, conditions);
    let mut text = format!("event {}\n", printable(&event.id));
    if let Some(event_type) = event.event_type() {
        text += &line(&format!("  type: {event_type}"));
    }
    for (stage, time_ms) in &located.times {
        text += &line(&format!("  {stage}: {}", rfc3339(*time_ms)));
    }
    text += &stage_text("source", event.state.label(), &of_source);
    text.extend(records.iter().map(record_text));
    for ((name, state), advice) in sinks.iter().zip(of_sinks) {
        text += &stage_text(&format!("sink {}", printable(name)), state.label(), &advice);
    }
    text
}

fn stage_text(place: &str, state: &str, advice: &Diagnostic) -> String {
    let separator = if advice.summary.is_empty() { "" } else { "; " };
    Layout::stdout().diagnostic(&format!("  {place}: {state}{separator}"), advice)
}

fn record_text(ShownRecord { record, content }: &ShownRecord<'_>) -> String {
    let topic = record.topic();
    let partition = record.partition();
    let offset = record.offset();
    let mut text = format!("  record: topic {topic}, partition {partition}, offset {offset}\n");
    if let Some(content) = content {
        text += &line(&format!("    key: {}", display::text(&content.key)));
        for (name, value) in &content.headers {
            text += &line(&format!("    header {name}: {}", display::text(value)));
        }
        text += &line(&format!("    value: {}", display::text(&content.value)));
    }
    text
}
