//! JSON and YAML documents as one kind of tree. Errors give a position and never quote a value.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::str::Chars;

use saphyr_parser::{BufferedInput, Event, Parser, ScalarStyle};
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

const MAX_DEPTH: usize = 64;
/// Bytes that YAML anchors and aliases may copy; nested aliases grow exponentially.
const MAX_COPIED: usize = 16 << 20;
/// Keys and values in a file. Each takes up to a hundred times the size of its text.
const MAX_NODES: usize = 500_000;
/// Syntax characters that the YAML parser may read without returning a node.
const MAX_LOOKAHEAD: usize = 250_000;

fn too_many() -> String {
    format!("too many keys and values: the limit is {MAX_NODES}")
}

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
    let nodes = Cell::new(0);
    let mut parser = serde_json::Deserializer::from_slice(&stripped);
    let parsed = NodeVisitor(&nodes).deserialize(&mut parser);
    Some(
        match (parsed.and_then(|node| parser.end().map(|()| node)), outcome) {
            _ if nodes.get() > MAX_NODES => Err(too_many()),
            (Err(error), _) => Err(format!("is not valid JSON: {error}")),
            (Ok(_), Err(_)) => Err("is not valid JSON: unexpected / outside a comment".to_owned()),
            (Ok(node), Ok(())) => Ok(node),
        },
    )
}

/// Parses a YAML stream into an array of its documents.
pub(super) fn yaml(text: &str) -> Result<Node, String> {
    let lookahead = Cell::new(0);
    let mut reader = YamlReader {
        parser: Parser::new_from_iter(Metered {
            chars: text.chars(),
            lookahead: &lookahead,
            line: Line::Indentation,
        }),
        lookahead: &lookahead,
        anchors: HashMap::new(),
        copied: 0,
        count: 0,
    };
    match reader.nodes(0) {
        _ if reader.count > MAX_NODES => Err(too_many()),
        _ if lookahead.get() > MAX_LOOKAHEAD => Err(format!(
            "too many items in one value: the limit is {MAX_LOOKAHEAD} punctuation characters"
        )),
        Ok(documents) => Ok(Node::Array(documents)),
        Err(error) => Err(format!("is not valid YAML: {error}")),
    }
}

/// Ends the input at [`MAX_LOOKAHEAD`]. The parser buffers all tokens of a `[…]` or `{…}` before it
/// returns the first, since the whole may turn out to be a key.
struct Metered<'a> {
    chars: Chars<'a>,
    lookahead: &'a Cell<usize>,
    line: Line,
}

#[derive(Clone, Copy)]
enum Line {
    Indentation,
    Comment,
    Content,
}

impl Iterator for Metered<'_> {
    type Item = char;

    fn next(&mut self) -> Option<char> {
        let next = self.chars.next();
        let next = next.filter(|_| self.lookahead.get() <= MAX_LOOKAHEAD)?;
        self.line = match (self.line, next) {
            (_, '\n' | '\r') | (Line::Indentation, ' ' | '\t') => Line::Indentation,
            // What looks like a comment may be the end of a quoted scalar.
            (_, '"' | '\'') => Line::Content,
            (Line::Indentation, '#') | (Line::Comment, _) => Line::Comment,
            _ => Line::Content,
        };
        if matches!(self.line, Line::Content) && ",:?[]{}&*!#\"'".contains(next) {
            self.lookahead.set(self.lookahead.get() + 1);
        }
        Some(next)
    }
}

struct YamlReader<'a> {
    parser: Parser<'a, BufferedInput<Metered<'a>>>,
    lookahead: &'a Cell<usize>,
    anchors: HashMap<usize, Node>,
    copied: usize,
    count: usize,
}

impl YamlReader<'_> {
    /// The nodes up to the end of the current collection or of the stream.
    fn nodes(&mut self, depth: usize) -> Result<Vec<Node>, String> {
        if depth > MAX_DEPTH {
            return Err(format!("nested deeper than {MAX_DEPTH} levels"));
        }
        let mut nodes = Vec::new();
        while let Some(event) = self.parser.next() {
            // The caller reports which limit was exceeded.
            if self.count > MAX_NODES || self.lookahead.get() > MAX_LOOKAHEAD {
                return Err(String::new());
            }
            self.lookahead.set(0);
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
            self.count += 1;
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
    let mut members = Vec::new();
    let mut merged = Vec::new();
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

/// Counts the nodes.
#[derive(Clone, Copy)]
struct NodeVisitor<'a>(&'a Cell<usize>);

impl<'de> DeserializeSeed<'de> for NodeVisitor<'_> {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Node, D::Error> {
        self.0.set(self.0.get() + 1);
        if self.0.get() > MAX_NODES {
            return Err(de::Error::custom(too_many()));
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for NodeVisitor<'_> {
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
        while let Some(item) = array.next_element_seed(self)? {
            items.push(item);
        }
        Ok(Node::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Node, A::Error> {
        let mut members = Vec::new();
        while let Some(key) = map.next_key()? {
            self.0.set(self.0.get() + 1);
            members.push((key, map.next_value_seed(self)?));
        }
        Ok(Node::Object(members))
    }
}
