//! A JSON document becomes a Connect struct: the schema is inferred from the document, with all of
//! Debezium's peculiarities, and the value is then built to that schema.
//!
//! This file makes the shallow [`Form`] and notes its defects; `records::forms` chooses the form.

mod budget;
mod deep;
mod exact;
mod schemas;
mod search;

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

pub(super) use budget::TooLarge;
pub(super) use exact::is_untyped;

use budget::Budget;
use search::NameSearch;

use super::draft::Part;
use super::json::{Members, Node};
use super::schema::{Field, Kind, Schema};
use super::value::{Struct, Value, fits};
use super::{java, json, names};
use crate::avro::Digits;
use crate::common::record::FastMap;
use crate::config::{Converter, EmptyMembers, Expand, FailureMode, NameAdjustment};

const JSON_SCHEMA: &str = "io.debezium.data.Json";

// `collect` then puts the values of an array into the memory of its nodes, which halves the peak.
const _: () = assert!(size_of::<Value<'_>>() <= size_of::<Node<'_>>());

/// How the items of an array get their one schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// As in Debezium 3.6: objects share their members, and each member has the type of its first occurrence.
    Shallow,
    /// Objects are merged at every depth, and mixed numbers are widened.
    Deep,
    /// They get none: every value is as in the document. Only a converter that writes no schema takes this form.
    Exact,
}

/// What the value converter must get of a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// Whatever the inferred schema holds, as in Debezium.
    Lossy,
    /// Every value but null members and empty arrays.
    Schema,
    /// Every value, as JSON without a schema.
    Json,
    /// Every value, as `StringConverter` prints it. A document that stays text has them all.
    Text,
}

impl Target {
    pub(super) fn of(converter: &Converter, failure: FailureMode) -> Self {
        match converter {
            Converter::BinaryData(Some(delegate)) => Self::of(delegate, failure),
            Converter::Json(json) if !json.schemas => Self::Json,
            Converter::String => Self::Text,
            _ if failure == FailureMode::Fail => Self::Schema,
            _ => Self::Lossy,
        }
    }

    pub(super) fn is_schemaless(self) -> bool {
        matches!(self, Self::Json | Self::Text)
    }
}

/// Whether `converter` writes an expanded document without the schema that was inferred for it.
pub(crate) fn writes_no_schema(converter: &Converter) -> bool {
    Target::of(converter, FailureMode::Fail).is_schemaless()
}

/// What is wrong with a document's shallow form, from the least to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Defect {
    /// Merged objects are required, which a registry rejects after optional ones.
    RequiredObject,
    /// The document stays text.
    NotExpanded,
    LostMember,
}

/// The form that one pass through the chain asks for, and what that pass has found.
#[derive(Debug)]
pub(super) struct Forms {
    /// A document keeps its shallow form if the deep one is no better.
    pub(super) wanted: Form,
    pub(super) target: Target,
    pub(super) defect: Option<Defect>,
    /// A document has another form than the shallow one.
    pub(super) is_reshaped: bool,
    /// Debezium would lose a value of a document or would not expand it, or its shallow form is [`TooLarge`].
    pub(super) is_incomplete: bool,
}

impl Forms {
    pub(super) fn new(target: Target) -> Self {
        Self {
            wanted: Form::Shallow,
            target,
            defect: None,
            is_reshaped: false,
            is_incomplete: false,
        }
    }
}

/// How a value differs from its document.
#[derive(Debug, Default)]
struct Loss {
    /// Null members and empty arrays do not count.
    is_altered: bool,
    /// A member is left out that the options give a field.
    lacks_member: bool,
    omitted_nulls: usize,
    omitted_empty_arrays: usize,
    /// `StringConverter` leaves these out too.
    nulls_with_fields: usize,
}

