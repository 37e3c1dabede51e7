//! What stays the same, and what changes, between the versions of a schema.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde_json::Value;

use super::decode::bytes_json;
use super::schema::Field;
use super::{Schema, Type};

impl Schema {
    /// A hash of what decides how data is read. Comments, defaults and documentation do not count.
    pub(crate) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let mut pending = vec![self.root_id()];
        let mut seen = HashSet::new();
        while let Some(id) = pending.pop() {
            let kind = self.get(id);
            self.full_name(id).hash(&mut hasher);
            std::mem::discriminant(kind).hash(&mut hasher);
            match kind {
                Type::Record(record) => {
                    if seen.insert(std::ptr::from_ref(record)) {
                        record.fields.len().hash(&mut hasher);
                        for field in &record.fields {
                            field.name.hash(&mut hasher);
                            pending.push(field.kind);
                        }
                    }
                }
                Type::Union(branches) => {
                    branches.len().hash(&mut hasher);
                    pending.extend(branches);
                }
                Type::Array(item) | Type::Map(item) => pending.push(*item),
                scalar => format!("{scalar:?}").hash(&mut hasher),
            }
        }
        hasher.finish()
    }

    /// The JSON that `datum` would have had before the schema gained some of its optional fields,
    /// the likeliest first. Only fields that are null or have their default everywhere are left
    /// out, so no form lacks a value that the writer supplied.
    pub(crate) fn earlier_forms<'s>(&'s self, datum: &'s [u8]) -> impl Iterator<Item = String> {
        let address = |field: &Field| std::ptr::from_ref(field).addr();
        let mut unset = Vec::new();
        let mut set = HashSet::new();
        let mut seen = HashSet::new();
        let decoded = self.decode_filtered(datum, &mut |field, json| {
            if !self.is_unset(field, json) {
                set.insert(address(field));
            } else if seen.insert(address(field)) {
                unset.push(address(field));
            }
            true
        });
        unset.retain(|field| decoded.is_ok() && !set.contains(field));
        // Fields are usually added at the end.
        unset.reverse();
        subsets(unset.len()).filter_map(move |chosen| {
            let mut keep = |field: &Field, _: &[u8]| {
                chosen.iter().all(|index| unset[*index] != address(field))
            };
            self.decode_filtered(datum, &mut keep).ok()
        })
    }

    fn is_unset(&self, field: &Field, json: &[u8]) -> bool {
        json == b"null"
            || field.default.as_ref().is_some_and(|default| {
                serde_json::from_slice(json)
                    .is_ok_and(|value| self.is_default(self.get(field.kind), default, &value))
            })
    }

    /// Compares a default, as a schema spells it, with a decoded value.
    fn is_default(&self, kind: &Type, default: &Value, value: &Value) -> bool {
        match (kind, default, value) {
            (Type::Union(branches), ..) => branches
                .iter()
                .any(|branch| self.is_default(self.get(*branch), default, value)),
            (Type::Float, Value::Number(default), Value::Number(value)) => {
                default.as_f64().map(|wide| wide as f32) == value.as_f64().map(|wide| wide as f32)
            }
            (Type::Map(item), Value::Object(defaults), Value::Object(values)) => {
                let same = |(key, default): (&String, &Value)| {
                    values
                        .get(key)
                        .is_some_and(|it| self.is_default(self.get(*item), default, it))
                };
                defaults.len() == values.len() && defaults.iter().all(same)
            }
            (Type::Double, Value::Number(default), Value::Number(value)) => {
                default.as_f64() == value.as_f64()
            }
            (Type::Bytes { scale, .. }, Value::String(default), _) => {
                let bytes: Result<Vec<u8>, _> = default.chars().map(u8::try_from).collect();
                let json = bytes.ok().and_then(|bytes| bytes_json(&bytes, *scale).ok());
                json.is_some_and(|json| json.parse::<Value>().is_ok_and(|it| it == *value))
            }
            (Type::Array(item), Value::Array(defaults), Value::Array(values)) => {
                let same = |(default, value)| self.is_default(self.get(*item), default, value);
                defaults.len() == values.len() && defaults.iter().zip(values).all(same)
            }
            (Type::Record(record), Value::Object(_), Value::Object(_)) => {
                record.fields.iter().all(|field| {
                    let default = default.get(&field.name).or(field.default.as_ref());
                    let default = default.unwrap_or(&Value::Null);
                    self.is_default(self.get(field.kind), default, &value[&field.name])
                })
            }
            _ => default == value,
        }
    }
}

