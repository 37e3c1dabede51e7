//! Debezium Server's `application.properties`, translated to connector and worker properties.

use std::collections::BTreeMap;

use super::quarkus::{ExpansionError, Sources};
use super::text::Pairs;
use crate::config::loading::written::conceals;
use crate::config::problem::Findings;

type Map = BTreeMap<String, String>;

/// What follows `debezium.` in the properties that describe the connector.
const SECTIONS: [&str; 5] = ["source", "sink", "format", "transforms", "predicates"];
const PARTS: [&str; 3] = ["key", "value", "header"];
const PRODUCER: &str = "sink.kafka.producer.";
const FILE: &str = "offset.storage.file.filename";

/// Whether `pairs` configure Debezium Server.
pub(super) fn matches(pairs: &Pairs) -> bool {
    let has = |prefix| pairs.iter().any(|(name, _)| name.starts_with(prefix));
    (has("debezium.source.") || has("debezium.sink.")) && !has("database.hostname")
}

/// The equivalent connector file.
pub(super) fn translate(
    origin: &str,
    file: &Pairs,
    environment: &[(String, String)],
    findings: &mut Findings,
) -> Pairs {
    let server = expand(origin, file, environment, findings);
    if server.get("sink.type").map(|sink| sink.trim()) != Some("kafka") {
        findings.problem(
            origin,
            "debezium.sink.type",
            "must be kafka; other sinks are not supported",
        );
    }
    let mut connector: Map = below(&server, "source.").collect();
    for list in ["transforms", "predicates"] {
        let entries = server.iter().filter(|(name, _)| section(name) == list);
        connector.extend(entries.map(|(name, value)| (name.clone(), value.clone())));
    }
    for part in PARTS {
        if let Err(text) = converter(part, &server, &mut connector) {
            findings.problem(origin, &format!("debezium.format.{part}"), text);
        }
    }
    producer(origin, &server, &mut connector, findings);
    offsets(origin, &mut connector, findings);
    connector.into_iter().collect()
}

fn section(name: &str) -> &str {
    name.split('.').next().unwrap_or(name)
}

fn below<'a>(map: &'a Map, prefix: &'a str) -> impl Iterator<Item = (String, String)> + 'a {
    map.iter().filter_map(move |(name, value)| {
        Some((name.strip_prefix(prefix)?.to_owned(), value.clone()))
    })
}

/// `name` without `debezium.`, if it is translated.
fn used(name: &str) -> Option<&str> {
    name.strip_prefix("debezium.")
        .filter(|rest| match section(rest) {
            "sink" => *rest == "sink.type" || rest.starts_with(PRODUCER),
            other => SECTIONS.contains(&other),
        })
}

/// The intended name, if `name` has a typo that the translation would hide from later checks.
fn correction(name: &str) -> Option<String> {
    let levels: [(&str, &[&str]); 7] = [
        ("", &["debezium"]),
        ("debezium.", &SECTIONS),
        ("debezium.sink.", &["kafka", "type"]),
        ("debezium.sink.kafka.", &["producer"]),
        ("debezium.format.", &PARTS),
        ("debezium.source.offset.storage.", &["file"]),
        ("debezium.source.offset.storage.file.", &["filename"]),
    ];
    levels.into_iter().find_map(|(prefix, known)| {
        let rest = name.strip_prefix(prefix)?;
        let word = section(rest);
        let meant = known.iter().find(|known| {
            // Two edits turn a short word into an unrelated one.
            let edits = if known.len() > 4 { 2 } else { 1 };
            word.len().abs_diff(known.len()) <= edits
                && (1..=edits).contains(&strsim::osa_distance(word, known))
        })?;
        Some(format!("{prefix}{meant}{}", &rest[word.len()..]))
    })
}

fn report_unused(origin: &str, file: &Pairs, sources: &Sources<'_>, findings: &mut Findings) {
    let policy = sources.raw("debezium.source.unknown.properties");
    let lenient = policy.is_some_and(|policy| policy.trim().eq_ignore_ascii_case("warn"));
    for (name, _) in file {
        if let Some(meant) = correction(name) {
            let text = format!("no such property; did you mean {meant}?");
            if lenient {
                findings.warn(origin, name, format!("ignored: {text}"));
            } else {
                findings.problem(origin, name, text);
            }
        } else if used(name).is_none() {
            match section(name) {
                "debezium" if name.starts_with("debezium.sink.") => {
                    let text = "ignored: of the sink's settings, only kafka.producer.* apply";
                    findings.warn(origin, name, text);
                }
                "debezium" => findings.warn(origin, name, "ignored: no such property"),
                "quarkus" => {
                    findings.notice(origin, name, "has no effect: use listeners and --log-level")
                }
                _ => {}
            }
        }
    }
}

