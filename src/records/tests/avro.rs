//! Writing with a registered Avro schema. The registry's responses are supplied by the tests.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

use super::*;
use crate::avro::{Registered, Schema};
use crate::records::Conversion;

const LATEST: [(&str, &str); 5] = [
    ("value.converter", "io.confluent.connect.avro.AvroConverter"),
    ("value.converter.schema.registry.url", "http://localhost:1"),
    ("value.converter.auto.register.schemas", "false"),
    ("value.converter.use.latest.version", "true"),
    ("transforms.outbox.table.expand.json.payload", "true"),
];
/// The commit time of [`change`].
const NOW_MS: i64 = 1_700_000_000_123;
const TOMBSTONE: &str = "tombstone";
const WARN: (&str, &str) = ("event.converting.failure.handling.mode", "warn");

struct Writer {
    builder: RecordBuilder,
    schema: String,
    headers: Vec<String>,
    key: Vec<u8>,
}

impl Writer {
    fn new(properties: &[(&str, &str)]) -> Self {
        let mut builder = builder(&[&LATEST, properties].concat());
        builder.bind(&relation(), &facts()).unwrap();
        Self {
            builder,
            schema: String::new(),
            headers: Vec::new(),
            key: Vec::new(),
        }
    }

    /// The decoded value of a row, or the reason why it is poison.
    fn row(&mut self, schema: &str, payload: &str) -> Result<String, String> {
        let relation = relation();
        let (bytes, spans) = row(&["1", "o", "k", payload, "7", "1.50"]);
        let new = Tuple::new(&bytes, &spans);
        self.item(
            schema,
            &Item::Change(change(&relation, Operation::Insert { new })),
        )
    }

    fn item(&mut self, schema: &str, item: &Item<'_>) -> Result<String, String> {
        let parsed = || Schema::parse(schema, &[]).unwrap();
        if self.schema != schema {
            schema.clone_into(&mut self.schema);
            self.builder.avro = super::super::AvroWriters::new(&self.builder.connector);
        }
        let converted = self.builder.convert(item, NOW_MS);
        let Conversion::Record(record, pending) = converted.map_err(|poison| poison.reason)? else {
            panic!("a record was expected")
        };
        let mut record = record.into_owned();
        let mut pending = pending.unwrap_or_default();
        let avro = self.builder.avro();
        while let Some(request) = avro
            .advance(&mut record, &mut pending, NOW_MS)
            .map_err(|error| error.reason)?
        {
            let registered = Registered {
                id: 1,
                schema: parsed(),
            };
            avro.resolved(&record.topic, &request, Ok(registered), NOW_MS);
        }
        let values = record
            .headers
            .iter()
            .filter_map(|header| header.value.as_deref());
        self.headers = values
            .map(|value| String::from_utf8_lossy(value).into())
            .collect();
        self.key = record.key.as_deref().unwrap_or_default().to_vec();
        Ok(record.value.map_or_else(
            || TOMBSTONE.to_owned(),
            |value| parsed().decode_confluent(&value[5..]).unwrap(),
        ))
    }

    /// Like [`Self::row`], with the payload `null` and this type and text in column `n`.
    fn column(&mut self, schema: &str, pg_type: &str, text: &str) -> Result<String, String> {
        let mut facts = facts();
        facts.columns[5].pg_type = type_named(pg_type);
        self.snapshot_row(schema, &facts, &["1", "o", "k", "null", "7", text])
    }

    fn snapshot_row(
        &mut self,
        schema: &str,
        facts: &TableFacts,
        cells: &[&str],
    ) -> Result<String, String> {
        let relation = relation();
        let (bytes, spans) = row(cells);
        self.builder.bind(&relation, facts).unwrap();
        let new = Tuple::new(&bytes, &spans);
        let item = Item::Change(change(&relation, Operation::Read { new }));
        self.item(schema, &item)
    }

