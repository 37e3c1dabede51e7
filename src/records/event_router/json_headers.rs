//! `table.field.event.headers`: one header for each member of a JSON object.
//!
//! A logical message gets these headers only from a member with the column's name, which holds the object or its
//! text. `walpost_emit` writes no such member.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, LazyLock};

use serde_json::value::RawValue;

use crate::common::log::{LogCode, warn};
use crate::records::draft::{DraftHeader, Part};
use crate::records::problem::RowProblem;
use crate::records::schema::{Kind, Schema};
use crate::records::value::Value;

/// Identifies, by its address, the headers that bypass `header.converter`.
static VERBATIM: LazyLock<Arc<Schema>> = LazyLock::new(|| Arc::new(Schema::optional(Kind::String)));

const NOT_AN_OBJECT: &str =
    "the value is not a JSON object, which table.field.event.headers requires";

/// A header's name and value.
pub(super) type Member<'t> = (String, Option<Cow<'t, str>>);

pub(in crate::records) fn is_verbatim(part: &Part<'_>) -> bool {
    part.schema
        .as_ref()
        .is_some_and(|schema| Arc::ptr_eq(schema, &VERBATIM))
}

/// The headers in the order of the text. Of a repeated name the last counts, as in `jsonb`.
///
/// # Errors
/// The reason, which quotes nothing of the text.
pub(super) fn members(text: &str) -> Result<Vec<Member<'_>>, &'static str> {
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }
    let object: Option<BTreeMap<String, &RawValue>> =
        serde_json::from_str(text).map_err(|_| NOT_AN_OBJECT)?;
    let mut members: Vec<_> = object.into_iter().flatten().collect();
    members.sort_by_key(|(_, value)| value.get().as_ptr());
    let members = members.into_iter().map(|(name, value)| {
        // librdkafka's consumers would cut the name there, and might take it for `id`.
        if name.contains('\0') {
            return Err("a header name contains the character U+0000");
        }
        Ok((name, text_of(value)?))
    });
    members.collect()
}

/// A string's content, `None` for null, and otherwise the JSON text as it is.
fn text_of(value: &RawValue) -> Result<Option<Cow<'_, str>>, &'static str> {
    Ok(match value.get() {
        "null" => None,
        json if json.starts_with('"') => Some(Cow::Owned(serde_json::from_str(json).map_err(
            |_| "a header value has an unpaired surrogate, which UTF-8 cannot represent",
        )?)),
        json => Some(Cow::Borrowed(json)),
    })
}

/// A member of a logical message, as a column would hold it. It is read from the message's text,
/// because decoding rounds numbers and drops nulls.
pub(super) fn of_message(message: &str, member: &str) -> Result<Value<'static>, RowProblem> {
    let problem = |reason| RowProblem::column(member, reason);
    let object: BTreeMap<String, &RawValue> = serde_json::from_str(message)
        .map_err(|_| problem("the logical message is not valid JSON"))?;
    let text = object.get(member).map(|value| text_of(value)).transpose();
    let text = text.map_err(problem)?.flatten();
    Ok(text.map_or(Value::Null, |text| Value::String(text.into_owned().into())))
}

/// Adds the headers of a column.
#[derive(Debug, Default)]
pub(super) struct JsonHeaders {
    /// Names of configured headers, so the set is bounded and holds no data.
    warned: HashSet<String>,
}

impl JsonHeaders {
    /// A member never replaces or repeats a header of the record, because `id` must stay the event id.
    pub(super) fn add(
        &mut self,
        column: &str,
        value: &Value<'_>,
        headers: &mut Vec<DraftHeader<'_>>,
    ) -> Result<(), RowProblem> {
        let Value::String(text) = value else {
            return Ok(());
        };
        let configured = headers.len();
        for (name, text) in members(text).map_err(|reason| RowProblem::column(column, reason))? {
            match headers[..configured].iter().find(|(own, _)| *own == name) {
                Some((_, own)) if has_text(&own.value, text.as_deref()) => {}
                Some(_) => self.warn(column, name),
                None => {
                    let value = text.map(|text| Value::String(text.into_owned().into()));
                    let part = Part {
                        schema: Some(Arc::clone(&VERBATIM)),
                        value: value.unwrap_or(Value::Null),
                    };
                    headers.push((Cow::Owned(name), part));
                }
            }
        }
        Ok(())
    }

    fn warn(&mut self, column: &str, header: String) {
        if !self.warned.contains(&header) {
            warn!(
                LogCode::HeaderConflict,
                column,
                header,
                "a member of the headers column is not published, because the record already has a \
                 header of that name with another value"
            );
            self.warned.insert(header);
        }
    }
}

fn has_text(value: &Value<'_>, text: Option<&str>) -> bool {
    match (value, text) {
        (Value::Null, None) => true,
        (Value::String(own), Some(text)) => own == text,
        (Value::Int32(own), Some(text)) => text.parse() == Ok(*own),
        (Value::Int64(own), Some(text)) => text.parse() == Ok(*own),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn strings_survive_any_escaping(object in any::<BTreeMap<String, Option<String>>>()) {
            let text = serde_json::to_string(&object).unwrap();
            let found = members(&text).unwrap().into_iter();
            let found = found.map(|(name, value)| (name, value.map(Cow::into_owned)));
            prop_assert_eq!(found.collect::<Vec<_>>(), Vec::from_iter(object));
        }
    }

    #[test]
    fn text_after_a_logical_message_is_rejected() {
        assert!(of_message(r#"{"headers": {}} x"#, "headers").is_err());
    }
}
