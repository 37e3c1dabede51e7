//! The dotted names in messages, and their values, against the property table.

use std::sync::LazyLock;

use fancy_regex::Regex;

use super::{assert_no_faults, captures, messages};
use crate::config::properties::{Kind, Property, families};

/// Dotted names that are not in the property table. A final dot stands for any rest.
const OTHER_NAMES: &str = "
    advertised.listeners auto.create.topics.enable default.replication.factor socket.request.max.bytes
    offsets.topic.replication.factor transaction.max.timeout.ms transaction.state.log.min.isr
    transaction.state.log.replication.factor

    cleanup.policy max.message.bytes message.timestamp.after.max.ms message.timestamp.before.max.ms
    message.timestamp.type min.insync.replicas retention.bytes retention.ms segment.bytes

    database.server.name database.ssl.mode kafka.producer. oauth.ssl.truststore. spec.config ssl.client.auth
    allowed.paths allowlist.pattern param.allowed.paths param.allowlist.pattern request.ssl
    {prefix}key.password {prefix}{store}.password

    key.id change.id change.customer_id change.{} change.{path} source.lsn source.sequence source.table source.version transaction.id
    json. text. column.member headers. payload.

    schema.table schema.table. public. shop. outbox.event. output.{old_keys} {schema}.outbox walpost.inserted created.xmin
    excluded.
";

const EXTENSIONS: [&str; 5] = ["json", "md", "properties", "rs", "sql"];

/// A word that begins with a dotted name, and any `=value`. `{name}` is an argument of `format!`.
static SETTING: LazyLock<Regex> = LazyLock::new(|| {
    let part = r"(?:[a-z][a-z0-9]*|\{\w*\}|<\w+>|\*)";
    let first = r"(?:\{\w*\})?(?:[a-z][a-z0-9]+|\{\w*\})";
    let name = format!(r"{first}(?:\.{part})+(?![\w(/-]|\.[\w<])");
    Regex::new(&format!(r"^({name}(?:=[\w{{-]+)?)")).unwrap()
});

/// Each way to write a property: in full, as a worker's, or as the option of a transform or client.
static SPELLINGS: LazyLock<Vec<(String, &Property)>> = LazyLock::new(|| {
    let mut spellings = Vec::new();
    for family in families() {
        let of_worker = family.prefix.replace("override.", "");
        for property in family.properties {
            spellings.push((format!("{}{}", family.prefix, property.name), property));
            if !property.name.starts_with('<') {
                spellings.push((format!("{of_worker}{}", property.name), property));
                spellings.push((property.name.to_owned(), property));
            }
        }
    }
    spellings
});

fn fits(template: &str, name: &str) -> bool {
    // The first letter rules out most properties, which keeps an unoptimised build fast.
    if let ([expected @ b'a'..=b'z', ..], [first @ b'a'..=b'z', ..]) =
        (template.as_bytes(), name.as_bytes())
        && expected != first
    {
        return false;
    }
    let (expected, more_expected) = template.split_once('.').unwrap_or((template, ""));
    let (part, rest) = name.split_once('.').unwrap_or((name, ""));
    let is_open = |part: &str| part.starts_with(['<', '{', '*']);
    if template.is_empty() || name.is_empty() {
        return template == name;
    }
    let takes_any_rest =
        expected.starts_with('<') && !expected.ends_with('>') || expected.ends_with("…>");
    if takes_any_rest || is_open(part) && rest.is_empty() {
        return true;
    }
    (expected == part || is_open(expected) || is_open(part)) && fits(more_expected, rest)
}

/// The properties that `name` can mean.
fn candidates(name: &str) -> Vec<&'static Property> {
    let after_argument = name.strip_prefix('{').and_then(|it| it.split_once('}'));
    match after_argument {
        // The argument ends with a dot, so it is the prefix of a family.
        Some((_, option)) if !option.starts_with('.') => families()
            .filter(|family| !family.prefix.is_empty())
            .flat_map(|family| family.properties)
            .filter(|property| property.name == option)
            .collect(),
        _ => {
            let is_meant = |spelling: &str| match after_argument {
                Some((_, end)) => spelling.ends_with(end) || end.contains(['{', '*']),
                None => fits(spelling, name),
            };
            let meant = SPELLINGS.iter().filter(|(spelling, _)| is_meant(spelling));
            meant.map(|(_, property)| *property).collect()
        }
    }
}

fn is_other_name(name: &str) -> bool {
    let is_listed = |other: &str| name == other || other.ends_with('.') && name.starts_with(other);
    let ending = name.rsplit('.').next().unwrap();
    EXTENSIONS.contains(&ending) || OTHER_NAMES.split_whitespace().any(is_listed)
}

fn accepts(property: &Property, value: &str) -> bool {
    match property.kind {
        _ if value.is_empty() || value.starts_with('{') => true,
        Kind::Flag => ["true", "false"].contains(&value),
        Kind::Choice(words) => words.iter().any(|it| it.eq_ignore_ascii_case(value)),
        _ => true,
    }
}

fn faults(text: &str) -> Vec<String> {
    let is_sql = ["SELECT ", "JOIN ", "WHERE "]
        .iter()
        .any(|it| text.contains(it));
    if is_sql || !text.contains(' ') {
        return Vec::new();
    }
    let words = text.split(|c: char| c.is_whitespace() || "`'\"“(,".contains(c));
    let dotted = words.filter(|word| word.contains('.'));
    let mut faults = Vec::new();
    for setting in dotted.flat_map(|word| captures(&SETTING, word)) {
        let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
        // A prefix by itself ends with a dot.
        let is_prefix = text.contains(&format!("`{name}.`"));
        if is_other_name(name) || is_prefix {
            continue;
        }
        let candidates = candidates(name);
        if candidates.is_empty() {
            faults.push(format!(
                "no property {name}; correct it, or add it to OTHER_NAMES"
            ));
        } else if !candidates.iter().any(|it| accepts(it, value)) {
            faults.push(format!("invalid value in {setting}"));
        }
    }
    faults
}

#[test]
fn every_property_in_a_message_exists() {
    let mut messages = messages();
    // It lists mistaken names.
    messages.retain(|it| it.origin != "src/config/check/suggestion.rs");
    assert_no_faults(&messages, faults);
}

#[test]
fn a_wrong_name_prefix_or_value_is_found() {
    for (text, is_right) in [
        ("set tracing.propagate=true.", true),
        ("set {router}route.by.field={column}", true),
        ("set transforms.outbox.route.by.field", true),
        ("set {part}.converter.schemas.enable=false", true),
        ("check ssl.truststore.* and orders.json", true),
        ("set {router}tracing.propagate={is_live}", false),
        ("set transforms.outbox.tracing.propagate=true", false),
        ("set {part}.converter.schema.enable=false", false),
        ("correct `tabel.include.list`", false),
        ("set time.precision.mode=iso", false),
        ("set change.events=yes", false),
    ] {
        assert_eq!(faults(text).is_empty(), is_right, "{text}");
    }
}
