//! Converts the text rows of a simple query into any type that implements `Deserialize`.
//!
//! - A struct takes the columns that have the names of its fields.
//! - A tuple takes the leading columns, and a scalar takes the first.
//! - A struct, tuple or collection that has to come from a single column is read as JSON.
//!
//! Only an `Option` accepts NULL. An error never quotes a value, which may be from a user's row.

use std::any::type_name;
use std::str::FromStr;

use serde::de::value::{Error, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;

use crate::common::error::Failure;

/// The rows of all statements of a query, in order.
pub(crate) struct QueryResult {
    /// The purpose of the query, for error messages.
    pub(super) attempt: String,
    pub(super) rows: Vec<Vec<Field>>,
}

pub(super) struct Field {
    pub(super) column: String,
    /// `None` for NULL.
    pub(super) text: Option<String>,
}

impl QueryResult {
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn rows<T: DeserializeOwned>(&self) -> Result<Vec<T>, Failure> {
        self.rows.iter().map(|row| self.convert(row)).collect()
    }

    /// The first row, if there is one.
    pub(crate) fn optional_row<T: DeserializeOwned>(&self) -> Result<Option<T>, Failure> {
        self.rows.first().map(|row| self.convert(row)).transpose()
    }

    /// The first row of a query that always returns one.
    pub(crate) fn row<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        self.optional_row()?
            .ok_or_else(|| Failure::internal(format!("{}: no row returned", self.attempt)))
    }

    /// Whether the first value is true, as opposed to false, NULL or no row.
    pub(crate) fn is_true(&self) -> Result<bool, Failure> {
        Ok(self.optional_row()? == Some(Some(true)))
    }

    /// Reads the first row and removes it, because the others come from another statement.
    pub(crate) fn take_row<T: DeserializeOwned>(&mut self) -> Result<T, Failure> {
        let row = self.row()?;
        self.rows.remove(0);
        Ok(row)
    }

    /// The values of each row from the column `start` on, for columns that only the user's table defines.
    pub(crate) fn into_texts(self, start: usize) -> impl Iterator<Item = Vec<Option<String>>> {
        self.rows.into_iter().map(move |row| {
            row.into_iter()
                .skip(start)
                .map(|field| field.text)
                .collect()
        })
    }

    fn convert<T: DeserializeOwned>(&self, row: &[Field]) -> Result<T, Failure> {
        T::deserialize(Fields(row))
            .map_err(|error| Failure::internal(format!("{}: {error}", self.attempt)))
    }
}

/// A row, or one of its columns.
struct Fields<'a>(&'a [Field]);

impl<'a> Fields<'a> {
    fn text(&self) -> Result<&'a str, Error> {
        let Some(field) = self.0.first() else {
            return Err(Error::custom("the result has no column"));
        };
        field.text.as_deref().ok_or_else(|| self.error("is NULL"))
    }

    fn parse<T: FromStr>(&self) -> Result<T, Error> {
        self.text()?
            .parse()
            .map_err(|_| self.error(&format!("is not a {}", type_name::<T>())))
    }

    fn error(&self, problem: &str) -> Error {
        Error::custom(format!("column {} {problem}", self.0[0].column))
    }
}

macro_rules! parse_numbers {
    ($($method:ident => $visit:ident),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(self.parse()?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Fields<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.len() > 1 {
            return visitor.visit_seq(SeqDeserializer::new(self.0.chunks(1).map(Fields)));
        }
        serde_json::Deserializer::from_str(self.text()?)
            .deserialize_any(visitor)
            .map_err(|error| self.error(&format!("has unexpected JSON at byte {}", error.column())))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        names: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.0.len() == 1 {
            return self.deserialize_any(visitor);
        }
        // Serde alone would take a missing column for NULL.
        let mut fields = Vec::new();
        for name in names {
            let Some(field) = self.0.chunks(1).find(|field| field[0].column == *name) else {
                return Err(Error::custom(format!("column {name} is missing")));
            };
            fields.push(Fields(field));
        }
        visitor.visit_seq(SeqDeserializer::new(fields.into_iter()))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0.first() {
            Some(Field { text: None, .. }) => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.text()? {
            "t" => visitor.visit_bool(true),
            "f" => visitor.visit_bool(false),
            _ => Err(self.error("is not a boolean")),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(self.text()?)
    }

    parse_numbers! {
        deserialize_i32 => visit_i32, deserialize_i64 => visit_i64, deserialize_i128 => visit_i128,
        deserialize_u32 => visit_u32, deserialize_u64 => visit_u64, deserialize_f64 => visit_f64
    }

    forward_to_deserialize_any! {
        i8 i16 u8 u16 u128 f32 char str bytes byte_buf unit unit_struct newtype_struct seq tuple
        tuple_struct map enum identifier ignored_any
    }
}

impl<'de> IntoDeserializer<'de> for Fields<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;
    use crate::common::lsn::Lsn;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Count {
        rows: u64,
        oldest: Option<i64>,
    }

    fn result(row: &[(&str, Option<&str>)]) -> QueryResult {
        let fields = row.iter().map(|&(column, text)| Field {
            column: column.to_owned(),
            text: text.map(str::to_owned),
        });
        QueryResult {
            attempt: "count".to_owned(),
            rows: vec![fields.collect()],
        }
    }

    fn error<T: DeserializeOwned>(row: &[(&str, Option<&str>)]) -> String {
        result(row).row::<T>().err().unwrap().to_string()
    }

    #[test]
    fn a_struct_is_read_by_name_and_a_tuple_by_position() {
        let row = result(&[
            ("is_new", Some("t")),
            ("oldest", None),
            ("lsn", Some("16/B374D848")),
            ("rows", Some("7")),
        ]);
        let count = Count {
            rows: 7,
            oldest: None,
        };
        assert_eq!(row.row::<Count>().unwrap(), count);
        assert_eq!(
            row.row::<(bool, Option<String>, Lsn)>().unwrap(),
            (true, None, "16/B374D848".parse().unwrap())
        );
        assert_eq!(row.row::<String>().unwrap(), "t");
        assert!(row.is_true().unwrap());
        assert!(!result(&[("is_new", None)]).is_true().unwrap());
    }

    #[test]
    fn a_single_column_holds_nested_values_as_json() {
        let count = result(&[("count", Some(r#"{"rows": 7, "oldest": -1}"#))]);
        assert_eq!(count.row::<Count>().unwrap().oldest, Some(-1));
        let list = result(&[("name", Some("\"a\"")), ("ids", Some("[1, 2]"))]);
        assert_eq!(
            list.row::<(String, Vec<u32>)>().unwrap(),
            ("\"a\"".to_owned(), vec![1, 2])
        );
    }

    #[test]
    fn a_missing_column_is_not_taken_for_null() {
        let row = [("rows", Some("7")), ("newest", None)];
        assert_eq!(error::<Count>(&row), "count: column oldest is missing");
    }

    #[test]
    fn an_error_names_the_column_but_not_its_value() {
        assert_eq!(error::<String>(&[("id", None)]), "count: column id is NULL");
        let row = [("id", Some("\"secret\""))];
        assert_eq!(error::<u64>(&row), "count: column id is not a u64");
        assert_eq!(error::<bool>(&row), "count: column id is not a boolean");
        assert_eq!(
            error::<Count>(&row),
            "count: column id has unexpected JSON at byte 8"
        );
    }
}
