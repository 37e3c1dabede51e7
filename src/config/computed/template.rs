//! The syntax of a computed column: its kind, its name, and its template as literal text and references.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;

/// Bounds the recursion that finds nested members.
const MAX_DEPTH: usize = 64;

const SYNTAX: &str = "write ${column}, ${column.member} or ${column|json}, with backticks around a \
                      name that has other characters than letters, digits and _-$@";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ComputedKind {
    Text,
    Json,
    /// Text that is then decoded to bytes.
    Base64,
}

impl ComputedKind {
    pub(super) const ALL: [Self; 3] = [Self::Text, Self::Json, Self::Base64];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
            Self::Base64 => "base64",
        }
    }
}

/// A router's option `computed.<kind>.<name>`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ComputedColumn {
    pub(crate) name: String,
    pub(crate) kind: ComputedKind,
    pub(crate) template: String,
    pub(crate) segments: Vec<Segment>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Segment {
    Literal(String),
    Reference(Reference),
}

/// `${column.member…}` or `${column|json}`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reference {
    pub(crate) column: String,
    pub(crate) members: Vec<String>,
    pub(crate) has_json_modifier: bool,
    pub(crate) context: Context,
}

/// Where a reference stands, which decides how its value is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Context {
    Text,
    /// Between the quotes of a JSON string.
    JsonString,
    /// In place of a JSON value.
    JsonValue,
}

impl Reference {
    /// Whether the column must hold a JSON document.
    pub(crate) fn reads_json(&self) -> bool {
        self.has_json_modifier || !self.members.is_empty()
    }
}

impl ComputedColumn {
    /// Parses the option `computed.<kind_and_name>`. An error quotes nothing of the template, which may
    /// contain the value of a placeholder.
    pub(crate) fn parse(kind_and_name: &str, template: &str) -> Result<Self, String> {
        let (kind, name) = kind_and_name.split_once('.').unwrap_or((kind_and_name, ""));
        let kind = ComputedKind::ALL
            .into_iter()
            .find(|known| known.name() == kind)
            .ok_or("the kind of a computed column must be text, json or base64")?;
        if name.is_empty() || name.contains(|c: char| c.is_whitespace() || ".,:".contains(c)) {
            return Err(
                "a computed column needs a name without dots, commas, colons or spaces".to_owned(),
            );
        }
        let (segments, outline) = split(kind, template)?;
        if segments.is_empty() {
            return Err("the template is empty".to_owned());
        }
        if kind == ComputedKind::Json {
            serde_json::from_str::<IgnoredAny>(&outline)
                .map_err(|error| format!("the template is not valid JSON: {error}"))?;
        }
        Ok(Self {
            name: name.to_owned(),
            kind,
            template: template.to_owned(),
            segments,
        })
    }

    /// The name of its option, below the router's prefix.
    pub(crate) fn option(&self) -> String {
        format!("computed.{}.{}", self.kind.name(), self.name)
    }

    pub(crate) fn references(&self) -> impl Iterator<Item = &Reference> {
        self.segments.iter().filter_map(|segment| match segment {
            Segment::Reference(reference) => Some(reference),
            Segment::Literal(_) => None,
        })
    }

    /// The reference that is the whole template, and so can make the column NULL.
    pub(crate) fn sole_reference(&self) -> Option<&Reference> {
        match self.segments.as_slice() {
            [Segment::Reference(reference)] => Some(reference),
            _ => None,
        }
    }

    /// The column of each reference.
    pub(crate) fn stored_columns(&self) -> impl Iterator<Item = &str> {
        self.references().map(|reference| reference.column.as_str())
    }

    /// Whether the template is a JSON object that spells out this member.
    pub(super) fn has_member(&self, name: &str) -> bool {
        let (_, outline) = split(ComputedKind::Json, &self.template).unwrap_or_default();
        serde_json::from_str::<BTreeMap<String, IgnoredAny>>(&outline)
            .is_ok_and(|members| members.contains_key(name))
    }
}

