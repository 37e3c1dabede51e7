//! Parses Avro schemas. Types live in one list and refer to each other by index, so they can be recursive.
//!
//! A latest or fixed schema can define a name in two ways, as with references to two versions of a type. A
//! source's event is then poison, because consumers disagree about which definition counts.

use std::collections::HashMap;

use serde_json::Value;

use super::{Error, TimeUnit};

const INVALID: Error = Error("the Avro schema is invalid");

/// A parsed schema.
#[derive(Debug, Clone)]
pub(crate) struct Schema {
    types: Vec<Type>,
    root: TypeId,
    /// Of records, enums and fixed types, by index.
    full_names: HashMap<usize, String>,
    /// Definitions that a later one of the same name has replaced.
    replaced: Vec<(TypeId, Type)>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct TypeId(usize);

#[derive(Debug, Clone)]
pub(crate) enum Type {
    Null,
    Boolean,
    Int(Option<TimeUnit>),
    Long(Option<TimeUnit>),
    Float,
    Double,
    String,
    Uuid,
    /// `bytes`, or `fixed` with a size. A scale makes it a decimal.
    Bytes {
        size: Option<usize>,
        scale: Option<i16>,
        precision: Option<u64>,
        /// The scale of Connect's decimal without Avro's logical type. It is decoded as bytes.
        connect_scale: Option<i16>,
        /// It is decoded as bytes too, which sinks' statements and stored hashes rely on.
        logical: Option<Logical>,
    },
    Enum(Vec<String>),
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record(Record),
}

/// The logical types of `bytes` and `fixed`, apart from `decimal`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Logical {
    BigDecimal,
    Uuid,
    Duration,
}

#[derive(Debug, Clone)]
pub(crate) struct Record {
    /// Name and aliases, without namespaces.
    pub(crate) names: Vec<String>,
    pub(crate) fields: Vec<Field>,
}

#[derive(Debug, Clone)]
pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) aliases: Vec<String>,
    pub(crate) kind: TypeId,
    pub(crate) default: Option<Value>,
}

impl Schema {
    /// Parses `text`. `references` define the named types that it uses, in any order.
    ///
    /// # Errors
    /// A text is not an Avro schema, or a named type is undefined.
    pub(crate) fn parse(text: &str, references: &[String]) -> Result<Self, Error> {
        let mut parser = Parser::default();
        for reference in references {
            parser.document(reference)?;
        }
        let root = parser.document(text)?;
        let types = parser.types.into_iter().collect::<Option<_>>();
        let types = types.ok_or(Error("the Avro schema uses an undefined type"))?;
        let named = parser.named.into_iter();
        Ok(Self {
            types,
            root,
            full_names: named.map(|(name, id)| (id.0, name)).collect(),
            replaced: parser.replaced,
        })
    }

    /// Fails if a name has two different definitions, as with references to two versions of a type.
    /// Consumers disagree about which one counts.
    pub(crate) fn check_unambiguous(&self) -> Result<(), Error> {
        let mut replaced = self.replaced.iter();
        if replaced.all(|(id, earlier)| self.same_definition(self.get(*id), earlier)) {
            return Ok(());
        }
        Err(Error(
            "the Avro schema has two different definitions of one name; reference the same \
             version of a type everywhere",
        ))
    }

    /// Named types within the definitions are compared by name, which bounds the recursion.
    fn same_definition(&self, left: &Type, right: &Type) -> bool {
        let same = |left: TypeId, right: TypeId| match (self.full_name(left), self.full_name(right))
        {
            (None, None) => self.same_definition(self.get(left), self.get(right)),
            (left, right) => left == right,
        };
        match (left, right) {
            (Type::Record(left), Type::Record(right)) => {
                let mut pairs = left.fields.iter().zip(&right.fields);
                left.fields.len() == right.fields.len()
                    && pairs
                        .all(|(left, right)| left.name == right.name && same(left.kind, right.kind))
            }
            (Type::Union(left), Type::Union(right)) => {
                let mut pairs = left.iter().zip(right);
                left.len() == right.len() && pairs.all(|(left, right)| same(*left, *right))
            }
            (Type::Array(left), Type::Array(right)) | (Type::Map(left), Type::Map(right)) => {
                same(*left, *right)
            }
            _ => format!("{left:?}") == format!("{right:?}"),
        }
    }

