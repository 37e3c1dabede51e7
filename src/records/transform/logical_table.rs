//! ByLogicalTableRouter: one topic for several tables, with its name in their schemas.

use std::sync::Arc;

use super::cache::SchemaCache;
use super::structs;
use crate::config::LogicalTable;
use crate::records::draft::{Draft, Part};
use crate::records::problem::RowProblem;
use crate::records::schema::{Field, Kind, Schema};
use crate::records::value::Value;
use crate::records::{names, topic};

pub(super) const NAME: &str = "ByLogicalTableRouter or ToLogicalTopicRouter";

/// What becomes of the records of one topic.
#[derive(Debug)]
pub(super) struct Route {
    topic: String,
    /// The value of the added key field.
    table: String,
    keys: SchemaCache<Arc<Schema>>,
    envelopes: SchemaCache<Arc<Schema>>,
}

/// The new topic; `None` if the transform leaves the records of this topic alone.
pub(super) fn new_topic(options: &LogicalTable, old: &str) -> Result<Option<String>, RowProblem> {
    Ok(topic::rewritten(&options.topic, old)?.filter(|new| !new.is_empty()))
}

impl Route {
    pub(super) fn new(options: &LogicalTable, old: &str) -> Result<Option<Self>, RowProblem> {
        let Some(topic) = new_topic(options, old)? else {
            return Ok(None);
        };
        let table = options
            .key_value
            .as_ref()
            .map(|it| topic::rewritten(it, old));
        let table = table.transpose()?.flatten();
        Ok(Some(Self {
            topic,
            table: table.unwrap_or_else(|| old.to_owned()),
            keys: SchemaCache::default(),
            envelopes: SchemaCache::default(),
        }))
    }

    pub(super) fn apply(
        &mut self,
        options: &LogicalTable,
        draft: &mut Draft<'_>,
    ) -> Result<(), RowProblem> {
        let topic = self.topic.as_str();
        if draft.key.value == Value::Null {
            draft.key = Part::NULL;
        } else {
            let key = structs::require(NAME, &mut draft.key)?;
            let derive = || key_schema(options, topic, &key.schema);
            let schema = self.keys.get(&key.schema, derive)?;
            let mut values = std::mem::take(&mut key.values);
            if options.key_field.is_some() {
                values.push(Value::String(self.table.clone().into()));
            }
            draft.key = Part::of_struct(schema, values);
        }
        if draft.value.value != Value::Null && structs::is_envelope(&draft.value) {
            let envelope = structs::require(NAME, &mut draft.value)?;
            let derive = || envelope_schema(options, topic, &envelope.schema);
            let schema = self.envelopes.get(&envelope.schema, derive)?;
            let mut values = std::mem::take(&mut envelope.values);
            for (field, value) in schema.fields().iter().zip(&mut values) {
                if let Value::Struct(members) = value {
                    members.schema = Arc::clone(&field.schema);
                }
            }
            draft.value = Part::of_struct(schema, values);
        }
        draft.topic.clone_from(&self.topic);
        Ok(())
    }
}

fn renamed(options: &LogicalTable, old: &Schema, name: String, fields: Vec<Field>) -> Arc<Schema> {
    let mut schema = structs::with_fields(old, fields);
    schema.name = Some(names::schema_name(options.schema_names, name).into());
    schema.optional = old.optional;
    Arc::new(schema)
}

fn key_schema(
    options: &LogicalTable,
    topic: &str,
    old: &Schema,
) -> Result<Arc<Schema>, RowProblem> {
    let mut fields = old.fields().to_vec();
    if let Some(name) = &options.key_field {
        structs::add_field(NAME, &mut fields, name, Arc::new(Schema::new(Kind::String)))?;
    }
    Ok(renamed(options, old, format!("{topic}.Key"), fields))
}

fn envelope_schema(
    options: &LogicalTable,
    topic: &str,
    old: &Schema,
) -> Result<Arc<Schema>, RowProblem> {
    if old.position("before").is_none() {
        return Err(structs::no_such_field(NAME, "before"));
    }
    let mut fields = old.fields().to_vec();
    for Field { name, schema } in &mut fields {
        if matches!(&**name, "before" | "after") {
            let columns = schema.fields().to_vec();
            *schema = renamed(options, schema, format!("{topic}.Value"), columns);
        }
    }
    Ok(renamed(options, old, format!("{topic}.Envelope"), fields))
}
