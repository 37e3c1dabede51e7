//! Lists the settings that shape the bytes of a table's key, or choose its partition.

use super::{PublishedTable, predicate_text};
use crate::config::{
    AvroConverter, ChangeTransform, Converter, Effect, FieldAction, Framing, Hashing, IdKind,
    JsonConverter, LogicalTable, RegistryApi, SchemaSelection, SubjectStrategy, Transform,
    TransformKind, ValueOptions,
};
use crate::records::columns::BoundColumn;
use crate::records::transform::ChainStep;
use crate::records::types::{self, Codec, Measure};
use crate::records::{names, topic};

const DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";

/// The texts to hash, besides the partitioner. Empty if the records have no key, because no record then replaces another one.
pub(super) fn texts(table: &PublishedTable<'_>, steps: &[ChainStep<'_>]) -> Vec<String> {
    let mut key = KeyRecipe::new(table);
    for (at, step) in steps.iter().enumerate() {
        key.apply(step, &steps[..at]);
    }
    if key.columns.is_empty() && key.value_fields.is_empty() {
        return Vec::new();
    }
    key.finish()
}

/// What has shaped a table's key up to some point of the chain.
struct KeyRecipe<'a> {
    source: &'a PublishedTable<'a>,
    has_schema: bool,
    /// The columns that the key is made of.
    columns: Vec<&'a BoundColumn>,
    /// The fields of the value that a ValueToKey has made the key.
    value_fields: &'a [String],
    schema_name: Option<String>,
    texts: Vec<String>,
}

impl<'a> KeyRecipe<'a> {
    fn new(source: &'a PublishedTable<'a>) -> Self {
        let table = source.table;
        Self {
            source,
            has_schema: match &source.connector.routing.converters.key {
                Converter::Json(options) => options.schemas,
                converter => converter.avro().is_some(),
            },
            columns: table.key.iter().collect(),
            value_fields: &[],
            schema_name: table.key_schema.name.as_deref().map(str::to_owned),
            texts: Vec::new(),
        }
    }

