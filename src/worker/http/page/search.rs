//! "Find an event": the answer of `walpost locate`, as a part of a connector's page.
//!
//! A key is user data, so it arrives in the body of a POST, which needs write access, and is never
//! echoed.

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use rdkafka::Message as _;
use serde::Deserialize;

use super::html;
use super::words::{many, sentence, timestamp};
use crate::admin::locate::Located;
use crate::admin::locate::advice::{Conditions, advice, undelivered_caveat};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::text::rfc3339;
use crate::config::Config;
use crate::verify::outbox::{EventQuery, Target};
use crate::worker::herder::{EventSearchResult, Herder};
use crate::worker::http::connect::PathParams;
use crate::worker::http::error;
use crate::worker::http::gather::see;
use crate::worker::http::peers::Peers;
use crate::worker::http::request_body::Body;
use crate::worker::verdict::Verdict;

/// The maximum number of events that a search result shows, and of Kafka records for each event.
const SHOWN: usize = 50;

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Question {
    Id(String),
    Key(String),
    /// An id or a key.
    Text(String),
}

#[derive(Template, Default)]
#[template(path = "found.html", config = "src/worker/http/page/askama.toml")]
struct Answer {
    error: Option<String>,
    /// What was searched, and when.
    scope: String,
    summary: String,
    is_source_held_up: bool,
    omissions: Vec<String>,
    events: Vec<Event>,
}

struct Event {
    id: String,
    /// The event's type and times, where known.
    details: Vec<String>,
    stages: Vec<Stage>,
}

/// The state of an event in the source or a sink.
struct Stage {
    place: String,
    state: String,
    class: &'static str,
    records: Vec<String>,
    advice: String,
    steps: Vec<Step>,
    /// The sentences after the steps.
    caveats: String,
}

pub(super) async fn find(
    State(herder): State<Herder>,
    peers: Peers,
    PathParams(name): PathParams<String>,
    body: Body,
) -> Response {
    let query = match serde_json::from_slice(&body.0) {
        Ok(Question::Id(id)) => Target::Id(id).into(),
        Ok(Question::Key(key)) => Target::Key(key).into(),
        Ok(Question::Text(text)) => EventQuery::id_or_key(text),
        // The parser's message would quote the body.
        Err(_) => {
            return error(
                StatusCode::BAD_REQUEST,
                "expected one string member: text, id or key",
            );
        }
    };
    match herder.locate(&name, query.clone()).await {
        Ok(Some(found)) => {
            let statuses = found
                .config
                .connectors
                .iter()
                .filter_map(|connector| herder.status_or_starting(connector.name()).ok())
                .collect();
            let seen = see(&herder, statuses, &peers).await;
            let conditions = Verdict::new(Ok(&seen), None).conditions();
            html(&Answer::new(found, &query, &conditions))
        }
        Ok(None) => StatusCode::ACCEPTED.into_response(),
        Err(refusal) => html(&Answer {
            error: Some(refusal.to_string()),
            ..Answer::default()
        }),
    }
}

impl Answer {
    fn new(found: EventSearchResult, query: &EventQuery, conditions: &Conditions) -> Self {
        let sought = if query.by_id { "id or key" } else { "key" };
        let source = found.config.connectors.first();
        let total = found.events.len();
        let events = found.events.iter().skip(total.saturating_sub(SHOWN));
        let caveat = undelivered_caveat(&found.config, conditions);
        Self {
            error: None,
            is_source_held_up: caveat.is_some(),
            scope: format!(
                "The outbox events of {}, as of {}.",
                source.map_or("", |source| source.name()),
                timestamp(found.began_ms as f64 / 1e3)
            ),
            summary: match total {
                0 if query.text.trim() != query.text => format!(
                    "No row, record or dead-letter record has this {sought}. The text begins or ends with a \
                     space, which counts as a part of a key."
                ),
                0 if let Some(caveat) = &caveat => format!(
                    "No row, record or dead-letter record has this {sought}. {}",
                    sentence(&caveat.summary)
                ),
                0 => format!(
                    "No row, record or dead-letter record has this {sought}. Check that its transaction committed; \
                     cleanup and retention may also have removed the event."
                ),
                1 => String::new(),
                2..=SHOWN => format!("{total} events."),
                _ => format!(
                    "The last {SHOWN} of {}; “walpost locate” lists all.",
                    many(total as u64, "event")
                ),
            },
            events: events
                .map(|located| Event::new(&found.config, located, conditions))
                .collect(),
            omissions: found.omissions,
        }
    }

    /// Whether an event may yet arrive somewhere, if only by a resend, so that the page's script repeats the search.
    fn is_open(&self) -> bool {
        let mut stages = self.events.iter().flat_map(|event| &event.stages);
        (self.is_source_held_up && self.events.is_empty())
            || stages.any(|stage| match &*stage.state {
                "published" | "applied" => false,
                "skipped" => !stage.steps.is_empty(),
                // Such a search reads every row.
                "unknown" => self.is_source_held_up,
                _ => true,
            })
    }
}

impl Event {
    fn new(config: &Config, located: &Located, conditions: &Conditions) -> Self {
        let Located { event, sinks, .. } = located;
        let (of_source, of_sinks) = advice(config, located, conditions);
        let name = config.connectors.first().map_or("", |source| source.name());
        let mut source = Stage::new(format!("source {name}"), event.state.label(), &of_source);
        source
            .records
            .extend(event.records.iter().take(SHOWN).map(|record| {
                let topic = record.topic();
                let partition = record.partition();
                let offset = record.offset();
                format!("topic {topic}, partition {partition}, offset {offset}")
            }));
        let sinks = sinks.iter().zip(&of_sinks).map(|((name, state), advice)| {
            Stage::new(format!("sink {name}"), state.label(), advice)
        });
        Self {
            id: event.id.clone(),
            details: event
                .event_type()
                .into_iter()
                .chain(
                    located
                        .times
                        .iter()
                        .map(|(stage, time_ms)| format!("{stage} {}", rfc3339(*time_ms))),
                )
                .collect(),
            stages: std::iter::once(source).chain(sinks).collect(),
        }
    }
}

impl Stage {
    fn new(place: String, state: &str, advice: &Diagnostic) -> Self {
        let mut sentences = vec![sentence(&advice.summary)];
        sentences.extend_from_slice(&advice.details);
        sentences.extend(advice.remedy().map(str::to_owned));
        Self {
            place,
            state: state.replace('_', "-"),
            class: match state {
                "published" | "applied" => "good",
                "pending" | "waiting" => "wait",
                "skipped" => "off",
                "missing" => "bad",
                _ => "look",
            },
            records: Vec::new(),
            advice: sentences.join(" "),
            steps: advice.steps.clone(),
            caveats: advice.caveats().to_owned(),
        }
    }
}
