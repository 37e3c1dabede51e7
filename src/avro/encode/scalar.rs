//! Encodes values that contain no others.
//!
//! A floating-point column fills a `decimal` with its stored value if the scale holds that, and otherwise with
//! its shortest text. A `double precision` column is rounded to the nearest `float`, but an integer below 10^16
//! must be exact.

use std::borrow::Cow;

use super::{Encoded, Encoder, Mismatch, Shape};
use crate::avro::number::{self, Digits, INEXACT, NOT_DECIMAL, OUT_OF_RANGE};
use crate::avro::{Logical, TimeUnit, Type};
use crate::common::varint;

/// Bounds the padding that a schema can ask for.
pub(super) const MAX_PADDED_BYTES: usize = 64 << 10;

/// Whether a consumer of this type would get `text` itself.
pub(super) fn holds_verbatim(kind: &Type, text: &str) -> bool {
    match kind {
        Type::String => true,
        Type::Uuid
        | Type::Bytes {
            logical: Some(Logical::Uuid),
            ..
        } => uuid(text).is_ok(),
        Type::Bytes {
            size: None,
            logical: None,
            ..
        } => kind.decimal_scale().is_none(),
        Type::Enum(symbols) => symbols.iter().any(|symbol| symbol == text),
        _ => false,
    }
}

impl Shape<'_> {
    /// The integer of a column or document. Without a unit to convert to, a time is its count.
    fn integer(&self) -> Option<i64> {
        match *self {
            Shape::Int(number) => Some(number.into()),
            Shape::Long(number) | Shape::Time(_, number) => Some(number),
            _ => None,
        }
    }

    fn number_text(&self) -> Option<Cow<'_, str>> {
        Some(match self {
            Shape::Int(number) => number.to_string().into(),
            Shape::Long(number) => number.to_string().into(),
            // Of two shortest texts, this takes the even one as Postgres does, and `format!` does not.
            Shape::Float(number) => serde_json::to_string(number).ok()?.into(),
            Shape::Double(number) => serde_json::to_string(number).ok()?.into(),
            Shape::Number(text) => Cow::Borrowed(*text),
            Shape::Decimal(text) => text.into(),
            _ => return None,
        })
    }
}

impl Encoder<'_> {
    pub(super) fn scalar(&mut self, kind: &Type, shape: &Shape<'_>) -> Encoded {
        match (kind, shape) {
            (Type::Null, Shape::Null) => {}
            (Type::Boolean, Shape::Boolean(value)) => self.out.push(u8::from(*value)),
            (Type::Int(unit), _) => {
                let number = i32::try_from(integer(kind, *unit, shape)?);
                self.long(number.map_err(|_| OUT_OF_RANGE)?.into());
            }
            (Type::Long(unit), _) => self.long(integer(kind, *unit, shape)?),
            (Type::Float, _) => {
                let nearest = float(shape)?;
                self.count_rounding(shape, nearest.into());
                self.losses.altered_numbers += u64::from(is_altered(shape, nearest, f32::DIGITS));
                self.out.extend(nearest.to_le_bytes());
            }
            (Type::Double, _) => {
                let nearest = double(shape)?;
                self.count_rounding(shape, nearest);
                self.losses.altered_numbers += u64::from(is_altered(shape, nearest, f64::DIGITS));
                self.out.extend(nearest.to_le_bytes());
            }
            (Type::String, Shape::Text(text)) => self.bytes(None, text.as_bytes())?,
            (Type::Uuid, Shape::Text(text)) => {
                uuid(text)?;
                self.bytes(None, text.as_bytes())?;
            }
            (Type::Enum(symbols), Shape::Text(text)) => {
                let index = symbols.iter().position(|symbol| symbol == text);
                self.length(index.ok_or("the string is not a symbol of the schema's enum")?);
            }
            (
                &Type::Bytes {
                    size,
                    logical: Some(logical),
                    ..
                },
                _,
            ) => match (logical, shape) {
                (Logical::BigDecimal, Shape::Bytes(bytes))
                    if !self.schema.is_big_decimal(bytes) =>
                {
                    return Err("the bytes are not a big-decimal".into());
                }
                (_, Shape::Bytes(bytes)) => self.bytes(size, bytes)?,
                (Logical::Uuid, Shape::Text(text)) => self.bytes(size, uuid(text)?.as_bytes())?,
                (Logical::BigDecimal, Shape::Text(text)) => self.big_decimal(text)?,
                (Logical::BigDecimal, _) => self.big_decimal(&exact_text(kind, shape, 0)?)?,
                _ => return Err(wrong_type(kind, shape)),
            },
            (
                &Type::Bytes {
                    size, precision, ..
                },
                _,
            ) => match (kind.decimal_scale(), shape) {
                (None, Shape::Bytes(bytes)) => self.bytes(size, bytes)?,
                (Some(_), Shape::Bytes(bytes)) => {
                    number::check_unscaled(bytes, precision)?;
                    self.bytes(size, bytes)?;
                }
                (None, Shape::Text(text)) => self.bytes(size, text.as_bytes())?,
                (None, _) => return Err(wrong_type(kind, shape)),
                (Some(scale), Shape::Text(text)) => {
                    self.decimal(size, text, scale.into(), precision)?;
                }
                (Some(scale), _) => {
                    self.decimal(
                        size,
                        &exact_text(kind, shape, scale)?,
                        scale.into(),
                        precision,
                    )?;
                }
            },
            _ => return Err(wrong_type(kind, shape)),
        }
        Ok(())
    }

    fn count_rounding(&mut self, shape: &Shape<'_>, nearest: f64) {
        if !self.trials.is_active() {
            return;
        }
        let is_rounded = match shape {
            Shape::Float(_) => false,
            Shape::Double(number) => number.is_finite() && *number != nearest,
            _ => shape
                .number_text()
                .is_some_and(|text| number::is_rounded(&text, nearest)),
        };
        self.losses.rounded += u64::from(is_rounded);
    }

    fn big_decimal(&mut self, text: &str) -> Encoded {
        let scale = number::written_scale(text).ok_or(NOT_DECIMAL)?;
        let unscaled = number::decimal(text, scale, None)?;
        let mut bytes = Vec::new();
        varint::write(&mut bytes, unscaled.len() as i64);
        bytes.extend_from_slice(&unscaled);
        varint::write(&mut bytes, scale.into());
        self.bytes(None, &bytes)
    }

    fn decimal(
        &mut self,
        size: Option<usize>,
        text: &str,
        scale: i32,
        precision: Option<u64>,
    ) -> Encoded {
        let bytes = number::decimal(text, scale, precision)?;
        let Some(size) = size else {
            return self.bytes(None, &bytes);
        };
        if size > MAX_PADDED_BYTES {
            return Err("the schema's fixed size exceeds 64 KiB".into());
        }
        let padding = size.checked_sub(bytes.len()).ok_or(OUT_OF_RANGE)?;
        let sign = if bytes[0] >= 0x80 { 0xff } else { 0 };
        self.out.extend(std::iter::repeat_n(sign, padding));
        self.out.extend_from_slice(&bytes);
        Ok(())
    }
}

