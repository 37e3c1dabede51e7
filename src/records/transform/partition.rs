//! PartitionRouting: a partition from the hash of fields of the envelope.

use super::hash::{java_hash, murmur_hash};
use super::structs;
use crate::config::{HashFunction, PartitionRouting};
use crate::records::draft::Draft;
use crate::records::problem::RowProblem;
use crate::records::value::{Struct, Value};

/// Stands for `before` in a delete, and otherwise for `after`.
const CHANGED_ROW: &str = "change";

/// Returns whether it has set a partition. A record without any of the fields keeps that of its key.
pub(super) fn apply(options: &PartitionRouting, draft: &mut Draft<'_>) -> Result<bool, RowProblem> {
    let (true, Value::Struct(envelope)) = (structs::is_envelope(&draft.value), &draft.value.value)
    else {
        return Ok(false);
    };
    let changed_row = match member(envelope, "op") {
        Some(Value::String(op)) if op == "m" || op == "t" => return Ok(false),
        Some(Value::String(op)) if op == "d" => "before",
        _ => "after",
    };
    let mut sum = None;
    for path in &options.fields {
        let Some(value) = find(envelope, path, changed_row)? else {
            continue;
        };
        let hash = match options.hash {
            HashFunction::Java => java_hash(value),
            HashFunction::Murmur => murmur_hash(value),
        };
        let hash = hash.ok_or_else(|| {
            let reason = "PartitionRouting has no stable hash for a struct or a bit string; name a field of \
                          another type, or, for a numeric, set decimal.handling.mode=string";
            RowProblem::column(path, reason)
        })?;
        sum = Some(hash.wrapping_add(sum.unwrap_or(0)));
    }
    let Some(sum) = sum else {
        return Ok(false);
    };
    draft.partition = Some((sum & i32::MAX) % i32::MAX % options.partitions);
    Ok(true)
}

/// The value at a dotted path; `None` if it is null, or there is no such field.
fn find<'v, 'a>(
    envelope: &'v Struct<'a>,
    path: &str,
    changed_row: &str,
) -> Result<Option<&'v Value<'a>>, RowProblem> {
    let mut names = path.split('.').map(str::trim);
    let field = names.next_back().unwrap_or_default();
    let mut members = envelope;
    for name in names {
        let name = if name == CHANGED_ROW {
            changed_row
        } else {
            name
        };
        members = match member(members, name) {
            Some(Value::Struct(nested)) => nested,
            Some(Value::Null) => {
                let reason = format!(
                    "PartitionRouting: {name} is null in this event; for a column, write \
                     {CHANGED_ROW}.{field} in partition.payload.fields"
                );
                return Err(RowProblem::column(path, reason));
            }
            _ => return Ok(None),
        };
    }
    Ok(member(members, field).filter(|value| **value != Value::Null))
}

/// With its default in place of NULL, as Java's `Struct.get` returns it.
fn member<'v, 'a>(members: &'v Struct<'a>, name: &str) -> Option<&'v Value<'a>> {
    let (_, schema, value) = members.members().find(|it| it.0 == name)?;
    Some(match (value, &schema.default) {
        (Value::Null, Some(default)) => default,
        _ => value,
    })
}
