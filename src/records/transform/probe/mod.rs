//! Finds what the chain hides, by passing a row of markers through it and looking for them in the record.
//!
//! Transforms select fields by name, so a marker is text whatever its column's type. Only a struct keeps its
//! shape, because Flatten gives its members names of their own. The row is that of a snapshot, without `before`.

#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::sync::Arc;

use super::record::ChainRecord;
use super::{Caches, Effect, apply, holds};
use crate::config::{PredicateTest, SourceConnector};
use crate::records::changes::{Blocks, with_record_key};
use crate::records::draft::{Draft, Part};
use crate::records::expand::{Forms, Target};
use crate::records::schema::{Field, Kind, Schema};
use crate::records::types::{self, Measure};
use crate::records::value::Value;
use crate::records::{context_header, context_headers, names, raw_topic};
use crate::source::Hiding;
use crate::source::row::{Relation, TableFacts};

/// Begins every marker. No topic has it, and no date format reads it.
const MARK: char = '\0';

/// A time of this century, for a predicate on the topic that TimestampRouter gives.
const TIME_MS: i64 = 1_800_000_000_000;

/// What the transforms hide of each column. One that only the key still has is hidden in part.
pub(in crate::records) fn hidden_columns(
    connector: &SourceConnector,
    relation: &Relation,
    facts: &TableFacts,
) -> Vec<Hiding> {
    let columns = ProbeColumn::all(connector, relation, facts);
    let trace = Trace::of(connector, relation, &columns);
    let hiding = trace.hiding(&columns);
    if !trace.has_failure || !columns.iter().any(ProbeColumn::is_struct) {
        return hiding;
    }
    // A transform that rejects a struct still hides its other fields in a row where the struct is NULL.
    let scalars = Vec::from_iter(columns.iter().map(ProbeColumn::to_scalar));
    let trace = Trace::of(connector, relation, &scalars);
    let both = hiding.into_iter().zip(trace.hiding(&scalars));
    both.map(|(first, second)| first.max(second)).collect()
}

/// The positions of the columns that the key has after the transforms.
pub(in crate::records) fn key_columns(
    connector: &SourceConnector,
    relation: &Relation,
    facts: &TableFacts,
) -> Vec<usize> {
    let columns = ProbeColumn::all(connector, relation, facts);
    let trace = Trace::of(connector, relation, &columns);
    let mut in_key = HashSet::new();
    if let Some(record) = &trace.record {
        add_texts(&record.key.value, &mut in_key);
    }
    (0..columns.len())
        .filter(|at| in_key.contains(columns[*at].markers[0].as_str()))
        .collect()
}

/// The columns that a transform is to mask or to remove, and that stay in the value because the record has no such
/// field at that point. Each position has the property that names the column.
pub(in crate::records) fn missed_columns(
    connector: &SourceConnector,
    relation: &Relation,
    facts: &TableFacts,
) -> Vec<(usize, String)> {
    if connector.hidden_fields().next().is_none() {
        return Vec::new();
    }
    let columns = ProbeColumn::all(connector, relation, facts);
    let trace = Trace::of(connector, relation, &columns);
    let hiding = hidden_columns(connector, relation, facts);
    let mut missed = Vec::new();
    for (index, column) in columns.iter().enumerate() {
        let names = [&*column.field.name, &relation.columns[index].name];
        let mut fields = trace.absent_fields.iter();
        if hiding[index] == Hiding::Nothing
            && let Some((property, _)) = fields.find(|(_, it)| names.contains(&it.as_str()))
        {
            missed.push((index, property.clone()));
        }
    }
    missed
}

/// The fields that a transform is to hide, and that the table's change events have at that transform, each after
/// its property.
pub(crate) fn found_fields(
    connector: &SourceConnector,
    relation: &Relation,
    facts: &TableFacts,
) -> Vec<(String, String)> {
    let columns = ProbeColumn::all(connector, relation, facts);
    Trace::of(connector, relation, &columns).found_fields
}