    /// No match here has a wildcard, so that a new transform does not compile until its effect on the key is declared.
    fn apply(&mut self, step: &ChainStep<'a>, earlier: &[ChainStep<'a>]) {
        let shapes_key = match &step.transform.kind {
            TransformKind::EventRouter(_)
            | TransformKind::DecodeMessage { .. }
            | TransformKind::RegexRouter(_)
            | TransformKind::InsertHeader { .. }
            | TransformKind::DropHeaders(_)
            | TransformKind::Filter
            | TransformKind::ExtractNewRecordState { .. }
            | TransformKind::TimestampRouter { .. } => false,
            TransformKind::Fields(options) => options.of_key && self.apply_action(&options.action),
            TransformKind::Change(ChangeTransform::Unwrap(options)) => {
                options.drop_fields.iter().any(|dropped| dropped.from_key)
            }
            TransformKind::Change(ChangeTransform::LogicalTable(options)) => {
                self.route(options, step.topic.as_deref());
                false
            }
            TransformKind::Change(ChangeTransform::ValueToKey(options)) => {
                self.take_from_value(&options.fields, earlier);
                true
            }
            TransformKind::Change(ChangeTransform::Mask(options)) => options.of_key,
            TransformKind::Change(ChangeTransform::Timestamp(options)) => options.of_key,
            TransformKind::Change(ChangeTransform::Flatten(options)) => options.of_key,
            TransformKind::Change(ChangeTransform::Partition(_)) => true,
        };
        if shapes_key {
            self.add_transform(step.transform);
        }
    }

    /// Returns whether the `action` changes the key's bytes.
    fn apply_action(&mut self, action: &FieldAction) -> bool {
        match action {
            FieldAction::HeaderFrom { remove, .. } => *remove,
            FieldAction::ReplaceField { .. } => true,
            FieldAction::ExtractField(_) => {
                self.schema_name = None;
                true
            }
            FieldAction::SetSchemaMetadata { name, .. } => {
                if name.is_some() {
                    self.schema_name = None;
                }
                self.has_schema
            }
        }
    }

    /// Follows a logical router. `old_topic` is `None` if it depends on the record.
    fn route(&mut self, options: &LogicalTable, old_topic: Option<&str>) {
        let old_topic = old_topic.unwrap_or(&self.source.table.topic);
        let Ok(Some(new_topic)) = topic::rewritten(&options.topic, old_topic) else {
            return;
        };
        self.schema_name = Some(names::schema_name(
            options.schema_names,
            format!("{new_topic}.Key"),
        ));
        if let Some(field) = &options.key_field {
            let value = options
                .key_value
                .as_ref()
                .and_then(|rewriter| topic::rewritten(rewriter, old_topic).ok()?);
            let value = value.as_deref().unwrap_or(old_topic);
            self.texts.push(format!("key.field={field}:{value}"));
        }
    }

    /// Follows a ValueToKey, whose key has whatever the column rules and the `earlier` transforms made of its `fields`.
    fn take_from_value(&mut self, fields: &'a [String], earlier: &[ChainStep<'a>]) {
        let source = self.source;
        self.value_fields = fields;
        self.schema_name = None;
        self.columns = source
            .table
            .columns
            .iter()
            .filter(|column| fields.iter().any(|field| **field == *column.name))
            .collect();
        for column in &self.columns {
            let rule = &source.rules[column.index];
            self.texts
                .extend(rule.mask.map(|length| format!("mask={length}")));
            self.texts
                .extend(rule.truncate.map(|length| format!("truncate={length}")));
            if self.has_schema {
                self.texts.push(column.schema.json(false).to_owned());
            }
        }
        for step in earlier {
            if alters_value_field(&step.transform.kind, fields) {
                self.add_transform(step.transform);
            }
        }
    }

    fn add_transform(&mut self, transform: &Transform) {
        let Some(settings) = self.source.settings.transforms.get(&transform.alias) else {
            return;
        };
        self.texts.push(format!("transform={}", settings.class));
        self.texts
            .extend(transform.predicate.as_ref().and_then(predicate_text));
        for option in &settings.options {
            let is_hashed = option.hashing != Hashing::ForNullDefaults || self.has_null_default();
            if is_hashed && option.effects != [Effect::Topic] {
                self.texts.push(option.text.clone());
            }
        }
    }

    fn has_null_default(&self) -> bool {
        self.columns
            .iter()
            .any(|column| column.schema.optional && column.schema.default.is_some())
    }

    fn finish(mut self) -> Vec<String> {
        let source = self.source;
        for mode in &source.settings.column_modes {
            if self
                .columns
                .iter()
                .any(|column| differs_under(source, column, &mode.without))
            {
                self.texts.push(mode.text.clone());
            }
        }
        if let Some(name) = self.schema_name.take()
            && self.has_schema
        {
            self.texts.push(format!("schema={name}"));
        }
        self.add_converter(&source.connector.routing.converters.key);
        self.texts
    }

    fn add_converter(&mut self, converter: &Converter) {
        let name = match converter {
            Converter::String => "string",
            Converter::Json(options) => {
                self.add_json_options(*options);
                "json"
            }
            Converter::ByteArray => "bytes",
            Converter::BinaryData(delegate) => {
                if let Some(delegate) = delegate {
                    self.add_converter(delegate);
                }
                "binary"
            }
            Converter::SimpleHeader => "header",
            Converter::Boolean => "boolean",
            Converter::Short => "short",
            Converter::Integer => "integer",
            Converter::Long => "long",
            Converter::Float => "float",
            Converter::Double => "double",
            Converter::Avro(options) => {
                self.add_avro_options(options);
                "avro"
            }
        };
        self.texts.push(format!("converter={name}"));
    }

    fn add_json_options(&mut self, options: JsonConverter) {
        let JsonConverter {
            schemas,
            decimal_numeric,
            null_to_default,
        } = options;
        let has_decimal = self
            .columns
            .iter()
            .any(|column| column.schema.json(false).contains(DECIMAL));
        self.add_flag("schemas", schemas);
        self.add_flag("numeric", decimal_numeric && has_decimal);
        self.add_flag("nulls", !null_to_default && self.has_null_default());
    }

    fn add_avro_options(&mut self, options: &AvroConverter) {
        // Every field is named, so that a new one cannot be forgotten.
        let AvroConverter {
            api,
            framing:
                Framing {
                    headers,
                    id_bytes,
                    id,
                },
            subject,
            group,
            artifact,
            selection,
            normalize,
            connect_metadata,
            scrub_names,
            null_to_default,
            // Another address is taken to lead to the same schemas.
            registry: _,
            strict: _,
        } = options;
        self.add_flag("apicurio", *api != RegistryApi::Confluent);
        self.add_flag("normalize", *normalize);
        self.add_flag("metadata", *connect_metadata);
        self.add_flag("scrub", *scrub_names);
        self.add_flag("nulls", !null_to_default && self.has_null_default());
        // An id in a header is no part of the key.
        if !headers {
            self.texts.push(format!("id.bytes={id_bytes}"));
            self.add_flag("global", *id == IdKind::Global);
        }
        match selection {
            SchemaSelection::Register | SchemaSelection::Lookup => {}
            SchemaSelection::Latest { .. } => self.texts.push("latest".to_owned()),
            SchemaSelection::Version(version) => self.texts.push(format!("version={version}")),
            SchemaSelection::Id(id) => self.texts.push(format!("id={id}")),
        }
        // The id of a schema's content is the same under every subject.
        if options.uses_registered_schema() || (!headers && *id == IdKind::Global) {
            let subject = match subject {
                SubjectStrategy::TopicAndSide => "topic-side",
                SubjectStrategy::Topic => "topic",
                SubjectStrategy::Record => "record",
                SubjectStrategy::TopicAndRecord => "topic-record",
            };
            let [group, artifact] = [group, artifact].map(|name| name.as_deref().unwrap_or(""));
            self.texts
                .push(format!("subject={subject}:{group}:{artifact}"));
        }
    }

    fn add_flag(&mut self, name: &str, is_set: bool) {
        if is_set {
            self.texts.push(name.to_owned());
        }
    }
}

