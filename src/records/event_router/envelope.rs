//! Schemas of envelopes, remembered as Debezium remembers them: by the payload's schema alone, or
//! by the version alone. So the first event fixes the name for all that follow. For a registered
//! Avro schema, each event's envelope has its own name and types instead.

use std::hash::Hash;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::common::record::FastMap;
use crate::records::problem::RowProblem;
use crate::records::schema::{Field, Kind, Schema};

/// Envelopes that are remembered; beyond that many all are forgotten.
const REMEMBERED_MAX: usize = 10_000;
/// The same for their [`Schema::weight`], because the schema of an expanded payload can have any size.
const REMEMBERED_BYTES_MAX: usize = 32 << 20;

/// Name and members of an envelope.
type Layout<'n> = (String, Vec<(&'n str, Arc<Schema>)>);

/// The members of an envelope.
pub(super) type Members<'n> = SmallVec<(&'n str, Arc<Schema>), 8>;

/// An envelope, and the schemas that its members were made from.
type ExactEnvelope = (Arc<Schema>, Vec<Arc<Schema>>);

/// A map that starts over when it is full.
#[derive(Debug)]
struct Remembered<K, V> {
    /// Each value with its weight.
    entries: FastMap<K, (V, usize)>,
    bytes: usize,
}

impl<K, V> Default for Remembered<K, V> {
    fn default() -> Self {
        Self {
            entries: FastMap::default(),
            bytes: 0,
        }
    }
}

impl<K: Eq + Hash, V> Remembered<K, V> {
    fn insert(&mut self, key: K, value: V, bytes: usize) {
        if let Some((_, replaced)) = self.entries.remove(&key) {
            self.bytes -= replaced;
        }
        if self.entries.len() >= REMEMBERED_MAX || self.bytes + bytes > REMEMBERED_BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += bytes;
        self.entries.insert(key, (value, bytes));
    }
}

/// The envelopes of one router.
#[derive(Debug, Default)]
pub(super) struct Envelopes {
    by_payload: Remembered<Box<str>, Arc<Schema>>,
    by_version: Remembered<Option<i32>, Arc<Schema>>,
    by_route: Remembered<Box<str>, ExactEnvelope>,
    /// The payload schema of the event before, and its envelope: mostly the one wanted again.
    last: Option<(Arc<Schema>, Arc<Schema>)>,
}

impl Envelopes {
    /// The envelope of a payload; `layout` is asked when there is none yet. `version` is given when
    /// a version column is configured.
    pub(super) fn schema<'n>(
        &mut self,
        payload: &Arc<Schema>,
        version: Option<Option<i32>>,
        layout: impl FnOnce() -> Result<Layout<'n>, RowProblem>,
    ) -> Result<Arc<Schema>, RowProblem> {
        let Some(version) = version else {
            return self.by_payload(payload, layout);
        };
        if let Some((known, _)) = self.by_version.entries.get(&version) {
            return Ok(Arc::clone(known));
        }
        let schema = build(layout()?, version)?;
        self.by_version
            .insert(version, Arc::clone(&schema), schema.weight());
        Ok(schema)
    }

    /// An envelope with exactly these members. A remembered one could have a column's former unit.
    /// The members are optional and have no defaults, which transforms would put in place of NULL.
    pub(super) fn exact(
        &mut self,
        route: &str,
        version: Option<i32>,
        members: Members<'_>,
        name: impl FnOnce() -> String,
    ) -> Result<Arc<Schema>, RowProblem> {
        if let Some(((known, sources), _)) = self.by_route.entries.get(route)
            && known.version == version
            && sources.len() == members.len()
            && sources
                .iter()
                .zip(&members)
                .all(|(source, (_, own))| Arc::ptr_eq(source, own))
        {
            return Ok(Arc::clone(known));
        }
        let mut fields = Vec::new();
        let mut sources = Vec::new();
        for (alias, source) in members {
            let mut schema = source.relabeled(None, None).or_null();
            schema.default = None;
            fields.push((alias, Arc::new(schema)));
            sources.push(source);
        }
        let schema = build((name(), fields), version)?;
        self.by_route.insert(
            route.into(),
            (Arc::clone(&schema), sources),
            schema.weight(),
        );
        Ok(schema)
    }

    fn by_payload<'n>(
        &mut self,
        payload: &Arc<Schema>,
        layout: impl FnOnce() -> Result<Layout<'n>, RowProblem>,
    ) -> Result<Arc<Schema>, RowProblem> {
        if let Some((last, envelope)) = &self.last
            && Arc::ptr_eq(last, payload)
        {
            return Ok(Arc::clone(envelope));
        }
        let identity = payload.json(false);
        let envelope = match self.by_payload.entries.get(identity) {
            Some((known, _)) => Arc::clone(known),
            None => {
                let schema = build(layout()?, None)?;
                self.by_payload
                    .insert(identity.into(), Arc::clone(&schema), schema.weight());
                schema
            }
        };
        self.last = Some((Arc::clone(payload), Arc::clone(&envelope)));
        Ok(envelope)
    }
}