    pub(super) fn root_id(&self) -> TypeId {
        self.root
    }

    /// The name of a named type, with its namespace.
    pub(super) fn full_name(&self, id: TypeId) -> Option<&str> {
        self.full_names.get(&id.0).map(String::as_str)
    }

    pub(crate) fn root(&self) -> &Type {
        self.get(self.root)
    }

    pub(crate) fn get(&self, id: TypeId) -> &Type {
        &self.types[id.0]
    }

    /// A rough measure of its memory, for cache limits.
    pub(crate) fn weight(&self) -> usize {
        let members = |kind: &Type| match kind {
            Type::Record(record) => record
                .fields
                .iter()
                .map(|field| size_of::<Field>() + field.name.len())
                .sum(),
            Type::Enum(symbols) => symbols
                .iter()
                .map(|symbol| size_of::<String>() + symbol.len())
                .sum(),
            _ => 0,
        };
        self.types
            .iter()
            .chain(self.replaced.iter().map(|(_, kind)| kind))
            .map(|kind| size_of::<Type>() + members(kind))
            .sum()
    }
}

#[derive(Default)]
struct Parser {
    /// `None`: used, but not defined yet.
    types: Vec<Option<Type>>,
    named: HashMap<String, TypeId>,
    replaced: Vec<(TypeId, Type)>,
}

impl Parser {
    /// The nesting limit of `serde_json` also bounds the recursion here.
    fn document(&mut self, text: &str) -> Result<TypeId, Error> {
        let json = parse_json(text.as_bytes()).ok_or(INVALID)?;
        self.parse(&json, "")
    }

    fn parse(&mut self, json: &Value, namespace: &str) -> Result<TypeId, Error> {
        if let Value::Array(branches) = json {
            if branches.iter().any(Value::is_array) {
                return Err(INVALID);
            }
            let branches = branches.iter().map(|branch| self.parse(branch, namespace));
            let union = Type::Union(branches.collect::<Result<_, _>>()?);
            return Ok(self.add(Some(union)));
        }
        let kind = match json.as_str().or(json["type"].as_str()).ok_or(INVALID)? {
            "null" => Type::Null,
            "boolean" => Type::Boolean,
            "int" => Type::Int(TimeUnit::of_type("int", json)),
            "long" => Type::Long(TimeUnit::of_type("long", json)),
            "float" => Type::Float,
            "double" => Type::Double,
            "string" if json["logicalType"] == "uuid" => Type::Uuid,
            "string" => Type::String,
            "bytes" => bytes(json, None),
            "array" if json.is_object() => Type::Array(self.parse(&json["items"], namespace)?),
            "map" if json.is_object() => Type::Map(self.parse(&json["values"], namespace)?),
            "record" | "error" | "enum" | "fixed" if json.is_object() => {
                return self.define(json, namespace);
            }
            name => return Ok(self.reference(name, namespace)),
        };
        Ok(self.add(Some(kind)))
    }

    fn define(&mut self, json: &Value, enclosing: &str) -> Result<TypeId, Error> {
        let name = json["name"].as_str().ok_or(INVALID)?;
        let full = full_name(name, json["namespace"].as_str().unwrap_or(enclosing));
        let id = self.slot(&full);
        let (namespace, name) = full.rsplit_once('.').unwrap_or(("", &full));
        let kind = match json["type"].as_str() {
            Some("enum") => Type::Enum(strings(&json["symbols"]).ok_or(INVALID)?),
            Some("fixed") => {
                let size = json["size"].as_u64().and_then(|size| size.try_into().ok());
                bytes(json, Some(size.ok_or(INVALID)?))
            }
            _ => {
                let fields = json["fields"].as_array().ok_or(INVALID)?.iter();
                let aliases = strings(&json["aliases"]).unwrap_or_default();
                let aliases = aliases.iter().filter_map(|alias| alias.rsplit('.').next());
                Type::Record(Record {
                    names: aliases.chain([name]).map(str::to_owned).collect(),
                    fields: fields
                        .map(|field| self.field(field, namespace))
                        .collect::<Result<_, _>>()?,
                })
            }
        };
        if let Some(earlier) = self.types[id.0].replace(kind) {
            self.replaced.push((id, earlier));
        }
        Ok(id)
    }