struct ProbeColumn {
    field: Field,
    /// One for each member of a struct, and otherwise one.
    markers: Vec<String>,
    is_key: bool,
}

impl ProbeColumn {
    fn all(connector: &SourceConnector, relation: &Relation, facts: &TableFacts) -> Vec<Self> {
        let options = &connector.routing.values;
        let change_events = connector.change_events.as_ref();
        let keyed = change_events.map(|it| with_record_key(relation, facts, it));
        let facts = keyed.as_ref().unwrap_or(facts);
        let mut columns = Vec::new();
        for (index, (column, facts)) in relation.columns.iter().zip(&facts.columns).enumerate() {
            let measure = Measure::of(&facts.pg_type, column.type_modifier);
            let described = types::describe(&facts.pg_type, measure, options);
            let mut schema = Schema::new(match described.map(|(schema, _)| schema.kind) {
                Some(Kind::Struct(members)) => Kind::Struct(members.iter().map(as_text).collect()),
                _ => Kind::String,
            });
            schema.optional = !facts.not_null;
            let members = 0..schema.fields().len().max(1);
            columns.push(Self {
                field: Field {
                    name: names::field_name(options.field_names, &column.name).into(),
                    schema: Arc::new(schema),
                },
                markers: members
                    .map(|member| format!("{MARK}{index}.{member}"))
                    .collect(),
                is_key: facts.key.is_some(),
            });
        }
        columns
    }

    fn is_struct(&self) -> bool {
        matches!(self.field.schema.kind, Kind::Struct(_))
    }

    fn to_scalar(&self) -> Self {
        Self {
            field: as_text(&self.field),
            markers: self.markers[..1].to_vec(),
            is_key: self.is_key,
        }
    }

    fn value(&self) -> Value<'_> {
        let mut values = self
            .markers
            .iter()
            .map(|it| Value::String(it.as_str().into()));
        if self.is_struct() {
            Part::of_struct(&self.field.schema, values.collect()).value
        } else {
            values.next().unwrap_or(Value::Null)
        }
    }
}

fn as_text(field: &Field) -> Field {
    let mut schema = Schema::new(Kind::String);
    schema.optional = field.schema.optional;
    Field {
        name: Arc::clone(&field.name),
        schema: Arc::new(schema),
    }
}

fn probe_record<'a>(
    connector: &SourceConnector,
    relation: &Relation,
    columns: &'a [ProbeColumn],
) -> Draft<'a> {
    let struct_of = |fields: Vec<Field>| Arc::new(Schema::optional(Kind::Struct(fields)));
    let key_columns = columns.iter().filter(|it| it.is_key);
    let key = struct_of(key_columns.clone().map(|it| it.field.clone()).collect());
    let row = struct_of(columns.iter().map(|it| it.field.clone()).collect());
    let envelope = Blocks::new(connector).envelope(&row, "probe.Envelope");
    let values = envelope.fields().iter().map(|field| match &*field.name {
        "after" => Part::of_struct(&row, columns.iter().map(ProbeColumn::value).collect()).value,
        _ => filler(&field.schema),
    });
    let text = Arc::new(Schema::new(Kind::String));
    let headers = context_headers(connector, "").into_iter();
    Draft {
        topic: raw_topic(connector, &relation.name),
        partition: None,
        key: Part::of_struct(&key, key_columns.map(ProbeColumn::value).collect()),
        value: Part::of_struct(&envelope, values.collect()),
        headers: headers
            .map(|(name, _)| context_header(name, "", &text))
            .collect(),
        timestamp_ms: TIME_MS,
        altered: false,
    }
}

/// Any valid value for another member of the envelope.
fn filler<'a>(schema: &Arc<Schema>) -> Value<'a> {
    match &schema.kind {
        _ if schema.optional => Value::Null,
        Kind::Struct(fields) => {
            let values = fields.iter().map(|field| filler(&field.schema));
            Part::of_struct(schema, values.collect()).value
        }
        Kind::Int64 => Value::Int64(0),
        _ => Value::String("".into()),
    }
}

