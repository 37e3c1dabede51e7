//! A sink's inbox and schemas that change.

use serde_json::{Value, json};

use super::sink::{expect_view, scene, send, sink};
use super::subject;
use crate::support::registry::{CONFLUENT, CONFLUENT_API, Registry};
use crate::support::{Connector, Scene, Walpost};

fn avro_sink(scene: &Scene, versions: &str) -> Connector {
    let url = Registry::shared().url(CONFLUENT_API);
    sink(scene)
        .set("value.converter", CONFLUENT)
        .set("value.converter.schema.registry.url", &url)
        .set("apply.versions", versions)
}

/// Whether the inbox has the digest that every release computes for this content.
fn has_digest(scene: &mut Scene, content: &Value) -> bool {
    let query = format!(
        "select count(*) from inbox where digest = sha256(convert_to('{content}'::jsonb::text, 'UTF8'))"
    );
    scene.number(&query) == Some(1)
}

#[test]
fn an_event_that_is_resent_with_more_optional_fields_is_a_duplicate() {
    let optional = |name| json!({"name": name, "type": ["null", "int"], "default": null});
    let order = |line: Value, more: &[Value]| {
        let line = json!({"type": "record", "name": "Line", "fields": line});
        let lines = json!({"name": "lines", "type": {"type": "array", "items": line}});
        json!({"type": "record", "name": "Order", "fields": ([&[lines, optional("note")], more].concat())})
    };
    let sku = json!({"name": "sku", "type": "int"});
    let currency = json!({"name": "currency", "type": "string", "default": "E"});
    let schemas = [
        order(json!([sku]), &[]),
        order(json!([optional("size"), sku]), &[currency]),
    ];
    let (old, new) = (b"\x04\x02\x04\0\0", b"\x04\0\x02\0\x04\0\0\x02E");
    let payload = json!({"lines": [{"sku": 1}, {"sku": 2}], "note": null});
    // Another value in an old field, and a value in a new one, are other events.
    for (versions, other) in [
        ("none", &b"\x04\0\x02\0\x06\0\0\x02E"[..]),
        ("delta", b"\x04\0\x02\x02\x02\x04\0\0\x02E"),
    ] {
        let mut scene = scene("avro_resent");
        let [v1, v2] = schemas
            .each_ref()
            .map(|it| Registry::shared().register(&subject(&scene, "value"), it));
        send(&scene, "order", "a", &[("id", "A")], v1, old);
        send(&scene, "order", "a", &[("id", "A")], v2, new);
        // With deltas, this event waits for version 1.
        send(
            &scene,
            "order",
            "b",
            &[("id", "B"), ("version", "2")],
            v1,
            old,
        );
        send(
            &scene,
            "order",
            "b",
            &[("id", "B"), ("version", "2")],
            v2,
            new,
        );
        send(&scene, "order", "c", &[("id", "C")], v1, b"\0\0");
        let mut walpost = Walpost::start(&scene.worker(), &[&avro_sink(&scene, versions)]);
        let mut expected = json!({"a": payload, "c": {"lines": [], "note": null}});
        if versions == "none" {
            expected["b"] = payload.clone();
        }
        expect_view(&mut scene, &expected);
        assert!(has_digest(&mut scene, &json!({"payload": expected["c"]})));
        send(&scene, "order", "a", &[("id", "A")], v2, other);
        walpost.expect_exit(4, &["id collision"]);
    }
}

#[test]
fn the_type_falls_back_to_the_name_of_a_record_in_a_union() {
    let record = |name| json!({"type": "record", "name": name, "fields": []});
    let statement =
        "insert into order_view values (:key || coalesce(:version, 0), to_jsonb(:type))";
    for versions in ["none", "delta"] {
        let mut scene = scene("avro_union");
        let [union, optional] = [
            json!([record("shop.Placed"), record("shop.Paid")]),
            json!(["null", record("payload")]),
        ]
        .map(|schema| Registry::shared().register(&subject(&scene, "value"), &schema));
        send(
            &scene,
            "order",
            "a",
            &[("id", "A2"), ("version", "2")],
            union,
            &[2],
        );
        send(
            &scene,
            "order",
            "a",
            &[("id", "A1"), ("version", "1")],
            union,
            &[0],
        );
        send(&scene, "order", "b", &[("eventType", "Own")], union, &[0]);
        // An event that an earlier release has applied, without a type.
        let connector = avro_sink(&scene, versions).set("apply.statement", statement);
        let accept = format!(
            "select inbox_accept('{}', 'D', '{{\"payload\": {{}}}}')",
            connector.name
        );
        scene.sql(&accept);
        let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
        let mut expected = json!({"a1": "Placed", "a2": "Paid", "b0": "Own"});
        expect_view(&mut scene, &expected);
        send(&scene, "order", "d", &[("id", "D")], union, &[2]);
        send(&scene, "order", "e", &[], union, &[2]);
        expected["e0"] = json!("Paid");
        expect_view(&mut scene, &expected);
        let typed = json!({"payload": {}, "type": "Placed"});
        assert_eq!(has_digest(&mut scene, &typed), versions == "delta");
        // The name of an optional record is no event type.
        send(&scene, "order", "c", &[], optional, &[2]);
        walpost.expect_exit(4, &["the record has no header eventType"]);
    }
}
