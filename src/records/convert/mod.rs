//! Converters: a Connect value and its schema become the bytes of a key, a value or a header.
//!
//! Each writes what Connect's class of that name writes, and refuses what that class refuses. The
//! exceptions, where Java destroys the value, are in `tests/golden/corrected.jsonl`.

pub(super) mod avro;
mod json;
mod simple;
mod string;

use std::borrow::Cow;

pub(super) use json::{schema_text, write_json};

use super::schema::{Kind, Schema};
use super::value::Value;
use crate::avro::Side;
use crate::config::Converter;

/// Why a converter does not take a value; never quotes the value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ConversionError(pub(super) String);

impl ConversionError {
    fn unexpanded() -> Self {
        Self("a JSON document was not expanded for this converter".to_owned())
    }
}

/// Bytes, or `None` for Kafka's null.
pub(super) type Bytes<'a> = Option<Cow<'a, [u8]>>;

/// Converts `value`. A tombstone has no schema.
pub(super) fn convert<'a>(
    converter: &Converter,
    schema: Option<&Schema>,
    value: Value<'a>,
) -> Result<Bytes<'a>, ConversionError> {
    match converter {
        Converter::String => match value {
            Value::Null => Ok(None),
            Value::String(text) => Ok(Some(text_bytes(text))),
            Value::Buffer(bytes) => Ok(Some(bytes)),
            value => string::java_text(&value).map(owned),
        },
        Converter::SimpleHeader => match value {
            Value::Null => Ok(None),
            Value::String(text) => Ok(Some(text_bytes(text))),
            value => Ok(owned(simple::text(&value))),
        },
        Converter::Json(options) => {
            json::write(*options, schema, &value).map(|text| text.map(to_bytes))
        }
        // Any other key or value needs a schema id, and goes to `avro::AvroWriters`.
        Converter::Avro(_) if value == Value::Null => Ok(None),
        Converter::Avro(_) => Err(ConversionError(
            "AvroConverter converts only keys and values".to_owned(),
        )),
        Converter::ByteArray => byte_array(schema, value),
        Converter::BinaryData(delegate) => binary_data(delegate.as_deref(), schema, value),
        // Alone of these it looks at the schema, even where there is no value.
        Converter::Boolean if schema.is_some_and(|schema| schema.kind != Kind::Boolean) => Err(
            ConversionError("BooleanConverter accepts only booleans".to_owned()),
        ),
        Converter::Boolean
        | Converter::Short
        | Converter::Integer
        | Converter::Long
        | Converter::Float
        | Converter::Double => primitive(converter, &value),
    }
}

pub(super) fn unwritable(side: Side, reason: &str) -> String {
    format!("the {} cannot be written: {reason}", side.name())
}

fn to_bytes<'a>(text: String) -> Cow<'a, [u8]> {
    Cow::Owned(text.into_bytes())
}

fn owned<'a>(text: String) -> Bytes<'a> {
    Some(to_bytes(text))
}

pub(super) fn text_bytes(text: Cow<'_, str>) -> Cow<'_, [u8]> {
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
        Cow::Owned(text) => Cow::Owned(text.into_bytes()),
    }
}

fn raw(value: Value<'_>) -> Result<Bytes<'_>, Value<'_>> {
    match value {
        Value::Null => Ok(None),
        Value::Buffer(bytes) => Ok(Some(bytes)),
        Value::Bytes(bytes) => Ok(Some(Cow::Owned(bytes))),
        value => Err(value),
    }
}

fn takes_bytes(schema: Option<&Schema>) -> bool {
    schema.is_none_or(|schema| schema.kind == Kind::Bytes)
}

fn byte_array<'a>(schema: Option<&Schema>, value: Value<'a>) -> Result<Bytes<'a>, ConversionError> {
    let type_name = schema.map_or("no", |schema| schema.kind.label());
    if !takes_bytes(schema) {
        return Err(ConversionError(format!(
            "ByteArrayConverter accepts only bytes, not {type_name}"
        )));
    }
    raw(value).map_err(|_| ConversionError("ByteArrayConverter accepts only bytes".to_owned()))
}

