//! Encodes a value by walking it together with a schema. A consumer decodes the same value, apart from the
//! [`EncodeLosses`], or the result is a [`Mismatch`].
//!
//! With a latest or fixed schema, a JSON payload stays a parsed document, because an inferred Connect schema in
//! between would lose values. Transforms of fields see one level of the document as a struct. Columns and
//! inferred values reach the same encoder through the trait `Datum`.
//!
//! A member fills only one field of a record, even if it also matches the alias of another.

mod defaults;
mod mismatch;
mod scalar;
mod union;

use smallvec::SmallVec;

pub(crate) use mismatch::Mismatch;

use super::schema::Field;
use super::{MAX_DEPTH, Record, Schema, TimeUnit, Type};
use crate::common::varint;

type Encoded = Result<(), Mismatch>;

/// A value to encode. Its types belong to `records`, which this module cannot import.
pub(crate) trait Datum<'d>: Copy {
    fn shape(self) -> Shape<'d>;
    /// An item of an array, or a member of an object.
    fn child(self, index: usize) -> Self;
    /// The name of a member.
    fn key(self, index: usize) -> &'d str;
    /// Whether the configured name adjustments turn a member's name into `field`.
    fn adjusts_to(self, index: usize, field: &str) -> bool;
    /// Whether a consumer loses something if a member is left out.
    fn has_value(self, index: usize) -> bool;
    /// Whether an object is named like `record`.
    fn has_name(self, record: &Record) -> bool;
    /// Whether an object has this name, namespace included.
    fn has_full_name(self, name: &str) -> bool;
    /// Whether that name is the object's type. A JSON object has only the name of its place.
    fn declares_name(self) -> bool;
    /// The text of a whole JSON document.
    fn source_text(self) -> Option<&'d str>;
    /// The number that an object of scale and digits stands for.
    fn as_decimal(self) -> Option<Shape<'d>>;
}

/// The top level of a [`Datum`].
pub(crate) enum Shape<'d> {
    Null,
    Boolean(bool),
    Int(i32),
    Long(i64),
    Float(f32),
    Double(f64),
    /// Any other JSON number, as it was written.
    Number(&'d str),
    /// The text of a `numeric` column.
    Decimal(String),
    Time(TimeUnit, i64),
    Text(&'d str),
    Bytes(&'d [u8]),
    /// With the number of items.
    Array(usize),
    /// With the number of members.
    Object(usize),
    /// JSON that cannot be read, and why.
    Invalid(&'static str),
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EncodeOptions {
    /// An object that declares its name fits only a record of that name.
    pub(crate) strict_names: bool,
    /// Confluent's serializers omit the length of top-level bytes.
    pub(crate) unsized_bytes: bool,
    /// The schema was derived from the value, so each record has its fields in the order of the members.
    pub(crate) is_derived: bool,
}

impl Schema {
    /// Appends `datum` to `out`, and returns what the schema could not hold.
    pub(crate) fn encode<'d>(
        &self,
        datum: impl Datum<'d>,
        mut options: EncodeOptions,
        out: &mut Vec<u8>,
    ) -> Result<EncodeLosses, Mismatch> {
        options.unsized_bytes &= matches!(self.root(), Type::Bytes { .. });
        let mut encoder = Encoder {
            schema: self,
            options,
            out,
            losses: EncodeLosses::default(),
            depth: 0,
            trials: union::Trials::default(),
        };
        encoder.value(self.root(), datum)?;
        Ok(encoder.losses)
    }
}

/// What the output lacks of the value so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct EncodeLosses {
    /// Members without a field.
    pub(crate) omitted: u64,
    /// Those of them that have a value.
    pub(crate) omitted_values: u64,
    /// Numbers that are neither the value of their `float` or `double`, nor its shortest text.
    pub(crate) altered_numbers: u64,
    /// Numbers that differ when they are read as a double. Counted only where a union offers a choice, because
    /// the test is slow.
    rounded: u64,
}

struct Encoder<'e> {
    schema: &'e Schema,
    options: EncodeOptions,
    out: &'e mut Vec<u8>,
    losses: EncodeLosses,
    depth: usize,
    trials: union::Trials,
}

impl Encoder<'_> {
    fn value<'d>(&mut self, kind: &Type, datum: impl Datum<'d>) -> Encoded {
        self.trials.count_value()?;
        let shape = self.shape_for(kind, datum);
        self.shaped(kind, datum, &shape)
    }

    /// Some values have a second form, for a type that has no use for their structure.
    fn shape_for<'d>(&self, kind: &Type, datum: impl Datum<'d>) -> Shape<'d> {
        let shape = datum.shape();
        let keeps_structure = || {
            matches!(shape, Shape::Array(_) | Shape::Object(_))
                && self.any_branch(kind, |kind| union::rank(kind, &shape).is_some())
        };
        if let Some(text) = datum.source_text()
            && !keeps_structure()
            && self.any_branch(kind, |kind| scalar::holds_verbatim(kind, text))
        {
            return Shape::Text(text);
        }
        if matches!(shape, Shape::Object(_)) && !keeps_structure() {
            return datum.as_decimal().unwrap_or(shape);
        }
        shape
    }

    fn shaped<'d>(&mut self, kind: &Type, datum: impl Datum<'d>, shape: &Shape<'_>) -> Encoded {
        if self.depth > MAX_DEPTH {
            return Err("the value is nested more than 256 levels deep".into());
        }
        let schema = self.schema;
        self.depth += 1;
        let encoded = match (kind, shape) {
            (Type::Union(branches), _) => self.union(branches, datum, shape),
            (Type::Record(record), Shape::Object(members)) => self.record(record, datum, *members),
            (Type::Array(item), Shape::Array(items)) => self.block(0..*items, |this, index| {
                this.value(schema.get(*item), datum.child(index))
                    .map_err(|mismatch| mismatch.in_item(index))
            }),
            (Type::Map(item), Shape::Object(members)) => self.block(0..*members, |this, index| {
                this.bytes(None, datum.key(index).as_bytes())?;
                this.value(schema.get(*item), datum.child(index))
                    .map_err(Mismatch::in_map)
            }),
            _ => self.scalar(kind, shape),
        };
        self.depth -= 1;
        encoded
    }

    fn record<'d>(&mut self, record: &Record, datum: impl Datum<'d>, members: usize) -> Encoded {
        if self.options.strict_names && datum.declares_name() && !datum.has_name(record) {
            return Err(
                "the record has another name; set latest.compatibility.strict or \
                        id.compatibility.strict to false to match by fields alone"
                    .into(),
            );
        }
        let mut matcher = Matcher::new(datum, members);
        for field in &record.fields {
            let found = if self.options.is_derived {
                matcher.find_in_order(record, field)
            } else {
                matcher.find(record, field)
            };
            match found {
                Some(index) => self.value(self.schema.get(field.kind), datum.child(index)),
                None => self.missing(field),
            }
            .map_err(|mismatch| mismatch.in_field(&field.name))?;
        }
        for (index, is_matched) in matcher.matched.iter().enumerate() {
            if !is_matched {
                self.losses.omitted += 1;
                self.losses.omitted_values += u64::from(datum.has_value(index));
            }
        }
        Ok(())
    }

    fn block<T>(
        &mut self,
        mut items: impl ExactSizeIterator<Item = T>,
        write: impl Fn(&mut Self, T) -> Encoded,
    ) -> Encoded {
        if items.len() > 0 {
            self.length(items.len());
        }
        items.try_for_each(|item| write(self, item))?;
        self.length(0);
        Ok(())
    }

    fn bytes(&mut self, fixed: Option<usize>, bytes: &[u8]) -> Encoded {
        match fixed {
            Some(size) if size != bytes.len() => {
                return Err("the value does not have the schema's fixed size".into());
            }
            None if !self.options.unsized_bytes => self.length(bytes.len()),
            _ => {}
        }
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    fn length(&mut self, length: usize) {
        self.long(length as i64);
    }

    fn long(&mut self, number: i64) {
        varint::write(self.out, number);
    }
}

