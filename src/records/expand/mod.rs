//! A JSON document becomes a Connect struct: the schema is inferred from the document, with all of
//! Debezium's peculiarities, and the value is then built to that schema.
//!
//! This file makes the shallow [`Form`] and notes its defects; `records::forms` chooses the form.

mod deep;

use std::borrow::Cow;
use std::sync::Arc;

use super::draft::Part;
use super::json::{Members, Node};
use super::schema::{Field, Kind, Schema};
use super::value::{Struct, Value, fits};
use super::{json, names};
use crate::avro::Digits;
use crate::config::{Expand, NameAdjustment};

/// How the items of an array get their one schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// As in Debezium 3.6: objects share their members, and each member has the type of its first occurrence.
    Shallow,
    /// Objects are merged at every depth, and mixed numbers are widened.
    Deep,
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
    pub(super) defect: Option<Defect>,
    /// A document has its deep form.
    pub(super) is_deep: bool,
}

impl Forms {
    pub(super) fn new(wanted: Form) -> Self {
        Self {
            wanted,
            defect: None,
            is_deep: false,
        }
    }
}

/// How a value differs from its document.
#[derive(Debug, Default)]
struct Loss {
    /// A null member that is left out does not count.
    is_altered: bool,
    /// A member is left out, and no option says so.
    lacks_member: bool,
}

/// What became of a payload.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Expansion<'t> {
    /// A struct, with its schema.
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

/// Expands the text of the column `name`. Sets `altered` if the result is not the same document;
/// a null member that is left out does not count.
pub(super) fn expand<'t>(
    options: &Expand,
    name: &str,
    last: &mut LastSchema,
    text: &'t str,
    forms: &mut Forms,
    altered: &mut bool,
) -> Expansion<'t> {
    let inference = Inference::of(options);
    in_wanted_form(inference, Some(name), last, text, forms, altered)
}

/// Decodes the content of a logical message; the root has no name. `None` where the connector
/// would fail.
pub(super) fn decode(
    include_nulls: bool,
    text: &str,
    forms: &mut Forms,
    altered: &mut bool,
) -> Option<Struct<'static>> {
    let inference = Inference::of_messages(include_nulls);
    let last = &mut LastSchema::default();
    match in_wanted_form(inference, None, last, text, forms, altered).into_owned() {
        Expansion::Expanded(_, Value::Struct(members)) => Some(members),
        _ => None,
    }
}

fn in_wanted_form<'t>(
    inference: Inference,
    path: Option<&str>,
    last: &mut LastSchema,
    text: &'t str,
    forms: &mut Forms,
    altered: &mut bool,
) -> Expansion<'t> {
    let Some((node, mut loss)) = parse(text) else {
        return Expansion::Unchanged;
    };
    let (shallow, defect) = shallow_form(inference, path, last, node, &mut loss);
    forms.defect = forms.defect.max(defect);
    if forms.wanted == Form::Deep
        && defect.is_some()
        && let Some((node, mut loss)) = parse(text)
    {
        let incomplete = match &shallow {
            Expansion::Expanded(_, value) if defect == Some(Defect::LostMember) => Some(value),
            _ => None,
        };
        if let Some((schema, value)) = deep::expand(inference, path, node, incomplete, &mut loss) {
            forms.is_deep = true;
            *altered |= loss.is_altered;
            return Expansion::Expanded(schema, value);
        }
    }
    *altered |= match shallow {
        Expansion::Expanded(..) => loss.is_altered,
        Expansion::Unchanged => true,
        Expansion::SchemaOnly(_) => false,
    };
    shallow
}

fn parse(text: &str) -> Option<(Node<'_>, Loss)> {
    if !text.starts_with(['{', '[']) {
        return None;
    }
    let (node, reason) = json::parse_checked(text).ok()?;
    let loss = Loss {
        is_altered: reason.is_some(),
        lacks_member: false,
    };
    Some((node, loss))
}