/// Returns a template's segments and its outline, which has `null` or spaces in place of each reference.
/// If the outline is valid JSON, so is the template with any values.
fn split(kind: ComputedKind, template: &str) -> Result<(Vec<Segment>, String), String> {
    // A YAML block or a file ends in a line break.
    let (mut rest, mut context) = match kind {
        ComputedKind::Text => (template, Context::Text),
        ComputedKind::Base64 => (template.trim(), Context::Text),
        ComputedKind::Json => (template.trim(), Context::JsonValue),
    };
    let mut segments = Vec::new();
    let mut outline = String::new();
    while !rest.is_empty() {
        if let Some(inner) = rest.strip_prefix("${") {
            let (reference, after) = reference(inner, context).map_err(|reason| {
                let position = outline.chars().count() + 1;
                format!("the reference at character {position} is not valid: {reason}")
            })?;
            segments.push(Segment::Reference(reference));
            // The same length keeps the positions in errors right.
            let end = outline.len() + rest.len() - after.len();
            if context == Context::JsonValue {
                outline.push_str("null");
            }
            outline.push_str(&" ".repeat(end - outline.len()));
            rest = after;
        } else {
            let (literal, after) = rest.split_at(rest.find("${").unwrap_or(rest.len()));
            segments.push(Segment::Literal(literal.to_owned()));
            outline.push_str(literal);
            context = context_after(literal, context);
            rest = after;
        }
    }
    Ok((segments, outline))
}

fn context_after(literal: &str, mut context: Context) -> Context {
    let mut bytes = literal.bytes();
    while let Some(byte) = bytes.next() {
        match (context, byte) {
            (Context::JsonValue, b'"') => context = Context::JsonString,
            (Context::JsonString, b'"') => context = Context::JsonValue,
            (Context::JsonString, b'\\') => _ = bytes.next(),
            _ => {}
        }
    }
    context
}

/// Parses what follows `${`, and returns the text after the closing brace too.
fn reference(text: &str, context: Context) -> Result<(Reference, &str), &'static str> {
    let (column, mut rest) = name(text)?;
    let mut members = Vec::new();
    while let Some(after_dot) = rest.strip_prefix('.') {
        let (member, after) = name(after_dot)?;
        members.push(member);
        rest = after;
    }
    if members.len() > MAX_DEPTH {
        return Err("its member is nested too deeply");
    }
    let (modifier, after) = rest.split_once('}').ok_or("its closing brace is missing")?;
    let has_json_modifier = match modifier {
        "" => false,
        "|json" if !members.is_empty() => return Err("|json applies to a column, not to a member"),
        "|json" if context == Context::JsonString => {
            return Err("|json embeds a document, so it cannot stand inside quotes");
        }
        "|json" => true,
        _ if modifier.starts_with('|') => return Err("the only modifier is |json"),
        _ => return Err(SYNTAX),
    };
    let reference = Reference {
        column,
        members,
        has_json_modifier,
        context,
    };
    Ok((reference, after))
}

/// Splits off the name at the start of `text`. Between backticks, two backticks stand for one.
fn name(text: &str) -> Result<(String, &str), &'static str> {
    let mut quoted = Vec::new();
    let mut rest = text;
    while let Some(inner) = rest.strip_prefix('`') {
        let (part, after) = inner
            .split_once('`')
            .ok_or("a closing backtick is missing")?;
        quoted.push(part);
        rest = after;
    }
    if !quoted.is_empty() {
        return Ok((quoted.join("`"), rest));
    }
    let end = text.find(|c: char| !c.is_alphanumeric() && !"_-$@".contains(c));
    match text.split_at(end.unwrap_or(text.len())) {
        ("", _) => Err(SYNTAX),
        (name, rest) => Ok((name.to_owned(), rest)),
    }
}
