//! Flatten: one struct with the fields of all nested ones, named by their paths.

use std::collections::HashSet;
use std::sync::Arc;

use super::cache::SchemaCache;
use super::structs::{self, Layout};
use crate::config::Flatten;
use crate::records::draft::Part;
use crate::records::problem::RowProblem;
use crate::records::schema::{Field, Kind, Schema};
use crate::records::value::Value;

const NAME: &str = "Flatten";

/// Each member repeats the path of its struct. For an expanded payload with a long name above many members, that
/// grows with the square of the payload's size.
const REPEATED_BYTES_MAX: usize = 64 << 20;

/// The fields of the flat struct so far.
#[derive(Default)]
struct FlatFields {
    fields: Vec<Field>,
    names: HashSet<Arc<str>>,
    repeated_bytes: usize,
}

impl FlatFields {
    /// Counts one copy of a struct's path, before it is made.
    fn count_path(&mut self, path: &str) -> Result<(), RowProblem> {
        self.repeated_bytes += path.len();
        if self.repeated_bytes > REPEATED_BYTES_MAX {
            return Err(RowProblem::new(format!(
                "Flatten would add more than the limit of {} MiB to the names of the fields, because each \
                 repeats the path of its struct; shorten the names of nested objects, or remove Flatten",
                REPEATED_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }

    fn add(&mut self, name: &str, schema: Schema) -> Result<(), RowProblem> {
        let name: Arc<str> = name.into();
        if !self.names.insert(Arc::clone(&name)) {
            return Err(structs::repeated_name(NAME, &name));
        }
        let schema = Arc::new(schema);
        self.fields.push(Field { name, schema });
        Ok(())
    }
}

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
        let mut flat = FlatFields::default();
        add_fields(options, &schema, "", schema.optional, &mut flat)?;
        Ok(Layout {
            schema: Arc::new(structs::with_fields(&schema, flat.fields)),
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
    flat: &mut FlatFields,
) -> Result<(), RowProblem> {
    for Field { name, schema } in schema.fields() {
        flat.count_path(path)?;
        let path = match path {
            "" => name.to_string(),
            _ => format!("{path}{}{name}", options.delimiter),
        };
        let is_optional = is_optional || schema.optional;
        match schema.kind {
            Kind::Struct(_) => add_fields(options, schema, &path, is_optional, flat)?,
            Kind::Map(..) => {
                let reason = "Flatten does not support a map; leave the column out, or, for an hstore, set \
                              hstore.handling.mode=json";
                return Err(RowProblem::column(&path, reason));
            }
            _ => {
                let mut leaf = schema.relabeled(None, None);
                leaf.optional = is_optional;
                flat.add(&path, leaf)?;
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
    use crate::config::EmptyMembers;
    use crate::records::expand::{self, Forms, Target};

    fn flattened(json: &str) -> Result<Part<'static>, RowProblem> {
        let options = Flatten {
            of_key: false,
            delimiter: ".".to_owned(),
            null_to_default: true,
        };
        let mut forms = Forms::new(Target::Lossy);
        let decoded = expand::decode(EmptyMembers::Unset, json, &mut forms, &mut false);
        let members = decoded.unwrap().unwrap();
        let mut part = Part::of_struct(&members.schema, members.values);
        apply(&options, &mut SchemaCache::default(), &mut part)?;
        Ok(part)
    }

    /// An object in the member `name`, which has the members `k0`, `k1` and so on.
    fn nested(name: &str, count: i32) -> String {
        let members: Vec<String> = (0..count)
            .map(|number| format!(r#""k{number}":{number}"#))
            .collect();
        format!(r#"{{"{name}":{{{}}}}}"#, members.join(","))
    }

    #[test]
    fn a_wide_object_keeps_its_members_in_order() {
        let Value::Struct(flat) = flattened(&nested("o", 100_000)).unwrap().value else {
            panic!("a struct was expected");
        };
        assert_eq!(flat.members().count(), 100_000);
        for (number, (name, _, value)) in (0..).zip(flat.members()) {
            assert_eq!(name, format!("o.k{number}"));
            assert_eq!(*value, Value::Int32(number));
        }
    }

    #[test]
    fn two_paths_with_one_name_are_rejected() {
        let problem = flattened(r#"{"a":{"b":1},"c":2,"a.b":3}"#).unwrap_err();
        assert_eq!(problem, structs::repeated_name(NAME, "a.b"));
    }

    #[test]
    fn repeated_paths_are_limited() {
        let name = "n".repeat(1 << 15);
        assert!(flattened(&nested(&name, 2048)).is_ok());
        let above = flattened(&nested(&name, 2049));
        assert!(above.is_err_and(|problem| problem.reason.contains("the limit of 64 MiB")));
    }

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
