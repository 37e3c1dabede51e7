//! What the comparison keeps of a record's value: hashes of its content and of what it contains.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value as Json;

/// How deep in an envelope a payload is looked for.
const MAX_DEPTH: usize = 4;
/// Bounds the memory for a large document. Its top-level members are always kept.
const MAX_PARTS: usize = 256;
/// Shorter values, such as `{}` or `true`, occur in unrelated records.
const MIN_DISTINCTIVE_BYTES: usize = 6;

pub(super) fn hash(of: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish()
}

/// What different events of one type have in common.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Shape {
    #[default]
    Null,
    Binary,
    Text,
    Array,
    /// With the hashes of its members' names.
    Object(BTreeSet<u64>),
}

impl Shape {
    fn of(json: &Json) -> Self {
        match json {
            Json::Object(members) => Self::Object(members.keys().map(hash).collect()),
            Json::Array(_) => Self::Array,
            _ => Self::Text,
        }
    }

    /// Objects are alike if they share most members, since some may be optional.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Object(ours), Self::Object(theirs)) => {
                2 * ours.intersection(theirs).count() > ours.union(theirs).count()
            }
            _ => self == other && *self != Self::Null,
        }
    }

    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Binary => "binary data",
            Self::Text => "text",
            Self::Array => "a JSON array",
            Self::Object(_) => "a JSON object",
        }
    }
}

/// How the relay's value relates to walpost's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    Same,
    /// Equal JSON in another spelling.
    Respelled,
    /// The relay's value contains walpost's.
    Wrapped,
    /// The relay's value is a part of walpost's.
    Unwrapped,
    Other,
}

#[derive(Debug, Default)]
pub(super) struct Value {
    bytes: u64,
    /// Equal for all spellings of a JSON document.
    content: u64,
    pub(super) shape: Shape,
    pub(super) is_distinctive: bool,
    /// The `content` of its members, and of documents in its strings.
    parts: BTreeSet<u64>,
    /// The shapes of the objects among the parts.
    inner_shapes: BTreeSet<Shape>,
    /// The hashes of its strings and numbers, as bytes.
    pub(super) scalars: BTreeSet<u64>,
}

impl Value {
    pub(super) fn new(bytes: Option<&[u8]>) -> Self {
        let Some(bytes) = bytes else {
            return Self::default();
        };
        let mut value = Self {
            bytes: hash(bytes),
            is_distinctive: bytes.len() >= MIN_DISTINCTIVE_BYTES,
            ..Self::default()
        };
        if let Ok(json) = serde_json::from_slice(bytes) {
            (value.shape, value.content) = (Shape::of(&json), value.walk(&json, 0));
            return value;
        }
        let is_control = |c: char| c.is_control() && !c.is_whitespace();
        value.shape = match std::str::from_utf8(bytes) {
            Ok(text) if !text.starts_with(is_control) => Shape::Text,
            _ => Shape::Binary,
        };
        value.content = value.bytes;
        value.scalars.insert(value.bytes);
        // Framing, such as a schema id or a Protobuf envelope, may precede a document.
        let start = bytes.iter().position(|byte| *byte == b'{');
        let rest = serde_json::Deserializer::from_slice(&bytes[start.unwrap_or(bytes.len())..]);
        if let Some(Ok(json)) = rest.into_iter::<Json>().next() {
            value.walk(&json, 1);
        }
        value
    }

    /// Notes the parts of `json`, and returns its content.
    fn walk(&mut self, json: &Json, depth: usize) -> u64 {
        let content = match json {
            Json::Object(members) => {
                let members = members.iter();
                let members = members.map(|(name, it)| hash((name, self.walk(it, depth + 1))));
                hash(("object", members.fold(0, u64::wrapping_add)))
            }
            Json::Array(items) => {
                let items: Vec<u64> = items.iter().map(|it| self.walk(it, depth + 1)).collect();
                hash(("array", items))
            }
            Json::String(text) => {
                if self.has_room(depth) {
                    self.embed(text.as_bytes(), depth);
                    if let Ok(decoded) = BASE64_STANDARD.decode(text) {
                        self.embed(&decoded, depth);
                    }
                }
                hash(("string", self.scalar(text)))
            }
            Json::Number(number) => {
                let text = number.to_string();
                hash(("number", self.scalar(text.trim_end_matches(".0"))))
            }
            Json::Bool(_) | Json::Null => hash(json.as_bool()),
        };
        if depth > 0 && self.has_room(depth) {
            self.parts.insert(content);
            if json.is_object() {
                self.inner_shapes.insert(Shape::of(json));
            }
        }
        content
    }

    fn has_room(&self, depth: usize) -> bool {
        depth <= 1 || (depth <= MAX_DEPTH && self.parts.len() < MAX_PARTS)
    }

    fn embed(&mut self, bytes: &[u8], depth: usize) {
        let content = match serde_json::from_slice(bytes) {
            Ok(json) => self.walk(&json, depth + 1),
            Err(_) => hash(bytes),
        };
        self.parts.insert(content);
    }

    fn scalar(&mut self, text: &str) -> u64 {
        let scalar = hash(text.as_bytes());
        if self.scalars.len() < MAX_PARTS {
            self.scalars.insert(scalar);
        }
        scalar
    }

    /// Whether `part` is this value or a member of it, in any spelling.
    pub(super) fn contains(&self, part: &Self) -> bool {
        part.relation(self) <= Relation::Wrapped
    }

    /// How the `relay`'s value relates to this one.
    pub(super) fn relation(&self, relay: &Self) -> Relation {
        match () {
            () if relay.bytes == self.bytes => Relation::Same,
            () if relay.content == self.content => Relation::Respelled,
            () if relay.parts.contains(&self.content) => Relation::Wrapped,
            () if self.parts.contains(&relay.content) => Relation::Unwrapped,
            () => Relation::Other,
        }
    }

    /// As [`Value::relation`], for values of different events.
    pub(super) fn shape_relation(&self, relay: &Self) -> Relation {
        let contains = |outer: &Self, inner: &Self| {
            outer
                .inner_shapes
                .iter()
                .any(|shape| shape.is_like(&inner.shape))
        };
        match () {
            () if self.shape.is_like(&relay.shape) => Relation::Same,
            () if contains(relay, self) => Relation::Wrapped,
            () if contains(self, relay) => Relation::Unwrapped,
            () => Relation::Other,
        }
    }
}
