//! Why a value does not fit a schema, and where.
//!
//! The error names the field by its path, such as `items[1].price`, with `*` for a map key.

use std::borrow::Cow;
use std::fmt;

use super::Shape;
use crate::avro::{Logical, Type};

/// Quotes nothing from the value: the path has the schema's field names, and `*` for map keys.
#[derive(Debug)]
pub(crate) struct Mismatch(Box<(String, Cow<'static, str>)>);

impl Mismatch {
    pub(super) fn wrong_type<'t>(kinds: impl Iterator<Item = &'t Type>, shape: &Shape<'_>) -> Self {
        let found = match shape {
            Shape::Invalid(reason) => return Self::from(*reason),
            Shape::Null => "null",
            Shape::Boolean(_) => "a boolean",
            Shape::Int(_)
            | Shape::Long(_)
            | Shape::Float(_)
            | Shape::Double(_)
            | Shape::Number(_)
            | Shape::Decimal(..) => "a number",
            Shape::Time(..) => "a date or time",
            Shape::Text(_) => "a string",
            Shape::Bytes(_) => "bytes",
            Shape::Array(_) => "an array",
            Shape::Object(_) => "an object",
        };
        let mut expected: Vec<_> = kinds.map(type_name).collect();
        expected.dedup();
        let reason = format!("expected {}, found {found}", expected.join(" or "));
        Self(Box::new((String::new(), reason.into())))
    }

    pub(super) fn in_field(self, name: &str) -> Self {
        self.within(&format!(".{name}"))
    }

    pub(super) fn in_item(self, index: usize) -> Self {
        self.within(&format!("[{index}]"))
    }

    pub(super) fn in_map(self) -> Self {
        self.within(".*")
    }

    pub(super) fn and(mut self, remark: &str) -> Self {
        let (_, reason) = &mut *self.0;
        if !reason.ends_with(remark) {
            *reason = format!("{reason}; {remark}").into();
        }
        self
    }

    fn within(mut self, step: &str) -> Self {
        let (path, _) = &mut *self.0;
        path.insert_str(0, step);
        self
    }
}

impl From<&'static str> for Mismatch {
    fn from(reason: &'static str) -> Self {
        Self(Box::new((String::new(), reason.into())))
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, reason) = &*self.0;
        match path.trim_start_matches('.') {
            "" => f.write_str(reason),
            path => write!(f, "field {path}: {reason}"),
        }
    }
}

fn type_name(kind: &Type) -> &'static str {
    match kind {
        Type::Null => "null",
        Type::Boolean => "boolean",
        Type::Int(_) => "int",
        Type::Long(_) => "long",
        Type::Float => "float",
        Type::Double => "double",
        Type::String => "string",
        Type::Uuid => "uuid",
        Type::Bytes { scale: Some(_), .. } => "decimal",
        Type::Bytes { logical, size, .. } => match (logical, size) {
            (Some(Logical::BigDecimal), _) => "big-decimal",
            (Some(Logical::Uuid), _) => "uuid",
            (Some(Logical::Duration), _) => "the 12 bytes of a duration",
            (None, Some(_)) => "fixed",
            (None, None) => "bytes",
        },
        Type::Enum(_) => "enum",
        Type::Array(_) => "array",
        Type::Map(_) => "map",
        Type::Union(_) => "union",
        Type::Record(_) => "record",
    }
}
