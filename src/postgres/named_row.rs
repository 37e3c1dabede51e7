//! Reads the result of a query on a [`Connection`](super::Connection) by column name.

use std::collections::HashMap;
use std::str::FromStr;

use crate::common::error::Failure;

/// A result row in text format. Reading a column that the query lacks is an error, unlike reading a NULL.
#[derive(Debug)]
pub(crate) struct NamedRow {
    /// The purpose of the query, for error messages.
    pub(super) attempt: String,
    pub(super) values: HashMap<String, Option<String>>,
}

impl NamedRow {
    /// The text of a column; `None` for NULL.
    pub(crate) fn text(&self, column: &str) -> Result<Option<&str>, Failure> {
        let attempt = &self.attempt;
        let value = self.values.get(column).map(|value| value.as_deref());
        value.ok_or_else(|| Failure::internal(format!("{attempt}: result {column} is missing")))
    }

    /// Whether a boolean column is true, as opposed to false or NULL.
    pub(crate) fn is_true(&self, column: &str) -> Result<bool, Failure> {
        Ok(self.text(column)? == Some("t"))
    }

    /// Parses a column that must not be NULL.
    pub(crate) fn number<T: FromStr>(&self, column: &str) -> Result<T, Failure> {
        super::number(&self.attempt, self.text(column)?.unwrap_or_default())
    }

    /// Parses a column; `None` for NULL.
    pub(crate) fn optional_number<T: FromStr>(&self, column: &str) -> Result<Option<T>, Failure> {
        self.text(column)?.map(|_| self.number(column)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_column_is_not_taken_for_null() {
        let row = NamedRow {
            attempt: "count".to_owned(),
            values: HashMap::from([
                ("rows".to_owned(), Some("7".to_owned())),
                ("oldest".to_owned(), None),
            ]),
        };
        assert_eq!(row.optional_number::<u64>("rows").unwrap(), Some(7));
        assert_eq!(row.optional_number::<u64>("oldest").unwrap(), None);
        assert!(row.number::<u64>("oldest").is_err());
        assert!(row.optional_number::<u64>("newest").is_err());
    }
}