impl Loss {
    /// Whether the value lacks something that `target` must get.
    fn matters(&self, inference: Inference, target: Target) -> bool {
        let nulls = match target {
            Target::Lossy | Target::Schema => return self.is_altered,
            Target::Json => self.omitted_nulls,
            Target::Text => self.omitted_nulls + self.nulls_with_fields,
        };
        self.is_altered
            || (nulls > 0 && inference.nulls != EmptyMembers::Dropped)
            || (self.omitted_empty_arrays > 0 && inference.empty_arrays != EmptyMembers::Dropped)
    }
}

/// What became of a payload.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Expansion<'t> {
    /// A struct with its schema. In the exact form, it can be an array too.
    Expanded(Arc<Schema>, Value<'t>),
    /// The text stays, with its schema.
    Unchanged,
    /// Debezium 3.6 replaces the schema first and then fails to build the value: the text stays, with
    /// a schema that is not its own (none at all for an empty array).
    SchemaOnly(Option<Arc<Schema>>),
}

/// Why a value has a schema that is not its own, where [`Expansion::SchemaOnly`] left it so.
pub(super) fn half_expanded(schema: &Schema, value: &Value<'_>) -> Option<&'static str> {
    match (value, &schema.kind) {
        (Value::String(_), Kind::Array(_)) => Some(
            "a JSON array at the top of a payload cannot be expanded; put it into an object, or set \
             table.expand.json.payload=false",
        ),
        (Value::String(_), Kind::Struct(_)) => Some(
            "the payload holds a number beyond 64 bits, or array elements of incompatible types, \
             and cannot be expanded; change it, or set table.expand.json.payload=false",
        ),
        _ => None,
    }
}

impl Expansion<'_> {
    /// Cut loose from the text.
    pub(super) fn into_owned(self) -> Expansion<'static> {
        match self {
            Expansion::Expanded(schema, value) => Expansion::Expanded(schema, value.into_owned()),
            Expansion::Unchanged => Expansion::Unchanged,
            Expansion::SchemaOnly(schema) => Expansion::SchemaOnly(schema),
        }
    }
}

/// The schema of the document before: mostly the one of the next, which is then not made again.
/// To be kept for one column and one set of options.
#[derive(Debug, Default)]
pub(super) struct LastSchema(Option<Arc<Schema>>);

/// Expands the text of the column `name`. Sets `altered` if the result lacks something that the [`Target`]
/// must get.
pub(super) fn expand<'t>(
    options: &Expand,
    name: &str,
    last: &mut LastSchema,
    text: &'t str,
    forms: &mut Forms,
    altered: &mut bool,
) -> Result<Expansion<'t>, TooLarge> {
    let inference = Inference::of(options);
    in_wanted_form(inference, Some(name), last, text, forms, altered)
}

/// Decodes the content of a logical message; the root has no name. `None` where the connector
/// would fail.
pub(super) fn decode(
    nulls: EmptyMembers,
    text: &str,
    forms: &mut Forms,
    altered: &mut bool,
) -> Result<Option<Struct<'static>>, TooLarge> {
    let inference = Inference::of_messages(nulls);
    let last = &mut LastSchema::default();
    match in_wanted_form(inference, None, last, text, forms, altered)?.into_owned() {
        Expansion::Expanded(_, Value::Struct(members)) => Ok(Some(members)),
        _ => Ok(None),
    }
}

/// The value of a payload that was not expanded. Without a schema, the number, string, boolean or null of a JSON
/// column is written as such, and not as a string that contains it.
pub(super) fn unexpanded<'t>(
    schema: Option<&Schema>,
    text: Cow<'t, str>,
    forms: &mut Forms,
) -> Value<'t> {
    let is_json_column = schema.is_some_and(|schema| schema.name.as_deref() == Some(JSON_SCHEMA));
    if forms.target == Target::Json && is_json_column && !is_container(&text) && is_json(&text) {
        forms.is_incomplete = true;
        return Value::Json(text);
    }
    Value::String(text)
}

