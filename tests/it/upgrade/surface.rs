//! The public surface as a set of lines, read from the binary and the catalog. It is compared with that of the previous
//! release.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::scenario::{Deployment, request};
use super::{replay, root};
use crate::support::command::{listed_commands, run, show_files};
use crate::support::{Scene, Walpost, wait};

type Lines = BTreeSet<String>;

pub(super) const FILE: &str = "surface.txt";

const ROUTES: &str = "/ /health /health/live /health/ready /livez /readyz /status /metrics /connectors
    /connectors/{} /connectors/{}/config /connectors/{}/status /connectors/{}/restart /connectors/{}/pause
    /connectors/{}/resume /connectors/{}/stop /connectors/{}/tasks /connectors/{}/tasks/0/status
    /connectors/{}/tasks/0/restart /connectors/{}/topics /connectors/{}/topics/reset /connectors/{}/offsets
    /connectors/{}/dead-letters /connectors/{}/dead-letters/replay /connectors/{}/dead-letters/discard
    /connectors/{}/missing-events /connectors/{}/missing-events/repair
    /connectors/{}/snapshots /connectors/{}/snapshots/stop /connectors/{}/drift/clear /connectors/{}/drift/comparison
    /connectors/{}/drift/old-keys
    /connector-plugins /connector-plugins/PostgresConnector/config
    /connector-plugins/PostgresConnector/config/validate /admin/loggers /admin/loggers/root";

/// Only the previous release keeps its surface.
fn previous_surface() -> Lines {
    let files = replay::recordings(FILE);
    assert_eq!(files.len(), 1, "keep only the newest of {files:?}");
    let text = fs::read_to_string(&files[0]).unwrap();
    text.lines().map(str::to_owned).collect()
}

/// The lines of `removed.txt`. Each of its paragraphs begins with its reason, as a comment.
fn removed() -> Vec<String> {
    let text = fs::read_to_string(root().join("tests/releases/removed.txt")).unwrap();
    let mut removed = Vec::new();
    let mut has_reason = false;
    for line in text.lines() {
        if line.is_empty() || line.starts_with('#') {
            has_reason = !line.is_empty();
        } else {
            assert!(has_reason, "removed.txt: {line:?} has no reason");
            removed.push(line.to_owned());
        }
    }
    removed
}

#[test]
fn the_surface_of_the_previous_release_is_still_offered() {
    let mut missing = previous_surface();
    for line in removed() {
        assert!(
            missing.remove(&line),
            "removed.txt: the previous release lacks {line:?}"
        );
    }
    let mut deployment = Deployment::run(root());
    missing = &missing - &declared(&mut deployment.scene);
    // Some metrics and members appear only with the first sample.
    let deadline = Instant::now() + wait::SOON;
    while !missing.is_empty() {
        assert!(Instant::now() < deadline, "no longer offered: {missing:#?}");
        std::thread::sleep(Duration::from_secs(2));
        missing = &missing - &observed(&mut deployment);
    }
    deployment.walpost.stop();
}

/// Commands, options, properties and SQL.
pub(super) fn declared(scene: &mut Scene) -> Lines {
    let mut lines = sql(scene);
    options(&[], &mut lines);
    let families: Value =
        serde_json::from_str(&run(&["config", "--format", "json"]).stdout).unwrap();
    members("json config ", &families, &mut lines);
    let families = families.as_array().unwrap().iter();
    for property in families.flat_map(|family| family["properties"].as_array().unwrap()) {
        let text = |member: &str| property[member].as_str().unwrap_or_default();
        // The wording of a `<placeholder>` is free to change.
        let parts: Vec<&str> = text("name").split(['<', '>']).step_by(2).collect();
        let name = format!("property {}", parts.join("*"));
        if text("status") == "works" {
            lines.insert(format!("{name} works, default {:?}", text("default")));
        }
        if text("status") != "refused" {
            let choices = text("type").strip_prefix("one of ").into_iter();
            let choices = choices.flat_map(|choices| choices.split(", "));
            let accepted = choices.filter(|choice| property["refused_values"][choice].is_null());
            lines.extend(accepted.map(|choice| format!("{name} accepts {choice}")));
            lines.insert(name);
        }
    }
    lines
}

