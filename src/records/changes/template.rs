//! Writes a table's JSON change events from prepared fragments, without a tree of values.
//!
//! It writes the same bytes as the envelope and JsonConverter, which handle whatever is unusual and report
//! every error.
//!
//! A test compares both on random rows.

use std::borrow::Cow;

use super::envelope::{Metadata, TableSchemas, VERSION};
use super::{Images, Op};
use crate::common::json_string::write_string;
use crate::common::record::{Header, Record};
use crate::config::{Converter, JsonConverter, PredicateTest, TransformKind};
use crate::postgres::row::Cell;
use crate::records::columns::{BoundColumn, Row, Table};
use crate::records::convert::{self, write_json};
use crate::records::draft::legal_timestamp;
use crate::records::schema::Schema;
use crate::records::types::Codec;
use crate::records::value::Value;
use crate::records::{RecordBuilder, names, transform};
use crate::source::row::{Relation, ValueMarks};

/// Room for the numbers of an envelope, and its fragments that are the same for all tables.
const METADATA_BYTES: usize = 448;

#[derive(Debug)]
pub(super) struct Template {
    topic: String,
    headers: Vec<Header<'static>>,
    key: Object,
    row: Object,
    /// The text before `source.ts_ms`, before `sequence` and before `txId`.
    source: [String; 3],
    /// The length of a value without its cells.
    fixed_bytes: usize,
    /// `source.snapshot` is `false` in the stream, and not null.
    fills_snapshot_field: bool,
}

/// The JSON object of some columns.
#[derive(Debug)]
struct Object {
    options: JsonConverter,
    /// What precedes the payload of the key or value; empty without schemas.
    schema: String,
    /// For each column, what precedes its value.
    members: Vec<String>,
}

impl Template {
    /// `None` unless both converters are JsonConverter, and the chain at most renames the topic.
    pub(super) fn new(
        relation: &Relation,
        table: &Table,
        schemas: &TableSchemas,
        builder: &RecordBuilder,
    ) -> Option<Self> {
        let connector = &builder.connector;
        let chain = &connector.routing.transforms;
        let converters = &connector.routing.converters;
        let (Converter::Json(key), Converter::Json(value)) = (&converters.key, &converters.value)
        else {
            return None;
        };
        let only_renames = chain.iter().all(|transform| {
            let test = transform.predicate.as_ref().map(|it| &it.test);
            matches!(transform.kind, TransformKind::RegexRouter(_))
                && matches!(test, None | Some(PredicateTest::TopicNameMatches(_)))
        });
        let topic = transform::final_topic(chain, table.topic.clone())
            .filter(|topic| only_renames && names::is_topic(topic))?;
        let headers = builder.context_headers.iter().map(|(name, text)| {
            let schema = &*builder.context_schema;
            let text = Value::String(text.clone().into());
            let value = convert::convert(&converters.header, Some(schema), text).ok()?;
            let name = Cow::Borrowed(*name);
            Some(Header { name, value })
        });
        let source = [
            format!(
                r#","source":{{"version":"{VERSION}","connector":"postgresql","name":{},"ts_ms":"#,
                quoted(&connector.topic_prefix)
            ),
            format!(
                r#","db":{},"sequence":"["#,
                quoted(&connector.database.dbname)
            ),
            format!(
                r#","schema":{},"table":{},"txId":"#,
                quoted(&relation.name.schema),
                quoted(&relation.name.table)
            ),
        ];
        let row = Object::new(*value, &schemas.envelope, &table.columns);
        let fragments = source.iter().map(String::len).sum::<usize>();
        Some(Self {
            topic,
            fills_snapshot_field: value.null_to_default || converters.fills_snapshot_field,
            headers: headers.collect::<Option<_>>()?,
            key: Object::new(*key, &table.key_schema, &table.key),
            fixed_bytes: METADATA_BYTES + fragments + row.fixed_bytes(),
            row,
            source,
        })
    }