/// `path` is `None` for a logical message.
fn in_wanted_form<'t>(
    mut inference: Inference,
    path: Option<&str>,
    last: &mut LastSchema,
    text: &'t str,
    forms: &mut Forms,
    altered: &mut bool,
) -> Result<Expansion<'t>, TooLarge> {
    let target = forms.target;
    let mut preparation = Preparation {
        drops_outer_nulls: path.is_none() && !inference.keeps_nulls(),
        field_names: NameAdjustment::None,
        has_renamed: false,
    };
    if target != Target::Lossy {
        preparation.field_names = inference.field_names;
        inference.field_names = NameAdjustment::None;
    }
    if forms.wanted == Form::Exact {
        if !is_container(text) {
            return Ok(Expansion::Unchanged);
        }
        let exact = match json::parse_with_long_numbers(text) {
            Ok((node, None)) => exact::expand(inference, preparation.apply(node)),
            _ if is_json(text) => exact::verbatim(text),
            _ => return Ok(Expansion::Unchanged),
        };
        forms.is_reshaped = true;
        return Ok(Expansion::Expanded(exact.schema, exact.value));
    }
    let Some((node, mut loss)) = parse(text) else {
        // The text begins with a blank, or exceeds a limit of the parser.
        if is_container(text) && is_json(text) {
            forms.is_incomplete = true;
            *altered |= match target {
                Target::Lossy | Target::Schema => text.starts_with(['{', '[']),
                Target::Json => true,
                Target::Text => false,
            };
        }
        return Ok(Expansion::Unchanged);
    };
    let node = preparation.apply(node);
    let budget = Budget::new(text.len());
    let (mut shallow, defect) = shallow_form(inference, path, last, node, budget, &mut loss)
        .inspect_err(|_| forms.is_incomplete = true)?;
    let is_altered = match &shallow {
        Expansion::Expanded(..) => loss.matters(inference, target),
        Expansion::Unchanged => target != Target::Text,
        Expansion::SchemaOnly(None) => target == Target::Json,
        // Only `StringConverter` accepts it.
        Expansion::SchemaOnly(Some(_)) => false,
    };
    forms.defect = forms.defect.max(defect);
    forms.is_incomplete |=
        is_altered || preparation.has_renamed || !matches!(shallow, Expansion::Expanded(..));
    // The deep form nearly always replaces this one, so it gets its memory. Otherwise this one is built again.
    let drops_shallow = forms.wanted == Form::Deep && defect == Some(Defect::RequiredObject);
    if drops_shallow {
        shallow = Expansion::Unchanged;
    }
    if forms.wanted == Form::Deep
        && defect.is_some()
        && let Some((node, mut loss)) = parse(text)
    {
        let incomplete = match &shallow {
            Expansion::Expanded(_, value) if defect == Some(Defect::LostMember) => Some(value),
            _ => None,
        };
        let node = preparation.apply(node);
        let budget = Budget::new(text.len());
        let deep = deep::expand(inference, path, node, incomplete, budget, &mut loss)?;
        if let Some((schema, value)) = deep {
            forms.is_reshaped = true;
            *altered |= loss.matters(inference, target);
            return Ok(Expansion::Expanded(schema, value));
        }
    }
    if drops_shallow && let Some((node, mut loss)) = parse(text) {
        let node = preparation.apply(node);
        let budget = Budget::new(text.len());
        (shallow, _) = shallow_form(inference, path, last, node, budget, &mut loss)?;
    }
    *altered |= is_altered;
    Ok(shallow)
}

/// What happens to a parsed document before it gets a form.
struct Preparation {
    /// The outer members of a logical message stand for columns, and are no part of its payload.
    drops_outer_nulls: bool,
    /// Debezium adjusts only the names in the schema, and then finds no values for them.
    field_names: NameAdjustment,
    has_renamed: bool,
}

