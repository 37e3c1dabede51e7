//! What the schemas of all forms have in common: their scalar types, and the names of their structs.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use super::budget::{Budget, TooLarge};
use crate::records::schema::{Kind, Schema};

static STRING: LazyLock<Arc<Schema>> = LazyLock::new(|| allocate(Kind::String));
static BOOLEAN: LazyLock<Arc<Schema>> = LazyLock::new(|| allocate(Kind::Boolean));
static INT32: LazyLock<Arc<Schema>> = LazyLock::new(|| allocate(Kind::Int32));
static INT64: LazyLock<Arc<Schema>> = LazyLock::new(|| allocate(Kind::Int64));
static FLOAT64: LazyLock<Arc<Schema>> = LazyLock::new(|| allocate(Kind::Float64));
static BYTES: LazyLock<Arc<Schema>> = LazyLock::new(|| allocate(Kind::Bytes));

/// An optional schema without a name. Scalars share theirs, because a schema is far larger than a member.
pub(super) fn optional(kind: Kind) -> Arc<Schema> {
    match kind {
        Kind::String => Arc::clone(&STRING),
        Kind::Boolean => Arc::clone(&BOOLEAN),
        Kind::Int32 => Arc::clone(&INT32),
        Kind::Int64 => Arc::clone(&INT64),
        Kind::Float64 => Arc::clone(&FLOAT64),
        Kind::Bytes => Arc::clone(&BYTES),
        kind => allocate(kind),
    }
}

fn allocate(kind: Kind) -> Arc<Schema> {
    Arc::new(Schema::optional(kind))
}

/// Names each struct of an inferred schema by its path, which begins with `root`. That happens after the inference,
/// so that an array costs one path instead of one for each item.
pub(super) fn name_structs(
    schema: &mut Arc<Schema>,
    root: Option<&str>,
    budget: &mut Budget,
) -> Result<(), TooLarge> {
    name_member(schema, None, root, budget)
}

fn name_member(
    schema: &mut Arc<Schema>,
    parent: Option<&str>,
    member: Option<&str>,
    budget: &mut Budget,
) -> Result<(), TooLarge> {
    if !matches!(schema.kind, Kind::Array(_) | Kind::Struct(_)) {
        return Ok(());
    }
    let schema = Arc::make_mut(schema);
    match &mut schema.kind {
        // As in Debezium, the path is lost inside an array of arrays.
        Kind::Array(item) if matches!(item.kind, Kind::Array(_)) => {
            name_member(item, None, None, budget)
        }
        Kind::Array(item) => name_member(item, parent, member, budget),
        Kind::Struct(fields) => {
            let path = member.map(|member| match parent {
                Some(parent) => format!("{parent}.{member}"),
                None => member.to_owned(),
            });
            budget.count_struct(path.as_deref().unwrap_or_default(), fields)?;
            let prefix = path.as_deref().filter(|path| !path.trim().is_empty());
            for field in fields {
                name_member(&mut field.schema, prefix, Some(&*field.name), budget)?;
            }
            schema.name = path.map(Cow::Owned);
            Ok(())
        }
        _ => Ok(()),
    }
}