fn shallow_form<'t>(
    inference: Inference,
    path: Option<&str>,
    last: &mut LastSchema,
    node: Node<'t>,
    loss: &mut Loss,
) -> (Expansion<'t>, Option<Defect>) {
    let known = last.0.as_ref();
    let mut defect = None;
    let schema = match known.filter(|schema| inference.would_give(&node, schema)) {
        Some(schema) => Arc::clone(schema),
        None => match inference.schema(path, &node) {
            Err(NotInferable) => return (Expansion::Unchanged, Some(Defect::NotExpanded)),
            Ok(None) => return (Expansion::SchemaOnly(None), None),
            Ok(Some(schema)) => {
                defect = has_required_object(&schema).then_some(Defect::RequiredObject);
                Arc::clone(last.0.insert(schema))
            }
        },
    };
    let Ok(value) = inference.document(node, &schema, loss) else {
        let text = Expansion::SchemaOnly(Some(schema));
        return (text, Some(Defect::NotExpanded));
    };
    if loss.lacks_member {
        defect = Some(Defect::LostMember);
    }
    (Expansion::Expanded(schema, value), defect)
}

/// The document has no Connect schema.
struct NotInferable;

/// The value is none of the schema's.
struct DoesNotFit;

/// The options of expansion.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Inference {
    keep_nulls: bool,
    keep_empty_arrays: bool,
    pub(super) field_names: NameAdjustment,
    widens_numbers: bool,
}

impl Inference {
    pub(super) fn of(options: &Expand) -> Self {
        Self {
            keep_nulls: options.keep_nulls,
            keep_empty_arrays: options.keep_empty_arrays,
            field_names: options.field_names,
            widens_numbers: false,
        }
    }

    pub(super) fn of_messages(include_nulls: bool) -> Self {
        Self {
            keep_nulls: include_nulls,
            keep_empty_arrays: false,
            field_names: NameAdjustment::None,
            widens_numbers: false,
        }
    }

