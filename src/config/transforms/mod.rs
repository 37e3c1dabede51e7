//! `transforms` and `predicates`, resolved.

mod changes;
mod key_defaults;
mod offered;
mod router;
mod unwrap;

pub(super) use changes::ENVELOPE_FIELDS;
pub(super) use offered::{Columns, Offered};
pub(super) use router::adjustment;

use super::connector::{is_debezium, is_reconciliation, is_sink};
use super::problem::Findings;
use super::properties::{PREDICATE, TRANSFORM};
use super::settings::{Settings, View};
use super::syntax::java;
use super::validated::{Predicate, PredicateTest, Transform, TransformKind};
use super::{ChangeEvents, value};

/// The transforms of a connector, in order.
pub(super) fn read(settings: &Settings, findings: &mut Findings) -> Vec<Transform> {
    let aliases = value::list(settings.get("transforms").unwrap_or_default());
    let change_events = ChangeEvents::is_enabled(settings);
    if aliases.is_empty() && !change_events {
        let alias = Transform::DEFAULT_ALIAS;
        let mut transform = transform(settings, alias, &offered::EVENT_ROUTER, &[], findings);
        if let Some(transform) = &mut transform
            && let TransformKind::EventRouter(router) = &mut transform.kind
        {
            router.is_declared = false;
        }
        if let Some(transform) = transform.as_mut().filter(|_| is_debezium(settings)) {
            transform.alias.clear();
            findings.warn(
                settings.origin(),
                "transforms",
                format!(
                    "is not set: Debezium publishes change events, but walpost applies the Event Router, \
                     which changes every record; {}",
                    Transform::DECLARE_ROUTER
                ),
            );
        }
        return transform.into_iter().collect();
    }
    unique(settings, "transforms", &aliases, findings);
    let predicates = value::list(settings.get("predicates").unwrap_or_default());
    unique(settings, "predicates", &predicates, findings);
    for alias in &predicates {
        // Unused ones are validated too, as Connect does.
        let _ = predicate_test(settings, alias, findings);
    }
    // Change events need none.
    let mut has_router = change_events;
    let mut transforms = Vec::new();
    for alias in &aliases {
        let type_name = format!("transforms.{alias}.type");
        match Offered::for_mode(settings.get(&type_name).unwrap_or_default(), change_events) {
            Ok(offered) => {
                if !has_router && offered.name() == "ExtractNewRecordState" {
                    let text = "ExtractNewRecordState needs change events, or an Event Router before it; to \
                                keep Debezium's records, add change.events=true; adding or moving a router \
                                changes the topic, key and value of every record";
                    findings.problem(settings.origin(), &type_name, text);
                }
                has_router |= offered.is_event_router();
                transforms.extend(transform(settings, alias, offered, &predicates, findings));
            }
            Err(refusal) => {
                has_router = true; // unknown, so nothing is said about a missing router
                findings.problem(settings.origin(), &type_name, refusal);
            }
        }
    }
    if !has_router {
        findings.problem(
            settings.origin(),
            "transforms",
            "has no Event Router; to publish change events as Debezium does, add change.events=true; for \
             outbox events, add io.debezium.transforms.outbox.EventRouter, which changes the topic, key \
             and value of every record",
        );
    }
    key_defaults::keep(settings, &mut transforms);
    changes::warn_of_columns_in_envelopes(settings, &transforms, findings);
    changes::warn_of_late_partition_routing(settings, &transforms, findings);
    transforms
}

/// Whether a connector has an Event Router, by name or by default.
pub(super) fn has_router(settings: &Settings) -> bool {
    if is_sink(settings) || is_reconciliation(settings) {
        return false;
    }
    let aliases = value::list(settings.get("transforms").unwrap_or_default());
    let is_router = |alias: &String| {
        let class = settings.get(&format!("transforms.{alias}.type"));
        Offered::of(class.unwrap_or_default()).is_ok_and(Offered::is_event_router)
    };
    aliases.iter().any(is_router) || aliases.is_empty() && !ChangeEvents::is_enabled(settings)
}

fn unique(settings: &Settings, name: &str, aliases: &[String], findings: &mut Findings) {
    for (index, alias) in aliases.iter().enumerate() {
        if aliases[..index].contains(alias) {
            findings.problem(settings.origin(), name, format!("names {alias} twice"));
        }
    }
}

fn transform(
    settings: &Settings,
    alias: &str,
    offered: &'static Offered,
    predicates: &[String],
    findings: &mut Findings,
) -> Option<Transform> {
    let prefix = format!("transforms.{alias}.");
    let common = settings.view(&prefix, &TRANSFORM);
    let predicate = predicate(settings, &common, predicates, findings);
    let kind = (offered.read)(&settings.view(&prefix, offered.family), findings)?;
    Some(Transform {
        alias: alias.to_owned(),
        predicate,
        kind,
    })
}

fn predicate(
    settings: &Settings,
    view: &View<'_>,
    predicates: &[String],
    findings: &mut Findings,
) -> Option<Predicate> {
    let Some(name) = view.optional("predicate") else {
        if view.configured("negate").is_some() {
            view.problem(
                "negate",
                "has nothing to negate; name a predicate",
                findings,
            );
        }
        return None;
    };
    let name = name.trim();
    if !predicates.iter().any(|known| known == name) {
        let text = format!("no predicate is called {name:?}; list it in predicates");
        view.problem("predicate", text, findings);
        return None;
    }
    Some(Predicate {
        negate: view.flag("negate"),
        // Its own problems were found when all predicates were read.
        test: predicate_test(settings, name, &mut Findings::default())?,
    })
}

fn predicate_test(
    settings: &Settings,
    alias: &str,
    findings: &mut Findings,
) -> Option<PredicateTest> {
    let view = settings.view(&format!("predicates.{alias}."), &PREDICATE);
    match predicate_class(&view.text("type")) {
        Ok("TopicNameMatches") => {
            let pattern = view.required("pattern", findings)?;
            java::whole(&pattern)
                .ok()
                .map(PredicateTest::TopicNameMatches)
        }
        Ok("HasHeaderKey") => view
            .required("name", findings)
            .map(PredicateTest::HasHeaderKey),
        Ok(_) => Some(PredicateTest::RecordIsTombstone),
        Err(refusal) => {
            view.problem("type", refusal, findings);
            None
        }
    }
}

/// The class's name without its package, or why there is no such predicate.
pub(super) fn predicate_class(class: &str) -> Result<&str, String> {
    let class = class.trim();
    let name = class
        .strip_prefix("org.apache.kafka.connect.transforms.predicates.")
        .unwrap_or(class);
    match name {
        "TopicNameMatches" | "HasHeaderKey" | "RecordIsTombstone" => Ok(name),
        "" => Err("a class is required".to_owned()),
        _ => Err(format!(
            "the predicate {class} is not supported; use TopicNameMatches, HasHeaderKey or \
             RecordIsTombstone"
        )),
    }
}
