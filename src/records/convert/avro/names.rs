//! Names of Avro records, fields and subjects.

use std::borrow::Cow;

use crate::avro::{Side, Subject};
use crate::config::{AvroConverter, RegistryApi, SubjectStrategy};
use crate::records::java::put;
use crate::records::schema::{Kind, Schema};

/// The name of a struct that has none.
pub(super) const UNNAMED: &str = "io.confluent.connect.avro.ConnectDefault";

/// The record for an entry of a map whose keys are no strings, and its fields.
pub(super) const MAP_ENTRY: &str = "io.confluent.connect.avro.MapEntry";
pub(super) const ENTRY_FIELDS: [&str; 2] = ["key", "value"];

/// Namespace and name.
pub(super) fn split(full_name: &str) -> (&str, &str) {
    full_name.rsplit_once('.').unwrap_or(("", full_name))
}

/// Java's Avro also accepts letters beyond ASCII.
pub(super) fn is_valid(name: &str) -> bool {
    name.starts_with(|first: char| first.is_alphabetic() || first == '_')
        && name
            .chars()
            .all(|next| next.is_alphanumeric() || next == '_')
}

/// Applies `scrub.invalid.names`: form encoding, with `_` for whatever is still invalid.
pub(super) fn scrub<'n>(options: &AvroConverter, name: &'n str) -> Cow<'n, str> {
    if !options.scrub_names || (name.is_ascii() && is_valid(name)) {
        return Cow::Borrowed(name);
    }
    let mut scrubbed = String::new();
    if name.is_empty() || name.starts_with(|first: char| first.is_ascii_digit()) {
        scrubbed.push('x');
    }
    for byte in name.bytes() {
        match byte {
            b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => scrubbed.push(char::from(byte)),
            b' ' | b'*' | b'-' | b'.' | b'_' => scrubbed.push('_'),
            _ => put(&mut scrubbed, format_args!("_{byte:02X}")),
        }
    }
    Cow::Owned(scrubbed)
}

/// Whether scrubbing replaces the first character. Older converters then put an `x` in front.
fn has_older_spelling(options: &AvroConverter, name: &str) -> bool {
    options.scrub_names
        && name.starts_with(|first: char| !first.is_ascii_alphanumeric() && first != '_')
}

/// Whether `avro_name` stands for `name`, in either spelling.
pub(super) fn matches(options: &AvroConverter, name: &str, avro_name: &str) -> bool {
    let scrubbed = scrub(options, name);
    scrubbed == avro_name
        || (has_older_spelling(options, name) && avro_name.strip_prefix('x') == Some(&scrubbed))
}

/// The scrubbed names in `schema` that a subject may have in the older spelling.
pub(super) fn with_older_spelling(options: &AvroConverter, schema: &Schema) -> Vec<String> {
    let mut found = Vec::new();
    let mut pending = vec![schema];
    while let Some(schema) = pending.pop() {
        match &schema.kind {
            Kind::Struct(fields) => {
                let of_record = schema.name.iter().flat_map(|name| name.split('.'));
                let names = of_record.chain(fields.iter().map(|field| &*field.name));
                let names = names.filter(|name| has_older_spelling(options, name));
                found.extend(names.map(|name| scrub(options, name).into_owned()));
                pending.extend(fields.iter().map(|field| &*field.schema));
            }
            Kind::Array(item) | Kind::Map(_, item) => pending.push(item),
            _ => {}
        }
    }
    found
}

pub(super) fn scrub_full(options: &AvroConverter, full_name: &str) -> String {
    let parts: Vec<_> = full_name
        .split('.')
        .map(|part| scrub(options, part))
        .collect();
    parts.join(".")
}

pub(super) fn subject(
    options: &AvroConverter,
    side: Side,
    topic: &str,
    schema: &Schema,
) -> Result<Subject, &'static str> {
    let (group, name) = match options.subject {
        SubjectStrategy::TopicAndSide => (None, format!("{topic}-{}", side.name())),
        SubjectStrategy::Topic => (None, topic.to_owned()),
        SubjectStrategy::Record => of_record(options, schema)?,
        SubjectStrategy::TopicAndRecord => {
            let (group, name) = of_record(options, schema)?;
            (group, format!("{topic}-{name}"))
        }
    };
    Ok(Subject {
        group: options.group.clone().or(group),
        name: options.artifact.clone().unwrap_or(name),
    })
}

fn of_record(
    options: &AvroConverter,
    schema: &Schema,
) -> Result<(Option<String>, String), &'static str> {
    let confluent = options.api == RegistryApi::Confluent;
    // Confluent's converter makes an optional struct a union.
    if !matches!(schema.kind, Kind::Struct(_)) || (confluent && schema.optional) {
        return Err(
            "the subject name strategy requires an Avro record; use the topic strategy, or an envelope",
        );
    }
    let full_name = scrub_full(options, schema.name.as_deref().unwrap_or(UNNAMED));
    let (namespace, name) = split(&full_name);
    Ok(if confluent {
        (None, full_name)
    } else {
        (
            (!namespace.is_empty()).then(|| namespace.to_owned()),
            name.to_owned(),
        )
    })
}
