//! The result of `check`, `validate`, `snapshot` or `offsets show`. With `--format json`, each prints one
//! object, whatever its outcome: `ok` is whether the exit code is 0, and `errors` says why there is no result.

use serde_json::{Map, Value, json};

use super::OutputFormat;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::redact::redact;
use crate::config::{Problem, printable};

pub(crate) struct Report {
    pub(crate) text: String,
    /// An object.
    pub(crate) json: Value,
    pub(crate) code: u8,
}

impl Report {
    pub(super) fn render(self, format: OutputFormat) -> String {
        match format {
            OutputFormat::Text => self.text,
            OutputFormat::Json => document(self.code == 0, Vec::new(), self.json),
        }
    }
}

pub(super) fn json_of_failure(failure: &Failure) -> String {
    let error = json!({
        "code": failure.code().name(),
        "message": failure.to_string(),
        "steps": failure.diagnostic().steps,
    });
    document(false, vec![error], Value::Null)
}

pub(super) fn json_of_problems(problems: &[Problem]) -> String {
    let errors = problems.iter().map(|problem| {
        json!({
            "code": LogCode::ConfigInvalid.name(),
            "message": problem.message().to_string(),
            "steps": problem.steps,
            "origin": problem.origin,
            "property": problem.property.as_deref().map(printable),
        })
    });
    document(false, errors.collect(), Value::Null)
}

fn document(is_ok: bool, errors: Vec<Value>, result: Value) -> String {
    let mut members = Map::new();
    members.insert("ok".to_owned(), is_ok.into());
    members.insert("errors".to_owned(), errors.into());
    if let Value::Object(result) = result {
        members.extend(result);
    }
    let mut document = Value::Object(members);
    redact_strings(&mut document);
    format!("{document}\n")
}

/// A secret would not be recognized once JSON has escaped it.
fn redact_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = redact(text).into_owned(),
        Value::Array(items) => items.iter_mut().for_each(redact_strings),
        Value::Object(members) => members.values_mut().for_each(redact_strings),
        _ => {}
    }
}