/// What the chain has made of the probe.
struct Trace<'a> {
    /// `None` if it was dropped.
    record: Option<Draft<'a>>,
    has_failure: bool,
    /// The fields that a transform was to hide and did not find, each after its property.
    absent_fields: Vec<(String, &'a String)>,
    /// Those that it has found, also in the key.
    found_fields: Vec<(String, String)>,
}

impl<'a> Trace<'a> {
    /// A transform that rejects the probe is skipped. It may accept real values, as TimestampConverter does,
    /// and the later transforms then still hide theirs.
    fn of(connector: &'a SourceConnector, relation: &Relation, columns: &'a [ProbeColumn]) -> Self {
        let mut record = ChainRecord {
            change: None,
            draft: Some(probe_record(connector, relation, columns)),
        };
        let mut has_failure = false;
        let mut absent_fields = Vec::new();
        let mut found_fields = Vec::new();
        let mut is_routed_by_row = false;
        for transform in &connector.routing.transforms {
            is_routed_by_row |= record.topic().contains(MARK);
            let predicate = transform.predicate.as_ref();
            let is_for_some_rows = is_routed_by_row
                && predicate
                    .is_some_and(|it| matches!(it.test, PredicateTest::TopicNameMatches(_)));
            let has_header = |name: &str| record.headers().iter().any(|(it, _)| it == name);
            if !is_for_some_rows
                && !holds(predicate, record.topic(), has_header, record.is_tombstone())
            {
                continue;
            }
            let unchanged = record.draft.clone();
            let schema = unchanged.as_ref().and_then(|it| it.value.schema.as_ref());
            let present = schema.map_or(&[][..], |it| it.fields());
            let is_absent = |name: &str| present.iter().all(|it| *it.name != *name);
            absent_fields.extend(transform.hidden_fields().filter(|(_, it)| is_absent(it)));
            if let Some((listed, draft)) = transform.fields_to_hide().zip(unchanged.as_ref()) {
                let part = if listed.of_key {
                    &draft.key
                } else {
                    &draft.value
                };
                for field in part.schema.iter().flat_map(|schema| schema.fields()) {
                    if let Some(name) = listed.fields.iter().find(|name| ***name == *field.name) {
                        found_fields.push((listed.property.clone(), name.clone()));
                    }
                }
            }
            match apply(
                connector,
                &transform.kind,
                &mut Caches::default(),
                &mut Forms::new(Target::Lossy),
                &mut record,
            ) {
                Ok(Effect::Applied | Effect::Skipped) => {}
                Ok(Effect::Dropped(_)) if is_for_some_rows => record.draft = unchanged,
                Ok(Effect::Dropped(_)) => {
                    record.draft = None;
                    break;
                }
                Err(_) => {
                    record.draft = unchanged;
                    has_failure = true;
                }
            }
        }
        Self {
            record: record.draft,
            has_failure,
            absent_fields,
            found_fields,
        }
    }

    fn hiding(&self, columns: &[ProbeColumn]) -> Vec<Hiding> {
        let mut shown = HashSet::new();
        let mut in_key = HashSet::new();
        if let Some(record) = &self.record {
            add_texts(&record.key.value, &mut in_key);
            add_texts(&record.value.value, &mut shown);
            for (_, header) in &record.headers {
                add_texts(&header.value, &mut shown);
            }
        }
        let of_column = |column: &ProbeColumn| {
            let mut markers = column.markers.iter().map(String::as_str);
            if markers.clone().all(|it| shown.contains(it)) {
                Hiding::Nothing
            } else if markers.any(|it| shown.contains(it) || in_key.contains(it)) {
                Hiding::Part
            } else {
                Hiding::All
            }
        };
        columns.iter().map(of_column).collect()
    }
}

fn add_texts<'v>(value: &'v Value<'_>, texts: &mut HashSet<&'v str>) {
    match value {
        Value::String(text) => {
            texts.insert(text);
        }
        Value::Struct(members) => {
            for member in &members.values {
                add_texts(member, texts);
            }
        }
        _ => {}
    }
}