    fn field(&mut self, json: &Value, namespace: &str) -> Result<Field, Error> {
        Ok(Field {
            name: json["name"].as_str().ok_or(INVALID)?.to_owned(),
            aliases: strings(&json["aliases"]).unwrap_or_default(),
            kind: self.parse(&json["type"], namespace)?,
            default: json.get("default").cloned(),
        })
    }

    /// As in Java, a short name can also mean a type without a namespace.
    fn reference(&mut self, name: &str, namespace: &str) -> TypeId {
        let full = full_name(name, namespace);
        let known = self.named.get(&full).or(self.named.get(name)).copied();
        known.unwrap_or_else(|| self.slot(&full))
    }

    fn slot(&mut self, full_name: &str) -> TypeId {
        if let Some(id) = self.named.get(full_name) {
            return *id;
        }
        let id = self.add(None);
        self.named.insert(full_name.to_owned(), id);
        id
    }

    fn add(&mut self, kind: Option<Type>) -> TypeId {
        self.types.push(kind);
        TypeId(self.types.len() - 1)
    }
}

/// Java's Avro parser accepts comments, and Apicurio returns a schema as it was registered.
pub(crate) fn parse_json(text: &[u8]) -> Option<Value> {
    serde_json::from_slice(text).ok().or_else(|| {
        let mut stripped = text.to_vec();
        // A line comment at the very end needs its line break.
        stripped.push(b'\n');
        json_strip_comments::strip_slice(&mut stripped).ok()?;
        serde_json::from_slice(&stripped).ok()
    })
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.trim_start_matches('.').to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}

fn strings(json: &Value) -> Option<Vec<String>> {
    let items = json.as_array()?.iter();
    items.map(|item| item.as_str().map(str::to_owned)).collect()
}

fn bytes(json: &Value, size: Option<usize>) -> Type {
    Type::Bytes {
        size,
        scale: scale(json),
        precision: precision(json),
        connect_scale: connect_scale(json),
        // Avro ignores a logical type on the wrong base type.
        logical: match (json["logicalType"].as_str(), size) {
            (Some("big-decimal"), None) => Some(Logical::BigDecimal),
            (Some("uuid"), Some(16)) => Some(Logical::Uuid),
            (Some("duration"), Some(12)) => Some(Logical::Duration),
            _ => None,
        },
    }
}

fn scale(json: &Value) -> Option<i16> {
    let scale = json["scale"].as_i64().unwrap_or(0).try_into().ok();
    scale.filter(|_| json["logicalType"] == "decimal")
}

impl Type {
    pub(super) fn logical(&self) -> Option<Logical> {
        match self {
            Type::Bytes { logical, .. } => *logical,
            _ => None,
        }
    }

    /// The scale of Avro's or Connect's decimal.
    pub(super) fn decimal_scale(&self) -> Option<i16> {
        match self {
            Type::Bytes {
                scale,
                connect_scale,
                ..
            } => scale.or(*connect_scale),
            _ => None,
        }
    }
}

fn connect_scale(json: &Value) -> Option<i16> {
    let scale = json["connect.parameters"]["scale"].as_str()?.parse().ok();
    let is_decimal = json["connect.name"] == "org.apache.kafka.connect.data.Decimal";
    scale.filter(|_| is_decimal && json["logicalType"] != "decimal")
}

/// A precision below the scale is invalid, and sets no limit.
fn precision(json: &Value) -> Option<u64> {
    let scale = json["scale"].as_u64().unwrap_or(0);
    json["precision"].as_u64().filter(|digits| *digits >= scale)
}