impl Preparation {
    fn apply<'t>(&mut self, mut node: Node<'t>) -> Node<'t> {
        if self.drops_outer_nulls
            && let Node::Object(members) = &mut node
        {
            members.retain(|(_, member)| !matches!(member, Node::Null));
        }
        if self.field_names != NameAdjustment::None {
            self.adjust_names(&mut node);
        }
        node
    }

    /// A member keeps its name if another one has the adjusted name.
    fn adjust_names(&mut self, node: &mut Node<'_>) {
        match node {
            Node::Array(items) => {
                for item in items {
                    self.adjust_names(item);
                }
            }
            Node::Object(members) => {
                let mut taken: HashSet<String> =
                    members.iter().map(|(name, _)| name.to_string()).collect();
                for (name, member) in members {
                    self.adjust_names(member);
                    let adjusted = names::field_name(self.field_names, name);
                    self.has_renamed |= adjusted != **name;
                    if !taken.contains(&adjusted) {
                        taken.insert(adjusted.clone());
                        *name = Cow::Owned(adjusted);
                    }
                }
            }
            _ => {}
        }
    }
}

fn is_container(text: &str) -> bool {
    text.trim_start().starts_with(['{', '['])
}

/// This test has no limits on depth or digits.
fn is_json(text: &str) -> bool {
    serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

fn parse(text: &str) -> Option<(Node<'_>, Loss)> {
    if !text.starts_with(['{', '[']) {
        return None;
    }
    let (node, reason) = json::parse_checked(text).ok()?;
    let loss = Loss {
        is_altered: reason.is_some(),
        ..Loss::default()
    };
    Some((node, loss))
}

fn shallow_form<'t>(
    inference: Inference,
    path: Option<&str>,
    last: &mut LastSchema,
    node: Node<'t>,
    mut budget: Budget,
    loss: &mut Loss,
) -> Result<(Expansion<'t>, Option<Defect>), TooLarge> {
    let known = last.0.as_ref();
    let mut defect = None;
    let schema = match known.filter(|schema| inference.would_give(&node, schema)) {
        Some(schema) => Arc::clone(schema),
        None => match inference.schema(&node) {
            Err(NotInferable) => return Ok((Expansion::Unchanged, Some(Defect::NotExpanded))),
            Ok(None) => return Ok((Expansion::SchemaOnly(None), None)),
            Ok(Some(mut schema)) => {
                schemas::name_structs(&mut schema, path, &mut budget)?;
                // An array at the top stays text.
                if matches!(node, Node::Object(_)) {
                    budget.count_nulls(&node, &schema)?;
                }
                defect = has_required_object(&schema).then_some(Defect::RequiredObject);
                Arc::clone(last.0.insert(schema))
            }
        },
    };
    let Ok(value) = inference.document(node, &schema, loss) else {
        let text = Expansion::SchemaOnly(Some(schema));
        return Ok((text, Some(Defect::NotExpanded)));
    };
    if loss.lacks_member {
        defect = Some(Defect::LostMember);
    }
    Ok((Expansion::Expanded(schema, value), defect))
}

/// The document has no Connect schema.
struct NotInferable;

/// The value is none of the schema's.
struct DoesNotFit;

/// The options of expansion.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Inference {
    nulls: EmptyMembers,
    empty_arrays: EmptyMembers,
    pub(super) field_names: NameAdjustment,
    widens_numbers: bool,
}

impl Inference {
    pub(super) fn of(options: &Expand) -> Self {
        Self {
            nulls: options.nulls,
            empty_arrays: options.empty_arrays,
            field_names: options.field_names,
            widens_numbers: false,
        }
    }

    pub(super) fn of_messages(nulls: EmptyMembers) -> Self {
        Self {
            nulls,
            empty_arrays: EmptyMembers::Unset,
            field_names: NameAdjustment::None,
            widens_numbers: false,
        }
    }

    fn keeps_nulls(&self) -> bool {
        self.nulls == EmptyMembers::Kept
    }

    fn keeps_empty_arrays(&self) -> bool {
        self.empty_arrays == EmptyMembers::Kept
    }

