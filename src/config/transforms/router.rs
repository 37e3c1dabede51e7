//! The Event Router's own options.

use crate::config::problem::Findings;
use crate::config::properties::{Family, Kind, OWN, no_effect, works};
use crate::config::rewriter::TopicRewriter;
use crate::config::settings::View;
use crate::config::validated::{Expand, InvalidOp, NameAdjustment, Place, Placement, Router};
use crate::config::{java, value};

/// Options of `io.debezium.transforms.outbox.EventRouter`.
pub(super) const ROUTER: Family = Family {
    title: "Event Router",
    intro: "Options of the transform `io.debezium.transforms.outbox.EventRouter`. A connector \
            without `transforms` gets this router with its defaults.",
    prefix: "transforms.<alias>.",
    properties: &[
        works(
            "table.field.event.id",
            Kind::Text,
            "id",
            "Column with the event id; becomes the header `id`.",
        ),
        works(
            "table.field.event.key",
            Kind::Text,
            "aggregateid",
            "Column whose value becomes the record key.",
        ),
        no_effect(
            "table.field.event.type",
            Kind::Text,
            "type",
            "Column with the event type.",
            "Debezium declares this option and never reads it; use `type:header:eventType` in \
             `table.fields.additional.placement`",
        ),
        works(
            "table.field.event.payload",
            Kind::Text,
            "payload",
            "Column whose value becomes the record value.",
        ),
        works(
            "table.field.event.timestamp",
            Kind::Text,
            "",
            "Column of type `timestamp`, `timestamptz` or `date` with the record timestamp; without \
             it, and for NULL, `record.timestamp` decides. See `event.timestamp.strict`.",
        ),
        works(
            "table.field.event.schema.version",
            Kind::Text,
            "",
            "Integer column with the version of the envelope's schema; read only when there is an \
             envelope placement.",
        ),
        works(
            "table.fields.additional.placement",
            Kind::Placements,
            "",
            "Further columns and where they go: `header`, `envelope` or `partition`, with an \
             optional alias, for example `type:header:eventType,tenant:envelope`.",
        ),
        works(
            "table.field.additional.missing",
            Kind::Choice(&["error", "ignore"]),
            "error",
            "What to do when a column of `table.fields.additional.placement` does not exist.",
        ),
        works(
            "table.expand.json.payload",
            Kind::Flag,
            "false",
            "Parse a JSON payload and publish it with an inferred schema.",
        ),
        works(
            "table.json.payload.null.behavior",
            Kind::Choice(&["ignore", "optional_bytes"]),
            "ignore",
            "JSON nulls when expanding: leave the member out, or keep it as optional bytes.",
        ),
        works(
            "table.json.payload.empty.array.behavior",
            Kind::Choice(&["ignore", "optional_string"]),
            "ignore",
            "Empty arrays when expanding: leave the member out, or keep it as an array of optional \
             strings (Debezium 3.7 and later).",
        ),
        works(
            "field.name.adjustment.mode",
            Kind::Choice(&["none", "avro", "avro_unicode"]),
            "none",
            "How member names are adjusted when expanding.",
        ),
        works(
            "route.by.field",
            Kind::Text,
            "aggregatetype",
            "Text column with the routing value.",
        ),
        works(
            "route.topic.regex",
            Kind::Regex,
            "(?<routedByValue>.*)",
            "Expression that the whole routing value must match; otherwise the raw routing value is \
             the topic.",
        ),
        works(
            "route.topic.replacement",
            Kind::Text,
            "outbox.event.${routedByValue}",
            "Topic, in the replacement syntax of Java expressions.",
        ),
        works(
            "route.tombstone.on.empty.payload",
            Kind::Flag,
            "false",
            "Publish a tombstone when the payload is NULL or empty.",
        ),
        works(
            "table.op.invalid.behavior",
            Kind::Choice(&["warn", "error", "fatal"]),
            "warn",
            "What an UPDATE of an outbox row does: log a warning, log an error, or stop.",
        ),
        works(
            "tracing.span.context.field",
            Kind::Text,
            "tracingspancontext",
            "Text column with a tracing context, as lines `name=value` of a properties file; read \
             with `tracing.propagate=true`. A table without it has no context.",
        ),
        no_effect(
            "tracing.operation.name",
            Kind::Text,
            "debezium-read",
            "Name of the processing span.",
            NO_SPANS,
        ),
        no_effect(
            "tracing.with.context.field.only",
            Kind::Flag,
            "true",
            "Trace only rows that carry a context. Debezium documents `false`; its router behaves \
             as with `true` when the option is absent.",
            NO_SPANS,
        ),
    ],
};

