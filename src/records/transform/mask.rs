//! MaskField: a replacement, or the empty value of their type, in place of fields.

use super::structs;
use crate::config::{Converter, Mask};
use crate::records::draft::Part;
use crate::records::java::Decimal;
use crate::records::problem::RowProblem;
use crate::records::schema::Schema;
use crate::records::value::Value;

/// NULL stays NULL, and a name that is no field is ignored. `converter` will write the part.
pub(super) fn apply<'a>(
    options: &'a Mask,
    converter: &Converter,
    part: &mut Part<'a>,
) -> Result<(), RowProblem> {
    let members = structs::require("MaskField", part)?;
    if options.null_to_default {
        structs::fill_defaults(members);
    }
    structs::fill_defaults_of(members, &options.key_fields);
    for (field, value) in members.schema.fields().iter().zip(&mut members.values) {
        if *value == Value::Null || !options.fields.iter().any(|name| **name == *field.name) {
            continue;
        }
        let masked = match &options.replacement {
            Some(text) => replaced(value, text).ok_or(
                "the replacement of MaskField is not a value of this field's type; only text and \
                 numbers can be replaced",
            ),
            None => emptied(value).ok_or("MaskField cannot mask bytes or a struct"),
        };
        *value = masked
            .and_then(|masked| check_scale(masked, &field.schema, converter))
            .map_err(|reason| RowProblem::column(&field.name, reason))?;
    }
    Ok(())
}

fn emptied(value: &Value<'_>) -> Option<Value<'static>> {
    match value {
        Value::Boolean(_) => Some(Value::Boolean(false)),
        Value::String(_) => Some(Value::String("".into())),
        Value::Date(_) => Some(Value::Date(0)),
        Value::List(_) => Some(Value::List(Vec::new())),
        Value::Map(_) => Some(Value::Map(Vec::new())),
        number => replaced(number, "0"),
    }
}

fn replaced<'a>(value: &Value<'_>, text: &'a str) -> Option<Value<'a>> {
    if let Value::String(_) = value {
        return Some(Value::String(text.into()));
    }
    let number = Decimal::parse(text)?;
    // Java drops the fraction, and then the bits that do not fit.
    let whole = || number.plain().split('.').next()?.parse::<i128>().ok();
    Some(match value {
        Value::Int8(_) => Value::Int8(whole()? as i8),
        Value::Int16(_) => Value::Int16(whole()? as i16),
        Value::Int32(_) => Value::Int32(whole()? as i32),
        Value::Int64(_) => Value::Int64(whole()? as i64),
        Value::Float32(_) => Value::Float32(number.to_f64() as f32),
        Value::Float64(_) | Value::Json(_) => Value::Float64(number.to_f64()),
        Value::Decimal(_) => Value::Decimal(number),
        _ => return None,
    })
}

/// Most converters write only the digits of a decimal, which a consumer reads with the schema's scale.
fn check_scale<'a>(
    value: Value<'a>,
    schema: &Schema,
    converter: &Converter,
) -> Result<Value<'a>, &'static str> {
    let Value::Decimal(number) = &value else {
        return Ok(value);
    };
    let writes_point = match converter {
        Converter::Json(json) => json.decimal_numeric,
        converter => matches!(converter, Converter::String),
    };
    let is_scale = |text: &str| text.parse::<i32>() == Ok(number.scale());
    let mut parameters = schema.parameters.iter();
    if writes_point || parameters.any(|(name, text)| name == "scale" && is_scale(text)) {
        Ok(value)
    } else {
        Err(
            "MaskField needs a replacement with as many decimal places as this column, such as 0.00",
        )
    }
}