    /// Whether a member with this value gets a field.
    fn keeps(&self, node: &Node<'_>) -> bool {
        match node {
            Node::Null => self.keeps_nulls(),
            Node::Array(items) => self.keeps_empty_arrays() || !items.is_empty(),
            _ => true,
        }
    }

    /// The Connect value of a node at `path`, if it has one.
    pub(super) fn part<'t>(
        &self,
        path: Option<&str>,
        node: Node<'t>,
        altered: &mut bool,
    ) -> Option<Part<'t>> {
        let mut schema = self.schema(&node).ok()??;
        // The size of a member's text is not known.
        let mut budget = Budget::new(0);
        schemas::name_structs(&mut schema, path, &mut budget).ok()?;
        budget.count_nulls(&node, &schema).ok()?;
        let mut loss = Loss::default();
        let value = self.value(node, &schema, &mut loss).ok()?;
        *altered |= loss.is_altered;
        Some(Part {
            value,
            schema: Some(schema),
        })
    }

    /// Whether [`Inference::schema`] would give this schema, which was inferred for a node of the
    /// same path; `false` also where that is not easily seen. A path gives the same names every time,
    /// so they need not be compared. If it is `true`, no object lacks a field, so the [`Budget`] has
    /// no nulls to count.
    fn would_give(&self, node: &Node<'_>, schema: &Schema) -> bool {
        schema.optional
            && match (node, &schema.kind) {
                (Node::String(_), Kind::String)
                | (Node::Boolean(_), Kind::Boolean)
                | (Node::Int(_), Kind::Int32)
                | (Node::Long(_), Kind::Int64)
                | (Node::Double(_) | Node::BigInteger(_), Kind::Float64) => true,
                (Node::Null, Kind::Bytes) => self.keeps_nulls(),
                (Node::Array(items), Kind::Array(item)) if items.is_empty() => {
                    self.keeps_empty_arrays() && item.kind == Kind::String
                }
                (Node::Array(items), Kind::Array(item)) => sample(items).is_ok_and(|sample| {
                    if matches!(sample, Node::Object(_) | Node::Array(_)) {
                        items
                            .iter()
                            .all(|node| matches!(node, Node::Null) || self.would_give(node, item))
                    } else {
                        self.would_give(sample, item)
                    }
                }),
                (Node::Object(members), Kind::Struct(fields)) => {
                    self.would_give_fields(members, fields)
                }
                _ => false,
            }
    }

    fn would_give_fields(&self, members: &[(Cow<'_, str>, Node<'_>)], fields: &[Field]) -> bool {
        let mut fields = fields.iter();
        self.field_names == NameAdjustment::None
            && members
                .iter()
                .filter(|(_, node)| self.keeps(node))
                .all(|(name, node)| {
                    fields.next().is_some_and(|field| {
                        **name == *field.name && self.would_give(node, &field.schema)
                    })
                })
            && fields.next().is_none()
    }

    /// `None` for what is left out: a null, an empty array. The structs have no names yet.
    fn schema(&self, node: &Node<'_>) -> Result<Option<Arc<Schema>>, NotInferable> {
        if !self.keeps(node) {
            return Ok(None);
        }
        let kind = match node {
            Node::String(_) => Kind::String,
            Node::Boolean(_) => Kind::Boolean,
            Node::Int(_) => Kind::Int32,
            Node::Long(_) => Kind::Int64,
            Node::Double(_) | Node::BigInteger(_) => Kind::Float64,
            Node::Null => Kind::Bytes,
            Node::Array(items) if items.is_empty() => Kind::Array(schemas::optional(Kind::String)),
            Node::Array(items) => Kind::Array(self.item_schema(items)?),
            Node::Object(members) => Kind::Struct(self.fields(members)?),
        };
        Ok(Some(schemas::optional(kind)))
    }

    fn fields(&self, members: &[(Cow<'_, str>, Node<'_>)]) -> Result<Vec<Field>, NotInferable> {
        let mut fields: Vec<Field> = Vec::with_capacity(members.len());
        for (name, node) in members {
            let Some(schema) = self.schema(node)? else {
                continue;
            };
            let name: Arc<str> = match self.field_names {
                NameAdjustment::None => Arc::from(&**name),
                mode => Arc::from(names::field_name(mode, name)),
            };
            if name.is_empty() {
                return Err(NotInferable);
            }
            fields.push(Field { name, schema });
        }
        // Only an adjustment can give two members one name.
        if self.field_names != NameAdjustment::None {
            let mut taken = HashSet::new();
            fields.retain(|field| taken.insert(Arc::clone(&field.name)));
        }
        Ok(fields)
    }

    /// The schema that all items of an array share.
    fn item_schema(&self, items: &[Node<'_>]) -> Result<Arc<Schema>, NotInferable> {
        let sample = sample(items)?;
        if !matches!(sample, Node::Object(_)) {
            return self.schema(sample)?.ok_or(NotInferable);
        }
        // Java merges them in the order of their addresses; first seen is as good an order.
        let mut objects = items.iter().filter_map(|item| match item {
            Node::Object(members) => Some(members),
            _ => None,
        });
        let mut fields = self.fields(objects.next().ok_or(NotInferable)?)?;
        let mut positions: Option<FastMap<Arc<str>, usize>> = None;
        for members in objects {
            let own = self.fields(members)?;
            if positions.is_none() && own == fields {
                continue;
            }
            let positions = positions.get_or_insert_with(|| {
                fields
                    .iter()
                    .enumerate()
                    .map(|(at, field)| (Arc::clone(&field.name), at))
                    .collect()
            });
            self.merge(&mut fields, positions, own);
        }
        let mut schema = Schema::new(Kind::Struct(fields));
        // A merged struct is required: Debezium 3.6 forgets to copy that it is optional.
        schema.optional = positions.is_none();
        Ok(Arc::new(schema))
    }

    /// Adds `others` to `fields`. Of two that differ the first stays, unless it only stands for a
    /// null or for an empty array.
    fn merge(
        &self,
        fields: &mut Vec<Field>,
        positions: &mut FastMap<Arc<str>, usize>,
        others: Vec<Field>,
    ) {
        for other in others {
            let Some(&at) = positions.get(&other.name) else {
                positions.insert(Arc::clone(&other.name), fields.len());
                fields.push(other);
                continue;
            };
            if self.stands_in(&fields[at].schema.kind, &other.schema.kind) {
                fields[at] = other;
            }
        }
    }

    /// Whether `known` says less than `other`: what a null and a kept empty array are taken for.
    fn stands_in(&self, known: &Kind, other: &Kind) -> bool {
        match (known, other) {
            (Kind::Bytes, other) => *other != Kind::Bytes,
            (Kind::Array(known), Kind::Array(other)) => {
                self.keeps_empty_arrays()
                    && known.kind == Kind::String
                    && other.kind != Kind::String
            }
            _ => false,
        }
    }

    fn document<'t>(
        &self,
        node: Node<'t>,
        schema: &Arc<Schema>,
        loss: &mut Loss,
    ) -> Result<Value<'t>, DoesNotFit> {
        match node {
            Node::Object(_) => self.value(node, schema, loss),
            _ => Err(DoesNotFit),
        }
    }

    fn value<'t>(
        &self,
        node: Node<'t>,
        schema: &Arc<Schema>,
        loss: &mut Loss,
    ) -> Result<Value<'t>, DoesNotFit> {
        let value = match node {
            Node::Null => Value::Null,
            Node::Boolean(value) => Value::Boolean(value),
            Node::Int(value) if self.widens_numbers && schema.kind == Kind::Int64 => {
                Value::Int64(value.into())
            }
            Node::Int(value) if self.widens_numbers && schema.kind == Kind::Float64 => {
                Value::Float64(value.into())
            }
            Node::Long(value) if self.widens_numbers && schema.kind == Kind::Float64 => {
                Value::Float64(value as f64)
            }
            Node::Int(value) => Value::Int32(value),
            Node::Long(value) => Value::Int64(value),
            Node::Double(text) => {
                let number = text.parse().map_err(|_| DoesNotFit)?;
                loss.is_altered |= is_rounded(&text, number);
                Value::Float64(number)
            }
            Node::String(text) => Value::String(text),
            Node::BigInteger(_) => return Err(DoesNotFit),
            Node::Array(items) => {
                let Kind::Array(item) = &schema.kind else {
                    return Err(DoesNotFit);
                };
                let items = items.into_iter().map(|node| self.value(node, item, loss));
                // Each item was checked, and `fits` would do so again at every level of nested arrays.
                return Ok(Value::List(items.collect::<Result<_, _>>()?));
            }
            Node::Object(members) => {
                return self.object(members, schema, loss);
            }
        };
        if fits(schema, &value) {
            Ok(value)
        } else {
            Err(DoesNotFit)
        }
    }

    /// Looks members up by the schema's names, so those that were renamed are not found.
    fn object<'t>(
        &self,
        mut members: Members<'t>,
        schema: &Arc<Schema>,
        loss: &mut Loss,
    ) -> Result<Value<'t>, DoesNotFit> {
        let Kind::Struct(fields) = &schema.kind else {
            return Err(DoesNotFit);
        };
        let mut values = Vec::with_capacity(fields.len());
        let mut search = NameSearch::default();
        let mut without_field = members.len();
        for field in fields {
            let Some(at) = search.find(&members, |member| &*member.0, &field.name) else {
                values.push(Value::Null);
                continue;
            };
            // Names of fields are distinct, so no other field needs this node.
            let node = std::mem::replace(&mut members[at].1, Node::Null);
            without_field -= 1;
            loss.nulls_with_fields += usize::from(matches!(node, Node::Null));
            values.push(self.value(node, &field.schema, loss)?);
        }
        for (_, left) in &members {
            match left {
                Node::Null => continue,
                Node::Array(items) if items.is_empty() => loss.omitted_empty_arrays += 1,
                _ => loss.is_altered = true,
            }
            loss.lacks_member |= self.keeps(left);
            without_field -= 1;
        }
        loss.omitted_nulls += without_field;
        Ok(Value::Struct(Struct {
            schema: Arc::clone(schema),
            values,
        }))
    }
}

