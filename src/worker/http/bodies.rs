//! Parses request bodies into the herder's arguments, without I/O. Errors do not quote values that
//! may be secrets.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::admin::dlq::{LetterFilter, Selection};
use crate::common::decoding::Decoded;
use crate::config::{Properties, printable};
use crate::worker::herder::{PartitionOffset, Refusal, Target};

/// The parsed body of `POST /connectors`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Creation {
    /// The new connector's properties, including `name`.
    pub(crate) config: Properties,
    /// The state in which the new connector starts (`initial_state`).
    pub(crate) target: Target,
}

/// Properties to set, or to remove where there is no value.
pub(crate) type Changes = BTreeMap<String, Option<String>>;

/// Parses the body of `POST /connectors`. The extra members of `GET /connectors/{name}` are
/// ignored, because clients often submit that response unchanged.
///
/// # Errors
/// The body is malformed, or its `name` differs from the name in its `config`.
pub(crate) fn creation(bytes: &[u8]) -> Result<Creation, Refusal> {
    let mut body = members(bytes)?;
    let config = body
        .remove("config")
        .map(|config| members(config.get().as_bytes()));
    let Some(Ok(config)) = config else {
        return Err(invalid(
            "the body needs a \"config\" object beside \"name\"",
        ));
    };
    let mut given = |name: &str| match body.remove(name) {
        Some(value) => text(name, &value),
        None => Ok(None),
    };
    let name = given("name")?;
    let target = match given("initial_state")? {
        None => Target::Running,
        Some(state) => target(&state)?,
    };
    let config = named(name.as_deref().map(str::trim), set(config)?)?;
    Ok(Creation { config, target })
}

/// Parses the body of `PUT /connectors/{name}/config`, or of a validation request if `name` is
/// `None`.
///
/// # Errors
/// The body is not a JSON object of properties, or names another connector.
pub(crate) fn config(name: Option<&str>, bytes: &[u8]) -> Result<Properties, Refusal> {
    named(name, set(members(bytes)?)?)
}

/// Reads the body of `PATCH /connectors/{name}/config`.
///
/// # Errors
/// The body is not a JSON object of scalar values and nulls.
pub(crate) fn changes(bytes: &[u8]) -> Result<Changes, Refusal> {
    let members = members(bytes)?.into_iter();
    members
        .map(|(name, value)| text(&name, &value).map(|value| (name, value)))
        .collect()
}

/// Parses the filter of a request to replay or discard dead-letter records. `events` and
/// `aggregates` are lists of ids, and `until` is a timestamp. An empty body selects all pending
/// records.
///
/// # Errors
/// The body is malformed or has an unknown member, or its lists contain no id.
pub(crate) fn letters(bytes: &[u8]) -> Result<LetterFilter, Refusal> {
    let mut filter = LetterFilter::default();
    if bytes.trim_ascii().is_empty() {
        return Ok(filter);
    }
    let mut has_list = false;
    for (name, value) in object(bytes)? {
        // Ignoring an unknown condition would select more records than the client intended.
        let list = match name.as_str() {
            "events" => &mut filter.events,
            "aggregates" => &mut filter.aggregates,
            "until" => {
                filter.until_ms = Some(exclusive_bound_ms(&value)?);
                continue;
            }
            _ => {
                return Err(invalid(
                    "the body may have the lists \"events\" and \"aggregates\", and the time \"until\"; or \"record\"",
                ));
            }
        };
        *list = serde_json::from_value(value)
            .map_err(|_| invalid("\"events\" and \"aggregates\" must be arrays of strings"))?;
        has_list = true;
    }
    // A script whose selection came out empty must not discard every record.
    if has_list && filter.events.is_empty() && filter.aggregates.is_empty() {
        return Err(invalid(
            "the list of ids is empty; omit \"events\" and \"aggregates\" to select all records",
        ));
    }
    Ok(filter)
}

/// Parses which dead-letter records a request selects: a single `record`, or a filter that
/// [`letters`] accepts.
pub(crate) fn selection(bytes: &[u8]) -> Result<Selection, Refusal> {
    let mut body = object(bytes).unwrap_or_default();
    match body.remove("record") {
        None => letters(bytes).map(Selection::Matching),
        Some(Value::String(record)) if body.is_empty() => Ok(Selection::Record(record)),
        Some(_) => Err(invalid(
            "\"record\" must be a string from the list of dead letters, and the only member",
        )),
    }
}