/// Whether a transform of the value changes what one of its `fields` has.
fn alters_value_field(kind: &TransformKind, fields: &[String]) -> bool {
    match kind {
        TransformKind::Change(ChangeTransform::Mask(options)) if !options.of_key => {
            options.fields.iter().any(|field| fields.contains(field))
        }
        TransformKind::Change(ChangeTransform::Timestamp(options)) if !options.of_key => {
            options.field.iter().any(|field| fields.contains(field))
        }
        TransformKind::Fields(options) if !options.of_key => match &options.action {
            FieldAction::ReplaceField { renames, .. } => {
                renames.iter().any(|(_, new)| fields.contains(new))
            }
            _ => false,
        },
        _ => false,
    }
}

/// Whether the field of `column` would have another name or type under the `other` options.
fn differs_under(table: &PublishedTable<'_>, column: &BoundColumn, other: &ValueOptions) -> bool {
    let described = &table.relation.columns[column.index];
    let pg_type = &table.facts.columns[column.index].pg_type;
    let measure = Measure::of(pg_type, described.type_modifier);
    let own = types::describe_for_changes(pg_type, measure, &table.connector.routing.values);
    let has_other_type = match (own, types::describe_for_changes(pg_type, measure, other)) {
        // The digits of money show in no schema of a text.
        (Some((_, own @ Codec::Money { .. })), Some((_, other))) => own != other,
        (own, other) => own.map(|(schema, _)| schema) != other.map(|(schema, _)| schema),
    };
    has_other_type || *names::field_name(other.field_names, &described.name) != *column.name
}