fn has_required_object(schema: &Schema) -> bool {
    let mut fields = schema.fields().iter();
    match &schema.kind {
        Kind::Array(item) => has_required_object(item),
        _ => !schema.optional || fields.any(|field| has_required_object(&field.schema)),
    }
}

/// Whether `number` prints as another number than `text`. A double keeps any 15 digits.
fn is_rounded(text: &str, number: f64) -> bool {
    if text.len() <= 16 && number.is_normal() {
        return false;
    }
    let mut printed = String::new();
    if number.is_subnormal() {
        java::write_float(&mut printed, number);
    } else {
        // The same digits as Java's, but quicker.
        printed = serde_json::to_string(&number).unwrap_or_default();
    }
    !Digits::parse(text).is_some_and(|digits| digits.equals(&printed))
}

/// The first item that is not null. All others must be of its kind, numbers of its very type.
fn sample<'n, 't>(items: &'n [Node<'t>]) -> Result<&'n Node<'t>, NotInferable> {
    let mut sample = &Node::Null;
    for item in items {
        if matches!(item, Node::Null) {
            continue;
        }
        if matches!(sample, Node::Null) {
            sample = item;
        }
        let alike = match (sample, item) {
            (Node::Double(_) | Node::BigInteger(_), Node::Double(_) | Node::BigInteger(_)) => true,
            _ => std::mem::discriminant(sample) == std::mem::discriminant(item),
        };
        if !alike {
            return Err(NotInferable);
        }
    }
    Ok(sample)
}

#[cfg(test)]
mod tests;