fn options(command: &[&str], lines: &mut Lines) {
    let help = run(&[command, &["-h"]].concat()).expect(0).stdout;
    let name = [&["command walpost"], command].concat().join(" ");
    for line in help.lines() {
        let flags = line
            .split_whitespace()
            .take_while(|word| word.starts_with('-'));
        let flags = flags.filter(|_| !line.starts_with("       "));
        lines.extend(flags.map(|flag| format!("{name} {}", flag.trim_end_matches(','))));
    }
    for word in listed_commands(&help) {
        options(&[command, &[word]].concat(), lines);
    }
}

/// Function signatures and table columns.
pub(super) fn sql(scene: &mut Scene) -> Lines {
    let catalog = "
        select trim(format('sql %s(%s) %s', proname, pg_get_function_arguments(oid), pg_get_function_result(oid)))
        from pg_proc where pronamespace = 'public'::regnamespace
        union
        select format('sql %s.%s %s', relname, attname, format_type(atttypid, atttypmod))
        from pg_class c join pg_attribute on attrelid = c.oid and attnum > 0 and not attisdropped
        where relnamespace = 'public'::regnamespace and relkind in ('r', 'p', 'v', 'c')
          and not relispartition and relname not in ('loan', 'effect')";
    let rows = scene.client().query(catalog, &[]).unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

/// Routes, metrics and the members of JSON output.
pub(super) fn observed(deployment: &mut Deployment) -> Lines {
    let Deployment {
        scene,
        walpost,
        connectors,
    } = deployment;
    let mut lines = routes(walpost);
    for (kind, connector) in &*connectors {
        let commands: &[&str] = match *kind {
            "reconcile" => &["reconcile --format json"],
            _ => &["dlq list --format json", "dlq show"],
        };
        for command in commands {
            let words: Vec<&str> = command.split(' ').collect();
            let output = show_files(&words, &scene.worker(), &[connector]).stdout;
            for value in serde_json::Deserializer::from_str(&output).into_iter() {
                members(
                    &format!("json {kind}: {command} "),
                    &value.unwrap(),
                    &mut lines,
                );
            }
        }
        for route in ROUTES.split_whitespace() {
            // A client that may write sees the passwords, which `get` would report.
            let answer = request(walpost, "GET", &route.replace("{}", &connector.name), "");
            if answer.status == 200 && answer.content_type.contains("json") {
                members(
                    &format!("json {} ", route.replace("{}", kind)),
                    &answer.json(),
                    &mut lines,
                );
            }
        }
    }
    for line in walpost.metrics().text().lines() {
        if let Some(family) = line.strip_prefix("# TYPE ") {
            lines.insert(format!("metric {family}"));
        } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#'))
        {
            let labels = labels
                .split("\",")
                .filter_map(|label| label.split_once('='));
            lines.extend(labels.map(|(label, _)| format!("metric {name} label {label}")));
        }
    }
    lines
        .iter()
        .map(|line| line.replace(&scene.name, "NAME"))
        .collect()
}

/// Requests without a body, for a connector that does not exist, change nothing.
fn routes(walpost: &mut Walpost) -> Lines {
    let unrouted = walpost.get("/no-such-route").body;
    let mut lines = Lines::new();
    for route in ROUTES.split_whitespace() {
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            let answer = request(walpost, method, &route.replace("{}", "absent"), "");
            if answer.status != 405 && answer.body != unrouted {
                lines.insert(format!("route {method} {route}"));
            }
        }
    }
    lines
}

fn members(path: &str, value: &Value, lines: &mut Lines) {
    match value {
        Value::Array(items) => {
            for item in items {
                members(&format!("{path}[]"), item, lines);
            }
        }
        // The keys of these maps are data.
        Value::Object(_)
            if [".config", "/config ", ".refused_values", "/loggers "]
                .iter()
                .any(|map| path.ends_with(map)) => {}
        Value::Object(object) => {
            for (name, member) in object {
                let path = format!("{path}.{name}");
                members(&path, member, lines);
                lines.insert(path);
            }
        }
        _ => {}
    }
}