pub(super) fn build(
    (name, members): Layout<'_>,
    version: Option<i32>,
) -> Result<Arc<Schema>, RowProblem> {
    let mut fields: Vec<Field> = Vec::with_capacity(members.len());
    for (name, schema) in members {
        if fields.iter().any(|field| *field.name == *name) {
            return Err(RowProblem::new(format!(
                "two members of the envelope are called {name:?}; give one another alias in \
                 table.fields.additional.placement"
            )));
        }
        fields.push(Field {
            name: name.into(),
            schema,
        });
    }
    let mut schema = Schema::new(Kind::Struct(fields));
    schema.name = Some(name.into());
    schema.version = version;
    Ok(Arc::new(schema))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_event_names_the_envelope_of_a_payload_schema() {
        let mut envelopes = Envelopes::default();
        let payload = Arc::new(Schema::new(Kind::String));
        let other = Arc::new(Schema::new(Kind::String));
        let mut name = |payload: &Arc<Schema>, version, name: &str| {
            let layout = || Ok((name.to_owned(), vec![("payload", Arc::clone(payload))]));
            let schema = envelopes.schema(payload, version, layout).unwrap();
            (schema.name.clone().unwrap().into_owned(), schema.version)
        };
        assert_eq!(name(&payload, None, "a"), ("a".to_owned(), None));
        assert_eq!(name(&payload, None, "b"), ("a".to_owned(), None));
        assert_eq!(name(&other, None, "c"), ("a".to_owned(), None));
        let optional = Arc::new(Schema::optional(Kind::String));
        assert_eq!(name(&optional, None, "d"), ("d".to_owned(), None));
        assert_eq!(
            name(&payload, Some(Some(3)), "e"),
            ("e".to_owned(), Some(3))
        );
        assert_eq!(
            name(&optional, Some(Some(3)), "f"),
            ("e".to_owned(), Some(3))
        );
    }

    #[test]
    fn the_schemas_of_wide_payloads_are_not_all_kept() {
        const PAYLOADS: usize = 40;
        for map in ["by_payload", "by_version", "by_route"] {
            let mut envelopes = Envelopes::default();
            let mut seen = Vec::new();
            for number in 0..PAYLOADS {
                let mut payload = Schema::new(Kind::String);
                payload.name = Some(format!("{number}{}", "n".repeat(1 << 20)).into());
                let payload = Arc::new(payload);
                seen.push(Arc::downgrade(&payload));
                let members = vec![("payload", Arc::clone(&payload))];
                let envelope = if map == "by_route" {
                    let members = members.into_iter().collect();
                    envelopes.exact(&number.to_string(), None, members, String::new)
                } else {
                    let version = (map == "by_version").then_some(Some(number as i32));
                    envelopes.schema(&payload, version, || Ok((String::new(), members)))
                };
                envelope.unwrap();
            }
            let kept = seen.iter().filter(|payload| payload.strong_count() > 0);
            // The map starts over at the 32nd.
            assert_eq!(kept.count(), PAYLOADS - 31, "{map}");
        }
    }

    #[test]
    fn members_have_names_of_their_own() {
        let payload = Arc::new(Schema::new(Kind::String));
        let layout = || {
            Ok((
                "n".to_owned(),
                vec![
                    ("payload", Arc::clone(&payload)),
                    ("payload", Arc::clone(&payload)),
                ],
            ))
        };
        assert!(Envelopes::default().schema(&payload, None, layout).is_err());
    }
}