/// Whether `nearest` stands for another number than `shape`. Its type keeps any `kept_digits` digits.
fn is_altered<F>(shape: &Shape<'_>, nearest: F, kept_digits: u32) -> bool
where
    F: Copy + Into<f64> + serde::Serialize,
{
    let wide: f64 = nearest.into();
    let is_kept = match shape {
        Shape::Double(number) => !number.is_finite() || *number == wide,
        Shape::Number(text) => {
            text.len() <= kept_digits as usize && wide.abs() >= f64::from(f32::MIN_POSITIVE)
        }
        Shape::Long(number) => wide as i128 == i128::from(*number),
        Shape::Int(number) => wide == f64::from(*number),
        Shape::Decimal(_) => false,
        _ => true,
    };
    if is_kept {
        return false;
    }
    let shortest = serde_json::to_string(&nearest).unwrap_or_default();
    shape.number_text().is_some_and(|text| {
        !Digits::parse(&text).is_some_and(|digits| digits.equals(&shortest))
            && number::is_rounded(&text, wide)
    })
}

/// Java reads only the form with hyphens.
fn uuid(text: &str) -> Result<uuid::Uuid, &'static str> {
    let parsed = uuid::Uuid::try_parse(text)
        .ok()
        .filter(|_| text.len() == uuid::fmt::Hyphenated::LENGTH);
    parsed.ok_or("the string is not a UUID of 36 characters with hyphens")
}

fn wrong_type(kind: &Type, shape: &Shape<'_>) -> Mismatch {
    Mismatch::wrong_type(std::iter::once(kind), shape)
}

fn number_text<'s>(kind: &Type, shape: &'s Shape<'_>) -> Result<Cow<'s, str>, Mismatch> {
    shape.number_text().ok_or_else(|| wrong_type(kind, shape))
}

/// For a type with `scale` fractional digits. A float gets all its digits if they fit, because its
/// shortest text may be another number.
fn exact_text<'s>(kind: &Type, shape: &'s Shape<'_>, scale: i16) -> Result<Cow<'s, str>, Mismatch> {
    let number = match shape {
        Shape::Float(number) => f64::from(*number),
        Shape::Double(number) => *number,
        _ => return number_text(kind, shape),
    };
    // Each binary place of a fraction takes one decimal place.
    let places = scale.max(0);
    if (number.fract() * 2_f64.powi(places.into())).fract() == 0.0 {
        Ok(format!("{number:.0$}", usize::from(places.unsigned_abs())).into())
    } else {
        number_text(kind, shape)
    }
}

fn integer(kind: &Type, unit: Option<TimeUnit>, shape: &Shape<'_>) -> Result<i64, Mismatch> {
    let number = match (unit, shape, shape.integer()) {
        (Some(unit), Shape::Text(text), _) => return Ok(unit.parse(text)?),
        (Some(unit), Shape::Time(own, count), _) => return Ok(unit.convert(*own, *count)?),
        (.., Some(number)) => number,
        (.., None) => number::integer(&exact_text(kind, shape, 0)?)?,
    };
    Ok(unit.map_or(Ok(number), |unit| unit.count(number))?)
}

fn float(shape: &Shape<'_>) -> Result<f32, Mismatch> {
    match (shape, shape.integer()) {
        (Shape::Float(number), _) => Ok(*number),
        (Shape::Double(number), _) if !number.is_finite() => Ok(*number as f32),
        (_, Some(number)) if number as f32 as i128 == i128::from(number) => Ok(number as f32),
        (Shape::Time(..), _) => Err(INEXACT.into()),
        _ => Ok(number::float(&number_text(&Type::Float, shape)?)?),
    }
}

fn double(shape: &Shape<'_>) -> Result<f64, Mismatch> {
    match (shape, shape.integer()) {
        (Shape::Float(number), _) => Ok((*number).into()),
        (Shape::Double(number), _) => Ok(*number),
        (_, Some(number)) if number as f64 as i128 == i128::from(number) => Ok(number as f64),
        (Shape::Time(..), _) => Err(INEXACT.into()),
        _ => Ok(number::float(&number_text(&Type::Double, shape)?)?),
    }
}