fn binary_data<'a>(
    delegate: Option<&Converter>,
    schema: Option<&Schema>,
    value: Value<'a>,
) -> Result<Bytes<'a>, ConversionError> {
    let value = if takes_bytes(schema) {
        match raw(value) {
            Ok(bytes) => return Ok(bytes),
            Err(value) => value,
        }
    } else {
        value
    };
    match delegate {
        Some(delegate) => convert(delegate, schema, value),
        None => Err(ConversionError(format!(
            "BinaryDataConverter accepts only bytes, not {}; set delegate.converter.type",
            schema.map_or("a value without schema", |schema| schema.kind.label())
        ))),
    }
}

fn primitive<'a>(converter: &Converter, value: &Value<'_>) -> Result<Bytes<'a>, ConversionError> {
    let bytes: Vec<u8> = match (converter, value) {
        (_, Value::Null) => return Ok(None),
        (Converter::Boolean, Value::Boolean(value)) => vec![u8::from(*value)],
        (Converter::Short, Value::Int16(value)) => value.to_be_bytes().into(),
        (Converter::Integer, Value::Int32(value)) => value.to_be_bytes().into(),
        (Converter::Long, Value::Int64(value)) => value.to_be_bytes().into(),
        (Converter::Float, Value::Float32(value)) => canonical_f32(*value).to_be_bytes().into(),
        (Converter::Double, Value::Float64(value)) => canonical_f64(*value).to_be_bytes().into(),
        _ => {
            return Err(ConversionError(format!(
                "{converter:?}Converter accepts only values of that type"
            )));
        }
    };
    Ok(Some(Cow::Owned(bytes)))
}

/// Java has one NaN.
fn canonical_f32(value: f32) -> u32 {
    if value.is_nan() {
        0x7fc0_0000
    } else {
        value.to_bits()
    }
}

fn canonical_f64(value: f64) -> u64 {
    if value.is_nan() {
        0x7ff8_0000_0000_0000
    } else {
        value.to_bits()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::JsonConverter;

    fn json(schemas: bool) -> Converter {
        Converter::Json(JsonConverter {
            schemas,
            decimal_numeric: false,
            null_to_default: true,
        })
    }

    fn text(schema: &Schema, converter: &Converter, value: Value<'_>) -> Option<String> {
        convert(converter, Some(schema), value)
            .unwrap()
            .map(|bytes| String::from_utf8(bytes.into_owned()).unwrap())
    }

    #[test]
    fn null_is_a_kafka_null_except_under_json() {
        let schema = Schema::optional(Kind::String);
        assert_eq!(text(&schema, &Converter::String, Value::Null), None);
        assert_eq!(text(&schema, &json(false), Value::Null).unwrap(), "null");
        assert_eq!(
            text(&schema, &json(true), Value::Null).unwrap(),
            "{\"schema\":{\"type\":\"string\",\"optional\":true},\"payload\":null}"
        );
        assert_eq!(convert(&json(true), None, Value::Null), Ok(None));
    }

    #[test]
    fn raw_converters_refuse_text() {
        let schema = Schema::optional(Kind::String);
        let value = || Value::String("secret".into());
        for converter in [Converter::ByteArray, Converter::BinaryData(None)] {
            let refusal = convert(&converter, Some(&schema), value()).unwrap_err();
            assert!(!refusal.0.contains("secret"));
        }
        let delegated = Converter::BinaryData(Some(Box::new(json(false))));
        assert_eq!(text(&schema, &delegated, value()).unwrap(), "\"secret\"");
    }

    #[test]
    fn string_converter_sends_bytes_alone_and_rejects_them_inside_text() {
        let buffer = || Value::Buffer(Cow::Borrowed(&[0, 0xff]));
        let delegated = Converter::BinaryData(Some(Box::new(Converter::String)));
        for converter in [Converter::String, delegated] {
            let sent = convert(&converter, None, buffer()).unwrap();
            assert_eq!(sent.unwrap().as_ref(), [0, 0xff]);
            for nested in [
                Value::List(vec![buffer()]),
                Value::List(vec![Value::Bytes(vec![1])]),
                Value::Map(vec![("a".to_owned(), buffer())]),
            ] {
                let refusal = convert(&converter, None, nested).unwrap_err();
                assert!(refusal.0.contains("binary.handling.mode"), "{refusal:?}");
            }
        }
    }

    #[test]
    fn numbers_are_big_endian() {
        let bytes = convert(&Converter::Long, None, Value::Int64(42)).unwrap();
        assert_eq!(bytes.unwrap().as_ref(), [0, 0, 0, 0, 0, 0, 0, 42]);
        assert!(convert(&Converter::Long, None, Value::Int32(42)).is_err());
    }
}
