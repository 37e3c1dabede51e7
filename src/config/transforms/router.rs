//! The Event Router's own options.

use crate::config::problem::Findings;
use crate::config::properties::OWN;
use crate::config::settings::View;
use crate::config::syntax::java;
use crate::config::syntax::rewriter::TopicRewriter;
use crate::config::validated::{
    EmptyMembers, Expand, InvalidOp, NameAdjustment, Place, Placement, Router,
};
use crate::config::{computed, value};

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
        computed: computed::read(view, findings),
        id: view.text("table.field.event.id"),
        key: view.text("table.field.event.key"),
        key_fallback: view.optional("table.field.event.payload.id"),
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
        headers_column: view.optional("table.field.event.headers"),
        ignore_missing,
        missing_property: view.full("table.field.additional.missing"),
        tombstone_on_empty: view.flag("route.tombstone.on.empty.payload"),
        tombstone_property: view.full("route.tombstone.on.empty.payload"),
        is_declared: true,
        null_to_default: view.flag("replace.null.with.default"),
        invalid_op: match view.choice("table.op.invalid.behavior") {
            "fatal" => InvalidOp::Fatal,
            "error" => InvalidOp::Error,
            _ if view.configured("table.op.invalid.behavior").is_some() => InvalidOp::Warn,
            _ => InvalidOp::Ignore,
        },
        expand: view.flag("table.expand.json.payload").then(|| Expand {
            nulls: empty_members(view.choice("table.json.payload.null.behavior")),
            empty_arrays: empty_members(view.choice("table.json.payload.empty.array.behavior")),
            field_names: adjustment(view.choice("field.name.adjustment.mode")),
        }),
        tracing: own
            .flag("tracing.propagate")
            .then(|| view.text("tracing.span.context.field")),
    })
}

fn empty_members(choice: &str) -> EmptyMembers {
    match choice {
        "ignore" => EmptyMembers::Dropped,
        "optional_bytes" | "optional_string" => EmptyMembers::Kept,
        _ => EmptyMembers::Unset,
    }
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
    let regex = view.text(regex);
    let text = view.text(replacement);
    // An invalid expression was found when the property was checked.
    let whole = java::whole(&regex).ok()?;
    let first = java::anywhere(&regex).ok()?;
    TopicRewriter::new(whole, first, &text)
        .map_err(|error| {
            let problem = format!("{text:?} is not valid: {error}");
            view.problem(replacement, problem, findings);
        })
        .ok()
}
