//! Finds the members that templates reference, as slices of their JSON document.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::format::Reason;

/// A JSON value that is looked for, with the members that are looked for inside it.
#[derive(Debug)]
pub(super) struct Wanted {
    /// Where [`Wanted::find`] puts the value's text.
    pub(super) slot: usize,
    members: Vec<(String, Wanted)>,
}

impl Wanted {
    /// Takes the next slot, and counts it in `slots`.
    pub(super) fn new(slots: &mut usize) -> Self {
        *slots += 1;
        Self {
            slot: *slots - 1,
            members: Vec::new(),
        }
    }

    /// Adds the member at `path` unless it is known, and returns its slot.
    pub(super) fn add(&mut self, path: &[String], slots: &mut usize) -> usize {
        let Some((name, rest)) = path.split_first() else {
            return self.slot;
        };
        let known = self.members.iter().position(|(known, _)| known == name);
        let index = known.unwrap_or_else(|| {
            self.members.push((name.clone(), Self::new(slots)));
            self.members.len() - 1
        });
        self.members[index].1.add(rest, slots)
    }

    /// Fills the slots of `json` and of its wanted members. Its own slot stays empty unless it is exactly
    /// one JSON document.
    pub(super) fn find<'t>(&self, json: &'t str, found: &mut [Option<&'t str>]) {
        let mut parser = serde_json::Deserializer::from_str(json);
        let parsed = if !self.members.is_empty() && json.trim_ascii_start().starts_with('{') {
            parser.deserialize_map(ObjectVisitor {
                wanted: self,
                found: &mut *found,
            })
        } else {
            parser.deserialize_ignored_any(IgnoredAny).map(|_| ())
        };
        if parsed.and_then(|()| parser.end()).is_err() {
            return;
        }
        found[self.slot] = Some(json);
        // Of a repeated name the last counts, as in Postgres, so nested members can be read only now.
        for (_, member) in &self.members {
            if let Some(json) = found[member.slot].filter(|_| !member.members.is_empty()) {
                member.find(json, found);
            }
        }
    }
}

/// Fails if `parent` may hold what `name` refers to, but in a form that references cannot read. Treating
/// that as absent would publish a null or a tombstone in place of the data.
pub(super) fn check_step(parent: &str, name: &str) -> Result<(), Reason> {
    match parent.trim_ascii_start().bytes().next() {
        Some(b'[') if name.parse::<i64>().is_ok() => Err("array elements are not supported"),
        Some(b'"') => Err("a JSON string has no members, even if its content is JSON"),
        _ => Ok(()),
    }
}

/// The content of a JSON string; `None` if it has an unpaired surrogate.
pub(super) fn unescape(string: &str) -> Option<Cow<'_, str>> {
    if string.contains('\\') {
        serde_json::from_str::<String>(string).ok().map(Cow::Owned)
    } else {
        string
            .strip_prefix('"')?
            .strip_suffix('"')
            .map(Cow::Borrowed)
    }
}

struct ObjectVisitor<'v, 't> {
    wanted: &'v Wanted,
    found: &'v mut [Option<&'t str>],
}

impl<'t> Visitor<'t> for ObjectVisitor<'_, 't> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'t>>(self, mut map: A) -> Result<(), A::Error> {
        // Names are read raw too, so that an unpaired surrogate in an unrelated one is no error.
        while let Some((name, value)) = map.next_entry::<&'t RawValue, &'t RawValue>()? {
            let name = unescape(name.get());
            for (wanted, member) in &self.wanted.members {
                if name.as_deref() == Some(wanted.as_str()) {
                    self.found[member.slot] = Some(value.get());
                }
            }
        }
        Ok(())
    }
}
