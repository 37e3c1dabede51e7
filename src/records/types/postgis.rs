//! PostGIS's `geometry` and `geography`. Their text is extended WKB in hex.
//!
//! In JSON, a value is `{"wkb":"AQEAACDmEAAAAAAAAAAA8D8AAAAAAAAAQA==","srid":4326}`. The invented value of a NOT
//! NULL column in a delete is an empty collection.

use std::sync::Arc;

use super::describe::field;
use crate::records::schema::{Kind, Schema};
use crate::records::value::{Struct, Value};

/// The bit of the geometry type that announces an SRID.
const HAS_SRID: u32 = 0x2000_0000;

const EMPTY_COLLECTION: [u8; 9] = [1, 7, 0, 0, 0, 0, 0, 0, 0];

/// Debezium makes it optional also for a `NOT NULL` column.
pub(super) fn geometry_schema() -> Schema {
    schema("io.debezium.data.geometry.Geometry", "Geometry").or_null()
}

pub(super) fn geography_schema() -> Schema {
    schema("io.debezium.data.geometry.Geography", "Geography")
}

fn schema(name: &'static str, doc: &'static str) -> Schema {
    let fields = vec![
        field("wkb", Schema::new(Kind::Bytes)),
        field("srid", Schema::optional(Kind::Int32)),
    ];
    let mut schema = Schema::logical(Kind::Struct(fields), name);
    schema.doc = Some(doc);
    schema
}

pub(super) fn decode<'a>(schema: &Arc<Schema>, text: &str) -> Option<Value<'a>> {
    let wkb = faster_hex::hex_decode_vec(text.as_bytes()).ok()?;
    let is_little_endian = *wkb.first()? != 0;
    let word = |at: usize| {
        let bytes = *wkb.get(at..)?.first_chunk()?;
        Some(if is_little_endian {
            u32::from_le_bytes(bytes)
        } else {
            u32::from_be_bytes(bytes)
        })
    };
    let srid = match word(1)? & HAS_SRID {
        0 => Value::Null,
        _ => Value::Int32(word(5)?.cast_signed()),
    };
    Some(value(schema, wkb, srid))
}

pub(super) fn empty<'a>(schema: &Arc<Schema>) -> Value<'a> {
    value(schema, EMPTY_COLLECTION.to_vec(), Value::Null)
}

fn value<'a>(schema: &Arc<Schema>, wkb: Vec<u8>, srid: Value<'a>) -> Value<'a> {
    Value::Struct(Struct {
        schema: Arc::clone(schema),
        values: vec![Value::Bytes(wkb), srid],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_srid_is_read_in_either_byte_order() {
        let srid = |text| match decode(&Arc::new(geometry_schema()), text)? {
            Value::Struct(mut members) => members.values.pop(),
            _ => None,
        };
        assert_eq!(srid("0101000020E6100000"), Some(Value::Int32(4326)));
        assert_eq!(srid("0020000001000010E6"), Some(Value::Int32(4326)));
        assert_eq!(srid("010700000000000000"), Some(Value::Null));
        for text in ["", "01", "0101000020E6", "0", "POINT(1 2)"] {
            assert_eq!(srid(text), None, "{text}");
        }
    }
}
