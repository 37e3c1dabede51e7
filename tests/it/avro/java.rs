//! Java's Avro, with its conversions of logical types, reads what a latest schema publishes.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::registered::{latest, record};
use super::source::scene;
use super::{insert, subject};
use crate::support::plain::plain;
use crate::support::registry::{Registry, installed};
use crate::support::{Record, Walpost};

/// `base type | logical type | JSON | what Java reads`, or `!` for poison. `=` marks a default.
const CASES: &str = r#"
    string | uuid        | "123E4567-e89b-42d3-a456-426614174000" | 123e4567-e89b-42d3-a456-426614174000
    string | uuid        | "123e4567e89b42d3a456426614174000"     | !
    string | uuid        | =""                                    | !
    16     | uuid        | "123e4567-e89b-42d3-a456-426614174000" | 123e4567-e89b-42d3-a456-426614174000
    16     | uuid        | "sixteen letters!"                     | !
    16     | uuid        | =""                                    | 00000000-0000-0000-0000-000000000000
    12     | duration    | "P1Y2M3DT4H5M"                         | !
    bytes  | decimal     | -12.5                                  | BigDecimal -12.50
    bytes  | decimal     | =""                                    | !
    8      | decimal     | "-0.01"                                | BigDecimal -0.01
    bytes  | big-decimal | 12.5                                   | BigDecimal 12.5
    bytes  | big-decimal | "0.00"                                 | BigDecimal 0.00
    bytes  | big-decimal | "1.5e300"                              | BigDecimal 1.5E+300
    bytes  | big-decimal | "-12345678901234567890123456789012345678901.10" | BigDecimal -12345678901234567890123456789012345678901.10
    bytes  | big-decimal | "text"                                 | !
    int    | date        | "1969-12-31"                           | 1969-12-31
    int    | time-millis | "23:59:59.999"                         | 23:59:59.999
    int    | time-millis | =-1                                    | !
    long   | time-micros | "00:00:01.000001"                      | 00:00:01.000001
    long   | time-micros | 86400000000                            | !
    long   | timestamp-millis       | "2024-02-29T12:00:00.001+02:00"  | 2024-02-29T10:00:00.001Z
    long   | timestamp-micros       | "1969-12-31T23:59:59.999999Z"    | 1969-12-31T23:59:59.999999Z
    long   | timestamp-nanos        | "2024-02-29T12:00:00.000000001Z" | 2024-02-29T12:00:00.000000001Z
    long   | local-timestamp-millis | "2024-02-29T12:00:00.001"        | 2024-02-29T12:00:00.001
    long   | local-timestamp-micros | "2024-02-29T12:00:00.000001"     | 2024-02-29T12:00:00.000001
    long   | local-timestamp-nanos  | "2024-02-29T12:00:00.000000001"  | 2024-02-29T12:00:00.000000001
    float  |             | ="NaN"                                 | Float NaN
    double |             | ="-Infinity"                           | Double -Infinity
    double |             | ="1.5d"                                | Double 1.5
"#;

#[test]
fn java_reads_each_published_event_as_it_was_written() {
    let id = json!({"name": "orderId", "type": ["double", "long"]});
    let mut branches = vec![
        record(
            "OrderCreated",
            &json!([{"name": "total", "type": "int"}, id]),
        ),
        record(
            "OrderCancelled",
            &json!([{"name": "reason", "type": ["null", "string"]}, id]),
        ),
    ];
    let mut events = vec![json!({"orderId": 1, "carrier": "X"}), json!({"orderId": 2})];
    let mut expected = vec!["OrderCancelled Long 2".to_owned()];
    for (n, line) in CASES.trim().lines().enumerate() {
        let [base, logical, value, read] = line.split('|').map(str::trim).collect::<Vec<_>>()[..]
        else {
            panic!("{line}")
        };
        let mut kind = match base.parse::<u8>() {
            Ok(size) => json!({"type": "fixed", "name": format!("F{n}"), "size": size}),
            Err(_) => json!({"type": base}),
        };
        if !logical.is_empty() {
            kind["logicalType"] = json!(logical);
        }
        if logical == "decimal" {
            (kind["precision"], kind["scale"]) = (json!(9), json!(2));
        }
        let tag = format!("case{n}");
        let (mut field, mut event) = (json!({"name": "f", "type": kind}), json!({&tag: true}));
        match value.strip_prefix('=') {
            Some(default) => field["default"] = default.parse().unwrap(),
            None => event["f"] = value.parse().unwrap(),
        }
        branches.push(record(
            &format!("R{n}"),
            &json!([{"name": tag, "type": "boolean"}, field]),
        ));
        events.push(event);
        expected.extend((read != "!").then(|| format!("R{n} {read}")));
    }
    let (mut scene, schema) = (scene("avro_java"), Value::from(branches));
    Registry::shared().register(&subject(&scene, "value"), &schema);
    insert(&mut scene, "k", &events);
    let end = scene.position();
    let connector = latest(&scene, Registry::shared().port)
        .set("errors.tolerance", "all")
        .set("event.converting.failure.handling.mode", "warn");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector])
        .allowing("incompatible with schema id")
        .allowing("errors.tolerance")
        .allowing("schema lacks");
    scene.wait_confirmed(end);
    let read = read(&schema, &scene.records("order"));
    assert_eq!(read.lines().collect::<Vec<_>>(), expected);
    walpost.stop();
}

fn read(schema: &Value, records: &[Record]) -> String {
    let mut input = schema.to_string();
    for record in records {
        input.push('\n');
        for byte in &record.value.as_ref().unwrap()[5..] {
            write!(input, "{byte:02x}").unwrap();
        }
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, input).unwrap();
    // The converter comes with Avro 1.12.
    let output = plain("java")
        .args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"])
        .arg(installed("apicurio-converter-2.6.13.Final").join("libs/*"))
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/it/avro/Reader.java"
        ))
        .arg(file.path())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}
