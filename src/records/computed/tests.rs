use std::sync::Arc;

use super::fixture::{check_template, connector, route};
use super::format::Format;
use crate::config::TimeMode;
use crate::config::computed::Context;
use crate::postgres::row::Cell;
use crate::records::schema::{Kind, Schema};
use crate::records::types::{Codec, Precision, ValueSource};
use crate::records::value::Value;

const DOCUMENT: &str = r#" {"n":19.90,"s":"secret \"\u00e9\"","o":{"x":1},"o":{"y": [1E+2]},"nil":null,
    "a.b`":true,"\u0065sc":1,"\ud800":"\u0000","bad":"\ud800"} "#;

/// The value for `KIND=TEMPLATE` and a row with the column `a`, or `NULL`, or the poison message.
fn value(definition: &str, type_name: &str, a: Cell<'_>, properties: &[(&str, &str)]) -> String {
    let (kind, template) = definition.split_once('=').unwrap();
    let option = format!("transforms.o.computed.{kind}.v");
    let mut properties = properties.to_vec();
    properties.push((&option, template));
    match route(&connector(&properties), &[("a", type_name, a)]).0 {
        Ok(record) => {
            String::from_utf8_lossy(record.value.as_deref().unwrap_or(b"NULL")).into_owned()
        }
        Err(poison) => poison.to_string(),
    }
}

fn text(text: &str) -> Cell<'_> {
    Cell::Text(text.as_bytes())
}

