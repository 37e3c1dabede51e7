//! ValueToKey: a key made of fields of the value.

use std::sync::Arc;

use super::cache::SchemaCache;
use super::structs::{self, Layout};
use crate::config::ValueToKey;
use crate::records::draft::{Draft, Part};
use crate::records::problem::RowProblem;
use crate::records::schema::{Kind, Schema};

const NAME: &str = "ValueToKey";

pub(super) fn apply(
    options: &ValueToKey,
    layouts: &mut SchemaCache<Layout>,
    draft: &mut Draft<'_>,
) -> Result<(), RowProblem> {
    let members = &*structs::require(NAME, &mut draft.value)?;
    let layout = layouts.get(&members.schema, || layout(options, &members.schema))?;
    let copy = |at: &usize| structs::copy(members, *at, options.null_to_default).value;
    draft.key = Part::of_struct(&layout.schema, layout.positions.iter().map(copy).collect());
    Ok(())
}

fn layout(options: &ValueToKey, value: &Schema) -> Result<Layout, RowProblem> {
    let positions = options.fields.iter().map(|name| {
        value
            .position(name)
            .ok_or_else(|| structs::no_such_field(NAME, name))
    });
    let positions: Vec<usize> = positions.collect::<Result<_, _>>()?;
    let fields = positions.iter().map(|&at| value.fields()[at].clone());
    let schema = Arc::new(Schema::new(Kind::Struct(fields.collect())));
    Ok(Layout { schema, positions })
}