    /// Whether a member with this value gets a field.
    fn keeps(&self, node: &Node<'_>) -> bool {
        match node {
            Node::Null => self.keep_nulls,
            Node::Array(items) => self.keep_empty_arrays || !items.is_empty(),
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
        let schema = self.schema(path, &node).ok()??;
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
    /// so they need not be compared.
    fn would_give(&self, node: &Node<'_>, schema: &Schema) -> bool {
        schema.optional
            && match (node, &schema.kind) {
                (Node::String(_), Kind::String)
                | (Node::Boolean(_), Kind::Boolean)
                | (Node::Int(_), Kind::Int32)
                | (Node::Long(_), Kind::Int64)
                | (Node::Double(_) | Node::BigInteger(_), Kind::Float64) => true,
                (Node::Null, Kind::Bytes) => self.keep_nulls,
                (Node::Array(items), Kind::Array(item)) if items.is_empty() => {
                    self.keep_empty_arrays && item.kind == Kind::String
                }
                (Node::Array(items), Kind::Array(item)) => sample(items).is_ok_and(|sample| {
                    let objects = matches!(sample, Node::Object(_));
                    let alike = |node: &Node<'_>| {
                        objects && matches!(node, Node::Null) || self.would_give(node, item)
                    };
                    if objects {
                        items.iter().all(alike)
                    } else {
                        alike(sample)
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

    /// `None` for what is left out: a null, an empty array.
    fn schema(
        &self,
        path: Option<&str>,
        node: &Node<'_>,
    ) -> Result<Option<Arc<Schema>>, NotInferable> {
        let scalar = |kind: Kind| Ok(Some(Arc::new(Schema::optional(kind))));
        match node {
            Node::String(_) => scalar(Kind::String),
            Node::Boolean(_) => scalar(Kind::Boolean),
            Node::Int(_) => scalar(Kind::Int32),
            Node::Long(_) => scalar(Kind::Int64),
            Node::Double(_) | Node::BigInteger(_) => scalar(Kind::Float64),
            Node::Null if self.keep_nulls => scalar(Kind::Bytes),
            Node::Null => Ok(None),
            Node::Array(items) if items.is_empty() && self.keep_empty_arrays => {
                let item = Arc::new(Schema::optional(Kind::String));
                scalar(Kind::Array(item))
            }
            Node::Array(items) if items.is_empty() => Ok(None),
            Node::Array(items) => scalar(Kind::Array(self.item_schema(path, items)?)),
            Node::Object(members) => self.object_schema(path, members).map(Some),
        }
    }

    fn object_schema(
        &self,
        path: Option<&str>,
        members: &[(Cow<'_, str>, Node<'_>)],
    ) -> Result<Arc<Schema>, NotInferable> {
        let mut fields: Vec<Field> = Vec::with_capacity(members.len());
        for (name, node) in members {
            let name = names::field_name(self.field_names, name);
            let Some(schema) = self.schema(Some(&member_path(path, &name)), node)? else {
                continue;
            };
            if name.is_empty() {
                return Err(NotInferable);
            }
            if fields.iter().all(|field| *field.name != *name) {
                fields.push(Field {
                    name: name.into(),
                    schema,
                });
            }
        }
        let mut schema = Schema::optional(Kind::Struct(fields));
        schema.name = path.map(|path| path.to_owned().into());
        Ok(Arc::new(schema))
    }

    /// The schema that all items of an array share. Inside an array of arrays the path is lost.
    fn item_schema(
        &self,
        path: Option<&str>,
        items: &[Node<'_>],
    ) -> Result<Arc<Schema>, NotInferable> {
        let sample = sample(items)?;
        if !matches!(sample, Node::Object(_)) {
            return self.schema(None, sample)?.ok_or(NotInferable);
        }
        let mut distinct: Vec<Arc<Schema>> = Vec::new();
        for item in items {
            if let Node::Object(members) = item {
                let schema = self.object_schema(path, members)?;
                if !distinct.contains(&schema) {
                    distinct.push(schema);
                }
            }
        }
        // Java walks them in the order of their addresses; first seen is as good an order.
        distinct
            .into_iter()
            .reduce(|left, right| self.merge(&left, &right))
            .ok_or(NotInferable)
    }

    /// Fields of both; of two that differ the first stays, unless it only stands for a null or for
    /// an empty array. The result is required: Debezium 3.6 forgets to copy that it is optional.
    fn merge(&self, left: &Arc<Schema>, right: &Arc<Schema>) -> Arc<Schema> {
        let mut fields = left.fields().to_vec();
        for field in right.fields() {
            match fields.iter_mut().find(|known| known.name == field.name) {
                None => fields.push(field.clone()),
                Some(known) => {
                    if self.stands_in(&known.schema.kind, &field.schema.kind) {
                        known.schema = Arc::clone(&field.schema);
                    }
                }
            }
        }
        let mut merged = Schema::new(Kind::Struct(fields));
        merged.name.clone_from(&left.name);
        Arc::new(merged)
    }

    /// Whether `known` says less than `other`: what a null and a kept empty array are taken for.
    fn stands_in(&self, known: &Kind, other: &Kind) -> bool {
        match (known, other) {
            (Kind::Bytes, other) => *other != Kind::Bytes,
            (Kind::Array(known), Kind::Array(other)) => {
                self.keep_empty_arrays && known.kind == Kind::String && other.kind != Kind::String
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
                Value::List(items.collect::<Result<_, _>>()?)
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
        let mut next = 0;
        for field in fields {
            // Fields come in the document's order, unless schemas were merged.
            let is_it = |(name, _): &(Cow<'t, str>, Node<'t>)| **name == *field.name;
            let found = (next..members.len())
                .chain(0..next)
                .find(|&at| members.get(at).is_some_and(is_it));
            values.push(
                match found.and_then(|at| members.get_mut(at).zip(Some(at))) {
                    Some(((_, node), at)) => {
                        next = at + 1;
                        // Names of fields are distinct, so nobody asks for it again.
                        self.value(std::mem::replace(node, Node::Null), &field.schema, loss)?
                    }
                    None => Value::Null,
                },
            );
        }
        for (_, left) in &members {
            if !matches!(left, Node::Null) {
                loss.is_altered = true;
                loss.lacks_member |= self.keeps(left);
            }
        }
        Ok(Value::Struct(Struct {
            schema: Arc::clone(schema),
            values,
        }))
    }
}

fn member_path(path: Option<&str>, name: &str) -> String {
    match path {
        Some(path) if !path.trim().is_empty() => format!("{path}.{name}"),
        _ => name.to_owned(),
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
    (text.len() > 16 || !number.is_normal())
        && !Digits::parse(text).is_some_and(|digits| digits.equals(&format!("{number:e}")))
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
