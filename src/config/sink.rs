//! A sink connector, put together from its properties.

use std::collections::HashSet;

use super::database::connection;
use super::problem::Findings;
use super::properties::SINK;
use super::settings::{Settings, View};
use super::syntax::java;
use super::syntax::statement::{Parameter, SqlType};
use super::validated::{
    DeadLetters, EventHeaders, ExplicitConverters, SinkConnector, Topics, Versions, Worker,
};
use super::{connector, converters, errors, kafka, value};

/// What `apply.statement` may name.
const PARAMETERS: [Parameter; 8] = [
    Parameter::new("id", SqlType::Text),
    Parameter::new("key", SqlType::Text),
    Parameter::new("type", SqlType::Text),
    Parameter::new("version", SqlType::Bigint),
    Parameter::new("payload", SqlType::Jsonb),
    Parameter::new("topic", SqlType::Text),
    Parameter::new("headers", SqlType::Jsonb),
    Parameter::new("value", SqlType::Bytea),
];

/// Reads a connector whose properties were checked one by one.
pub(super) fn read(
    settings: &Settings,
    worker_settings: &Settings,
    worker: &Worker,
    findings: &mut Findings,
) -> SinkConnector {
    let view = settings.view("", &SINK);
    let name = connector::name(settings, findings);
    if name.starts_with(SinkConnector::OFFSETS_PREFIX) {
        let text = format!(
            "must not begin with {}, which is reserved",
            SinkConnector::OFFSETS_PREFIX
        );
        findings.problem(settings.origin(), "name", text);
    }
    let errors = errors::read(settings, findings);
    let topics = topics(&view, errors.dead_letters.as_ref(), findings);
    let versions = versions(&view, &topics, findings);
    view.required("apply.statement", findings);
    let statement = view.statement("apply.statement", &PARAMETERS, findings);
    let mut consumer = kafka::consumer(settings, worker_settings, &worker.client, findings);
    consumer
        .0
        .entry("group.id".to_owned())
        .or_insert_with(|| format!("connect-{name}"));
    SinkConnector {
        origin: settings.origin().to_owned(),
        topics,
        database: connection::read(&view, findings),
        statement: statement.unwrap_or_default(),
        versions,
        headers: event_headers(&view, findings),
        inbox_keep: view
            .configured("apply.inbox.keep.ms")
            .map(|_| view.millis("apply.inbox.keep.ms")),
        foreign_key_timeout: view.millis("apply.foreign.key.timeout.ms"),
        skip_gaps: view.choice("offset.gap.strategy") == "skip",
        batch_size: view.number("batch.size"),
        tasks: view.number("tasks.max"),
        converters: converters::read(settings, worker_settings, findings),
        explicit_converters: ExplicitConverters {
            key: settings.get("key.converter").is_some(),
            value: settings.get("value.converter").is_some(),
            header: settings.get("header.converter").is_some(),
        },
        consumer,
        producer: kafka::producer(settings, worker_settings, &worker.client, findings),
        errors,
        name,
    }
}

/// Which topics to read: never those for what cannot be applied, or each dead letter would be an event
/// that becomes one.
pub(super) fn topics(
    view: &View<'_>,
    letters: Option<&DeadLetters>,
    findings: &mut Findings,
) -> Topics {
    let mut named = view.list("topics");
    let mut seen = HashSet::new();
    named.retain(|topic| seen.insert(topic.clone()));
    let expression = view.optional("topics.regex");
    match (named.is_empty(), expression) {
        (false, Some(_)) => {
            view.problem(
                "topics.regex",
                "contradicts topics; keep one of the two",
                findings,
            );
        }
        (true, Some(expression)) => {
            // One that is not valid was reported when the file was checked.
            let matching = java::whole(&expression).and_then(|all| {
                let Some(letters) = letters else {
                    return Ok(all);
                };
                let letters = letters.topic.replace('.', r"\.");
                java::whole(&format!(r"(?!{letters}(?:\.audit)?$)(?:{expression})"))
            });
            if let Ok(matching) = matching {
                return Topics::Matching(matching);
            }
        }
        (true, None) => view.problem("topics", "names no topic", findings),
        (false, None) => {}
    }
    for topic in &named {
        if let Err(expected) = value::topic_name(topic) {
            view.problem(
                "topics",
                format!("{topic:?} is not valid: {expected}"),
                findings,
            );
        }
        if letters.is_some_and(|letters| [&letters.topic, &letters.audit_topic()].contains(&topic))
        {
            view.problem(
                "topics",
                format!("{topic:?} is where this sink writes its dead letters; remove it"),
                findings,
            );
        }
    }
    Topics::Named(named)
}

fn event_headers(view: &View<'_>, findings: &mut Findings) -> EventHeaders {
    let mut headers = EventHeaders::default();
    for (property, name) in headers.by_property() {
        *name = view.text(property).trim().to_owned();
        if name.is_empty() || name.contains('\0') {
            view.problem(property, "must be the name of a header", findings);
        }
    }
    headers
}

fn versions(view: &View<'_>, topics: &Topics, findings: &mut Findings) -> Versions {
    let versions = match view.choice("apply.versions") {
        "delta" => Versions::Delta,
        "snapshot" => Versions::Snapshot,
        _ => return Versions::None,
    };
    if !matches!(topics, Topics::Named(names) if names.len() == 1) {
        view.problem(
            "apply.versions",
            "needs exactly one topic, because versions are counted per topic; use one sink per topic",
            findings,
        );
    }
    versions
}