/// Finds the members of an object for the fields of a record.
struct Matcher<D> {
    object: D,
    matched: SmallVec<bool, 64>,
    /// Where a search begins, since members often come in the order of the fields.
    next: usize,
}

impl<'d, D: Datum<'d>> Matcher<D> {
    fn new(object: D, members: usize) -> Self {
        Self {
            object,
            matched: std::iter::repeat_n(false, members).collect(),
            next: 0,
        }
    }

    fn indexes(&self) -> impl Iterator<Item = usize> {
        (self.next..self.matched.len()).chain(0..self.next)
    }

    /// The member for an alias or adjusted name. It has filled no field, and has no field's name.
    fn find_unclaimed(&self, record: &Record, name: &str) -> Option<usize> {
        let object = self.object;
        let fields = &record.fields;
        let unmatched = || self.indexes().filter(|index| !self.matched[*index]);
        let is_free = |index: usize| fields.iter().all(|field| field.name != object.key(index));
        let aliased = unmatched().find(|index| object.key(*index) == name && is_free(*index));
        aliased.or_else(|| {
            // Of several members, leave those that other fields can take.
            let takers = |index: usize| {
                let fields = fields.iter();
                fields
                    .filter(|field| object.adjusts_to(index, &field.name))
                    .count()
            };
            unmatched()
                .filter(|index| object.adjusts_to(*index, name) && is_free(*index))
                .min_by(|left, right| takers(*left).cmp(&takers(*right)))
        })
    }

    fn find(&mut self, record: &Record, field: &Field) -> Option<usize> {
        let mut names = std::iter::once(&field.name).chain(&field.aliases);
        let index = self
            .indexes()
            .find(|index| self.object.key(*index) == field.name)
            .or_else(|| names.find_map(|name| self.find_unclaimed(record, name)))?;
        self.matched[index] = true;
        self.next = index + 1;
        Some(index)
    }

    /// [`Matcher::find`], which first tries the next member by its adjusted name too. A search for each adjusted
    /// name would take quadratic time, and a derived record is as wide as the payload.
    fn find_in_order(&mut self, record: &Record, field: &Field) -> Option<usize> {
        let index = self.next;
        let is_next = self.matched.get(index) == Some(&false)
            && (self.object.key(index) == field.name || self.object.adjusts_to(index, &field.name));
        if !is_next {
            return self.find(record, field);
        }
        self.matched[index] = true;
        self.next = index + 1;
        Some(index)
    }

    fn unmatched(&self) -> usize {
        self.matched.iter().filter(|matched| !**matched).count()
    }
}