/// Each non-empty subset of `0..count`: first the runs of neighbours, then the others by size.
fn subsets(count: usize) -> impl Iterator<Item = Vec<usize>> {
    let runs =
        (0..count).flat_map(move |start| (start..count).map(move |end| (start..=end).collect()));
    let combinations = (2..count).flat_map(move |size| {
        std::iter::successors(Some(Vec::from_iter(0..size)), move |last| {
            let at = (0..size).rfind(|at| last[*at] < count - size + at)?;
            Some(
                last[..at]
                    .iter()
                    .copied()
                    .chain(last[at] + 1..)
                    .take(size)
                    .collect(),
            )
        })
    });
    runs.chain(combinations.filter(|it| it[it.len() - 1] - it[0] >= it.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fingerprint_covers_the_full_name_of_each_named_type() {
        for kind in [
            r#""type":"record","fields":[]"#,
            r#""type":"enum","symbols":["A"]"#,
            r#""type":"fixed","size":1"#,
        ] {
            let of = |name: &str| {
                let schema = Schema::parse(&format!("{{{kind},{name}}}"), &[]);
                schema.unwrap().fingerprint()
            };
            let credit = of(r#""name":"credit.Entry""#);
            assert_ne!(credit, of(r#""name":"debit.Entry""#), "{kind}");
            assert_eq!(credit, of(r#""name":"Entry","namespace":"credit""#));
        }
    }

    #[test]
    fn every_subset_is_tried_once() {
        for count in 0..9 {
            let all: Vec<_> = subsets(count).collect();
            assert_eq!(all.len(), (1 << count) - 1);
            assert_eq!(all.iter().collect::<HashSet<_>>().len(), all.len());
        }
    }

    #[test]
    fn only_fields_without_a_value_of_their_own_are_left_out() {
        let forms = |kind: &str, default: &str, datum: &[u8]| {
            let text = format!(
                r#"{{"type":"record","name":"R","fields":[{{"name":"f","type":{kind},"default":{default}}}]}}"#
            );
            let schema = Schema::parse(&text, &[]).unwrap();
            schema.earlier_forms(datum).collect::<Vec<_>>()
        };
        let decimal = r#"{"type":"bytes","logicalType":"decimal","precision":4,"scale":2}"#;
        let inner =
            r#"{"type":"record","name":"I","fields":[{"name":"n","type":"int","default":1}]}"#;
        for (kind, default, unset, set) in [
            (r#"["null","int"]"#, "null", &b"\0"[..], &b"\x02\0"[..]),
            (r#""float""#, "0", &[0; 4], &[0, 0, 0, 1]),
            (
                r#""float""#,
                "3.14159265359",
                &std::f32::consts::PI.to_le_bytes(),
                &[0; 4],
            ),
            (
                r#"{"type":"map","values":"float"}"#,
                r#"{"k":0}"#,
                b"\x02\x02k\0\0\0\0\0",
                b"\0",
            ),
            (decimal, r#""\u00ff""#, b"\x02\xff", b"\x02\x01"),
            (
                r#"{"type":"array","items":"int"}"#,
                "[1]",
                b"\x02\x02\0",
                b"\0",
            ),
            (inner, "{}", b"\x02", b"\x04"),
        ] {
            assert_eq!(forms(kind, default, unset)[0], "{}", "{kind}");
            assert_eq!(forms(kind, default, set), [""; 0], "{kind}");
        }
    }
}