const NO_SPANS: &str = "walpost makes no spans of its own; it carries the row's context on";

/// What the options mean.
pub(super) fn read(view: &View<'_>, findings: &mut Findings) -> Option<Router> {
    let ignore_missing = view.choice("table.field.additional.missing") == "ignore";
    let placements = match view.configured("table.fields.additional.placement") {
        Some(text) => value::placements(text).unwrap_or_default(),
        None => Vec::new(),
    };
    if !ignore_missing && let Some(alias) = doubled_member(&placements) {
        let text = format!(
            "puts two values into the envelope as {alias:?} (the payload is called \"payload\"); \
             give one another alias"
        );
        view.problem("table.fields.additional.placement", text, findings);
    }
    let own = view.beside(&OWN);
    Some(Router {
        id: view.text("table.field.event.id"),
        key: view.text("table.field.event.key"),
        payload: view.text("table.field.event.payload"),
        timestamp: view.optional("table.field.event.timestamp"),
        timestamp_strict: own.flag("event.timestamp.strict"),
        schema_version: view.optional("table.field.event.schema.version"),
        route_by: view.text("route.by.field"),
        topic: rewriter(
            view,
            "route.topic.regex",
            "route.topic.replacement",
            findings,
        )?,
        placements,
        ignore_missing,
        tombstone_on_empty: view.flag("route.tombstone.on.empty.payload"),
        invalid_op: match view.choice("table.op.invalid.behavior") {
            "fatal" => InvalidOp::Fatal,
            "error" => InvalidOp::Error,
            _ => InvalidOp::Warn,
        },
        expand: view.flag("table.expand.json.payload").then(|| Expand {
            keep_nulls: view.choice("table.json.payload.null.behavior") == "optional_bytes",
            keep_empty_arrays: view.choice("table.json.payload.empty.array.behavior")
                == "optional_string",
            field_names: adjustment(view.choice("field.name.adjustment.mode")),
        }),
        tracing: own
            .flag("tracing.propagate")
            .then(|| view.text("tracing.span.context.field")),
    })
}

/// A name that the envelope would hold twice.
fn doubled_member(placements: &[Placement]) -> Option<&str> {
    let members: Vec<&str> = std::iter::once("payload")
        .chain(
            placements
                .iter()
                .filter(|placement| placement.place == Place::Envelope)
                .map(|placement| placement.alias.as_str()),
        )
        .collect();
    (1..members.len())
        .find(|&index| members[..index].contains(&members[index]))
        .map(|index| members[index])
}

/// `*.name.adjustment.mode`.
pub(in crate::config) fn adjustment(word: &str) -> NameAdjustment {
    match word {
        "avro" => NameAdjustment::Avro,
        "avro_unicode" => NameAdjustment::AvroUnicode,
        _ => NameAdjustment::None,
    }
}

/// What two options, an expression and its replacement, do to a topic.
pub(super) fn rewriter(
    view: &View<'_>,
    regex: &str,
    replacement: &str,
    findings: &mut Findings,
) -> Option<TopicRewriter> {
    let (regex, text) = (view.text(regex), view.text(replacement));
    // An invalid expression was found when the property was checked.
    let (whole, first) = (java::whole(&regex).ok()?, java::anywhere(&regex).ok()?);
    TopicRewriter::new(whole, first, &text)
        .map_err(|error| {
            let problem = format!("{text:?} is not valid: {error}");
            view.problem(replacement, problem, findings);
        })
        .ok()
}
