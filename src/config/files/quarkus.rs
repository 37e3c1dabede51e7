//! Properties as Quarkus resolves them: environment over profile over file, with `${NAME:default}`
//! expressions.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use super::text::Pairs;
use crate::common::decoding::check_variable;

const MAX_DEPTH: usize = 32;
/// Bytes that all expansions together may read; references can multiply exponentially.
const MAX_EXPANDED: usize = 1 << 20;

/// Why a value cannot be expanded.
pub(super) enum ExpansionError {
    /// No variable or property has this name, and the expression has no default.
    Undefined(String),
    /// References are circular, or expand to too much text.
    Unbounded,
    /// A variable is not UTF-8. The message names it.
    Undecodable(String),
}

/// A file and the environment it is read in.
pub(super) struct Sources<'a> {
    file: BTreeMap<&'a str, &'a str>,
    environment: BTreeMap<&'a str, &'a str>,
    expanded: Cell<usize>,
}

impl<'a> Sources<'a> {
    pub(super) fn new(file: &'a Pairs, environment: &'a [(String, String)]) -> Self {
        let map = |pairs: &'a [(String, String)]| {
            pairs
                .iter()
                .map(|(name, value)| (&**name, &**value))
                .collect()
        };
        let mut sources = Self {
            file: map(file),
            environment: map(environment),
            expanded: Cell::new(0),
        };
        for active in sources.raw("quarkus.profile").unwrap_or("prod").split(',') {
            for (name, value) in file {
                if let Some((profiles, name)) =
                    name.strip_prefix('%').and_then(|name| name.split_once('.'))
                    && profiles.split(',').any(|profile| profile == active.trim())
                {
                    sources.file.insert(name, value);
                }
            }
        }
        sources
    }

    /// The names in the file, and those that only a variable sets.
    pub(super) fn names(&self) -> Vec<String> {
        let in_file: BTreeSet<String> = self
            .file
            .keys()
            .map(|name| variable(name).to_uppercase())
            .collect();
        let variables = self
            .environment
            .keys()
            .filter(|name| !in_file.contains(&variable(name).to_uppercase()));
        let added = variables.map(|name| {
            if name.contains('.') {
                (*name).to_owned()
            } else {
                name.to_lowercase().replace('_', ".")
            }
        });
        self.file
            .keys()
            .map(|name| (*name).to_owned())
            .chain(added)
            .collect()
    }

    /// The expanded value of `name`.
    pub(super) fn get(&self, name: &str) -> Result<String, ExpansionError> {
        self.expand(self.decoded(name)?.unwrap_or_default(), 0)
    }

    /// The value of `name` as written.
    pub(super) fn raw(&self, name: &str) -> Option<&'a str> {
        match self.overriding_variable(name) {
            Some((_, value)) => Some(value),
            None => self.file.get(name).copied(),
        }
    }

    /// As [`Self::raw`], but rejects a variable that is not UTF-8.
    fn decoded(&self, name: &str) -> Result<Option<&'a str>, ExpansionError> {
        if let Some((variable, value)) = self.overriding_variable(name) {
            check_variable(variable, value).map_err(ExpansionError::Undecodable)?;
        }
        Ok(self.raw(name))
    }

    /// The name and value of the variable that sets the property `name`.
    fn overriding_variable(&self, name: &str) -> Option<(&'a str, &'a str)> {
        let spellings = [name, &variable(name), &variable(name).to_uppercase()];
        spellings
            .iter()
            .find_map(|name| self.environment.get_key_value(*name))
            .map(|(name, value)| (*name, *value))
    }

    fn expand(&self, mut text: &str, depth: usize) -> Result<String, ExpansionError> {
        self.expanded.set(self.expanded.get() + text.len());
        if depth > MAX_DEPTH || self.expanded.get() > MAX_EXPANDED {
            return Err(ExpansionError::Unbounded);
        }
        let mut value = String::new();
        while let Some(next) = text.chars().next() {
            if let Some(rest) = text.strip_prefix("$$").or_else(|| text.strip_prefix("\\$")) {
                value.push('$');
                text = rest;
            } else if let Some(rest) = text.strip_prefix("${") {
                let (expression, rest) = split_outside_expressions(rest, '}');
                let (name, default) = split_outside_expressions(expression, ':');
                let name = self.expand(name, depth + 1)?;
                let found = self
                    .decoded(&name)?
                    .or(default)
                    .ok_or(ExpansionError::Undefined(name))?;
                value.push_str(&self.expand(found, depth + 1)?);
                text = rest.unwrap_or_default();
            } else {
                value.push(next);
                text = &text[next.len_utf8()..];
            }
        }
        Ok(value)
    }
}

fn variable(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_alphanumeric(), "_")
}

/// Splits at the first `separator` that is not inside a nested `${…}`.
fn split_outside_expressions(text: &str, separator: char) -> (&str, Option<&str>) {
    let mut depth = 0_usize;
    for (at, c) in text.char_indices() {
        match c {
            _ if c == separator && depth == 0 => return (&text[..at], Some(&text[at + 1..])),
            '{' if text[..at].ends_with('$') => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    (text, None)
}