    /// `None` if the record needs the envelope.
    pub(super) fn write<'a>(
        &'a self,
        table: &'a Table,
        op: Op,
        images: &Images<'a>,
        metadata: &Metadata<'_>,
    ) -> Option<Record<'a>> {
        let is_key_change = op != Op::Update && images.before.is_some() && images.after.is_some();
        let is_marked = metadata.details.value_marks != ValueMarks::default();
        if is_key_change || is_marked || metadata.details.origin.is_some() {
            return None;
        }
        let row = images.after.as_ref().or(images.before.as_ref())?;
        let key = if table.is_keyed {
            Some(self.key(table, row)?)
        } else {
            None
        };
        let value = match op {
            Op::Tombstone => None,
            _ => Some(self.value(table, op, images, metadata, row.new.message_bytes())?),
        };
        let headers = self.headers.iter().map(|header| Header {
            name: Cow::Borrowed(&*header.name),
            value: header.value.as_deref().map(Cow::Borrowed),
        });
        Some(Record {
            topic: Cow::Borrowed(&self.topic),
            partition: None,
            key: key.map(|text| Cow::Owned(text.into_bytes())),
            value: value.map(|text| Cow::Owned(text.into_bytes())),
            headers: headers.collect(),
            timestamp_ms: legal_timestamp(metadata.time_ms).ok()?,
        })
    }

    fn key<'a>(&self, table: &'a Table, row: &Row<'a>) -> Option<String> {
        let mut out = String::with_capacity(self.key.fixed_bytes() + 48);
        out.push_str(&self.key.schema);
        self.key.write(&mut out, &table.key, Some(row))?;
        Some(self.key.close(out))
    }

    fn value<'a>(
        &self,
        table: &'a Table,
        op: Op,
        images: &Images<'a>,
        metadata: &Metadata<'_>,
        cell_bytes: usize,
    ) -> Option<String> {
        // Quotes in the cells are escaped, and JSON has many.
        let mut out = String::with_capacity(self.fixed_bytes + cell_bytes + cell_bytes / 4);
        out.push_str(&self.row.schema);
        out.push_str(r#"{"before":"#);
        self.row
            .write(&mut out, &table.columns, images.before.as_ref())?;
        out.push_str(r#","after":"#);
        self.row
            .write(&mut out, &table.columns, images.after.as_ref())?;
        self.write_blocks(&mut out, metadata)?;
        let mut now = itoa::Buffer::new();
        let (now_us, now_ms) = with_millis(now.format(metadata.now_us))?;
        let times = [r#"","ts_ms":"#, now_ms, r#","ts_us":"#, now_us];
        out.extend([r#","op":""#, op.code()]);
        out.extend(times);
        out.extend([r#","ts_ns":"#, now_us, "000}"]);
        Some(self.row.close(out))
    }

    /// Writes `source` and `transaction`.
    fn write_blocks(&self, out: &mut String, metadata: &Metadata<'_>) -> Option<()> {
        let [mut time, mut lsn, mut xid, mut other] = [itoa::Buffer::new(); 4];
        let (time_us, time_ms) = with_millis(time.format(metadata.source_us()))?;
        let lsn = lsn.format(metadata.lsn.as_u64());
        let xid = xid.format(metadata.xid()?);
        out.extend([&self.source[0], time_ms, r#","snapshot":"#]);
        let default = self.fills_snapshot_field.then_some("false");
        match metadata.snapshot().or(default) {
            Some(place) => out.extend(["\"", place, "\""]),
            None => out.push_str("null"),
        }
        out.push_str(&self.source[1]);
        match metadata.details.previous_commit {
            Some(previous) => out.extend([r#"\""#, other.format(previous.as_u64()), r#"\""#]),
            None => out.push_str("null"),
        }
        out.extend([r#",\""#, lsn, r#"\"]","ts_us":"#, time_us]);
        out.extend([r#","ts_ns":"#, time_us, "000"]);
        if metadata.is_incremental() {
            out.extend([&self.source[2], r#"null,"lsn":null"#]);
        } else {
            out.extend([&self.source[2], xid, r#","lsn":"#, lsn]);
        }
        out.push_str(r#","xmin":null,"origin":null,"origin_lsn":null},"transaction":"#);
        match metadata.order {
            Some((total, of_table)) => {
                out.extend([r#"{"id":""#, xid, ":", lsn]);
                out.extend([r#"","total_order":"#, other.format(total)]);
                out.extend([r#","data_collection_order":"#, other.format(of_table), "}"]);
            }
            None => out.push_str("null"),
        }
        Some(())
    }
}

/// The digits of a time in microseconds, and in milliseconds. `None` unless it is after 1970, and fits 64 bits
/// in nanoseconds.
fn with_millis(micros: &str) -> Option<(&str, &str)> {
    let is_usual = micros.len() == 16 && matches!(micros.as_bytes()[0], b'1'..=b'8');
    is_usual.then(|| (micros, &micros[..13]))
}

fn quoted(text: &str) -> String {
    let mut out = String::new();
    write_string(&mut out, text);
    out
}

impl Object {
    fn new(options: JsonConverter, schema: &Schema, columns: &[BoundColumn]) -> Self {
        let members = columns.iter().enumerate().map(|(at, column)| {
            let comma = if at == 0 { "" } else { "," };
            format!("{comma}{}:", quoted(&column.name))
        });
        let schema = if options.schemas {
            format!(
                r#"{{"schema":{},"payload":"#,
                schema.json(options.decimal_numeric)
            )
        } else {
            String::new()
        };
        Self {
            options,
            schema,
            members: members.collect(),
        }
    }

    fn fixed_bytes(&self) -> usize {
        self.schema.len() + self.members.iter().map(String::len).sum::<usize>()
    }

    fn write<'a>(
        &self,
        out: &mut String,
        columns: &'a [BoundColumn],
        row: Option<&Row<'a>>,
    ) -> Option<()> {
        let Some(row) = row else {
            out.push_str("null");
            return Some(());
        };
        out.push('{');
        for (member, column) in self.members.iter().zip(columns) {
            out.push_str(member);
            match row.new.cell(column.index) {
                Cell::Text(cell) if column.is_plain() => {
                    let text = std::str::from_utf8(cell).ok()?;
                    match column.codec {
                        Codec::Text => write_string(out, text),
                        _ if cell.iter().all(|it| matches!(it, b'0'..=b'9' | b'-')) => {
                            out.push_str(text);
                        }
                        // A snapshot statement may select any type for the column.
                        _ => return None,
                    }
                }
                _ => write_json(
                    self.options,
                    out,
                    &column.schema,
                    &column.read_change(row).ok()?,
                )
                .ok()?,
            }
        }
        out.push('}');
        Some(())
    }

    fn close(&self, mut out: String) -> String {
        if self.options.schemas {
            out.push('}');
        }
        out
    }
}