/// The properties of [`SECTIONS`], without `debezium.`.
fn expand(
    origin: &str,
    file: &Pairs,
    environment: &[(String, String)],
    findings: &mut Findings,
) -> Map {
    let sources = Sources::new(file, environment);
    report_unused(origin, file, &sources, findings);
    let mut server = Map::new();
    for name in sources.names() {
        let Some(rest) = used(&name) else {
            continue;
        };
        let text = match sources.get(&name) {
            Ok(value) => {
                server.insert(rest.to_owned(), value);
                continue;
            }
            Err(ExpansionError::Undecodable(text)) => text,
            Err(ExpansionError::Unbounded) => {
                "its ${…} expressions are circular or too large".to_owned()
            }
            Err(ExpansionError::Undefined(variable)) => {
                let mut expression = format!("${{{variable}}}");
                // It may be a piece of a password that happens to contain `${`.
                if conceals(rest) && sources.raw(&name) != Some(&expression) {
                    "${…}".clone_into(&mut expression);
                }
                format!(
                    "{expression} is not defined; set the variable, or write ${expression} for the literal text"
                )
            }
        };
        findings.problem(origin, &name, text);
    }
    server
}

/// `debezium.format.*`. The format decides the class, whatever `debezium.source.*` names.
fn converter(part: &str, server: &Map, connector: &mut Map) -> Result<(), &'static str> {
    let prefix = format!("format.{part}.");
    let common = below(server, "format.").filter(|(name, _)| !PARTS.contains(&section(name)));
    for (option, value) in common.chain(below(server, &prefix)) {
        connector.insert(format!("{part}.converter.{option}"), value);
    }
    let apicurio = part != "header"
        && connector.contains_key(&format!("{part}.converter.apicurio.registry.url"));
    let class = match (
        server
            .get(&format!("format.{part}"))
            .map_or("json", |format| format.trim()),
        apicurio,
    ) {
        ("json" | "jsonbytearray", false) => "org.apache.kafka.connect.json.JsonConverter",
        ("json" | "jsonbytearray", true) => "io.apicurio.registry.utils.converter.ExtJsonConverter",
        ("avro", false) => "io.confluent.connect.avro.AvroConverter",
        ("avro", true) => "io.apicurio.registry.utils.converter.AvroConverter",
        ("simplestring", _) => "org.apache.kafka.connect.storage.StringConverter",
        ("binary", _) => "io.debezium.converters.BinaryDataConverter",
        _ => {
            return Err(
                "this format is not supported; use json, jsonbytearray, simplestring, binary or avro",
            );
        }
    };
    connector.insert(format!("{part}.converter"), class.to_owned());
    Ok(())
}

/// `debezium.sink.kafka.producer.*`.
fn producer(origin: &str, server: &Map, connector: &mut Map, findings: &mut Findings) {
    let own_offsets_cluster = connector.contains_key("bootstrap.servers");
    for (name, value) in below(server, PRODUCER) {
        if name.ends_with(".serializer") {
            let class = value
                .trim()
                .strip_prefix("org.apache.kafka.common.serialization.");
            if !matches!(class, Some("StringSerializer" | "ByteArraySerializer")) {
                let text = "only StringSerializer and ByteArraySerializer are supported";
                findings.problem(origin, &format!("debezium.{PRODUCER}{name}"), text);
            }
            continue;
        }
        // The clients for offsets and topics connect as the producer does.
        if !own_offsets_cluster
            && matches!(section(&name), "bootstrap" | "security" | "sasl" | "ssl")
        {
            connector.insert(name.clone(), value.clone());
        }
        connector.insert(format!("producer.override.{name}"), value);
    }
}

/// `debezium.source.offset.*`, and the name under which offsets are stored.
fn offsets(origin: &str, connector: &mut Map, findings: &mut Findings) {
    let store = connector.remove("offset.storage");
    let class = store
        .as_deref()
        .and_then(|class| class.trim().rsplit('.').next());
    if class == Some("KafkaOffsetBackingStore") {
        connector.retain(|name, _| {
            name != FILE && name != "name" && !name.starts_with("offset.storage.kafka.")
        });
    } else {
        connector.retain(|name, _| name == FILE || !name.starts_with("offset.storage."));
        if class.is_some_and(|class| class != "FileOffsetBackingStore") {
            let text = "this offset store is not read; the first start resumes from the slot, and offsets go to the worker's topic or file";
            findings.warn(origin, "debezium.source.offset.storage", text);
        }
    }
    // Debezium Server names its connector after the sink type.
    connector
        .entry("name".to_owned())
        .or_insert_with(|| "kafka".to_owned());
    // 0 only avoids Debezium's default of a minute, and could conflict with another file's value.
    connector.retain(|name, value| name != "offset.flush.interval.ms" || value.trim() != "0");
}
