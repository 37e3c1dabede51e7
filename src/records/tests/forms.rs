//! Which form an expanded document gets.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value as Json, json};

use super::*;
use crate::avro::{Digits, Registered, Schema};
use crate::records::json::{Node, parse_with_long_numbers};
use crate::records::{Conversion, Form};

pub(super) type Properties<'p> = &'p [(&'p str, &'p str)];

const EXPAND: (&str, &str) = ("transforms.outbox.table.expand.json.payload", "true");
pub(super) const JSON: (&str, &str) = (
    "value.converter",
    "org.apache.kafka.connect.json.JsonConverter",
);
pub(super) const NO_SCHEMAS: (&str, &str) = ("value.converter.schemas.enable", "false");
pub(super) const AVRO: [(&str, &str); 2] = [
    ("value.converter", "io.confluent.connect.avro.AvroConverter"),
    ("value.converter.schema.registry.url", "http://localhost:1"),
];
const ENVELOPE: (&str, &str) = (
    "transforms.outbox.table.fields.additional.placement",
    "aggregateid:envelope",
);
pub(super) const WARN: (&str, &str) = ("event.converting.failure.handling.mode", "warn");
const VERSION: (&str, &str) = ("transforms.outbox.table.field.event.schema.version", "p");

const OPTIONS: &str = r#"{"items":[{"opt":{"size":"L"}},{"opt":{"color":"red"}}]}"#;
const ALL_OPTIONS: &str =
    r#"{"items":[{"opt":{"size":"L","color":null}},{"opt":{"size":null,"color":"red"}}]}"#;
const FIRST_OPTION: &str = r#"{"items":[{"opt":{"size":"L"}},{"opt":{"size":null}}]}"#;
const PRICES: &str = r#"{"items":[{"price":9.99},{"price":10}]}"#;
const DOUBLE_PRICES: &str = r#"{"items":[{"price":9.99},{"price":10.0}]}"#;
const UNINFERABLE: &str =
    r#"{"roles":[],"nickname":null,"amount":1.000000000000000001,"prices":[10,9.99]}"#;

pub(super) struct Source {
    builder: RecordBuilder,
    /// The registry rejects the schemas that contain this text.
    rejected: &'static str,
}

impl Source {
    pub(super) fn new(properties: Properties<'_>) -> Self {
        let mut builder = builder(&[&[EXPAND], properties].concat());
        builder.bind(&relation(), &facts()).unwrap();
        Self {
            builder,
            rejected: "no schema has this",
        }
    }

    /// The record's value, or why the row is poison. An Avro value is followed by its schema.
    pub(super) fn value(&mut self, payload: &str) -> Result<String, String> {
        self.value_in(None, payload)
    }

    fn value_in(&mut self, form: Option<Form>, payload: &str) -> Result<String, String> {
        let relation = relation();
        let (bytes, spans) = row(&["1", "o", "k", payload, "7"]);
        let new = Tuple::new(&bytes, &spans);
        let item = Item::Change(change(&relation, Operation::Insert { new }));
        self.item(form, &item)
    }

    pub(super) fn item(&mut self, form: Option<Form>, item: &Item<'_>) -> Result<String, String> {
        // Each event asks the registry, which is what reveals its schema.
        self.builder.avro = super::super::AvroWriters::new(&self.builder.connector);
        let converted = self.builder.convert_with(item, form, 0);
        let Conversion::Record(record, pending) = converted.map_err(|poison| poison.reason)? else {
            panic!("a record was expected")
        };
        let mut record = record.into_owned();
        let Some(mut pending) = pending else {
            return Ok(String::from_utf8_lossy(&record.value.unwrap()).into_owned());
        };
        let avro = self.builder.avro();
        let mut text = String::new();
        while let Some(request) = avro
            .advance(&mut record, &mut pending, 0)
            .map_err(|error| error.reason)?
        {
            text.clone_from(&request.text);
            let response = match Schema::parse(&text, &[]) {
                Ok(schema) if !text.contains(self.rejected) => Ok(Registered { id: 1, schema }),
                _ => Err("incompatible".into()),
            };
            avro.resolved(&record.topic, &request, response, 0);
        }
        let schema = Schema::parse(&text, &[]).unwrap();
        let value = schema
            .decode_confluent(&record.value.unwrap()[5..])
            .unwrap();
        Ok(format!("{value}\n{text}"))
    }