#[test]
fn the_spelling_of_each_type_has_its_released_value() {
    let modes = [
        ("decimal.handling.mode", "double"),
        ("time.precision.mode", "connect"),
        ("binary.handling.mode", "hex"),
    ];
    for (type_name, stored, expected) in [
        ("text", "12", r#""12""#),
        ("text", "${id}\"\\/\n\u{1f}😀", r#""${id}\"\\/\n\u001F😀""#),
        ("jsonb", r#"{"a": 1.10}"#, r#"{"a": 1.10}"#),
        (
            "numeric",
            "123456789012345678901.10",
            "123456789012345678901.10",
        ),
        ("float8", "1e+20", "1e+20"),
        ("bool", "f", "false"),
        ("bytea", "\\x00ff", r#""AP8=""#),
        (
            "timestamp",
            "2026-03-04 05:06:07.5",
            r#""2026-03-04T05:06:07.5Z""#,
        ),
        (
            "timestamptz",
            "2026-03-04 05:06:07+00",
            r#""2026-03-04T05:06:07.000000Z""#,
        ),
        ("timestamp", "infinity", r#""infinity""#),
        ("date", "2026-03-04", r#""2026-03-04Z""#),
        ("time", "05:06:07.000001", r#""05:06:07.000001Z""#),
        ("timetz", "05:06:07+01", r#""04:06:07Z""#),
        ("interval", "1 day", r#""P0Y0M1DT0H0M0S""#),
    ] {
        assert_eq!(
            value("json=${a}", type_name, text(stored), &modes),
            expected
        );
    }
}

#[test]
fn timestamps_are_written_as_with_isostring() {
    let schema = Arc::new(Schema::new(Kind::String));
    let mut codecs = vec![(Codec::Timestamp(TimeMode::IsoString, Precision::Micros), "")];
    for digits in 0..=6 {
        codecs.extend(["+00", "-03:30"].map(|zone| (Codec::TimestampZoned { digits }, zone)));
    }
    for (codec, zone) in codecs {
        for (year, era) in [("0001", ""), ("2026", ""), ("12026", ""), ("0044", " BC")] {
            for fraction in ["", ".5", ".123", ".000001"] {
                let stored = format!("{year}-03-04 23:06:07{fraction}{zone}{era}");
                let mut written = String::new();
                let format = Format::Converted(codec.clone(), Arc::clone(&schema));
                format.write(&mut written, &stored, Context::Text).unwrap();
                let expected = codec.decode(&schema, &stored, ValueSource::Stream).unwrap();
                assert_eq!(Value::String(written.into()), expected.value);
            }
        }
    }
}

#[test]
fn members_are_copied_into_json_and_unescaped_in_text() {
    for (definition, expected) in [
        ("json=[${a.n}, ${a.s}]", r#"[19.90, "secret \"\u00e9\""]"#),
        (
            r#"json="\"${a.s}${a.o}\\""#,
            r#""\"secret \"é\"{\"y\": [1E+2]}\\""#,
        ),
        (
            "text=${a.s}/${a.o}/${a.o.y}",
            r#"secret "é"/{"y": [1E+2]}/[1E+2]"#,
        ),
        (
            "json=[${a.o.x},${a.nil},${a.n.x},${a.x.y}]",
            "[null,null,null,null]",
        ),
        ("text=$${`a`.`a.b```}${a.esc}", "$true1"),
        ("json=${a|json}\n", DOCUMENT),
        ("json=${a.nil}", "null"),
        ("json=[${a.o.0},${a.o.y.x},${a.nil.0}]", "[null,null,null]"),
        ("base64=YWJj\r\nZA==", "abcd"),
    ] {
        for type_name in ["json", "text"] {
            assert_eq!(value(definition, type_name, text(DOCUMENT), &[]), expected);
        }
    }
    assert_eq!(
        value("json=[${a},${a.b},${a|json}]", "text", Cell::Null, &[]),
        "[null,null,null]"
    );
}

#[test]
fn a_poison_message_names_the_column_and_quotes_no_data() {
    let document = text(DOCUMENT);
    for (definition, type_name, cell, expected) in [
        ("text=k${a}", "text", Cell::Null, "part of a text"),
        (r#"json=["${a}"]"#, "text", Cell::Null, "part of a text"),
        ("text=k${a.nil}", "json", document, "member \"nil\""),
        ("text=${a.bad}", "json", document, "surrogate"),
        ("json=${a.o.y.0}", "json", document, "array elements"),
        ("json=[${a.-1.b}]", "text", text(" [1]"), "array elements"),
        ("json=${a.s.x.y}", "json", document, "has no members"),
        ("json=${a.b}", "json", text(r#""{}""#), "has no members"),
        (
            "json=[${a|json}]",
            "text",
            text(r#"1,"secret""#),
            "one valid JSON",
        ),
        ("json=[${a|json}]", "text", text(""), "one valid JSON"),
        (
            "text=${a.b}",
            "text",
            text(r#"{"b":1} secret"#),
            "one valid JSON",
        ),
        ("base64=${a.s}", "json", document, "not valid base64"),
        ("json=[${a}]", "numeric", text("NaN"), "not finite"),
        ("text=${a}", "float8", text("-Infinity"), "not finite"),
        ("text=${a}", "timetz", text("01:02:03+01:02:03"), "ISO 8601"),
        ("text=${a}", "text", Cell::Text(b"secret\xff"), "UTF-8"),
        ("text=${a}", "text", Cell::Unchanged, "TOAST"),
        ("text=${a.b}", "int4", text("1"), "not json, jsonb or text"),
        ("text=${a}", "money", text("$1.00"), "not supported"),
    ] {
        let found = value(definition, type_name, cell, &[]);
        assert!(found.contains("column \"a\": in computed."), "{found}");
        assert!(
            found.contains(expected) && !found.contains("secret"),
            "{found}"
        );
    }
}

#[test]
fn references_read_what_the_column_rules_leave() {
    let stored = text(r#"{"b":"secret"}"#);
    for (rule, type_name, definition, expected) in [
        (
            "column.mask.with.3.chars",
            "text",
            "json=[${a}]",
            r#"["***"]"#,
        ),
        (
            "column.mask.with.3.chars",
            "text",
            "text=${a.b}",
            "one valid JSON",
        ),
        (
            "column.truncate.to.3.chars",
            "text",
            "text=<${a}>",
            "<{\"b>",
        ),
        (
            "column.truncate.to.3.chars",
            "jsonb",
            "json=[${a}]",
            "one valid JSON",
        ),
        (
            "column.truncate.to.3.chars",
            "bytea",
            "json=[${a}]",
            "only for text",
        ),
        ("column.exclude.list", "text", "text=${a}", "no such column"),
    ] {
        let found = value(definition, type_name, stored, &[(rule, "public.outbox.a")]);
        assert!(
            found.contains(expected) && !found.contains("secret"),
            "{found}"
        );
    }
}

#[test]
fn a_key_and_a_route_are_required_and_the_key_outlasts_other_poison() {
    let connector = connector(&[
        ("transforms.o.computed.text.k", "${a.k}"),
        ("transforms.o.computed.text.t", "${a.t}"),
        ("transforms.o.computed.text.p", "${a.p}"),
        ("transforms.o.computed.json.v", "[${b|json}]"),
        ("transforms.o.table.field.event.key", "k"),
        ("transforms.o.route.by.field", "t"),
        (
            "transforms.o.table.fields.additional.placement",
            "p:partition,p:header",
        ),
    ]);
    for (a, b, expected, has_key) in [
        (
            r#"{"k":7,"t":"x","p":2}"#,
            "1",
            "outbox.event.x Some(2)",
            true,
        ),
        (r#"{"k":7,"t":"x"}"#, "1", "outbox.event.x None", true),
        (r#"{"k":7,"t":"x","p":"z"}"#, "1", "32-bit integer", true),
        (r#"{"k":7,"t":"x"}"#, "{", "one valid JSON", true),
        (r#"{"k":7}"#, "1", "no key or topic", true),
        (r#"{"k":null,"t":"x"}"#, "1", "no key or topic", false),
    ] {
        let (record, aggregate) = route(
            &connector,
            &[("a", "json", text(a)), ("b", "text", text(b))],
        );
        let found = match record {
            Ok(record) => format!("{} {:?}", record.topic, record.partition),
            Err(poison) => poison.reason,
        };
        assert!(found.contains(expected), "{a}: {found}");
        assert_eq!(aggregate, has_key.then(|| b"7".to_vec()), "{a}");
    }
}

#[test]
fn a_table_gets_the_key_of_its_own_router() {
    let connector = connector(&[
        ("predicates", "never"),
        ("predicates.never.type", "RecordIsTombstone"),
        ("transforms", "other,o"),
        ("transforms.other.type", "EventRouter"),
        ("transforms.other.predicate", "never"),
        ("transforms.other.computed.text.aggregateid", "other"),
        ("transforms.o.computed.text.v", "own"),
        ("transforms.o.table.field.event.key", "v"),
    ]);
    let (record, aggregate) = route(&connector, &[]);
    assert_eq!(aggregate, Some(b"own".to_vec()));
    assert_eq!(record.unwrap().key.as_deref(), aggregate.as_deref());
}

#[test]
fn any_accepted_json_template_gives_one_document() {
    let pieces = Vec::from_iter(
        r#"" " \ , : 1 { } [ ] $ é ` ${ ${a} ${a.b} ${a|json} ${b} "b":"#.split(' '),
    );
    let mut random = fastrand::Rng::with_seed(1);
    let mut draw =
        || String::from_iter((0..random.usize(..5)).map(|_| pieces[random.usize(..pieces.len())]));
    for _ in 0..500 {
        let template = draw();
        let text = draw();
        check_template(&format!("[{template}]"), &text);
        check_template(
            &format!("[\"{template}\"]"),
            &format!("{{\"b\":\"{text}\"}}"),
        );
    }
}

#[test]
fn a_payload_of_an_absent_member_is_poison_unless_it_is_meant_or_in_an_envelope() {
    let meant = [("transforms.o.route.tombstone.on.empty.payload", "true")];
    let wrapped = [(
        "transforms.o.table.fields.additional.placement",
        "id:envelope",
    )];
    let document = Cell::Text(DOCUMENT.as_bytes());
    for definition in ["json=${a.x}", "text=${a.x}", "base64=${a.nil}"] {
        for cell in [document, Cell::Null] {
            assert!(value(definition, "json", cell, &[]).contains("absent or null"));
            assert_eq!(value(definition, "json", cell, &meant), "NULL");
            assert_eq!(value(definition, "json", cell, &wrapped), "Struct{id=e-1}");
        }
    }
    assert_eq!(value("json=${a}", "json", Cell::Null, &[]), "NULL");
}
