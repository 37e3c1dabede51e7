//! pgvector's `vector`, `halfvec` and `sparsevec`.
//!
//! The values in JSON, and those that are invented for a NOT NULL column in a delete:
//!
//! | Column | Value in JSON | Invented value |
//! |---|---|---|
//! | `vector`, `halfvec` | `[1.0,0.5]` | `[]` |
//! | `sparsevec`, up to 32,767 dimensions | `{"dimensions":5,"vector":[[1,1.0],[3,0.5]]}` | 0 dimensions |

use std::sync::Arc;

use super::describe::field;
use crate::records::java;
use crate::records::schema::{Kind, Schema};
use crate::records::value::{Struct, Value};

pub(super) fn vector_schema() -> Schema {
    dense_schema(Kind::Float64, "io.debezium.data.DoubleVector")
}

pub(super) fn half_vector_schema() -> Schema {
    dense_schema(Kind::Float32, "io.debezium.data.FloatVector")
}

fn dense_schema(element: Kind, name: &'static str) -> Schema {
    Schema::logical(Kind::Array(Arc::new(Schema::new(element))), name)
}

pub(super) fn sparse_vector_schema() -> Schema {
    let [index, element] = [Kind::Int16, Kind::Float64].map(|kind| Arc::new(Schema::new(kind)));
    let fields = vec![
        field("dimensions", Schema::new(Kind::Int16)),
        field("vector", Schema::new(Kind::Map(index, element))),
    ];
    let mut schema = Schema::logical(Kind::Struct(fields), "io.debezium.data.SparseDoubleVector");
    schema.doc = Some("Sparse double vector");
    schema
}

/// Reads `[1,0.5]`.
pub(super) fn decode_dense<'a, F: std::str::FromStr>(
    text: &str,
    element: fn(F) -> Value<'a>,
) -> Option<Value<'a>> {
    let elements = text.strip_prefix('[')?.strip_suffix(']')?.split(',');
    let elements = elements.map(|number| number.parse().ok().map(element));
    elements.collect::<Option<_>>().map(Value::List)
}

/// Reads `{1:1,3:0.5}/5`. The schema has no room for more than 32,767 dimensions.
pub(super) fn decode_sparse<'a>(schema: &Arc<Schema>, text: &str) -> Option<Value<'a>> {
    let (elements, dimensions) = text.strip_prefix('{')?.split_once("}/")?;
    let element = |text: &str| {
        let (index, number) = text.split_once(':')?;
        Some((index.parse().ok()?, number.parse().ok()?))
    };
    let elements = elements.split_terminator(',').map(element);
    let elements = elements.collect::<Option<_>>()?;
    Some(sparse(schema, dimensions.parse().ok()?, elements))
}

pub(super) fn sparse<'a>(
    schema: &Arc<Schema>,
    dimensions: i16,
    mut elements: Vec<(i16, f64)>,
) -> Value<'a> {
    let capacity = elements.len().next_power_of_two();
    java::sort_by_bucket(&mut elements, capacity, |(index, _)| {
        usize::from(index.cast_unsigned())
    });
    let entries = elements.into_iter();
    let entries = entries.map(|(index, number)| (index.to_string(), Value::Float64(number)));
    Value::Struct(Struct {
        schema: Arc::clone(schema),
        values: vec![Value::Int16(dimensions), Value::Map(entries.collect())],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sparse_vector_has_the_order_of_a_java_map() {
        let indexes = |text| {
            let Value::Struct(members) = decode_sparse(&Arc::new(sparse_vector_schema()), text)?
            else {
                return None;
            };
            let Value::Map(entries) = &members.values[1] else {
                return None;
            };
            Some(Vec::from_iter(entries.iter().map(|it| it.0.as_str())).join(" "))
        };
        assert_eq!(indexes("{}/5").unwrap(), "");
        let text = "{1:1,3:0.1,16:7,17:2,33:5}/50";
        assert_eq!(indexes(text).unwrap(), "16 1 17 33 3");
        for text in ["", "{1}/2", "{1:a}/2", "{1:1}", "{1:1}/40000"] {
            assert_eq!(indexes(text), None, "{text}");
        }
    }

    #[test]
    fn a_dense_vector_has_only_numbers() {
        let expected = Value::List(vec![Value::Float64(1.0), Value::Float64(1e-10)]);
        assert_eq!(decode_dense("[1,1e-10]", Value::Float64), Some(expected));
        for text in ["", "[]", "[1,]", "{1}"] {
            assert_eq!(decode_dense(text, Value::Float32), None, "{text}");
        }
    }
}
