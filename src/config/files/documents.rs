//! Connectors in a JSON or YAML tree: bodies and responses of Connect's REST API, and Strimzi's
//! `KafkaConnector` resources.

use std::collections::HashMap;

use super::text::{self, Pairs};
use super::tree::Node;
use crate::config::check::belongs_to_worker;
use crate::config::computed;
use crate::config::connector::is_connector_property;
use crate::config::problem::Findings;
use crate::config::properties::{Kind, families};

/// One connector of a file.
#[derive(Default)]
pub(super) struct Entry {
    pub(super) pairs: Pairs,
    /// The key that marks it as paused or stopped.
    pub(super) halted_by: Option<&'static str>,
    /// Reported only if the connector is not skipped.
    pub(super) findings: Findings,
}

/// The connectors in `node`. Anything else, such as other Kubernetes resources, yields none.
pub(super) fn connectors(origin: &str, node: &Node, findings: &mut Findings) -> Vec<Entry> {
    let members = node.members();
    if let (Node::Array(items), _) | (_, Node::Array(items)) = (node, node.get("items")) {
        items
            .iter()
            .flat_map(|item| connectors(origin, item, findings))
            .collect()
    } else if node.get("kind").text() == Some("KafkaConnector") {
        vec![strimzi(origin, node)]
    } else if node.get("kind").text() == Some("KafkaConnect") {
        let text = "ignored: put its brokers, credentials and spec.config in a worker file (-w)";
        findings.warn(origin, "KafkaConnect", text);
        Vec::new()
    } else if members
        .iter()
        .any(|(_, listed)| has_config(listed.get("info")))
    {
        let listing = members
            .iter()
            .filter(|(_, listed)| has_config(listed.get("info")));
        listing
            .map(|(_, connector)| listed(origin, connector))
            .collect()
    } else if has_config(node) {
        vec![wrapped(origin, node)]
    } else if members.iter().any(|(name, _)| is_connector_property(name)) {
        vec![flat(origin, node)]
    } else {
        Vec::new()
    }
}

fn has_config(node: &Node) -> bool {
    matches!(node.get("config"), Node::Object(_))
}

fn is_running(state: &Node) -> bool {
    state
        .text()
        .is_none_or(|state| state.eq_ignore_ascii_case("running"))
}

fn strimzi(origin: &str, resource: &Node) -> Entry {
    let spec = resource.get("spec");
    let mut entry = flat(origin, spec.get("config"));
    // The operator overwrites these three in `config`.
    for (name, node) in [
        ("name", resource.get("metadata").get("name")),
        ("connector.class", spec.get("class")),
        ("tasks.max", spec.get("tasksMax")),
    ] {
        if let Some(value) = node.text() {
            entry.pairs.retain(|(known, _)| known != name);
            entry.pairs.push((name.to_owned(), value.to_owned()));
        }
    }
    let paused = match spec.get("pause") {
        Node::Switch(_, on) => *on,
        other => other
            .text()
            .is_some_and(|pause| !pause.eq_ignore_ascii_case("false")),
    };
    entry.halted_by = match spec.get("state") {
        Node::Null => paused.then_some("spec.pause"),
        state => (!is_running(state)).then_some("spec.state"),
    };
    entry
}

/// A member of the response to `GET /connectors?expand=info`, with or without `&expand=status`.
fn listed(origin: &str, connector: &Node) -> Entry {
    let state = connector.get("status").get("connector").get("state").text();
    let mut entry = wrapped(origin, connector.get("info"));
    entry.halted_by = matches!(state, Some("PAUSED" | "STOPPED")).then_some("status");
    for (name, _) in entry
        .pairs
        .extract_if(.., |(name, _)| belongs_to_worker(name))
    {
        let text = "ignored: Connect does not read it from a connector; set it in the worker file";
        entry.findings.warn(origin, &name, text);
    }
    entry
}

/// `{"name": …, "config": {…}}`.
fn wrapped(origin: &str, node: &Node) -> Entry {
    let mut entry = flat(origin, node.get("config"));
    for (name, _) in members(origin, node, &mut entry.findings) {
        if ["description", "$schema"].contains(&name.as_str()) {
            entry
                .findings
                .warn(origin, name, "ignored: it is outside of \"config\"");
        } else if !["config", "name", "tasks", "type", "initial_state"].contains(&name.as_str()) {
            entry
                .findings
                .problem(origin, name, "is outside of \"config\"; move it inside");
        }
    }
    entry.halted_by = (!is_running(node.get("initial_state"))).then_some("initial_state");
    match (
        node.get("name").text(),
        node.get("config").get("name").text(),
    ) {
        (Some(outer), Some(inner)) if outer != inner => {
            entry
                .findings
                .problem(origin, "name", "differs inside and outside of \"config\"");
        }
        (Some(outer), None) => entry.pairs.push(("name".to_owned(), outer.to_owned())),
        _ => {}
    }
    entry
}

/// A map of properties. Null means absent, as in Connect.
fn flat(origin: &str, node: &Node) -> Entry {
    let mut entry = Entry::default();
    for (name, node) in members(origin, node, &mut entry.findings) {
        match node {
            Node::Switch(_, on) if is_flag(name) => {
                entry.pairs.push((name.clone(), on.to_string()))
            }
            Node::Scalar(text) | Node::Switch(text, _) => {
                entry.pairs.push((name.clone(), text.clone()))
            }
            Node::Null => {}
            Node::Array(_) | Node::Object(_) if computed::kind_of(name).is_some() => {
                let text = "is a template; write it as one quoted string";
                entry.findings.problem(origin, name, text);
            }
            Node::Array(_) => {
                entry
                    .findings
                    .problem(origin, name, "is an array; write a comma-separated string")
            }
            Node::Object(_) => entry.findings.problem(
                origin,
                name,
                "is an object; write one property for each member, with a dot between the names",
            ),
        }
    }
    entry
}

/// Whether `name` is a boolean property, with or without a prefix.
fn is_flag(name: &str) -> bool {
    families()
        .flat_map(|family| family.properties)
        .filter(|property| property.kind == Kind::Flag)
        .filter_map(|property| name.strip_suffix(property.name))
        .any(|prefix| prefix.is_empty() || prefix.ends_with('.'))
}

/// The members of an object without comment keys and duplicates. Conflicting ones are problems.
fn members<'a>(origin: &str, node: &'a Node, findings: &mut Findings) -> Vec<&'a (String, Node)> {
    if let Err(text) = text::limit(node.members().len()) {
        findings.problem_of_file(origin, text);
        return Vec::new();
    }
    let is_comment = |name: &str| {
        ["_", "//", "#", "$comment", "comment"]
            .iter()
            .any(|mark| name.starts_with(mark))
    };
    let mut members = Vec::new();
    let mut seen = HashMap::new();
    for member @ (name, value) in node.members().iter().filter(|(name, _)| !is_comment(name)) {
        match seen.insert(name, value) {
            None => members.push(member),
            Some(earlier) if earlier == value => {}
            Some(_) => findings.problem(origin, name, "is set twice; keep one"),
        }
    }
    members
}
