//! ExtractNewRecordState: the row of a change event in place of its envelope.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use super::cache::SchemaCache;
use super::structs::{self, Layout};
use crate::config::{AddedField, DeleteHandling, DropFields, Unwrap};
use crate::records::draft::{Draft, DraftHeader, Part};
use crate::records::problem::RowProblem;
use crate::records::schema::{Kind, Schema};
use crate::records::value::{self, Struct, Value};

const NAME: &str = "ExtractNewRecordState";

static OPERATION: LazyLock<Arc<Schema>> = LazyLock::new(|| Arc::new(Schema::new(Kind::String)));

#[derive(Debug, Default)]
pub(super) struct Caches {
    plans: SchemaCache<Plan>,
    /// The last result of `drop.fields.*` for each schema.
    dropped: SchemaCache<Option<Layout>>,
}

/// Where the fields of an envelope are.
#[derive(Debug)]
struct Plan {
    after: usize,
    /// A decoded message has none.
    before: Option<usize>,
    headers: Vec<Source>,
    fields: Vec<Source>,
    /// The row's fields, `__deleted`, and the added fields.
    row: Arc<Schema>,
}

/// Where the value of an added field or header is.
#[derive(Debug)]
struct Source {
    /// Its position in `add.fields` or `add.headers`.
    entry: usize,
    /// The value is null if this field of the envelope is.
    parent: Option<usize>,
    is_in_parent: bool,
    at: usize,
    schema: Arc<Schema>,
}

impl Plan {
    fn new(options: &Unwrap, envelope: &Schema) -> Result<Self, RowProblem> {
        let after = envelope.position("after");
        let after = after.ok_or_else(|| structs::no_such_field(NAME, "after"))?;
        let row = &envelope.fields()[after].schema;
        let mut fields = row.fields().to_vec();
        if options.deletes == DeleteHandling::Rewrite {
            let text = Arc::new(Schema::optional(Kind::String));
            structs::add_field(NAME, &mut fields, "__deleted", text)?;
        }
        let added = Source::all(&options.fields, envelope)?;
        for source in &added {
            let name = &options.fields[source.entry].name;
            structs::add_field(NAME, &mut fields, name, Arc::clone(&source.schema))?;
        }
        Ok(Self {
            after,
            before: envelope.position("before"),
            headers: Source::all(&options.headers, envelope)?,
            fields: added,
            row: Arc::new(structs::with_fields(row, fields)),
        })
    }

    fn added_values<'a>(
        &self,
        options: &Unwrap,
        envelope: &Struct<'a>,
    ) -> Result<Vec<Value<'a>>, RowProblem> {
        let values = self
            .fields
            .iter()
            .map(|source| match source.read(envelope) {
                Value::Struct(_) => Err(RowProblem::column(
                    &options.fields[source.entry].field,
                    "add.fields of ExtractNewRecordState cannot add a struct; name its fields",
                )),
                value => Ok(value),
            });
        values.collect()
    }
}

impl Source {
    /// A field that is neither in its parent nor in the envelope is left out.
    fn all(entries: &[AddedField], envelope: &Schema) -> Result<Vec<Self>, RowProblem> {
        let mut sources = Vec::new();
        for (entry, added) in entries.iter().enumerate() {
            let parent = added.parent.as_deref().map(|name| {
                let is_struct = |at: &usize| is_struct(&envelope.fields()[*at].schema);
                let at = envelope.position(name).filter(is_struct);
                at.ok_or_else(|| structs::no_such_field(NAME, &format!("{name}.{}", added.field)))
            });
            let parent = parent.transpose()?;
            let inner = parent.map(|at| &*envelope.fields()[at].schema);
            let inner = inner.filter(|inner| inner.position(&added.field).is_some());
            let owner = inner.unwrap_or(envelope);
            let Some(at) = owner.position(&added.field) else {
                continue;
            };
            let schema = &owner.fields()[at].schema;
            let kind = if is_struct(schema) {
                Kind::Struct(Vec::new())
            } else {
                schema.kind.clone()
            };
            sources.push(Self {
                entry,
                parent,
                is_in_parent: inner.is_some(),
                at,
                schema: Arc::new(structs::with_kind(schema, kind).or_null()),
            });
        }
        Ok(sources)
    }

    fn read<'a>(&self, envelope: &Struct<'a>) -> Value<'a> {
        let owner = match self.parent.map(|at| &envelope.values[at]) {
            Some(Value::Struct(parent)) if self.is_in_parent => parent,
            Some(Value::Struct(_)) | None => envelope,
            Some(_) => return Value::Null,
        };
        owner.values[self.at].clone()
    }
}

fn is_struct(schema: &Schema) -> bool {
    matches!(schema.kind, Kind::Struct(_))
}