/// Converts an inclusive RFC 3339 timestamp into an exclusive upper bound, in Unix milliseconds.
fn exclusive_bound_ms(time: &Value) -> Result<i64, Refusal> {
    let time = time.as_str().map(humantime::parse_rfc3339);
    time.and_then(Result::ok)
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok())
        .and_then(|since| i64::try_from(since.as_millis()).ok())
        .map(|ms| ms.saturating_add(1))
        .ok_or_else(|| invalid("\"until\" must be a timestamp like \"2026-01-31T12:00:00.000Z\""))
}

/// Reads the body of `PATCH /connectors/{name}/offsets`.
///
/// # Errors
/// The body is malformed, or contains no offset.
pub(crate) fn offsets(bytes: &[u8]) -> Result<Vec<PartitionOffset>, Refusal> {
    match object(bytes)?.remove("offsets") {
        Some(Value::Array(offsets)) if !offsets.is_empty() => {
            let read = serde_json::from_value(Value::Array(offsets));
            read.map_err(|_| {
                invalid(
                    "each offset needs a \"partition\" object, and an \"offset\" object or null",
                )
            })
        }
        None | Some(Value::Null | Value::Array(_)) => Err(invalid(
            "Partitions / offsets need to be provided for an alter offsets request",
        )),
        Some(_) => Err(invalid("\"offsets\" must be an array")),
    }
}

/// Reads the level out of the body of `PUT /admin/loggers/{name}`.
///
/// # Errors
/// The body is malformed, or has no `level`.
pub(crate) fn level(bytes: &[u8]) -> Result<String, Refusal> {
    let level = members(bytes)?.remove("level");
    let level = level.map_or(Ok(None), |level| text("level", &level))?;
    level.ok_or_else(|| invalid("Desired 'level' parameter was not specified in request."))
}

fn object(bytes: &[u8]) -> Result<Map<String, Value>, Refusal> {
    json(bytes)
}

/// Splits a JSON object into unparsed members, so that numbers keep their exact digits.
fn members(bytes: &[u8]) -> Result<BTreeMap<String, Box<RawValue>>, Refusal> {
    json(bytes)
}

/// Parses JSON in UTF-8 or UTF-16. Accepts the byte order mark that Windows tools write, and
/// requires it for UTF-16.
fn json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Refusal> {
    let decoded = Decoded::new(bytes);
    if !decoded.is_intact() {
        let subject = match undecodable_property(&decoded) {
            Some(name) => format!("the value of \"{}\"", printable(&name)),
            None => "the body".to_owned(),
        };
        return Err(invalid(format!(
            "{subject} is not UTF-8; send the body as UTF-8"
        )));
    }
    serde_json::from_str(&decoded.text).map_err(|error| {
        // The parser's message may quote a value.
        let line = error.line();
        let column = error.column();
        invalid(format!(
            "the body is not a JSON object (line {line}, column {column})"
        ))
    })
}

fn undecodable_property(decoded: &Decoded<'_>) -> Option<String> {
    let body: Value = serde_json::from_str(&decoded.text).ok()?;
    let properties = body.get("config").unwrap_or(&body).as_object()?;
    properties
        .iter()
        .find(|(_, value)| {
            value
                .as_str()
                .is_some_and(|text| decoded.is_undecodable(text))
        })
        .map(|(name, _)| name.clone())
}

fn set(members: BTreeMap<String, Box<RawValue>>) -> Result<Properties, Refusal> {
    let pairs = members
        .into_iter()
        .map(|(name, value)| match text(&name, &value)? {
            None => Err(invalid(format!(
                "{}: Null value can not be supplied as the configuration value.",
                printable(&name)
            ))),
            Some(value) => Ok((name, value)),
        });
    pairs.collect::<Result<_, _>>().map(Properties)
}

/// Adds the connector's `name` to `config`. Fails if `config` already has a different name.
fn named(name: Option<&str>, mut config: Properties) -> Result<Properties, Refusal> {
    let Some(name) = name else { return Ok(config) };
    let inside = config
        .0
        .entry("name".to_owned())
        .or_insert_with(|| name.to_owned());
    if inside != name {
        return Err(invalid(format!(
            "Connector name configuration ({inside}) doesn't match connector name in the URL ({name})"
        )));
    }
    Ok(config)
}

fn target(word: &str) -> Result<Target, Refusal> {
    match word.to_ascii_uppercase().as_str() {
        "RUNNING" => Ok(Target::Running),
        "PAUSED" => Ok(Target::Paused),
        "STOPPED" => Ok(Target::Stopped),
        _ => Err(invalid("initial_state must be RUNNING, PAUSED or STOPPED")),
    }
}