    /// Checks a table of lines `type | JSON | outcome`. The outcome is `=`, the decoded JSON, or `!`
    /// and a part of the error. The value is field `f` of a record.
    fn check(&mut self, table: &str) {
        for line in table.lines().filter(|line| !line.trim().is_empty()) {
            let [kind, json, outcome] = line.split('|').map(str::trim).collect::<Vec<_>>()[..]
            else {
                panic!("{line}")
            };
            let schema = record(
                "Order",
                &format!(r#"{{"name":"f","type":{}}}"#, expand_types(kind)),
            );
            let payload = match json {
                "missing" => "{}".to_owned(),
                _ => format!(r#"{{"f":{json}}}"#),
            };
            let found = self.row(&schema, &payload);
            match outcome.strip_prefix('!') {
                Some(error) => assert!(
                    found
                        .as_ref()
                        .is_err_and(|found| found.contains(error) && found.contains("field f")),
                    "{line}: {found:?}"
                ),
                None if outcome == "=" => assert_eq!(found, Ok(payload), "{line}"),
                None => assert_eq!(found, Ok(format!(r#"{{"f":{outcome}}}"#)), "{line}"),
            }
        }
    }
}

/// An array's name is that of its items behind an underscore.
fn type_named(name: &str) -> Arc<PgType> {
    let item = name.strip_prefix('_').map(type_named);
    Arc::new(PgType {
        oid: Oid(0),
        schema: "pg_catalog".to_owned(),
        name: name.to_owned(),
        kind: item.map_or(PgTypeKind::Base, PgTypeKind::Array),
    })
}

fn record(name: &str, fields: &str) -> String {
    format!(r#"{{"type":"record","name":"{name}","fields":[{fields}]}}"#)
}

/// Replaces the abbreviations of the tables.
fn expand_types(kind: &str) -> String {
    let field = |name: &str, kind: &str| format!(r#"{{"name":"{name}","type":{kind}}}"#);
    let amount = field("amount", r#""int""#);
    let note = field("note", r#"["null","string"]"#);
    let logical = |base, name| json!({"type": base, "logicalType": name}).to_string();
    let sized = |size: u8, name: &str| {
        json!({"type": "fixed", "name": "S", "size": size, "logicalType": name}).to_string()
    };
    let decimal = |precision| json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": 2});
    let fixed =
        json!({"type": "fixed", "name": "F", "size": 3, "logicalType": "decimal", "scale": 2});
    [
        ("PAID", record("Paid", &amount)),
        ("REFUNDED", record("Refunded", &amount)),
        ("NAMED", record("f", &amount)),
        ("NOTED", record("Noted", &format!("{amount},{note}"))),
        ("CANCELLED", record("Cancelled", &note)),
        ("INTS", json!({"type": "array", "items": "int"}).to_string()),
        (
            "MAP",
            json!({"type": "map", "values": ["int", "string"]}).to_string(),
        ),
        (
            "ENUM",
            json!({"type": "enum", "name": "E", "symbols": ["A"]}).to_string(),
        ),
        ("DECIMAL", decimal(9).to_string()),
        ("WIDE", decimal(50).to_string()),
        ("FIXED", fixed.to_string()),
        ("BIG", logical("bytes", "big-decimal")),
        ("ID16", sized(16, "uuid")),
        ("SPAN", sized(12, "duration")),
        ("UUID", logical("string", "uuid")),
        ("DATE", logical("int", "date")),
        ("TIME", logical("int", "time-millis")),
        ("MILLIS", logical("long", "timestamp-millis")),
        ("NANOS", logical("long", "timestamp-nanos")),
        ("LOCAL", logical("long", "local-timestamp-micros")),
    ]
    .iter()
    .fold(kind.to_owned(), |kind, (name, text)| {
        kind.replace(name, text)
    })
}

#[test]
fn only_missing_members_take_defaults() {
    Writer::new(&[]).check(
        r#"
        ["string","null"],"default":"premium" | null    | =
        ["string","null"],"default":"premium" | missing | "premium"
        "string","default":"premium"          | null    | !expected string, found null
        ["null","int"]                        | missing | null
        "int"                                 | missing | !a required field is missing
        "int","default":"x"                   | missing | !default in the schema is invalid
        INTS,"default":[1]                    | []      | =
        INTS,"default":[1]                    | missing | [1]
        ["null",INTS]                         | []      | =
        INTS                                  | []      | =
        UUID,"default":""                     | missing | !default in the schema is invalid
        TIME,"default":-1                     | missing | !default in the schema is invalid
        DECIMAL,"default":""                  | missing | !default in the schema is invalid
        BIG,"default":""                      | missing | !default in the schema is invalid
        BIG,"default":"\u0002\u0001\u0000"    | missing | "AgEA"
        FIXED,"default":""                    | missing | 0.00
        "float","default":"NaN"               | missing | "NaN"
        "double","default":"-Infinity"        | missing | "-Infinity"
        "double","default":"x"                | missing | !default in the schema is invalid
        ["int","long"],"default":5000000000   | missing | 5000000000
        [ENUM,"string"],"default":"B"         | missing | "B"
        [PAID,CANCELLED],"default":{"note":"n"} | missing | {"note":"n"}
        ["int","float"],"default":0.5         | missing | 0.5
        DECIMAL,"default":"\u00ff"            | missing | -0.01
        PAID,"default":{"amount":1}           | missing | {"amount":1}
        MAP,"default":{"k":"v"}               | missing | {"k":"v"}
        "#,
    );
}

#[test]
fn a_value_that_the_schema_cannot_hold_is_poison_by_default() {
    let schema = record(
        "R",
        r#"{"name":"f","type":"float"},{"name":"d","type":"double"}"#,
    );
    let kept = r#"{"f":0.1,"d":0.30000000000000004}"#;
    let mut strict = Writer::new(&[]);
    let mut warning = Writer::new(&[WARN]);
    let mut skipping = Writer::new(&[(WARN.0, "skip")]);
    for (payload, reason) in [
        (kept.replace('}', r#","secret":"secret"}"#), "lacks a field"),
        (kept.replace('}', r#","secret":{}}"#), "lacks a field"),
        (kept.replace("0.1", "0.100000001"), "more digits"),
        (kept.replace("04}", "0401}"), "more digits"),
    ] {
        let error = strict.row(&schema, &payload).unwrap_err();
        assert!(
            error.contains(reason) && !error.contains("secret"),
            "{error}"
        );
        assert_eq!(warning.row(&schema, &payload).as_deref(), Ok(kept));
        assert_eq!(skipping.row(&schema, &payload).as_deref(), Ok(kept));
    }
    assert_eq!(warning.builder.take_losses()[0], ("omitted_field", 4));
    assert_eq!(skipping.builder.take_losses()[0], ("omitted_field", 0));
    let without_values = kept.replace('}', r#","note":null,"tags":[]}"#);
    assert_eq!(strict.row(&schema, &without_values).as_deref(), Ok(kept));
}

#[test]
fn numbers_are_exact_or_rejected() {
    Writer::new(&[WARN]).check(
        r#"
        {"type":"array","items":"double"} | [10,9.99]      | [10.0,9.99]
        {"type":"array","items":"long"}   | [1,5000000000] | =
        INTS     | [1,2147483648]       | !f[1]: the number is out of range
        "int"    | 1.2e2                | 120
        "int"    | -0.0                 | 0
        "int"    | 1.5                  | !not an integer
        "int"    | "1"                  | !expected int, found a string
        "long"   | 9223372036854775807.0 | 9223372036854775807
        "long"   | 9223372036854775808  | !out of range
        "long"   | 1e999999999          | !out of range
        "string" | 1                    | !expected string, found a number
        "float"  | 0.1                  | =
        "float"  | 16777217             | !exactly
        "float"  | 16777217.0           | !exactly
        "float"  | 1e39                 | !out of range
        "float"  | 1e-50                | !out of range
        "double" | 0.10000000000000000001 | 0.1
        "double" | 9007199254740993     | !exactly
        "double" | 9223372036854775807  | !exactly
        "double" | 12345678901234567890 | !exactly
        "double" | 602000000000000000000000 | 6.02e+23
        "float"  | 123456789            | !exactly
        ["float","long"] | 123456790    | =
        "double" | 1e400                | !out of range
        DECIMAL  | 12                   | 12.00
        DECIMAL  | 1.28                 | =
        DECIMAL  | -1.28                | =
        DECIMAL  | 0e9                  | 0.00
        DECIMAL  | "12.340"             | 12.34
        DECIMAL  | 9999999.99           | =
        DECIMAL  | 1e7                  | !precision
        DECIMAL  | 12.345               | !scale
        DECIMAL  | "NaN"                | !expected a decimal number
        DECIMAL  | true                 | !expected decimal, found a boolean
        WIDE     | -1234567890123456789012345678901234567890.10 | =
        FIXED    | -0.01                | =
        FIXED    | 83886.08             | !out of range
        "#,
    );
}

#[test]
fn iso_text_fills_dates_and_times_without_loss() {
    Writer::new(&[]).check(
        r#"
        MILLIS | "1970-01-01T02:00:01.250+02:00"  | 1250
        MILLIS | "1969-12-31 23:59:59.999000+00"  | -1
        MILLIS | 1250                             | =
        MILLIS | "1970-01-01T00:00:00.0001Z"      | !more fractional digits
        MILLIS | "1970-01-01T00:00:00"            | !with Z or an offset
        MILLIS | "2016-12-31T23:59:60Z"           | !ISO 8601
        MILLIS | "2023-02-29T00:00:00Z"           | !ISO 8601
        NANOS  | "2300-01-01T00:00:00Z"           | !out of range
        LOCAL  | "1970-01-01T00:00:59.000001"     | 59000001
        LOCAL  | "1970-01-01T00:00:00+01:00"      | !without Z or an offset
        DATE   | "1969-12-31"                     | -1
        DATE   | "1970-01-01T12:00:00Z"           | !without a time
        TIME   | "00:01:00.5"                     | 60500
        TIME   | "00:01:00+02:00"                 | !without an offset
        TIME   | 86400000                         | !out of range
        UUID   | "00000000-0000-4000-8000-000000000001" | =
        UUID   | "order-1"                        | !not a UUID
        "#,
    );
}

#[test]
fn text_is_never_taken_for_the_bytes_of_a_logical_type() {
    let mut writer = Writer::new(&[]);
    writer.check(
        r#"
        UUID | "00000000000040008000000000000001"       | !not a UUID
        UUID | "{00000000-0000-4000-8000-000000000001}" | !not a UUID
        ID16 | "00000000-0000-4000-8000-000000000001"   | "AAAAAAAAQACAAAAAAAAAAQ=="
        ID16 | "sixteen letters!" | !not a UUID
        ID16 | 1                  | !expected uuid
        SPAN | "P1Y2M3DT4H5M"     | !12 bytes of a duration
        BIG  | "1.50"             | "BACWBA=="
        ["null",BIG] | 1.50       | "BACWBA=="
        BIG  | "one"              | !expected a decimal number
        BIG  | "NaN"              | !expected a decimal number
        BIG  | true               | !expected big-decimal
        "#,
    );
    let whole = writer.row(&expand_types("BIG"), "1.50");
    assert_eq!(whole.as_deref(), Ok(r#""BACWBA==""#));
    let id = "12345678-0000-4000-8000-000000000001";
    assert_eq!(
        writer.row(&expand_types("UUID"), id),
        Ok(format!(r#""{id}""#))
    );
}

#[test]
fn a_union_takes_the_branch_that_holds_the_value() {
    Writer::new(&[WARN]).check(
        r#"
        ["float","long"]    | 16777217             | =
        ["int","double"]    | 5000000000           | 5000000000.0
        [ENUM,MILLIS]       | "1970-01-01T00:00Z"  | 0
        ["null",ENUM]       | "B"                  | !not a symbol
        ["null","int"]      | [1]                  | !expected null or int, found an array
        MAP                 | {"en-US":"hat","":1} | =
        MAP                 | {"secret":true}      | !f.*: expected int or string
        [CANCELLED,PAID]    | {"amount":5}         | =
        [CANCELLED,PAID]    | {"amount":5,"x":1}   | {"amount":5}
        [CANCELLED,PAID]    | {"amount":"5"}       | !f.amount: expected int
        [CANCELLED,PAID]    | {"x":1}              | !no record of the union
        [PAID,NOTED]        | {"amount":5,"note":"n"} | =
        [PAID,NOTED]        | {"amount":5,"note":1}   | !f.note
        [PAID,REFUNDED]     | {"amount":5}         | !several records
        [NOTED,NAMED]       | {"amount":5}         | =
        [CANCELLED,MAP]     | {"x":[]}             | !f.*: expected int or string
        [PAID,MAP]          | {"amount":5,"x":1}   | =
        [MAP,PAID]          | {"amount":5,"x":[]}  | !type is unknown
        "#,
    );
}

#[test]
fn a_branch_that_omits_members_must_have_the_most_fields_for_them() {
    let int = |name: &str| format!(r#"{{"name":"{name}","type":"int"}}"#);
    let holding = |name, kind: &str| record(name, &format!(r#"{{"name":"d","type":{kind}}}"#));
    let reason = r#"{"name":"reason","type":["null","string"]}"#;
    let created = record("Created", &format!("{},{}", int("id"), int("total")));
    let closed = record("Closed", &format!("{},{reason}", int("id")));
    let flat = format!("[{created},{closed}]");
    let unknown = r#"{"id":1,"carrier":"X"}"#;
    let nested = format!("[{},{}]", holding("A", &created), holding("B", &closed));
    let list = |kind: &str| format!(r#"["null",{{"type":"array","items":{kind}}}]"#);
    let lists = format!(
        "[{},{}]",
        holding("A", &list(&created)),
        holding("B", &list(&closed))
    );
    let extended = r#"{"id":1,"reason":"r","x":1}"#;
    let kept = r#"{"id":1,"reason":"r"}"#;
    let items = list(&flat);
    Writer::new(&[WARN]).check(&format!(
        r#"
        {flat}   | {unknown}            | !f.total: a required field is missing; another branch
        {flat}   | {extended}           | {kept}
        {flat}   | {{"id":1}}           | {{"id":1,"reason":null}}
        {flat}   | {{"id":1,"total":"2","reason":"r"}} | !type is unknown
        {items}  | [{extended},{unknown}] | !type is unknown
        {items}  | [{extended},{{"id":1}}] | [{kept},{{"id":1,"reason":null}}]
        {nested} | {{"d":{unknown}}}    | !type is unknown
        {nested} | {{"d":{extended}}}   | {{"d":{kept}}}
        {lists}  | {{"d":[{unknown}]}}  | !type is unknown
        {lists}  | {{"d":[{extended}]}} | {{"d":[{kept}]}}
        ["null",{closed}]   | {unknown}            | {{"id":1,"reason":null}}
        [NOTED,NAMED]       | {{"amount":5,"x":1}} | !several records
        [MAP,NOTED]         | {{"amount":5}}       | {{"amount":5,"note":null}}
        [MAP,PAID,REFUNDED] | {{"amount":5}}       | !several records
        ["double","long"]   | 5                    | =
        ["float",DECIMAL,"long"] | 5               | =
        "#
    ));
}

#[test]
fn a_union_rounds_a_number_or_gives_it_a_unit_only_if_no_branch_holds_it_as_it_is() {
    Writer::new(&[WARN]).check(
        r#"
        ["null",DECIMAL,"float"] | 1234567.89            | =
        ["float",DECIMAL]        | 0.1                   | 0.10
        {"type":"bytes","connect.name":"org.apache.kafka.connect.data.Decimal","connect.parameters":{"scale":"2"}} | "1.5" | "AJY="
        ["float","long"]         | 33554450.0            | 33554450
        ["double",WIDE]          | 123456789012345670000 | 123456789012345670000.00
        ["double",DECIMAL]       | 0.10000000000000000001 | 0.1
        ["double",DECIMAL]       | 12.5                  | =
        [MILLIS,DECIMAL]         | 12                    | 12.00
        [{"type":"map","values":"double"},{"type":"record","name":"R","fields":[{"name":"a","type":"long"}]}] | {"a":90071992547409930} | =
        [{"type":"map","values":"float"},{"type":"record","name":"R","fields":[{"name":"a","type":"double"}]}] | {"a":0.123456789012000000001} | {"a":0.123456789012}
        "#,
    );
}

#[test]
fn names_are_adjusted_for_fields_but_not_for_map_keys() {
    let table = r#"
        {"type":"record","name":"R","fields":[{"name":"a_b","type":"int"}]} | {"a-b":1} | {"a_b":1}
        {"type":"record","name":"R","fields":[{"name":"a_b","type":"int"}]} | {"a-b":1,"a_b":2} | {"a_b":2}
        MAP | {"en-US":"hat"} | =
    "#;
    Writer::new(&[
        WARN,
        ("transforms.outbox.field.name.adjustment.mode", "avro"),
    ])
    .check(table);
    Writer::new(&[WARN, ("value.converter.scrub.invalid.names", "true")]).check(table);
}

#[test]
fn a_whole_payload_can_be_any_json_or_text() {
    let mut writer = Writer::new(&[]);
    let paid = expand_types("PAID");
    for (schema, payload, expected) in [
        (&*expand_types("INTS"), "[]", "[]"),
        (&paid, " {\"amount\": 1}\n", r#"{"amount":1}"#),
        (r#""long""#, "12", "12"),
        (r#"["long","string"]"#, "12", r#""12""#),
        (r#""string""#, "2024-01-01", r#""2024-01-01""#),
        (r#""string""#, "[1, true]", r#""[1, true]""#),
        (r#""bytes""#, "{bad", r#""e2JhZA==""#),
    ] {
        assert_eq!(writer.row(schema, payload).as_deref(), Ok(expected));
    }
    for (payload, error) in [
        (r#"{"amount": 1"#, "not valid JSON"),
        (r#"{"amount": 1} {"amount": 2}"#, "text after"),
        (r#"{"amount": 1, "s": "\ud800"}"#, "unpaired surrogate"),
        ("text", "expected record, found a string"),
    ] {
        assert!(writer.row(&paid, payload).unwrap_err().contains(error));
    }
}

#[test]
fn recursive_schemas_take_bounded_time_and_stack() {
    let mut writer = Writer::new(&[]);
    let nested = |levels: usize| r#"{"a":"#.repeat(levels) + "null" + &r#","b":1}"#.repeat(levels);
    let fields =
        |a: &str, b: &str| format!(r#"{{"name":"a","type":{a}}},{{"name":"b","type":"{b}"}}"#);
    let list = record("A", &fields(r#"["null","A"]"#, "int"));
    assert_eq!(writer.row(&list, &nested(120)), Ok(nested(120)));
    assert!(
        writer
            .row(&list, &nested(200))
            .unwrap_err()
            .contains("256 levels")
    );
    let other = record("B", &fields(r#"["null","A","B"]"#, "string"));
    let tree = record("A", &fields(&format!(r#"["null","A",{other}]"#), "int"));
    assert_eq!(writer.row(&tree, &nested(10)), Ok(nested(10)));
    assert!(
        writer
            .row(&tree, &nested(100))
            .unwrap_err()
            .contains("too many nested unions")
    );
}

#[test]
fn transforms_of_fields_lose_nothing() {
    let class = |name| format!("org.apache.kafka.connect.transforms.{name}$Value");
    let header = class("HeaderFrom");
    let replace = class("ReplaceField");
    let extract = class("ExtractField");
    let rename = class("SetSchemaMetadata");
    let writer = |chain: &str| {
        let mut properties = vec![
            ("transforms.h.type", header.as_str()),
            ("transforms.h.fields", "price,meta"),
            ("transforms.h.headers", "price,meta"),
            ("transforms.h.operation", "move"),
            ("transforms.r.type", &replace),
            ("transforms.r.renames", "tags:f"),
            ("transforms.x.type", &extract),
            ("transforms.x.field", "tags"),
            ("transforms.n.type", &rename),
            ("transforms.n.schema.name", "shop.Refunded"),
        ];
        properties.retain(|(name, _)| {
            chain
                .split(',')
                .any(|alias| name.split('.').nth(1) == Some(alias))
        });
        properties.extend([("transforms", chain), WARN]);
        Writer::new(&properties)
    };
    let payload = r#"{"price":9.5,"meta":{"a":1},"tags":[],"amount":5}"#;
    let schema = record(
        "Order",
        &expand_types(r#"{"name":"f","type":INTS,"default":[1]}"#),
    );
    let mut moving = writer("outbox,h,r");
    assert_eq!(moving.row(&schema, payload).as_deref(), Ok(r#"{"f":[]}"#));
    assert_eq!(moving.headers[1..3], ["9.5", r#"{"a":1}"#]);
    assert_eq!(
        moving.builder.take_losses(),
        [("omitted_field", 1), ("json_expansion", 0)]
    );
    let mixed = moving.row(&schema, r#"{"price":[1,"a"],"meta":1}"#);
    assert!(mixed.unwrap_err().contains("cannot be expanded"));
    let extracted = writer("outbox,x").row(&expand_types("INTS"), payload);
    assert_eq!(extracted.as_deref(), Ok("[]"));
    let mut naming = writer("outbox,n");
    assert!(
        naming
            .row(&expand_types("[PAID,REFUNDED]"), payload)
            .is_ok()
    );
    let strict = naming.row(&expand_types("PAID"), payload);
    assert!(strict.unwrap_err().contains("another name"));
}

#[test]
fn an_envelope_holds_payloads_of_any_shape() {
    let mut writer = Writer::new(&[
        (
            "transforms.outbox.table.fields.additional.placement",
            "n:envelope",
        ),
        ("transforms.outbox.table.field.event.schema.version", "p"),
    ]);
    let fields = r#"{"name":"payload","type":MAP},{"name":"n","type":["null",DECIMAL]}"#;
    let schema = record("Value", &expand_types(fields));
    for payload in [r#"{"a":1}"#, r#"{"b":"c"}"#] {
        let expected = format!(r#"{{"payload":{payload},"n":1.50}}"#);
        assert_eq!(writer.row(&schema, payload), Ok(expected));
    }
}

#[test]
fn a_logical_message_loses_nothing() {
    let decode = "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";
    let chain = [("transforms", "d,outbox"), ("transforms.d.type", decode)];
    let message = Item::Message(LogicalMessage {
        transactional: true,
        prefix: "outbox",
        content: br#"{"id":"1","aggregatetype":"o","aggregateid":"k","payload":{"f":[]}}"#,
        lsn: Lsn::new(0x10).unwrap(),
        commit: None,
    });
    let schema = record(
        "Order",
        &expand_types(r#"{"name":"f","type":INTS,"default":[1]}"#),
    );
    let written = Writer::new(&chain).item(&schema, &message);
    assert_eq!(written.as_deref(), Ok(r#"{"f":[]}"#));
}

#[test]
fn a_number_that_jsonb_prints_without_its_exponent_is_accepted() {
    let mut writer = Writer::new(&[WARN]);
    for (schema, written, printed) in [
        (
            r#""double""#,
            "1.2345678901234567e18",
            "1234567890123456700",
        ),
        (r#""float""#, "1e15", "1000000000000000"),
        (r#""float""#, "6.02214076e23", "602214076000000000000000"),
    ] {
        let expected = writer.row(schema, written).unwrap();
        assert_eq!(writer.row(schema, printed), Ok(expected));
    }
}

/// A writer with one transform of the value after the router.
fn transforming(class: &str, properties: &[(&str, &str)]) -> Writer {
    let class = format!("org.apache.kafka.connect.transforms.{class}$Value");
    let chain = [
        ("transforms", "outbox,t"),
        ("transforms.t.type", class.as_str()),
        ("transforms.outbox.field.name.adjustment.mode", "avro"),
    ];
    Writer::new(&[&chain[..], properties].concat())
}

#[test]
fn the_namespace_selects_the_record_of_a_union() {
    let amount = r#"{"name":"amount","type":"int"}"#;
    let wider = format!(r#"{amount},{{"name":"cur","type":"string","default":"USD"}}"#);
    let union = format!(
        "[{},{}]",
        record("v1.Paid", amount),
        record("v2.Paid", &wider)
    );
    let row = |name: &str, payload: &str| {
        let mut writer = transforming(
            "SetSchemaMetadata",
            &[("transforms.t.schema.name", name), WARN],
        );
        writer.row(&union, payload)
    };
    let short = r#"{"amount":5}"#;
    let long = r#"{"amount":5,"cur":"USD"}"#;
    assert_eq!(row("v2.Paid", short).as_deref(), Ok(long));
    assert_eq!(row("v1.Paid", long).as_deref(), Ok(short));
    assert_eq!(row("Paid", long).as_deref(), Ok(long));
    assert!(row("Paid", short).unwrap_err().contains("several records"));
}

#[test]
fn transforms_match_adjusted_names_and_keep_the_keys() {
    let schema = record(
        "R",
        r#"{"name":"a_b","type":"int"},{"name":"c_d","type":["null","int"]}"#,
    );
    let payload = r#"{"a-b":1,"c-d":2}"#;
    let kept = r#"{"a_b":1,"c_d":null}"#;
    for name in ["c-d", "c_d"] {
        let excluding = transforming("ReplaceField", &[("transforms.t.exclude", name)]);
        let moving = transforming(
            "HeaderFrom",
            &[
                ("transforms.t.fields", name),
                ("transforms.t.headers", "h"),
                ("transforms.t.operation", "move"),
            ],
        );
        for mut writer in [excluding, moving] {
            assert_eq!(writer.row(&schema, payload).as_deref(), Ok(kept));
            let map = writer.row(&expand_types("MAP"), payload);
            assert_eq!(map.as_deref(), Ok(r#"{"a-b":1}"#));
        }
        let rename = format!("{name}:e");
        let mut renaming = transforming("ReplaceField", &[("transforms.t.renames", &rename)]);
        let map = renaming.row(&expand_types("MAP"), payload);
        assert_eq!(map.as_deref(), Ok(r#"{"a-b":1,"e":2}"#));
    }
}

#[test]
fn modes_that_drop_digits_do_not_alter_envelope_columns() {
    let column = |pg_type: &str, kind: &str, text: &str| {
        let mut writer = Writer::new(&[
            (
                "transforms.outbox.table.fields.additional.placement",
                "n:envelope",
            ),
            WARN,
            ("decimal.handling.mode", "double"),
            ("time.precision.mode", "connect"),
        ]);
        let field = format!(r#"{{"name":"n","type":{}}}"#, expand_types(kind));
        writer.column(&record("Value", &field), pg_type, text)
    };
    for (pg_type, kind, text, expected) in [
        (
            "numeric",
            "WIDE",
            "123456789012345678.91",
            "123456789012345678.91",
        ),
        (
            "numeric",
            r#""long""#,
            "9007199254740993",
            "9007199254740993",
        ),
        ("numeric", r#""double""#, "0.10000000000000000001", "0.1"),
        (
            "numeric",
            r#"{"type":"bytes","logicalType":"decimal","precision":30,"scale":4}"#,
            "365803926740113.7",
            "365803926740113.7000",
        ),
        (
            "numeric",
            r#""double""#,
            &format!("0.5{}1", "0".repeat(1000)),
            "0.5",
        ),
        ("numeric", "BIG", "1.50", r#""BACWBA==""#),
        ("bytea", "BIG", r"\x04009604", r#""BACWBA==""#),
        (
            "bytea",
            "SPAN",
            r"\x010000000200000003000000",
            r#""AQAAAAIAAAADAAAA""#,
        ),
        ("bytea", "DECIMAL", r"\x3b9ac9ff", "9999999.99"),
        ("timestamp", "LOCAL", "1970-01-01 00:00:00.123", "123000"),
    ] {
        assert_eq!(
            column(pg_type, kind, text),
            Ok(format!(r#"{{"n":{expected}}}"#))
        );
    }
    for (pg_type, kind, text) in [
        ("numeric", "DECIMAL", "1.00000000000000000001"),
        ("timestamp", "LOCAL", "1970-01-01 00:00:00.123456"),
        ("time", "TIME", "10:00:00.0001"),
    ] {
        let error = column(pg_type, kind, text).unwrap_err();
        assert!(error.contains("more fractional digits"), "{error}");
    }
    for (bytes, reason) in [(r"\x3b9aca00", "precision"), (r"\x", "at least one byte")] {
        let error = column("bytea", "DECIMAL", bytes).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn modes_that_drop_digits_do_not_alter_keys_or_payload_columns() {
    for role in ["key", "payload"] {
        let property = format!("transforms.outbox.table.field.event.{role}");
        let mut writer = Writer::new(&[
            (property.as_str(), "n"),
            ("key.converter", "io.confluent.connect.avro.AvroConverter"),
            ("key.converter.schema.registry.url", "http://localhost:1"),
            ("key.converter.auto.register.schemas", "false"),
            ("key.converter.use.latest.version", "true"),
            ("decimal.handling.mode", "double"),
            ("time.precision.mode", "connect"),
        ]);
        let schema = r#"["long","string"]"#;
        let number = "123456789012345678";
        let mut found = writer.column(schema, "numeric", number).unwrap();
        if role == "key" {
            let parsed = Schema::parse(schema, &[]).unwrap();
            found = parsed.decode_confluent(&writer.key[5..]).unwrap();
        }
        assert_eq!(found, number, "{role}");
        let time = writer.column(schema, "timestamp", "1970-01-01 00:00:00.123456");
        assert!(time.unwrap_err().contains("more fractional digits"));
    }
}

#[test]
fn a_column_is_not_altered_as_in_the_jdbc_driver() {
    const LEGACY_DECIMAL: &str = r#"{"type":"bytes","connect.parameters":{"scale":"2"},
        "connect.name":"org.apache.kafka.connect.data.Decimal"}"#;
    const LONGS: &str = r#"{"type":"array","items":"long"}"#;
    const STRINGS: &str = r#"{"type":"array","items":"string"}"#;
    let long = r#""long""#;
    for (pg_type, kind, text, expected) in [
        ("interval", long, "00:00:02.01", Ok("2010000")),
        ("_time", LONGS, "{10:00:00.123456}", Ok("[36000123456]")),
        (
            "_timetz",
            STRINGS,
            "{10:00:00.5+00}",
            Ok(r#"["10:00:00.5Z"]"#),
        ),
        (
            "_timestamp",
            LONGS,
            r#"{"1500-01-01 00:00:00"}"#,
            Ok("[-14831769600000000]"),
        ),
        ("date", "DATE", "1582-10-10", Ok("-141432")),
        ("date", "DATE", "0001-12-31 BC", Ok("-719163")),
        (
            "float8",
            long,
            "1.152921504606847e+18",
            Ok("1152921504606846976"),
        ),
        (
            "float8",
            "WIDE",
            "1.152921504606847e+18",
            Ok("1152921504606846976.00"),
        ),
        (
            "timetz",
            r#""string""#,
            "24:00:00+00",
            Err("cannot be converted"),
        ),
        ("float4", "DECIMAL", "4.1943032e+06", Ok("4194303.25")),
        ("float4", "DECIMAL", "0.1", Ok("0.10")),
        ("float4", "DECIMAL", "131072.62", Ok("131072.62")),
        ("bytea", r#"[FIXED,"bytes"]"#, r"\x313233", Ok(r#""MTIz""#)),
        // 150 as base64.
        ("numeric", LEGACY_DECIMAL, "1.5", Ok(r#""AJY=""#)),
        ("numeric", r#"["bytes","double"]"#, "1.5", Ok("1.5")),
        ("numeric", r#""bytes""#, "1.5", Err("expected bytes")),
        ("date", "DATE", "infinity", Err("cannot be converted")),
        ("timestamp", long, "-infinity", Err("cannot be converted")),
        (
            "timestamp",
            long,
            "294276-01-01 00:00:00",
            Err("cannot be converted"),
        ),
        ("time", long, "24:00:00", Err("cannot be converted")),
        ("money", "DECIMAL", "$1.25", Err("cannot be converted")),
    ] {
        let mut writer = Writer::new(&[
            (
                "transforms.outbox.table.fields.additional.placement",
                "n:envelope",
            ),
            ("event.converting.failure.handling.mode", "fail"),
            ("money.fraction.digits", "0"),
        ]);
        let field = format!(r#"{{"name":"n","type":{}}}"#, expand_types(kind));
        let found = writer.column(&record("Value", &field), pg_type, text);
        match expected {
            Ok(json) => assert_eq!(found, Ok(format!(r#"{{"n":{json}}}"#)), "{text}"),
            Err(error) => assert!(
                found.as_ref().is_err_and(|it| it.contains(error)),
                "{text}: {found:?}"
            ),
        }
    }
}

#[test]
fn a_header_gets_the_numbers_of_an_array_that_was_read_exactly() {
    let properties = [
        (
            "transforms.outbox.table.fields.additional.placement",
            "n:envelope",
        ),
        ("decimal.handling.mode", "double"),
        ("transforms.t.fields", "n"),
        ("transforms.t.headers", "h"),
        ("transforms.t.operation", "move"),
    ];
    let mut writer = transforming("HeaderFrom", &properties);
    let written = writer.column(&record("Value", ""), "_numeric", "{1.5,2}");
    assert_eq!(written.as_deref(), Ok("{}"));
    assert_eq!(writer.headers.last().unwrap(), "[1.5,2.0]");
}

#[test]
fn a_null_column_never_takes_its_default() {
    null_stays_null(false);
    // The row was written before the constraint.
    null_stays_null(true);
}

fn null_stays_null(not_null: bool) {
    let mut facts = facts();
    facts.columns[3].not_null = not_null;
    facts.columns[4].not_null = not_null;
    facts.columns[3].default = Some("'{}'::jsonb".to_owned());
    facts.columns[4].default = Some("7".to_owned());
    let schema = record("Value", r#"{"name":"p","type":["null","int"]}"#);
    let found = Writer::new(&[]).snapshot_row(&schema, &facts, &["1", "o", "k"]);
    assert_eq!(found.as_deref(), Ok(TOMBSTONE));
    let properties = [
        (
            "transforms.outbox.table.fields.additional.placement",
            "p:envelope",
        ),
        ("transforms.t.schema.name", "Value"),
    ];
    let mut writer = transforming("SetSchemaMetadata", &properties);
    let found = writer.snapshot_row(&schema, &facts, &["1", "o", "k", "null"]);
    assert_eq!(found.as_deref(), Ok(r#"{"p":null}"#));
}

#[test]
fn an_emitted_null_payload_is_a_tombstone_despite_a_transform() {
    let decode = "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";
    let mut writer = transforming(
        "ReplaceField",
        &[
            ("transforms", "d,outbox,t"),
            ("transforms.d.type", decode),
            ("transforms.t.exclude", "b"),
        ],
    );
    for (payload, tombstone, expected) in [
        ("null", true, TOMBSTONE),
        (r#"{"a":1,"b":2}"#, false, r#"{"a":1}"#),
    ] {
        let content = format!(
            r#"{{"id":"1","type":"T","aggregateid":"k","aggregatetype":"o","payload":{payload},"walpost_tombstone":{tombstone}}}"#
        );
        let message = Item::Message(LogicalMessage {
            transactional: true,
            prefix: "outbox",
            content: content.as_bytes(),
            lsn: Lsn::new(0x10).unwrap(),
            commit: None,
        });
        let written = writer.item(&expand_types("MAP"), &message);
        assert_eq!(written.as_deref(), Ok(expected));
    }
}

#[test]
fn a_member_fills_only_one_field() {
    let field = |name: &str, aliases: &[&str]| {
        json!({"name": name, "aliases": aliases, "type": ["null", "int"]}).to_string()
    };
    let price = field("price", &[]);
    let net = field("net", &["price"]);
    let old = field("x_24id", &[]);
    let new = field("_24id", &[]);
    let gross = field("gross", &["price"]);
    let one = r#"{"price":5}"#;
    let two = r#"{"$id":1,"x$id":2}"#;
    let mut writer = Writer::new(&[("value.converter.scrub.invalid.names", "true")]);
    for (first, second, payload, expected) in [
        (&price, &net, one, r#"{"price":5,"net":null}"#),
        (&net, &price, one, r#"{"net":null,"price":5}"#),
        (&net, &gross, one, r#"{"net":5,"gross":null}"#),
        (&old, &new, two, r#"{"x_24id":2,"_24id":1}"#),
        (&new, &old, two, r#"{"_24id":1,"x_24id":2}"#),
    ] {
        let schema = record("R", &format!("{first},{second}"));
        assert_eq!(writer.row(&schema, payload).as_deref(), Ok(expected));
    }
}

#[test]
fn a_moved_field_is_not_filled_by_a_member_with_the_same_adjusted_name() {
    let mut writer = transforming(
        "HeaderFrom",
        &[
            WARN,
            ("transforms.t.fields", "card_no"),
            ("transforms.t.headers", "h"),
            ("transforms.t.operation", "move"),
        ],
    );
    let schema = record("R", r#"{"name":"card_no","type":["null","string"]}"#);
    let written = writer.row(&schema, r#"{"card-no":"4111","card_no":"x"}"#);
    assert_eq!(written.as_deref(), Ok(r#"{"card_no":null}"#));
    assert_eq!(writer.headers[1], "x");
}

#[test]
fn omitted_fields_do_not_use_up_the_requests_for_rejected_events() {
    let mut builder = Writer::new(&[WARN]).builder;
    let relation = relation();
    let mut write = |symbols: &str, payload: &str, now_ms: i64| {
        let kind = format!(r#"{{"type":"enum","name":"E","symbols":{symbols}}}"#);
        let latest = record("R", &format!(r#"{{"name":"s","type":{kind}}}"#));
        let (bytes, spans) = row(&["1", "o", "k", payload]);
        let new = Tuple::new(&bytes, &spans);
        let item = Item::Change(change(&relation, Operation::Insert { new }));
        let Ok(Conversion::Record(record, pending)) = builder.convert(&item, now_ms) else {
            panic!("{payload} is poison")
        };
        let mut record = record.into_owned();
        let mut pending = pending.unwrap_or_default();
        let avro = builder.avro();
        while let Some(request) = avro.advance(&mut record, &mut pending, now_ms).unwrap() {
            let schema = Schema::parse(&latest, &[]).unwrap();
            avro.resolved(
                &record.topic,
                &request,
                Ok(Registered { id: 1, schema }),
                now_ms,
            );
        }
        record.value.unwrap()[5..].to_vec()
    };
    for early_ms in (1..=12).rev() {
        assert_eq!(
            write(r#"["A"]"#, r#"{"s":"A","x":1}"#, NOW_MS - early_ms),
            [0]
        );
    }
    assert_eq!(write(r#"["A","B"]"#, r#"{"s":"B"}"#, NOW_MS), [2]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 20, ..ProptestConfig::default() })]

    #[test]
    fn no_number_or_time_panics(texts in prop::collection::vec("[-+]?[0-9]{0,45}[.:TZé-]?[0-9]{0,45}(e[-+]?[0-9]{1,11})?", 50)) {
        let mut writer = Writer::new(&[]);
        let schema = expand_types(r#"{"type":"array","items":[DATE,MILLIS,WIDE,FIXED,"float"]}"#);
        for text in texts {
            let _ = writer.row(&schema, &format!("[{text}]"));
            let _ = writer.row(&schema, &format!("[\"{text}\"]"));
        }
    }
}
