//! What identifies a table in Postgres: its OID and its name.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize, Serializer};

/// The OID of a table, or of another object in the catalog. It is displayed and stored as a number.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub(crate) struct Oid(pub(crate) u32);

impl Oid {
    /// No object has this OID, and it precedes all others.
    pub(crate) const INVALID: Self = Self(0);
}

impl fmt::Display for Oid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Oid {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

/// A table's schema and name, as the catalog spells them. It is displayed as `schema.table`, which is also what the
/// configuration matches, and it is stored as an array of two.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
pub(crate) struct TableName {
    pub(crate) schema: String,
    pub(crate) table: String,
}

impl TableName {
    pub(crate) fn new(schema: impl Into<String>, table: impl Into<String>) -> Self {
        Self {
            schema: schema.into(),
            table: table.into(),
        }
    }

    /// `"schema"."table"`, for the server.
    pub(crate) fn quoted(&self) -> String {
        format!("{}.{}", identifier(&self.schema), identifier(&self.table))
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.schema, self.table)
    }
}

impl Serialize for TableName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.schema, &self.table).serialize(serializer)
    }
}

/// A name as an SQL identifier.
pub(crate) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn an_oid_is_stored_as_a_number_also_in_a_key() {
        let parents = BTreeMap::from([(Oid(9), Oid(7)), (Oid(10), Oid(u32::MAX))]);
        let stored = r#"{"9":7,"10":4294967295}"#;
        assert_eq!(serde_json::to_string(&parents).unwrap(), stored);
        assert_eq!(serde_json::from_str(stored).ok(), Some(parents));
    }

    #[test]
    fn a_name_is_quoted_whole_and_displayed_plain() {
        let name = TableName::new("Sales-EU", "a\"b.c");
        assert_eq!(name.quoted(), "\"Sales-EU\".\"a\"\"b.c\"");
        assert_eq!(name.to_string(), "Sales-EU.a\"b.c");
    }

    #[test]
    fn a_name_is_stored_as_an_array() {
        let name = TableName::new("public", "outbox");
        let stored = r#"["public","outbox"]"#;
        assert_eq!(serde_json::to_string(&name).unwrap(), stored);
        assert_eq!(serde_json::from_str::<TableName>(stored).unwrap(), name);
    }

    #[test]
    fn names_are_ordered_by_schema_first() {
        assert!(TableName::new("a", "z") < TableName::new("a-b", "a"));
    }
}
