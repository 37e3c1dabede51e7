//! The change event of a logical message.

use std::borrow::Cow;
use std::sync::Arc;

use super::Op;
use super::envelope::{Envelope, text};
use crate::config::SourceConnector;
use crate::records::draft::Part;
use crate::records::schema::{Field, Kind, Schema};
use crate::records::types::{binary_schema, present_binary};
use crate::records::value::{Struct, Value};
use crate::source::row::LogicalMessage;

#[derive(Debug)]
pub(super) struct Schemas {
    key: Arc<Schema>,
    message: Arc<Schema>,
    value: Arc<Schema>,
}

impl Schemas {
    pub(super) fn new(
        connector: &SourceConnector,
        source: &Arc<Schema>,
        transaction: &Arc<Schema>,
    ) -> Self {
        let prefix = || ("prefix", Schema::optional(Kind::String));
        let content = binary_schema(connector.routing.values.binary).or_null();
        let key = Schema::record("io.debezium.connector.postgresql.MessageKey", [prefix()]);
        let message = Arc::new(Schema::record(
            "io.debezium.connector.postgresql.Message",
            [prefix(), ("content", content)],
        ));
        let value = Schema::record(
            "io.debezium.connector.postgresql.MessageValue",
            [
                ("op", Arc::new(Schema::new(Kind::String))),
                ("ts_ms", Arc::new(Schema::optional(Kind::Int64))),
                ("source", Arc::clone(source)),
                ("transaction", Arc::clone(transaction)),
                ("message", Arc::clone(&message)),
            ],
        );
        Self {
            key: Arc::new(key),
            message,
            value: Arc::new(value),
        }
    }
}

/// The key and the value. A `decoded` message is a create without a key, with its members as `after`.
pub(super) fn build<'a>(
    envelope: &Envelope<'_, 'a>,
    message: &LogicalMessage<'a>,
    decoded: Option<Struct<'static>>,
) -> (Part<'a>, Part<'a>) {
    let schemas = &envelope.blocks.message;
    let values = |op: Op, last| {
        let now_ms = Value::Int64(envelope.metadata.now_us / 1000);
        let source = envelope.source("", "");
        let transaction = envelope.transaction();
        vec![text(op.code()), now_ms, source, transaction, last]
    };
    if let Some(after) = decoded {
        let mut fields = schemas.value.fields().to_vec();
        fields.pop();
        fields.push(Field {
            name: "after".into(),
            schema: Arc::clone(&after.schema),
        });
        let mut schema = Schema::new(Kind::Struct(fields));
        schema.name = Some("io.debezium.connector.postgresql.MessageValue.Envelope".into());
        let values = values(Op::Create, Value::Struct(after));
        return (Part::NULL, Part::of_struct(&Arc::new(schema), values));
    }
    let mode = envelope.connector.routing.values.binary;
    let content = present_binary(mode, Cow::Borrowed(message.content));
    let block = Part::of_struct(&schemas.message, vec![text(message.prefix), content]);
    (
        Part::of_struct(&schemas.key, vec![text(message.prefix)]),
        Part::of_struct(&schemas.value, values(Op::Message, block.value)),
    )
}
