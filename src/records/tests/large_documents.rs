//! Documents whose expansion must stay linear in their size.

use super::forms::{AVRO, JSON, NO_SCHEMAS, Properties, Source, WARN, payload_of};
use super::*;

const LIMIT: &str = "the limit of 64 MiB plus 4 times";

/// `count` copies of `entry` with commas between them. Each has its number in place of `#`.
fn repeated(entry: &str, count: usize) -> String {
    let entries: Vec<String> = (0..count)
        .map(|number| entry.replace('#', &number.to_string()))
        .collect();
    entries.join(",")
}

fn array_of(item: &str, count: usize) -> String {
    format!(r#"{{"l":[{}]}}"#, repeated(item, count))
}

fn object_of(member: &str, count: usize) -> String {
    format!("{{{}}}", repeated(member, count))
}

/// The value of the record, without an Avro schema.
fn published(properties: Properties<'_>, payload: &str) -> String {
    let value = Source::new(properties).value(payload).unwrap();
    value.lines().next().unwrap().to_owned()
}

/// A failed `assert_eq` would print megabytes.
#[track_caller]
fn assert_same(found: &str, expected: &str) {
    let is_same = found == expected;
    assert!(is_same, "{found:.200} is not {expected:.200}");
}

#[track_caller]
fn assert_exceeds_limit(source: &mut Source, payload: &str) {
    let reason = source.value(payload).map(|value| value.len()).unwrap_err();
    assert!(reason.contains(LIMIT), "{reason}");
}

#[test]
fn objects_with_names_of_their_own_are_poison_only_with_a_schema() {
    let payload = array_of(r#"{"k#":1}"#, 10_000);
    for properties in [&[JSON][..], &[JSON, WARN], &AVRO] {
        assert_exceeds_limit(&mut Source::new(properties), &payload);
    }
    assert_same(&published(&[JSON, NO_SCHEMAS], &payload), &payload);
    let items = repeated("Struct{k#=1}", 10_000).replace(',', ", ");
    assert_same(&published(&[], &payload), &format!("Struct{{l=[{items}]}}"));
}

#[test]
fn the_limit_covers_nested_objects_and_long_names() {
    let long_name = "n".repeat(10_000);
    let level = format!(r#"{{"{long_name}":"#);
    for payload in [
        array_of(r#"{"o":{"k#":1}}"#, 2000),
        array_of(r#"[{"k#":1}]"#, 2000),
        format!(
            r#"{{"l":[{{"{long_name}":1}},{}]}}"#,
            repeated("{}", 10_000)
        ),
        format!(r#"{level}{}}}"#, object_of(r#""k#":{}"#, 10_000)),
        format!("{}1{}", level.repeat(100), "}".repeat(100)),
    ] {
        assert_exceeds_limit(&mut Source::new(&[JSON]), &payload);
        assert_same(&published(&[JSON, NO_SCHEMAS], &payload), &payload);
    }
}

#[test]
fn the_limit_covers_maps_and_large_sparse_arrays() {
    let optional_members = object_of(r#""o#":1"#, 40);
    let items = repeated(r#"{"sku":"an-article-#"}"#, 70_000);
    for payload in [
        object_of(r#""k#":1"#, 150_000),
        object_of(r#""k#":{"v":1}"#, 40_000),
        format!(r#"{{"l":[{optional_members},{items}]}}"#),
    ] {
        assert_exceeds_limit(&mut Source::new(&AVRO), &payload);
        assert_same(&published(&[JSON, NO_SCHEMAS], &payload), &payload);
    }
}

#[test]
fn the_schema_of_the_previous_event_does_not_bypass_the_limit() {
    let wide = object_of(r#""k#":1"#, 2000);
    let mut source = Source::new(&[JSON]);
    source.value(&format!(r#"{{"m":[[{wide}]]}}"#)).unwrap();
    let sparse = format!(r#"{{"m":[[{wide}],[{}]]}}"#, repeated("{}", 2000));
    assert_exceeds_limit(&mut source, &sparse);
}

#[test]
fn the_limit_covers_logical_messages() {
    let decode = "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";
    let chain = [("transforms", "d,outbox"), ("transforms.d.type", decode)];
    let payload = array_of(r#"{"k#":1}"#, 2000);
    let content =
        format!(r#"{{"id":"1","aggregatetype":"o","aggregateid":"k","payload":{payload}}}"#);
    let message = Item::Message(LogicalMessage {
        transactional: true,
        prefix: "outbox",
        content: content.as_bytes(),
        lsn: Lsn::new(0x10).unwrap(),
        commit: None,
    });
    let with_schema = Source::new(&[JSON, chain[0], chain[1]]).item(None, &message);
    assert!(with_schema.is_err_and(|reason| reason.contains(LIMIT)));
    let schemaless = Source::new(&[JSON, NO_SCHEMAS, chain[0], chain[1]]).item(None, &message);
    assert_same(&schemaless.unwrap(), &payload);
}

/// The Avro record has about Kafka's default size.
#[test]
fn a_million_nulls_are_within_the_limit() {
    let value = published(&AVRO, &array_of(r#"{"o":{"attribute_#":1}}"#, 1001));
    assert_eq!(value.matches(":null").count(), 1001 * 1000);
}

#[test]
fn a_wide_object_keeps_its_members() {
    let payload = object_of(r#""k#":#"#, 100_000);
    assert_same(payload_of(&published(&[JSON], &payload)), &payload);
    assert_same(&published(&AVRO, &payload), &payload);
    let replaced = [
        JSON,
        NO_SCHEMAS,
        ("transforms", "outbox,t"),
        (
            "transforms.t.type",
            "org.apache.kafka.connect.transforms.ReplaceField$Value",
        ),
        ("transforms.t.renames", "k0:first"),
    ];
    let expected = payload.replace("k0", "first");
    assert_same(&published(&replaced, &payload), &expected);
}

#[test]
fn avro_names_the_fields_and_records_of_a_wide_object() {
    let scrubbing = [
        AVRO[0],
        AVRO[1],
        ("value.converter.scrub.invalid.names", "true"),
    ];
    let payload = object_of(r#""k-#":#"#, 20_000);
    assert_same(&published(&scrubbing, &payload), &payload.replace('-', "_"));
    let unnamed = object_of(r#""m#":[[{"k#":1}]]"#, 5000);
    assert_same(&published(&AVRO, &unnamed), &unnamed);
}

#[test]
fn a_long_array_of_numbers_keeps_its_items() {
    let numbers = array_of("#", 20_000);
    assert_same(payload_of(&published(&[JSON], &numbers)), &numbers);
    let mixed = format!(r#"{{"l":[{0},"a,b",[{0}],{0}]}}"#, repeated("#", 20_000));
    assert_same(&published(&[JSON, NO_SCHEMAS], &mixed), &mixed);
}

#[test]
fn an_ordinary_array_of_megabytes_keeps_its_values() {
    let payload = array_of(
        r#"{"id":#,"sku":"A-#","note":null,"box":{"kg":1.5}}"#,
        30_000,
    );
    assert_same(&published(&[JSON, NO_SCHEMAS], &payload), &payload);
    let without_nulls = payload.replace(r#""note":null,"#, "");
    assert_same(payload_of(&published(&[JSON], &payload)), &without_nulls);
}