/// Returns whether the record is kept. Headers are added even to a record that is not.
pub(super) fn apply<'a>(
    options: &'a Unwrap,
    caches: &mut Caches,
    draft: &mut Draft<'a>,
) -> Result<bool, RowProblem> {
    if draft.value.value == Value::Null {
        let operations = options.headers.iter().filter(|added| added.field == "op");
        draft.headers.extend(operations.map(delete_header));
        return Ok(options.keeps_tombstones);
    }
    if !structs::is_envelope(&draft.value) {
        return Ok(true);
    }
    let envelope = structs::require(NAME, &mut draft.value)?;
    let derive = || Plan::new(options, &envelope.schema);
    let plan = &*caches.plans.get(&envelope.schema, derive)?;
    draft.headers.extend(plan.headers.iter().map(|source| {
        let name = Cow::Borrowed(options.headers[source.entry].name.as_str());
        let schema = Some(Arc::clone(&source.schema));
        let value = source.read(envelope);
        (name, Part { schema, value })
    }));
    let is_delete = envelope.values[plan.after] == Value::Null;
    let image = if is_delete {
        plan.before
            .ok_or_else(|| structs::no_such_field(NAME, "before"))?
    } else {
        plan.after
    };
    let is_truncate = envelope.values[image] == Value::Null;
    if is_truncate || (is_delete && options.deletes == DeleteHandling::Drop) {
        return Ok(false);
    }
    let rewrites = options.deletes == DeleteHandling::Rewrite;
    let has_row = rewrites || !is_delete;
    let added = has_row.then(|| plan.added_values(options, envelope));
    let Value::Struct(mut row) = structs::take(envelope, image) else {
        return Err(RowProblem::new(format!("{NAME} requires a struct")));
    };
    if let Some(field) = &options.route_by {
        let null_to_default = rewrites && options.routes_null_by_default && !is_delete;
        route_by(field, &row, null_to_default, &mut draft.topic)?;
    }
    if rewrites && options.null_to_default {
        structs::fill_defaults(&mut row);
    }
    if rewrites {
        let deleted = if is_delete { "true" } else { "false" };
        row.values.push(Value::String(deleted.into()));
    }
    // Debezium drops the fields of a delete before it adds others.
    let droppable = is_delete.then_some(row.values.len());
    draft.value = match added.transpose()? {
        Some(added) => {
            row.values.extend(added);
            Part::of_struct(&plan.row, row.values)
        }
        None => Part {
            schema: (options.deletes == DeleteHandling::Null).then_some(row.schema),
            value: Value::Null,
        },
    };
    if let Some(dropping) = &options.drop_fields {
        drop_fields(dropping, &mut caches.dropped, draft, droppable)?;
    }
    Ok(true)
}

fn delete_header(added: &AddedField) -> DraftHeader<'_> {
    let part = Part {
        schema: Some(Arc::clone(&OPERATION)),
        value: Value::String("d".into()),
    };
    (Cow::Borrowed(added.name.as_str()), part)
}

/// NULL and blank text leave the topic as it is.
fn route_by(
    field: &str,
    row: &Struct<'_>,
    null_to_default: bool,
    topic: &mut String,
) -> Result<(), RowProblem> {
    let at = row.schema.position(field);
    let at = at.filter(|at| row.schema.fields()[*at].schema.kind == Kind::String);
    let at = at.ok_or_else(|| {
        let reason =
            "route.by.field of ExtractNewRecordState must name a text column of every table";
        RowProblem::column(field, reason)
    })?;
    if let Value::String(text) = structs::copy(row, at, null_to_default).value
        && !value::is_blank(text.as_bytes())
    {
        *topic = text.into_owned();
    }
    Ok(())
}

/// Drops the fields that a header lists. Only the first `droppable` fields of the value can go.
fn drop_fields(
    options: &DropFields,
    cache: &mut SchemaCache<Option<Layout>>,
    draft: &mut Draft<'_>,
    droppable: Option<usize>,
) -> Result<(), RowProblem> {
    let header = draft
        .headers
        .iter()
        .find(|(name, _)| *name == options.header);
    let names = match header.map(|(_, part)| &part.value) {
        None | Some(Value::Null) => return Ok(()),
        Some(Value::List(names)) if names.is_empty() => return Ok(()),
        Some(Value::List(names)) => names,
        Some(_) => {
            let reason = "the header of drop.fields.header.name must be a list of field names";
            return Err(RowProblem::new(reason));
        }
    };
    // The list and the fields can both come from an expanded payload, and so have any length.
    let listed: HashSet<&str> = names
        .iter()
        .filter_map(|name| match name {
            Value::String(name) => Some(&**name),
            _ => None,
        })
        .collect();
    let mut drop_from = |part: &mut Part<'_>, droppable: Option<usize>| {
        if part.value == Value::Null {
            return Ok(());
        }
        let members = structs::require(NAME, part)?;
        let fields = members.schema.fields();
        let kept = (0..fields.len()).filter(|&at| {
            droppable.is_some_and(|droppable| at >= droppable)
                || !listed.contains(&*fields[at].name)
                || (options.only_optional && !fields[at].schema.optional)
        });
        let kept: Vec<usize> = kept.collect();
        if options.only_optional && kept.len() == fields.len() {
            return Ok(());
        }
        let last = cache.get(&members.schema, || Ok(None))?;
        last.take_if(|layout| layout.positions != kept);
        let layout = last.get_or_insert_with(|| Layout::of_fields(&members.schema, kept));
        structs::fill_defaults(members);
        *part = layout.take(members);
        Ok::<_, RowProblem>(())
    };
    if options.from_key {
        drop_from(&mut draft.key, None)?;
    }
    drop_from(&mut draft.value, droppable)
}
