//! Decodes an Avro datum to plain JSON: unions are unwrapped, decimals are numbers, bytes are base64.
//!
//! `big-decimal`, `duration` and a fixed `uuid` are base64 too, because sinks' statements and the
//! inbox's hashes rely on that form.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use num_bigint::{BigInt, Sign};
use serde::Serialize;

use super::schema::Field;
use super::{Error, MAX_DEPTH, Schema, Type, TypeId};

const MALFORMED: Error = Error("the Avro data does not match its schema");
/// Items such as `null` take no input, so a few bytes can describe a huge array.
const MAX_JSON_BYTES: usize = 64 << 20;
/// Enough for any `numeric`; printing takes quadratic time.
const MAX_DECIMAL_BYTES: usize = 64 << 10;

impl Schema {
    /// The JSON text of a datum that was written with this schema.
    ///
    /// # Errors
    /// The datum is malformed, too deeply nested, or too large.
    pub(crate) fn decode(&self, datum: &[u8]) -> Result<String, Error> {
        self.decode_filtered(datum, &mut |_, _| true)
    }

    /// As [`Schema::decode`], with only the fields that `keep` accepts, given their JSON.
    pub(super) fn decode_filtered(
        &self,
        datum: &[u8],
        keep: FieldFilter<'_>,
    ) -> Result<String, Error> {
        let mut decoder = Decoder {
            keep,
            schema: self,
            input: datum,
            json: Vec::with_capacity(datum.len() * 2),
        };
        decoder.value(self.root(), 0)?;
        if !decoder.input.is_empty() {
            return Err(MALFORMED);
        }
        String::from_utf8(decoder.json).map_err(|_| MALFORMED)
    }

    /// As [`Schema::decode`], for Confluent's serializers: they omit the length of top-level bytes.
    pub(crate) fn decode_confluent(&self, datum: &[u8]) -> Result<String, Error> {
        match *self.root() {
            Type::Bytes {
                size: None, scale, ..
            } => bytes_json(datum, scale),
            _ => self.decode(datum),
        }
    }

    /// Whether `bytes` are the unscaled integer and the scale of a `big-decimal`.
    pub(super) fn is_big_decimal(&self, bytes: &[u8]) -> bool {
        let mut decoder = Decoder {
            keep: &mut |_, _| true,
            schema: self,
            input: bytes,
            json: Vec::new(),
        };
        decoder.bytes(None).is_ok_and(|digits| !digits.is_empty())
            && decoder
                .long()
                .is_ok_and(|scale| i32::try_from(scale).is_ok())
            && decoder.input.is_empty()
    }

    /// The name of the record in `datum`, if the schema is a union of records. An optional record
    /// is no such union: its name says nothing about the event.
    pub(crate) fn union_record_name(&self, datum: &[u8]) -> Option<&str> {
        let Type::Union(branches) = self.root() else {
            return None;
        };
        let is_null = |branch: &TypeId| matches!(self.get(*branch), Type::Null);
        if branches.len() == 2 && branches.iter().any(is_null) {
            return None;
        }
        let mut decoder = Decoder {
            keep: &mut |_, _| true,
            schema: self,
            input: datum,
            json: Vec::new(),
        };
        match self.get(*decoder.choose(branches).ok()?) {
            Type::Record(record) => record.names.last().map(String::as_str),
            _ => None,
        }
    }
}

type FieldFilter<'f> = &'f mut dyn FnMut(&Field, &[u8]) -> bool;

struct Decoder<'a, 'f> {
    keep: FieldFilter<'f>,
    schema: &'a Schema,
    input: &'a [u8],
    json: Vec<u8>,
}