    /// The value without an Avro schema, and whether it was counted as lossy.
    fn outcome(&mut self, payload: &str) -> (String, bool) {
        let value = self.value(payload).unwrap();
        let value = value.lines().next().unwrap().to_owned();
        (value, self.builder.take_losses()[1].1 > 0)
    }
}

fn whole(value: &str) -> (String, bool) {
    (value.to_owned(), false)
}

fn lossy(value: &str) -> (String, bool) {
    (value.to_owned(), true)
}

/// The payload of JSON with a schema.
pub(super) fn payload_of(value: &str) -> &str {
    let (_, payload) = value.rsplit_once(r#"},"payload":"#).unwrap();
    payload.strip_suffix('}').unwrap()
}

#[test]
fn without_a_schema_a_record_has_every_value() {
    let long_number = format!(r#"{{"n":1{}}}"#, "0".repeat(2000));
    for mode in ["fail", "warn"] {
        let mut source = Source::new(&[JSON, NO_SCHEMAS, (WARN.0, mode)]);
        for payload in [
            UNINFERABLE,
            &long_number,
            r#"{"prices":[10,9.99]}"#,
            r#"{"l":[{"n":0.5},{"n":"x"},[[],null]],"":1e400}"#,
            r#"{"s":"\ud800"}"#,
            "[]",
            "[1,2]",
            "12345678901234567890",
            "null",
        ] {
            assert_eq!(source.outcome(payload), whole(payload));
        }
        assert_eq!(source.outcome(r#" {"a": 1.50}"#), whole(r#"{"a":1.5}"#));
        assert_eq!(source.outcome("{} x"), whole(r#""{} x""#));
    }
    assert_eq!(
        Source::new(&[]).value(UNINFERABLE).as_deref(),
        Ok(UNINFERABLE)
    );
}

#[test]
fn explicit_options_drop_only_what_they_name() {
    for (option, dropped) in [
        (
            "transforms.outbox.table.json.payload.null.behavior",
            r#""nickname":null,"#,
        ),
        (
            "transforms.outbox.table.json.payload.empty.array.behavior",
            r#""roles":[],"#,
        ),
    ] {
        let mut source = Source::new(&[JSON, NO_SCHEMAS, (option, "ignore")]);
        assert_eq!(
            source.value(UNINFERABLE),
            Ok(UNINFERABLE.replace(dropped, ""))
        );
    }
}

#[test]
fn envelopes_and_transforms_keep_every_value() {
    let mut source = Source::new(&[JSON, NO_SCHEMAS, ENVELOPE, VERSION]);
    for payload in [UNINFERABLE, "[]"] {
        let expected = format!(r#"{{"payload":{payload},"aggregateid":"k"}}"#);
        assert_eq!(source.value(payload), Ok(expected));
    }
    let mut source = Source::new(&[
        JSON,
        NO_SCHEMAS,
        ("transforms", "outbox,t"),
        (
            "transforms.t.type",
            "org.apache.kafka.connect.transforms.ReplaceField$Value",
        ),
        ("transforms.t.renames", "prices:costs"),
    ]);
    assert_eq!(
        source.value(UNINFERABLE),
        Ok(UNINFERABLE.replace("prices", "costs"))
    );
}

#[test]
fn with_a_schema_a_value_is_held_or_poison() {
    let adjusted = ("transforms.outbox.field.name.adjustment.mode", "avro");
    let mut strict = Source::new(&[JSON, adjusted]);
    for (payload, expected) in [
        (r#"{"roles":[],"nickname":null,"n":1}"#, r#"{"n":1}"#),
        (r#"{"prices":[10,9.99]}"#, r#"{"prices":[10.0,9.99]}"#),
        (r#"{"order-id":1}"#, r#"{"order_id":1}"#),
    ] {
        assert_eq!(payload_of(&strict.value(payload).unwrap()), expected);
    }
    for (payload, altered) in [
        (r#"{"n":7.000000000000000001}"#, r#"{"n":7.0}"#),
        (r#"{"l":[7,true]}"#, r#""{\"l\":[7,true]}""#),
    ] {
        for converter in [&[JSON][..], &AVRO] {
            let reason = Source::new(converter).value(payload).unwrap_err();
            assert!(
                reason.contains("cannot be converted") && !reason.contains('7'),
                "{reason}"
            );
        }
        for mode in ["warn", "skip"] {
            let (value, is_counted) = Source::new(&[JSON, (WARN.0, mode)]).outcome(payload);
            assert_eq!((payload_of(&value), is_counted), (altered, mode == "warn"));
        }
    }
}

#[test]
fn objects_are_merged_at_every_depth_and_numbers_are_widened() {
    let mut source = Source::new(&[JSON, NO_SCHEMAS]);
    for (payload, expected) in [
        (OPTIONS, ALL_OPTIONS),
        (PRICES, DOUBLE_PRICES),
        (
            r#"{"l":[{"m":[{"o":{"a":1}}]},{"m":[{"o":{"b":2}}]},{}]}"#,
            r#"{"l":[{"m":[{"o":{"a":1,"b":null}}]},{"m":[{"o":{"a":null,"b":2}}]},{"m":null}]}"#,
        ),
        (
            r#"{"l":[[{"a":1}],[{"b":2}]]}"#,
            r#"{"l":[[{"a":1,"b":null}],[{"a":null,"b":2}]]}"#,
        ),
        (
            r#"{"l":[{"a":1},null,{"b":2}]}"#,
            r#"{"l":[{"a":1,"b":null},null,{"a":null,"b":2}]}"#,
        ),
        (
            r#"{"l":[{"n":1},{"n":9007199254740993}]}"#,
            r#"{"l":[{"n":1},{"n":9007199254740993}]}"#,
        ),
        (
            r#"{"l":[{"n":[9007199254740992]},{"n":[0.5]}]}"#,
            r#"{"l":[{"n":[9.007199254740992E15]},{"n":[0.5]}]}"#,
        ),
    ] {
        assert_eq!(source.outcome(payload), whole(expected));
    }
    let with_schema = Source::new(&[JSON]).value(OPTIONS).unwrap();
    assert!(
        !with_schema.contains(r#""optional":false"#),
        "{with_schema}"
    );
}

#[test]
fn a_number_that_a_double_would_alter_or_a_conflict_stays_poison() {
    let mut source = Source::new(&[JSON]);
    // A double holds 2⁶⁰, but prints other digits.
    for other in [
        "9007199254740993",
        "1152921504606846976",
        "9223372036854775807",
        "12345678901234567890",
        "\"x\"",
    ] {
        let payload = format!(r#"{{"l":[{{"n":0.5}},{{"n":{other}}}]}}"#);
        let reason = source.value(&payload).unwrap_err();
        assert!(reason.contains("cannot be expanded"), "{reason}");
    }
}

#[test]
fn only_a_member_whose_types_conflict_is_still_left_out() {
    let payload = r#"{"l":[{"o":{"a":1}},{"o":{"b":"x","c":true}},{"o":{"b":2}}]}"#;
    let expected =
        r#"{"l":[{"o":{"a":1,"c":null}},{"o":{"a":null,"c":true}},{"o":{"a":null,"c":null}}]}"#;
    assert_eq!(
        Source::new(&[AVRO[0], AVRO[1], WARN]).outcome(payload),
        lossy(expected)
    );
}

#[test]
fn a_document_that_is_delivered_as_text_stays_text() {
    assert_eq!(Source::new(&[]).value(PRICES).as_deref(), Ok(PRICES));
    let mixed = Source::new(&[JSON, WARN]).value(r#"{"l":[10,9.99]}"#);
    assert_eq!(payload_of(&mixed.unwrap()), r#""{\"l\":[10,9.99]}""#);
}

#[test]
fn a_schema_version_keeps_the_envelope_of_the_shallow_form() {
    let enveloped = |payload: &str| whole(&format!(r#"{{"payload":{payload},"aggregateid":"k"}}"#));
    let mut source = Source::new(&[JSON, NO_SCHEMAS, ENVELOPE, VERSION]);
    assert_eq!(source.outcome(OPTIONS), enveloped(ALL_OPTIONS));
    let same_shallow_schema = r#"{"items":[{"opt":{"size":"L"}},{"opt":{}}]}"#;
    assert_eq!(source.outcome(same_shallow_schema), enveloped(FIRST_OPTION));
    let reason = source.value(r#"{"items":[{"a":1},{"b":2}]}"#).unwrap_err();
    assert!(reason.contains("schema version"), "{reason}");

    let mut source = Source::new(&[JSON, NO_SCHEMAS, ENVELOPE, VERSION]);
    for payload in [PRICES, DOUBLE_PRICES, PRICES] {
        assert_eq!(source.outcome(payload), enveloped(DOUBLE_PRICES));
    }
}

#[test]
fn the_other_form_replaces_one_that_avro_or_the_registry_rejects() {
    let mut source = Source::new(&[AVRO[0], AVRO[1], WARN]);
    assert_eq!(source.outcome(OPTIONS), whole(ALL_OPTIONS));
    assert_eq!(
        source.outcome(&OPTIONS.replace("color", "hex-color")),
        lossy(FIRST_OPTION)
    );
    source.rejected = "color";
    assert_eq!(source.outcome(OPTIONS), lossy(FIRST_OPTION));
    source.rejected = "size";
    assert!(source.value(OPTIONS).unwrap_err().contains("incompatible"));
    source.rejected = r#""items":{"type":"record""#;
    assert_eq!(
        source.outcome(r#"{"l":[{"a":1},{"b":2}]}"#),
        whole(r#"{"l":[{"a":1,"b":null},{"a":null,"b":2}]}"#)
    );
    source.rejected = "string";
    assert_eq!(
        source.outcome(r#"{"l":[1,3000000000]}"#),
        whole(r#"{"l":[1,3000000000]}"#)
    );
}

#[test]
fn merged_objects_keep_the_shallow_form_if_there_is_no_deep_one() {
    let nulls = "transforms.outbox.table.json.payload.null.behavior";
    let mut source = Source::new(&[JSON, (nulls, "optional_bytes")]);
    // Only the deep form needs a field for the member without a name.
    let payload = r#"{"l":[{"a":1},{"b":2}],"m":[[{"a":1}],[{"a":2,"":null}]]}"#;
    let shallow = source.value_in(Some(Form::Shallow), payload).unwrap();
    assert_eq!(
        payload_of(&shallow),
        r#"{"l":[{"a":1,"b":null},{"a":null,"b":2}],"m":[[{"a":1}],[{"a":2}]]}"#
    );
    assert_eq!(source.value_in(Some(Form::Deep), payload), Ok(shallow));
}

#[test]
fn a_deep_form_that_is_too_large_is_not_used() {
    let limit = ("producer.override.max.request.size", "2000");
    let large = OPTIONS.replace("red", &"r".repeat(2000));
    let mut source = Source::new(&[AVRO[0], AVRO[1], WARN, limit]);
    assert_eq!(source.outcome(&large), lossy(FIRST_OPTION));
    let mut source = Source::new(&[JSON, NO_SCHEMAS, limit]);
    assert_eq!(source.outcome(&large), whole(&large));
    let items = Vec::from_iter((0..1100).map(|n| format!(r#"{{"o":{{"k{n}":1}}}}"#)));
    let sparse = format!(r#"{{"l":[{}]}}"#, items.join(","));
    let mut source = Source::new(&[JSON, NO_SCHEMAS]);
    assert_eq!(source.outcome(&sparse), whole(&sparse));
}

#[test]
fn a_logical_message_has_the_other_forms_too() {
    let decode = "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";
    let chain = [("transforms", "d,outbox"), ("transforms.d.type", decode)];
    let mut source = Source::new(&[JSON, NO_SCHEMAS, chain[0], chain[1]]);
    for (payload, expected) in [
        (OPTIONS, ALL_OPTIONS),
        (PRICES, DOUBLE_PRICES),
        (UNINFERABLE, UNINFERABLE),
    ] {
        let content =
            format!(r#"{{"id":"1","aggregatetype":"o","aggregateid":"k","payload":{payload}}}"#);
        let message = Item::Message(LogicalMessage {
            transactional: true,
            prefix: "outbox",
            content: content.as_bytes(),
            lsn: Lsn::new(0x10).unwrap(),
            commit: None,
        });
        assert_eq!(source.item(None, &message).as_deref(), Ok(expected));
    }
}

/// A document with an array of objects. Most names have one kind of value, so that most objects can be merged.
fn document() -> impl Strategy<Value = Json> {
    fn object(member: impl Strategy<Value = (&'static str, Json)>) -> impl Strategy<Value = Json> {
        let owned = |(name, value): (&str, Json)| (name.to_owned(), value);
        vec(member.prop_map(owned), 0..3).prop_map(Json::from_iter)
    }
    let scalar = prop::sample::select(vec![
        ("a", json!("x")),
        ("b", json!(true)),
        ("c", json!(1)),
        ("d-e", json!("y")),
        ("n", json!(1)),
        ("n", json!(1.5)),
        ("n", json!(9_007_199_254_740_993_i64)),
        ("t", json!([])),
        ("t", json!([1, null])),
        ("a", json!(null)),
        ("b", json!("conflict")),
    ]);
    let member = scalar.prop_recursive(3, 16, 3, |inner| {
        prop_oneof![
            4 => object(inner.clone()).prop_map(|it| ("o", it)),
            1 => vec(object(inner.clone()), 0..3).prop_map(|it| ("l", json!(it))),
            1 => vec(vec(object(inner), 0..2), 0..3).prop_map(|it| ("m", json!(it))),
        ]
    });
    let item = prop_oneof![20 => object(member), 1 => Just(Json::Null)];
    vec(item, 1..5).prop_map(|items| json!({ "items": items }))
}

/// The paths of the values in a document. Nulls do not count, and empty arrays only if they are kept.
fn members(json: &Json, path: &str, keeps_empty_arrays: bool) -> BTreeSet<String> {
    let children: Vec<(String, &Json)> = match json {
        Json::Null => return BTreeSet::new(),
        Json::Array(items) if items.is_empty() && !keeps_empty_arrays => return BTreeSet::new(),
        Json::Array(items) => items
            .iter()
            .zip(0..)
            .map(|(it, at)| (format!("{at}"), it))
            .collect(),
        Json::Object(members) => members
            .iter()
            .map(|(name, it)| (name.clone(), it))
            .collect(),
        scalar => return BTreeSet::from([format!("{path}={scalar}")]),
    };
    let of_child = |(name, child)| members(child, &format!("{path}/{name}"), keeps_empty_arrays);
    children
        .into_iter()
        .flat_map(of_child)
        .chain([path.to_owned()])
        .collect()
}

/// Any JSON, as text, because `serde_json` would round its numbers.
fn any_json() -> impl Strategy<Value = String> {
    let scalar = prop_oneof![
        r#"null|true|"x"|"é😀"|1|3000000000|1\.5|\[\]|\{\}"#,
        r"-?(0|[1-9][0-9]{0,24})(\.[0-9]{1,24})?(e-?[0-9]{1,3})?",
    ];
    scalar.prop_recursive(4, 24, 4, |inner| {
        let member =
            ("[abc]?", inner.clone()).prop_map(|(name, value)| format!(r#""{name}":{value}"#));
        prop_oneof![
            vec(inner, 0..4).prop_map(|items| format!("[{}]", items.join(","))),
            vec(member, 0..4).prop_map(|members| format!("{{{}}}", members.join(","))),
        ]
    })
}

fn number_text(node: &Node<'_>) -> Option<String> {
    match node {
        Node::Int(number) => Some(number.to_string()),
        Node::Long(number) => Some(number.to_string()),
        Node::BigInteger(text) | Node::Double(text) => Some(text.to_string()),
        _ => None,
    }
}

/// Whether `found` is `written`. Inside an array, an object may also have the members of its peers, as nulls.
fn is_same<'t>(found: &Node<'t>, written: &Node<'t>, is_in_array: bool) -> bool {
    match (found, written) {
        (Node::Array(found), Node::Array(written)) => {
            found.len() == written.len()
                && found
                    .iter()
                    .zip(written)
                    .all(|(found, written)| is_same(found, written, true))
        }
        (Node::Object(found), Node::Object(written)) => {
            written
                .iter()
                .all(|(name, _)| found.iter().any(|(own, _)| own == name))
                && found.iter().all(|(name, found)| {
                    match written.iter().find(|(own, _)| own == name) {
                        Some((_, written)) => is_same(found, written, is_in_array),
                        None => is_in_array && *found == Node::Null,
                    }
                })
        }
        _ => match (number_text(found), number_text(written)) {
            (Some(found), Some(written)) => Digits::parse(&found).unwrap().equals(&written),
            _ => found == written,
        },
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn without_a_schema_any_json_is_read_back(
        payloads in vec(prop_oneof![any_json(), document().prop_map(|json| json.to_string())], 1..10),
    ) {
        let mut source = Source::new(&[JSON, NO_SCHEMAS]);
        for payload in &payloads {
            let value = source.value(payload).unwrap();
            let (found, _) = parse_with_long_numbers(&value).unwrap();
            let (written, _) = parse_with_long_numbers(payload).unwrap();
            prop_assert!(is_same(&found, &written, false), "{payload} became {value}");
        }
    }

    /// The shallow form is the rule of 0.7.0. Several documents share a connector, which remembers envelopes.
    #[test]
    fn only_documents_that_lose_a_member_or_are_poison_change(
        documents in vec(document(), 1..10),
        converter in prop::sample::select(vec![vec![JSON], AVRO.to_vec()]),
        envelope in prop::sample::select(vec![vec![], vec![ENVELOPE], vec![ENVELOPE, VERSION]]),
        keeps_nulls: bool,
        keeps_empty_arrays: bool,
    ) {
        let mut inference = Vec::new();
        if keeps_nulls {
            inference.push(("transforms.outbox.table.json.payload.null.behavior", "optional_bytes"));
        }
        if keeps_empty_arrays {
            inference.push(("transforms.outbox.table.json.payload.empty.array.behavior", "optional_string"));
        }
        let properties = [vec![WARN], converter, envelope, inference.clone()].concat();
        let mut released = Source::new(&properties);
        let mut current = Source::new(&properties);
        let mut plain = Source::new(&[vec![JSON, WARN], inference].concat());
        for document in &documents {
            let text = document.to_string();
            let before = released.value_in(Some(Form::Shallow), &text);
            let after = current.value(&text);
            if before.is_err() || before == after {
                continue;
            }
            prop_assert!(after.is_ok(), "{text} became poison: {after:?}");
            let [shallow, chosen] = [Some(Form::Shallow), None].map(|form| {
                let value: Json = serde_json::from_str(&plain.value_in(form, &text).unwrap()).unwrap();
                members(&value["payload"], "", keeps_empty_arrays)
            });
            let written = members(document, "", keeps_empty_arrays);
            prop_assert!(shallow != written, "{text} changed without a loss");
            prop_assert!(shallow.is_subset(&chosen), "{text} lost a value");
            let gained = chosen.intersection(&written).count() > shallow.len();
            prop_assert!(gained, "{text} changed without a gain");
        }
    }
}
