//! Decodes the keys or the values of a topic into what the [encoder](super::encoder) makes of a row.

use std::borrow::Cow;

use rdkafka::Message as _;
use rdkafka::message::BorrowedMessage;
use tokio::runtime::Handle;

use super::json::{Members, SchemaRemover};
use crate::avro::Side;
use crate::common::error::Failure;
use crate::config::Converter;
use crate::records::KeyPart;
use crate::registry::Reader;

pub(super) enum Decoder {
    Json(SchemaRemover),
    /// With the runtime of its requests.
    Avro(Box<Reader>, Handle),
    Bytes,
}

impl Decoder {
    pub(super) fn new(side: Side, converter: &Converter, runtime: &Handle) -> Self {
        match converter {
            Converter::Json(_) => Self::Json(SchemaRemover::default()),
            Converter::Avro(options) => {
                Self::Avro(Box::new(Reader::new(side, options)), runtime.clone())
            }
            _ => Self::Bytes,
        }
    }

    /// `bytes` are the record's key or value. Returns `None` if they have another format. It blocks.
    pub(super) fn decode<'r>(
        &mut self,
        record: &BorrowedMessage<'_>,
        bytes: &'r [u8],
    ) -> Result<Option<Cow<'r, [u8]>>, Failure> {
        Ok(match self {
            Self::Bytes => Some(bytes.into()),
            Self::Json(remover) => {
                let text = std::str::from_utf8(bytes).ok();
                text.map(|text| remover.payload(text).as_bytes().into())
            }
            Self::Avro(reader, runtime) => {
                if reader.missing(record).is_some() {
                    let fetched = runtime.block_on(reader.fetch(record));
                    fetched.map_err(|it| it.within(&format!("read topic {:?}", record.topic())))?;
                }
                let decoded = reader.decode(record).ok().flatten();
                decoded.map(|it| it.json.into_bytes().into())
            }
        })
    }
}

/// The values in a decoded key, in order.
pub(super) fn key_parts(converter: &Converter, key: &[u8]) -> Option<Vec<KeyPart>> {
    let unquoted = |text: String| KeyPart {
        text,
        is_string: false,
    };
    let text = match converter {
        Converter::Short => i16::from_be_bytes(key.try_into().ok()?).to_string(),
        Converter::Integer => i32::from_be_bytes(key.try_into().ok()?).to_string(),
        Converter::Long => i64::from_be_bytes(key.try_into().ok()?).to_string(),
        Converter::String => {
            let text = std::str::from_utf8(key).ok()?;
            let member = text
                .strip_prefix("Struct{")
                .and_then(|it| it.strip_suffix('}'));
            let value = member.and_then(|it| it.split_once('='));
            value.map_or(text, |(_, value)| value).to_owned()
        }
        Converter::Json(_) | Converter::Avro(_) => {
            let text = std::str::from_utf8(key).ok()?;
            let values = match Members::parse(text) {
                Some(Members(members)) => members.into_iter().map(|it| it.1).collect(),
                None => vec![text],
            };
            let part = |json: &str| match serde_json::from_str(json) {
                Ok(text) => KeyPart {
                    text,
                    is_string: true,
                },
                Err(_) => unquoted(json.to_owned()),
            };
            return Some(values.into_iter().map(part).collect());
        }
        _ => return None,
    };
    Some(vec![unquoted(text)])
}

/// Panics unless a payload is a part of its text, whatever has preceded it. Each line is a key.
#[cfg(feature = "fuzzing")]
pub(crate) fn check_change_keys(text: &str) {
    let json = Converter::json(true);
    let mut remover = SchemaRemover::default();
    for line in text.lines() {
        let payload = remover.payload(line);
        assert!(line.contains(payload));
        for converter in [&json, &Converter::String, &Converter::Long] {
            drop(key_parts(converter, payload.as_bytes()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_without_json_has_one_part() {
        for (converter, key, expected) in [
            (Converter::String, &b"Struct{id=a=}}"[..], Some("a=}")),
            (Converter::String, b"17", Some("17")),
            (Converter::Short, &[0xff, 0xfe], Some("-2")),
            (Converter::Integer, &[0, 0, 1, 0], Some("256")),
            (Converter::Long, &[0, 0, 0, 0, 0, 0, 0, 9], Some("9")),
            (Converter::Long, &[9], None),
            (Converter::Double, &[0; 8], None),
        ] {
            let parts = key_parts(&converter, key);
            assert_eq!(parts.as_ref().map(|it| it[0].text.as_str()), expected);
        }
    }
}
