//! Derives the Avro schema of a Connect schema. Registries compare schemas as text, so the text is
//! that of the Java converters, attribute order included.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::{datum, names};
use crate::common::json_string::write_string;
use crate::config::{AvroConverter, RegistryApi};
use crate::records::convert::schema_text;
use crate::records::java::{self, put};
use crate::records::schema::{Field, Kind, Schema};
use crate::records::value::Value;

/// Each level takes four in the schema's JSON, which parsers limit to 128.
const MAX_DEPTH: usize = 30;
const DEFAULT_PRECISION: &str = "64";
const INVALID_NAME: &str = "a field or record name is not a valid Avro name; use letters, digits and \
                            underscores, or see docs/avro.md#schemas";

type Derived = Result<(), &'static str>;

pub(super) fn derive(options: &AvroConverter, schema: &Schema) -> Result<String, &'static str> {
    let mut printer = Printer {
        options,
        out: String::new(),
        defined: HashMap::new(),
        unnamed: HashMap::new(),
        depth: 0,
    };
    // Apicurio's converter takes the schema from the record, which drops the union around it.
    if options.api != RegistryApi::Confluent && matches!(schema.kind, Kind::Struct(_)) {
        printer.required(schema, "")?;
    } else {
        printer.any(schema, "")?;
    }
    Ok(printer.out)
}

struct Printer<'s> {
    options: &'s AvroConverter,
    out: String,
    defined: HashMap<String, &'s [Field]>,
    /// The numbers of the structs without a name, by the text of their fields.
    unnamed: HashMap<String, usize>,
    depth: usize,
}

impl<'s> Printer<'s> {
    /// A union's default must be of its first branch.
    fn any(&mut self, schema: &'s Schema, namespace: &str) -> Derived {
        if self.depth > MAX_DEPTH {
            return Err("the payload is nested more than 30 levels deep");
        }
        let (before, after) = match (schema.optional, &schema.default) {
            (false, _) => ("", ""),
            (true, None) => ("[\"null\",", "]"),
            (true, Some(_)) => ("[", ",\"null\"]"),
        };
        self.out.push_str(before);
        self.depth += 1;
        self.required(schema, namespace)?;
        self.depth -= 1;
        self.out.push_str(after);
        Ok(())
    }

    fn required(&mut self, schema: &'s Schema, namespace: &str) -> Derived {
        let (name, child) = match &schema.kind {
            Kind::Struct(fields) => return self.record(schema, fields, namespace),
            Kind::Array(item) => ("array", Some(("items", item))),
            Kind::Map(key, item) if schema.has_number_keys() => {
                return self.entries([key, item], namespace);
            }
            Kind::Map(_, item) => ("map", Some(("values", item))),
            Kind::Boolean => ("boolean", None),
            Kind::Int8 | Kind::Int16 | Kind::Int32 => ("int", None),
            Kind::Int64 => ("long", None),
            Kind::Float32 => ("float", None),
            Kind::Float64 => ("double", None),
            Kind::String => ("string", None),
            Kind::Bytes => ("bytes", None),
        };
        let attributes = attributes(schema, self.options.connect_metadata);
        if child.is_none() && attributes.is_empty() {
            write_string(&mut self.out, name);
            return Ok(());
        }
        put(&mut self.out, format_args!("{{\"type\":\"{name}\""));
        if let Some((attribute, item)) = child {
            key(&mut self.out, attribute);
            self.any(item, namespace)?;
        }
        put(&mut self.out, format_args!("{attributes}}}"));
        Ok(())
    }

    /// An array of records in place of a map, whose keys must be strings in Avro.
    fn entries(&mut self, schemas: [&'s Arc<Schema>; 2], enclosing: &str) -> Derived {
        self.out.push_str("{\"type\":\"array\",\"items\":");
        let (namespace, name) = names::split(names::MAP_ENTRY);
        let is_defined = self.defined.insert(names::MAP_ENTRY.to_owned(), &[]);
        match (is_defined, namespace == enclosing) {
            (Some(_), true) => write_string(&mut self.out, name),
            (Some(_), false) => write_string(&mut self.out, names::MAP_ENTRY),
            (None, is_enclosed) => {
                self.out.push_str("{\"type\":\"record\"");
                write_string(key(&mut self.out, "name"), name);
                if !is_enclosed {
                    write_string(key(&mut self.out, "namespace"), namespace);
                }
                key(&mut self.out, "fields").push('[');
                self.field(names::ENTRY_FIELDS[0], schemas[0], namespace)?;
                self.out.push(',');
                self.field(names::ENTRY_FIELDS[1], schemas[1], namespace)?;
                self.out.push_str("]}");
            }
        }
        self.out.push('}');
        Ok(())
    }

    fn record(&mut self, schema: &'s Schema, fields: &'s [Field], enclosing: &str) -> Derived {
        let connect_name = schema
            .name
            .as_deref()
            .map_or_else(|| self.default_name(fields), str::to_owned);
        let full_name = names::scrub_full(self.options, &connect_name);
        let (namespace, name) = names::split(&full_name);
        let name = self.valid_name(name)?;
        if let Some(earlier) = self.defined.insert(full_name.clone(), fields) {
            write_string(
                &mut self.out,
                if namespace == enclosing {
                    &name
                } else {
                    &full_name
                },
            );
            return (earlier == fields)
                .then_some(())
                .ok_or("two different records have the same Avro name");
        }
        self.out.push_str("{\"type\":\"record\"");
        write_string(key(&mut self.out, "name"), &name);
        if namespace != enclosing {
            write_string(key(&mut self.out, "namespace"), namespace);
        }
        key(&mut self.out, "fields").push('[');
        let mut seen = HashSet::new();
        for field in fields {
            let name = self.valid_name(&field.name)?;
            self.out.push_str(if seen.is_empty() { "" } else { "," });
            self.field(&name, &field.schema, namespace)?;
            if !seen.insert(name) {
                return Err("two fields have the same Avro name");
            }
        }
        put(
            &mut self.out,
            format_args!("]{}}}", attributes(schema, self.options.connect_metadata)),
        );
        Ok(())
    }

    fn field(&mut self, name: &str, schema: &'s Schema, namespace: &str) -> Derived {
        self.out.push_str("{\"name\":");
        write_string(&mut self.out, name);
        key(&mut self.out, "type");
        self.any(schema, namespace)?;
        if schema.optional || schema.default.is_some() {
            default(
                key(&mut self.out, "default"),
                schema,
                schema.default.as_ref().unwrap_or(&Value::Null),
            );
        }
        self.out.push('}');
        Ok(())
    }

    fn valid_name(&self, name: &str) -> Result<String, &'static str> {
        let name = names::scrub(self.options, name);
        names::is_valid(&name)
            .then(|| name.into_owned())
            .ok_or(INVALID_NAME)
    }

