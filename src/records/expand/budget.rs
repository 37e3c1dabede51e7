//! The limit on what an inferred schema adds to a document.
//!
//! Two things can grow with the square of a document's size. Each object in an array gets a null for every member
//! that only its peers have, and each struct has its whole path as its name. Both are counted before they are
//! allocated. The schema itself is linear in the document, but an object that serves as a map gets a field for each
//! entry, which takes a hundred times the entry's size. Its fields and structs are therefore counted too.
//!
//! The limit does not bound memory. Building a record takes about 10 times the document's size, or 20 times for an
//! array of one-digit numbers, and the additions take up to four times what they count. Avro needs twice as much for
//! an array whose objects have different members.
//!
//! The limit does not follow `max.request.size`, because Avro writes a null as one byte, and a record of the default
//! 100 MiB would take gigabytes to build.

use super::search::NameSearch;
use crate::common::json_string::escaped_len_max;
use crate::records::json::Node;
use crate::records::problem::RowProblem;
use crate::records::schema::{Field, Kind, Schema};

/// Room for a million nulls with names of 32 bytes. Avro, which takes one byte for a null, fills a record of
/// Kafka's default size with that many.
const BYTES_PER_DOCUMENT: usize = 64 << 20;
/// Lets a large array keep its optional members, as a small one does.
const BYTES_PER_DOCUMENT_BYTE: usize = 4;
/// About the memory of a value. It is fixed, so that every build accepts the same documents.
const NULL_BYTES: usize = 32;
/// A converter needs a few times these to write a schema. They leave room for an object with 100,000 members.
const FIELD_BYTES: usize = 512;
const STRUCT_BYTES: usize = 1024;
/// The texts of a schema repeat the name of a struct.
const NAME_COPIES: usize = 4;

/// A form would add more to its document than the [`Budget`] allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::records) struct TooLarge;

impl From<TooLarge> for RowProblem {
    fn from(_: TooLarge) -> Self {
        RowProblem::new(format!(
            "the JSON cannot be expanded, because its inferred schema would add more than the limit of \
             {} MiB plus {BYTES_PER_DOCUMENT_BYTE} times the JSON's size, as with objects whose \
             member names are data; JsonConverter with schemas.enable=false keeps every value",
            BYTES_PER_DOCUMENT >> 20
        ))
    }
}

/// The bytes that one form may still add to its document.
#[derive(Debug)]
pub(super) struct Budget {
    remaining: usize,
}

impl Budget {
    pub(super) fn new(document_bytes: usize) -> Self {
        let proportional = document_bytes.saturating_mul(BYTES_PER_DOCUMENT_BYTE);
        Self {
            remaining: proportional.saturating_add(BYTES_PER_DOCUMENT),
        }
    }

    /// Counts one struct of a schema, without the structs in its `fields`.
    pub(super) fn count_struct(&mut self, name: &str, fields: &[Field]) -> Result<(), TooLarge> {
        self.take(STRUCT_BYTES)?;
        self.take(fields.len().saturating_mul(FIELD_BYTES))?;
        self.take(escaped_len_max(name).saturating_mul(NAME_COPIES))
    }

    /// Counts the fields of `schema` that the objects in `node` lack. Each has its name in a JSON record.
    pub(super) fn count_nulls(&mut self, node: &Node<'_>, schema: &Schema) -> Result<(), TooLarge> {
        match (node, &schema.kind) {
            (Node::Array(items), Kind::Array(item_schema)) => {
                for item in items {
                    self.count_nulls(item, item_schema)?;
                }
            }
            (Node::Object(members), Kind::Struct(fields)) => {
                let mut search = NameSearch::default();
                for field in fields {
                    match search.find(members, |member| &*member.0, &field.name) {
                        Some(at) => self.count_nulls(&members[at].1, &field.schema)?,
                        None => self.take(NULL_BYTES + escaped_len_max(&field.name))?,
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn take(&mut self, bytes: usize) -> Result<(), TooLarge> {
        self.remaining = self.remaining.checked_sub(bytes).ok_or(TooLarge)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::EmptyMembers;
    use crate::records::expand::Inference;
    use crate::records::json;

    fn bytes_of_nulls(text: &str) -> usize {
        let (node, _) = json::parse_checked(text).unwrap();
        let inference = Inference::of_messages(EmptyMembers::Unset);
        let Ok(Some(schema)) = inference.schema(&node) else {
            panic!("{text} has no schema");
        };
        let mut budget = Budget::new(0);
        budget.count_nulls(&node, &schema).unwrap();
        BYTES_PER_DOCUMENT - budget.remaining
    }

    #[test]
    fn only_absent_members_count() {
        assert_eq!(bytes_of_nulls(r#"[{"a":1,"b":2},{"b":null,"a":3}]"#), 0);
        assert_eq!(bytes_of_nulls(r#"[{"a":1},{"bb":2}]"#), 33 + 34);
        assert_eq!(bytes_of_nulls(r#"[{"o":{"a":1}},{"o":{}}]"#), 33);
        assert_eq!(bytes_of_nulls(r#"[[{"a":1}],[{},null,{}]]"#), 2 * 33);
        assert_eq!(bytes_of_nulls(r#"[{"\u0001":1},{}]"#), 32 + 9);
    }

    #[test]
    fn the_limit_grows_with_the_document() {
        let mut budget = Budget::new(1000);
        assert_eq!(budget.take((64 << 20) + 4000), Ok(()));
        assert_eq!(budget.take(1), Err(TooLarge));
    }
}