impl<'a> Decoder<'a, '_> {
    fn value(&mut self, kind: &Type, depth: usize) -> Result<(), Error> {
        if depth > MAX_DEPTH {
            return Err(Error("the Avro data is nested more than 256 levels deep"));
        }
        if self.json.len() > MAX_JSON_BYTES {
            return Err(Error("the decoded Avro data exceeds 64 MiB"));
        }
        let schema = self.schema;
        match kind {
            Type::Null => self.print(()),
            Type::Boolean => match self.array()? {
                [byte @ (0 | 1)] => self.print(byte == 1),
                _ => Err(MALFORMED),
            },
            Type::Int(_) | Type::Long(_) => self.long().and_then(|number| self.print(number)),
            Type::Float => self
                .array()
                .and_then(|bytes| self.float(f32::from_le_bytes(bytes))),
            Type::Double => self
                .array()
                .and_then(|bytes| self.float(f64::from_le_bytes(bytes))),
            Type::String | Type::Uuid => self.string(),
            Type::Bytes { size, scale, .. } => {
                let text = bytes_json(self.bytes(*size)?, *scale)?;
                self.json.extend(text.as_bytes());
                Ok(())
            }
            Type::Enum(symbols) => self.choose(symbols).and_then(|symbol| self.print(symbol)),
            Type::Union(branches) => {
                let branch = *self.choose(branches)?;
                self.value(schema.get(branch), depth + 1)
            }
            Type::Array(item) => {
                self.blocks(*b"[]", |this| this.value(schema.get(*item), depth + 1))
            }
            Type::Map(item) => self.blocks(*b"{}", |this| {
                this.string()?;
                this.json.push(b':');
                this.value(schema.get(*item), depth + 1)
            }),
            Type::Record(record) => {
                self.json.push(b'{');
                for field in &record.fields {
                    let member_start = self.json.len();
                    self.print(&field.name)?;
                    self.json.push(b':');
                    let value_start = self.json.len();
                    self.value(schema.get(field.kind), depth + 1)?;
                    if (self.keep)(field, &self.json[value_start..]) {
                        self.json.push(b',');
                    } else {
                        self.json.truncate(member_start);
                    }
                }
                self.close(b'}');
                Ok(())
            }
        }
    }

    fn blocks(
        &mut self,
        [open, close]: [u8; 2],
        item: impl Fn(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.json.push(open);
        loop {
            let count = self.long()?;
            if count == 0 {
                self.close(close);
                return Ok(());
            }
            if count.unsigned_abs() > MAX_JSON_BYTES as u64 {
                return Err(MALFORMED);
            }
            if count < 0 {
                let _block_bytes = self.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                item(self)?;
                self.json.push(b',');
            }
        }
    }

    fn close(&mut self, bracket: u8) {
        self.json.pop_if(|last| *last == b',');
        self.json.push(bracket);
    }

    fn print(&mut self, value: impl Serialize) -> Result<(), Error> {
        serde_json::to_writer(&mut self.json, &value).map_err(|_| MALFORMED)
    }

    /// JSON has no literals for these; Postgres casts the strings.
    fn float(&mut self, number: impl Serialize + Into<f64> + Copy) -> Result<(), Error> {
        match number.into() {
            f64::INFINITY => self.print("Infinity"),
            f64::NEG_INFINITY => self.print("-Infinity"),
            wide if wide.is_nan() => self.print("NaN"),
            _ => self.print(number),
        }
    }

    fn string(&mut self) -> Result<(), Error> {
        let text = std::str::from_utf8(self.bytes(None)?).map_err(|_| MALFORMED)?;
        self.print(text)
    }

    fn choose<'t, T>(&mut self, items: &'t [T]) -> Result<&'t T, Error> {
        items.get(self.length()?).ok_or(MALFORMED)
    }

    fn bytes(&mut self, size: Option<usize>) -> Result<&'a [u8], Error> {
        let size = size.map_or_else(|| self.length(), Ok)?;
        self.input.split_off(..size).ok_or(MALFORMED)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (bytes, rest) = self.input.split_first_chunk().ok_or(MALFORMED)?;
        self.input = rest;
        Ok(*bytes)
    }

    fn length(&mut self) -> Result<usize, Error> {
        self.long()?.try_into().map_err(|_| MALFORMED)
    }

    fn long(&mut self) -> Result<i64, Error> {
        let mut zigzag = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
        }
        Err(MALFORMED)
    }
}

pub(super) fn bytes_json(bytes: &[u8], scale: Option<i16>) -> Result<String, Error> {
    let Some(scale) = scale else {
        return Ok(format!("\"{}\"", BASE64.encode(bytes)));
    };
    if bytes.len() > MAX_DECIMAL_BYTES {
        return Err(Error("an Avro decimal exceeds 64 KiB"));
    }
    let unscaled = BigInt::from_signed_bytes_be(bytes);
    let places = usize::from(scale.unsigned_abs());
    Ok(match scale {
        ..0 => format!("{unscaled}e{places}"),
        0 => unscaled.to_string(),
        1.. => {
            let sign = if unscaled.sign() == Sign::Minus {
                "-"
            } else {
                ""
            };
            let digits = format!("{:0>1$}", unscaled.magnitude(), places + 1);
            let (whole, fraction) = digits.split_at(digits.len() - places);
            format!("{sign}{whole}.{fraction}")
        }
    })
}
