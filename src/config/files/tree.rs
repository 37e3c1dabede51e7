//! JSON and YAML documents as one kind of tree. Errors give a position and never quote a value.

use std::collections::{HashMap, HashSet};
use std::fmt;

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};
use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

const MAX_DEPTH: usize = 64;
/// Bytes that YAML anchors and aliases may copy; nested aliases grow exponentially.
const MAX_COPIED: usize = 16 << 20;

/// A value. Scalars stay text, and objects keep duplicate keys.
#[derive(Clone, PartialEq)]
pub(super) enum Node {
    Null,
    Scalar(String),
    /// A plain `yes`, `no`, `on` or `off`, which YAML 1.1, and so Kubernetes, reads as a boolean.
    Switch(String, bool),
    Array(Vec<Node>),
    Object(Vec<(String, Node)>),
}

impl Node {
    /// The members of an object; none for other values.
    pub(super) fn members(&self) -> &[(String, Node)] {
        match self {
            Node::Object(members) => members,
            _ => &[],
        }
    }

    /// The member called `name`, or null.
    pub(super) fn get(&self, name: &str) -> &Node {
        let member = self.members().iter().find(|(key, _)| key == name);
        member.map_or(&Node::Null, |(_, node)| node)
    }

    pub(super) fn text(&self) -> Option<&str> {
        match self {
            Node::Scalar(text) | Node::Switch(text, _) => Some(text),
            _ => None,
        }
    }

    /// Approximate memory use; `None` if the tree is too deep when placed at `depth`.
    fn size(&self, depth: usize) -> Option<usize> {
        let below = (depth < MAX_DEPTH).then_some(depth + 1)?;
        let content: Option<usize> = match self {
            Node::Null => Some(0),
            Node::Scalar(text) | Node::Switch(text, _) => Some(text.len()),
            Node::Array(items) => items.iter().map(|item| item.size(below)).sum(),
            Node::Object(members) => members
                .iter()
                .map(|(key, node)| Some(key.len() + node.size(below)?))
                .sum(),
        };
        Some(content? + size_of::<Node>())
    }
}

/// Parses JSON with comments and trailing commas; `None` if the text does not start like JSON.
pub(super) fn json(text: &str) -> Option<Result<Node, String>> {
    let mut stripped = text.as_bytes().to_vec();
    let outcome = json_strip_comments::strip_slice(&mut stripped);
    if !matches!(stripped.trim_ascii_start().first(), Some(b'{' | b'[')) {
        return None;
    }
    // Block comments lose their line breaks, which the line numbers of errors depend on.
    for (byte, original) in stripped.iter_mut().zip(text.bytes()) {
        if original == b'\n' {
            *byte = original;
        }
    }
    Some(match (serde_json::from_slice(&stripped), outcome) {
        (Err(error), _) => Err(format!("is not valid JSON: {error}")),
        (Ok(_), Err(_)) => Err("is not valid JSON: unexpected / outside a comment".to_owned()),
        (Ok(node), Ok(())) => Ok(node),
    })
}

/// Parses a YAML stream into an array of its documents.
pub(super) fn yaml(text: &str) -> Result<Node, String> {
    let mut reader = YamlReader {
        parser: Parser::new_from_str(text),
        anchors: HashMap::new(),
        copied: 0,
    };
    let documents = reader.nodes(0).map(Node::Array);
    documents.map_err(|error| format!("is not valid YAML: {error}"))
}

struct YamlReader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: HashMap<usize, Node>,
    copied: usize,
}

impl YamlReader<'_> {
    /// The nodes up to the end of the current collection or of the stream.
    fn nodes(&mut self, depth: usize) -> Result<Vec<Node>, String> {
        if depth > MAX_DEPTH {
            return Err(format!("nested deeper than {MAX_DEPTH} levels"));
        }
        let mut nodes = Vec::new();
        while let Some(event) = self.parser.next() {
            let (event, span) = event
                .map_err(|error| format!("{} at line {}", error.info(), error.marker().line()))?;
            let (node, anchor) = match event {
                Event::Scalar(text, ScalarStyle::Plain, anchor, None) => {
                    (plain(text.into_owned()), anchor)
                }
                Event::Scalar(text, _, anchor, _) => (Node::Scalar(text.into_owned()), anchor),
                Event::SequenceStart(anchor, _) => (Node::Array(self.nodes(depth + 1)?), anchor),
                Event::MappingStart(anchor, _) => {
                    (mapping(self.nodes(depth + 1)?, span.start.line())?, anchor)
                }
                Event::Alias(anchor) => {
                    let node = self
                        .anchors
                        .get(&anchor)
                        .ok_or("an alias refers to itself")?;
                    (copy(node, depth, &mut self.copied)?, 0)
                }
                Event::SequenceEnd | Event::MappingEnd | Event::StreamEnd => break,
                _ => continue,
            };
            if anchor != 0 {
                self.anchors
                    .insert(anchor, copy(&node, depth, &mut self.copied)?);
            }
            nodes.push(node);
        }
        Ok(nodes)
    }
}

/// A YAML scalar without quotes or a tag.
fn plain(text: String) -> Node {
    match &*text {
        "" | "~" | "null" | "Null" | "NULL" => Node::Null,
        "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Node::Switch(text, true),
        "no" | "No" | "NO" | "off" | "Off" | "OFF" => Node::Switch(text, false),
        _ => Node::Scalar(text),
    }
}

fn copy(node: &Node, depth: usize, copied: &mut usize) -> Result<Node, &'static str> {
    let total = node.size(depth).map(|size| *copied + size);
    *copied = total
        .filter(|total| *total <= MAX_COPIED)
        .ok_or("its aliases expand to too much data")?;
    Ok(node.clone())
}

/// An object from alternating keys and values. Its own keys win over those merged with `<<`.
fn mapping(nodes: Vec<Node>, line: usize) -> Result<Node, String> {
    let (mut members, mut merged) = (Vec::new(), Vec::new());
    let mut nodes = nodes.into_iter();
    while let (Some(key), Some(value)) = (nodes.next(), nodes.next()) {
        match (key.text(), value) {
            (Some("<<"), Node::Array(objects)) => merged.extend(objects),
            (Some("<<"), object) => merged.push(object),
            (Some(key), value) => members.push((key.to_owned(), value)),
            (None, _) => {
                return Err(format!(
                    "a key at line {line} is not text; if this is a template, render it first"
                ));
            }
        }
    }
    let mut keys: HashSet<String> = members.iter().map(|(key, _)| key.clone()).collect();
    let inherited = merged.iter().flat_map(Node::members);
    members.extend(
        inherited
            .filter(|(key, _)| keys.insert(key.clone()))
            .cloned(),
    );
    Ok(Node::Object(members))
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_string()))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_string()))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_string()))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Node, E> {
        let number = serde_json::Number::from_f64(value);
        Ok(Node::Scalar(
            number.map_or_else(String::new, |number| number.to_string()),
        ))
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Node, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = array.next_element()? {
            items.push(item);
        }
        Ok(Node::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Node, A::Error> {
        let mut members = Vec::new();
        while let Some(member) = map.next_entry()? {
            members.push(member);
        }
        Ok(Node::Object(members))
    }
}