    fn default_name(&mut self, fields: &[Field]) -> String {
        let identity = schema_text(&Schema::new(Kind::Struct(fields.to_vec())), false);
        let next = self.unnamed.len();
        let index = *self.unnamed.entry(identity).or_insert(next);
        match index {
            0 => names::UNNAMED.to_owned(),
            _ => format!("{}{}", names::UNNAMED, index + 1),
        }
    }
}

/// Starts a further member of an object.
fn key<'o>(out: &'o mut String, name: &str) -> &'o mut String {
    put(out, format_args!(",\"{name}\":"));
    out
}

fn attributes(schema: &Schema, connect_metadata: bool) -> String {
    let mut out = String::new();
    let logical = match schema
        .name
        .as_deref()
        .and_then(|name| name.strip_prefix("org.apache.kafka.connect.data."))
    {
        Some("Decimal") => Some("decimal"),
        Some("Date") => Some("date"),
        Some("Time") => Some("time-millis"),
        Some("Timestamp") => Some("timestamp-millis"),
        _ => None,
    };
    if logical == Some("decimal") {
        let parameter = |wanted| {
            schema
                .parameters
                .iter()
                .find(|(name, _)| name == wanted)
                .map(|(_, value)| value.as_str())
        };
        key(&mut out, "scale").push_str(parameter("scale").unwrap_or("0"));
        key(&mut out, "precision")
            .push_str(parameter("connect.decimal.precision").unwrap_or(DEFAULT_PRECISION));
    }
    if connect_metadata {
        metadata(&mut out, schema);
    }
    if let Some(logical) = logical {
        write_string(key(&mut out, "logicalType"), logical);
    }
    out
}

fn metadata(out: &mut String, schema: &Schema) {
    if let Some(doc) = schema.doc {
        write_string(key(out, "connect.doc"), doc);
    }
    if let Some(version) = schema.version {
        put(key(out, "connect.version"), version);
    }
    if !schema.parameters.is_empty() {
        let parameters = schema
            .parameters
            .iter()
            .map(|(name, value)| (&**name, value.as_str()));
        object(key(out, "connect.parameters"), parameters, write_string);
    }
    if let Some(value) = &schema.default {
        default(key(out, "connect.default"), schema, value);
    }
    if let Some(name) = &schema.name {
        write_string(key(out, "connect.name"), name);
    }
    match schema.kind {
        Kind::Int8 => write_string(key(out, "connect.type"), "int8"),
        Kind::Int16 => write_string(key(out, "connect.type"), "int16"),
        _ => {}
    }
}

fn default(out: &mut String, schema: &Schema, value: &Value<'_>) {
    let latin1 = |bytes: &[u8]| bytes.iter().copied().map(char::from).collect::<String>();
    let item = datum::item_schema(schema);
    match value {
        // A document is never a column's default.
        Value::Null | Value::Document(_) | Value::Json(_) => out.push_str("null"),
        Value::Boolean(value) => put(out, value),
        Value::Float32(value) => java::write_json_float(out, *value),
        Value::Float64(value) => java::write_json_float(out, *value),
        Value::String(text) => write_string(out, text),
        Value::Buffer(bytes) => write_string(out, &latin1(bytes)),
        Value::Bytes(bytes) => write_string(out, &latin1(bytes)),
        Value::Decimal(value) => write_string(out, &latin1(&value.unscaled_bytes())),
        Value::List(items) => {
            out.push('[');
            for (index, value) in items.iter().enumerate() {
                out.push_str(if index == 0 { "" } else { "," });
                default(out, item, value);
            }
            out.push(']');
        }
        Value::Map(entries) => {
            let entries = entries.iter().map(|(name, value)| (name.as_str(), value));
            object(out, entries, |out, value| default(out, item, value));
        }
        Value::Struct(members) => {
            let members = members
                .members()
                .map(|(name, schema, value)| (name, (schema, value)));
            object(out, members, |out, (schema, value)| {
                default(out, schema, value)
            });
        }
        Value::Int8(_) | Value::Int16(_) | Value::Int32(_) | Value::Int64(_) | Value::Date(_) => {
            put(out, datum::integer(schema, value).unwrap_or_default());
        }
    }
}

fn object<'n, T>(
    out: &mut String,
    members: impl Iterator<Item = (&'n str, T)>,
    write: impl Fn(&mut String, T),
) {
    out.push('{');
    for (index, (name, value)) in members.enumerate() {
        out.push_str(if index == 0 { "" } else { "," });
        write_string(out, name);
        out.push(':');
        write(out, value);
    }
    out.push('}');
}