/// Converts the JSON value of property `name` to a string, or to `None` for null. Numbers and
/// booleans become their text, as in Connect.
fn text(name: &str, value: &RawValue) -> Result<Option<String>, Refusal> {
    let written = value.get();
    let name = printable(name);
    match written.as_bytes().first() {
        // Only an unpaired surrogate can fail here.
        Some(b'"') => {
            serde_json::from_str(written).map_err(|_| invalid(format!("{name}: invalid string")))
        }
        Some(b'{' | b'[') => Err(invalid(format!(
            "{name}: expected a string, not an array or object"
        ))),
        _ => Ok((written != "null").then(|| written.to_owned())),
    }
}

fn invalid(text: impl Into<String>) -> Refusal {
    Refusal::Invalid(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_creation_has_one_name_wherever_it_stands() {
        let read = |body: &str| creation(body.as_bytes());
        let padded = read(r#"{"name":" a ","config":{"n":5,"b":true},"tasks":[],"type":"source"}"#);
        let Creation { config, target } = padded.unwrap();
        let pairs = [("b", "true"), ("n", "5"), ("name", "a")];
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!((config.0, target), (pairs.into(), Target::Running));
        assert_eq!(
            read(r#"{"config":{"name":"b"}}"#).unwrap().config.name(),
            "b"
        );
        let Err(Refusal::Invalid(text)) = read(r#"{"name":"x","config":{"name":"y"}}"#) else {
            panic!("two names");
        };
        assert!(
            text.contains("(y) doesn't match connector name in the URL (x)"),
            "{text}"
        );
    }

    #[test]
    fn values_are_kept_as_they_are_written_whoever_wrote_the_file() {
        let body = r#"{"a":1.10,"b":1e3,"c":-0,"d":12345678901234567890123,"e":true,"f":"ü"}"#;
        let read = config(None, body.as_bytes()).unwrap().0;
        let values: Vec<&str> = read.values().map(String::as_str).collect();
        assert_eq!(
            values,
            ["1.10", "1e3", "-0", "12345678901234567890123", "true", "ü"]
        );
        let marked = [&[0xef, 0xbb, 0xbf], body.as_bytes()].concat();
        let wide = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            let units = std::iter::once(0xfeff).chain(body.encode_utf16());
            units.flat_map(bytes).collect()
        };
        for written in [marked, wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
            assert_eq!(config(None, &written).unwrap().0, read);
        }
    }

    #[test]
    fn an_undecodable_body_is_rejected_with_the_remedy() {
        let mut lone_surrogate = vec![0xfeff];
        lone_surrogate.extend(r#"{"a":"planted"#.encode_utf16());
        lone_surrogate.push(0xd800);
        lone_surrogate.extend(r#""}"#.encode_utf16());
        let lone_surrogate: Vec<u8> = lone_surrogate
            .into_iter()
            .flat_map(u16::to_le_bytes)
            .collect();
        for (body, subject) in [
            (&lone_surrogate[..], "the value of \"a\""),
            (
                b"{\"config\":{\"a\":\"planted\xfc\"}}",
                "the value of \"a\"",
            ),
            (b"{\0}\0", "the body"),
        ] {
            let refusal = config(None, body).unwrap_err().to_string();
            let expected = format!("{subject} is not UTF-8; send the body as UTF-8");
            assert!(refusal.contains(&expected), "{refusal}");
            assert!(!refusal.contains("planted"), "{refusal}");
        }
        let written = config(None, "{\"a\":\"\u{fffd}\"}".as_bytes()).unwrap();
        assert_eq!(written.0["a"], "\u{fffd}");
    }

    #[test]
    fn no_refusal_quotes_a_value() {
        for body in [
            r#"{"config":{"database.password":["planted"]}}"#,
            r#"{"config":{"database.password":{"planted":1}}}"#,
            r#"{"config":{"database.password":planted}}"#,
            r#"{"config":"planted"}"#,
            r#"{"config":{},"initial_state":"planted"}"#,
            "planted",
        ] {
            let refusal = creation(body.as_bytes()).unwrap_err().to_string();
            assert!(!refusal.contains("planted"), "{refusal}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes: Vec<u8>, json in "[\\[{}\\]\":,a1 ]*") {
            for bytes in [&bytes[..], json.as_bytes()] {
                let _ = (creation(bytes), config(None, bytes), changes(bytes), offsets(bytes), level(bytes), selection(bytes));
            }
        }
    }
}
