//! Flatten: one struct with the fields of all nested ones, named by their paths.

use std::sync::Arc;

use super::cache::SchemaCache;
use super::structs::{self, Layout};
use crate::config::Flatten;
use crate::records::draft::Part;
use crate::records::problem::RowProblem;
use crate::records::schema::{Field, Kind, Schema};
use crate::records::value::Value;

const NAME: &str = "Flatten";

pub(super) fn apply(
    options: &Flatten,
    layouts: &mut SchemaCache<Layout>,
    part: &mut Part<'_>,
) -> Result<(), RowProblem> {
    if part.value == Value::Null {
        return Ok(());
    }
    let schema = Arc::clone(&structs::require(NAME, part)?.schema);
    let layout = layouts.get(&schema, || {
        let mut fields = Vec::new();
        add_fields(options, &schema, "", schema.optional, &mut fields)?;
        Ok(Layout {
            schema: Arc::new(structs::with_fields(&schema, fields)),
            positions: Vec::new(),
        })
    })?;
    let mut values = Vec::with_capacity(layout.schema.fields().len());
    let nested = std::mem::replace(&mut part.value, Value::Null);
    add_values(&schema, nested, options.null_to_default, &mut values)?;
    *part = Part::of_struct(&layout.schema, values);
    Ok(())
}

/// `is_optional`: the struct or one around it may be null.
fn add_fields(
    options: &Flatten,
    schema: &Schema,
    path: &str,
    is_optional: bool,
    fields: &mut Vec<Field>,
) -> Result<(), RowProblem> {
    for Field { name, schema } in schema.fields() {
        let path = match path {
            "" => name.to_string(),
            _ => format!("{path}{}{name}", options.delimiter),
        };
        let is_optional = is_optional || schema.optional;
        match schema.kind {
            Kind::Struct(_) => add_fields(options, schema, &path, is_optional, fields)?,
            Kind::Map(..) => {
                let reason = "Flatten does not support a map; leave the column out, or, for an hstore, set \
                              hstore.handling.mode=json";
                return Err(RowProblem::column(&path, reason));
            }
            _ => {
                let mut flat = schema.relabeled(None, None);
                flat.optional = is_optional;
                structs::add_field(NAME, fields, &path, Arc::new(flat))?;
            }
        }
    }
    Ok(())
}

/// Adds what a value of this schema contributes. The fields of a null struct are null.
fn add_values<'a>(
    schema: &Schema,
    value: Value<'a>,
    null_to_default: bool,
    values: &mut Vec<Value<'a>>,
) -> Result<(), RowProblem> {
    match (&schema.kind, value) {
        (Kind::Struct(fields), Value::Struct(mut members)) => {
            if null_to_default {
                structs::fill_defaults(&mut members);
            }
            let mut members = fields.iter().zip(members.values);
            members.try_for_each(|(field, value)| {
                add_values(&field.schema, value, null_to_default, values)
            })
        }
        (Kind::Struct(fields), Value::Null) => fields
            .iter()
            .try_for_each(|field| add_values(&field.schema, Value::Null, null_to_default, values)),
        (Kind::Struct(_), _) => Err(RowProblem::new(
            "Flatten does not support a JSON payload that is written with a registered Avro schema",
        )),
        (_, value) => {
            values.push(value);
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_struct_that_is_still_a_document_is_rejected() {
        let schema = Schema::record("Payload", [("id", Schema::new(Kind::Int32))]);
        let problem = add_values(&schema, Value::String("{}".into()), false, &mut Vec::new());
        assert!(
            problem
                .unwrap_err()
                .reason
                .contains("registered Avro schema")
        );
    }
}
