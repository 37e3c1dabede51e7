//! Users' bytes on their way to a terminal.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::common::record::Record;

/// `null`, a string, or `{"base64": …}`. Postgres text never contains NUL, so that marks binary too.
pub(crate) fn encode(bytes: Option<&[u8]>) -> Value {
    let Some(bytes) = bytes else {
        return Value::Null;
    };
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => json!(text),
        _ => json!({ "base64": STANDARD.encode(bytes) }),
    }
}

/// A record as JSON. Headers are a list, because their order matters and names may repeat.
pub(super) fn record(record: &Record<'_>) -> Value {
    let headers = record
        .headers
        .iter()
        .map(|header| json!({ "name": header.name, "value": encode(header.value.as_deref()) }));
    json!({
        "topic": record.topic,
        "partition": record.partition,
        "key": encode(record.key.as_deref()),
        "headers": headers.collect::<Vec<_>>(),
        "timestamp": record.timestamp_ms,
        "value": encode(record.value.as_deref()),
    })
}

/// The result of [`encode`] for people.
pub(crate) fn text(encoded: &Value) -> String {
    match (encoded, encoded["base64"].as_str()) {
        (_, Some(base64)) => format!("(base64) {base64}"),
        (Value::String(text), _) => text.clone(),
        (Value::Null, _) => "(null)".to_owned(),
        (other, _) => other.to_string(),
    }
}
