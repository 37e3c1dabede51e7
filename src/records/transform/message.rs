//! DecodeLogicalDecodingMessageContent: the members of a logical message in place of its bytes.

use super::record::{ChainRecord, RawContent};
use super::{Effect, routers};
use crate::config::{EmptyMembers, Transform, TransformKind};
use crate::records::expand::{Forms, Target};
use crate::records::problem::RowProblem;
use crate::records::value::Value;
use crate::records::{Subject, document, emitted, expand};

/// A row passes.
pub(super) fn decode(
    nulls: EmptyMembers,
    binary: bool,
    forms: &mut Forms,
    record: &mut ChainRecord<'_, '_>,
) -> Result<Effect, RowProblem> {
    let Some(raw) = &mut record.change else {
        return Ok(Effect::Skipped);
    };
    let RawContent::Message {
        bytes,
        payload_as_text,
        registered,
    } = raw.content
    else {
        return Ok(Effect::Skipped);
    };
    // An earlier transform has built the change event, which may no longer be a message.
    if let Some(draft) = record.draft.take_if(|draft| is_message(&draft.value.value)) {
        raw.topic = draft.topic.into();
        raw.headers = draft.headers;
    } else if record.draft.is_some() {
        return Ok(Effect::Skipped);
    }
    if !binary {
        return Err(RowProblem::new(
            "logical messages can be decoded with binary.handling.mode=bytes only",
        ));
    }
    let text = std::str::from_utf8(bytes).map_err(|_| {
        RowProblem::new(
            "the logical message is not valid UTF-8; install the current walpost_emit, \
             or emit convert_to(content, 'UTF8'); see docs/troubleshooting.md#poison-events-exit-code-4",
        )
    })?;
    let emitted = payload_as_text.then(|| emitted::decode(text)).flatten();
    let mut altered = false;
    let members = match emitted {
        Some(members) => Some(members),
        None if registered => document::of_message(nulls, text),
        None => expand::decode(nulls, text, forms, &mut altered)?,
    };
    let members = members.ok_or_else(|| {
        RowProblem::new(
            "the content of the logical message is not a JSON object with an inferable Connect schema",
        )
    })?;
    raw.content = RawContent::Document(members, text, altered);
    Ok(Effect::Applied)
}

fn is_message(value: &Value<'_>) -> bool {
    const NAME: &str = "io.debezium.connector.postgresql.MessageValue";
    matches!(value, Value::Struct(members) if members.schema.name.as_deref() == Some(NAME))
}

/// Whom a logical message is about, where the chain decodes messages and this one can be read.
pub(in crate::records) fn subject(chain: &[Transform], content: &[u8]) -> Subject {
    let decodes = chain.iter().find_map(|transform| match transform.kind {
        TransformKind::DecodeMessage { nulls, .. } => Some(nulls),
        _ => None,
    });
    let content = String::from_utf8_lossy(content);
    let document = decodes.and_then(|nulls| {
        emitted::decode(&content)
            .or_else(|| {
                let forms = &mut Forms::new(Target::Lossy);
                expand::decode(nulls, &content, forms, &mut false).ok()?
            })
            .or_else(|| document::of_message(nulls, &content))
    });
    let (Some(document), Some(options)) = (document, routers(chain).next()) else {
        return Subject::default();
    };
    let text = |name: &str| {
        let at = document.schema.position(name)?;
        match document.values.get(at)? {
            Value::String(text) => Some(text.to_string()),
            Value::Int32(number) => Some(number.to_string()),
            Value::Int64(number) => Some(number.to_string()),
            _ => None,
        }
    };
    Subject {
        event_id: text(&options.id),
        aggregate: options.key_column().and_then(text).map(String::into_bytes),
    }
}
