//! Publishing with a latest schema: a consumer gets what was written, or the event is poison.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use serde_json::{Value, json};

use super::source::{keyed, scene};
use super::{decoded, expanded, gateway, insert, script, subject};
use crate::support::manual::indented_block;
use crate::support::registry::Registry;
use crate::support::{Connector, Scene, Walpost, wait, weight};

const MODE: &str = "event.converting.failure.handling.mode";
const REPLACED: &str = "walpost_replaced_values_total";

pub(super) fn latest(scene: &Scene, port: u16) -> Connector {
    let connector = scene.connector().confluent_avro(port);
    let url = connector.get("value.converter.schema.registry.url");
    let sample =
        indented_block("docs/avro.md", "value.converter=").replace("http://registry:8081", url);
    connector.set_lines(&sample)
}

pub(super) fn record(name: &str, fields: &Value) -> Value {
    json!({"type": "record", "name": name, "fields": fields})
}

fn wait_replaced(walpost: &mut Walpost, what: &str, count: u64) {
    let sample = format!("what=\"{what}\"}} {count}");
    wait::until(&sample, wait::SOON, || {
        let metrics = walpost.get("/metrics").body;
        let mut lines = metrics.lines();
        lines.any(|line| line.starts_with(REPLACED) && line.ends_with(&sample))
    });
}

#[test]
fn fastavro_decodes_random_documents_as_they_were_written() {
    weight::heavy();
    let seed = std::env::var("AVRO_SEED").unwrap_or("1".to_owned());
    let cases = script("random_payloads.py", &["generate", &seed]);
    let documents: Vec<String> = serde_json::from_value(cases[1].clone()).unwrap();
    let mut scene = scene("avro_random");
    Registry::shared().register(&subject(&scene, "value"), &cases[0]);
    scene.sql("alter table outbox alter payload type json");
    let insert = "insert into outbox (aggregatetype, aggregateid, payload)
                  select 'order', n - 1, text::json from unnest($1::text[]) with ordinality as t (text, n)";
    scene.client().execute(insert, &[&documents]).unwrap();
    let end = scene.position();
    let connector = latest(&scene, Registry::shared().port)
        .set(
            "key.converter",
            "org.apache.kafka.connect.storage.StringConverter",
        )
        .without("key.converter.schema.registry.url")
        .set("errors.tolerance", "all")
        .set(MODE, "warn");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector])
        .allowing("incompatible with schema id")
        .allowing("errors.tolerance")
        .allowing("schema lacks");
    scene.wait_confirmed(end);
    walpost.stop();
    let records = scene.records("order");
    let published = records.iter().map(|record| {
        let number: usize = record.key_text().parse().unwrap();
        json!([number, record.value.as_ref().unwrap()[5..]])
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, published.collect::<Value>().to_string()).unwrap();
    script(
        "random_payloads.py",
        &["verify", &seed, file.path().to_str().unwrap()],
    );
    assert!(records.len() < documents.len());
}

#[test]
fn the_registry_is_asked_again_only_for_events_that_do_not_fit() {
    let mut scene = scene("avro_refresh");
    let subject = subject(&scene, "value");
    let mut fields = json!([
        {"name": "status", "type": {"type": "enum", "name": "Status", "symbols": ["NEW"]}},
        {"name": "names", "type": {"type": "map", "values": "string"}, "default": {}},
    ]);
    let register = |fields: &Value| Registry::shared().register(&subject, &record("Order", fields));
    register(&fields);
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    let port = gateway::start(None, move |request| {
        counter.fetch_add(request.contains("-value/").into(), Ordering::SeqCst);
        None
    });
    let connector = latest(&scene, port).set(MODE, "warn");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("schema lacks");
    let mut tail = scene.tail("order");
    let mut events: Vec<_> = (0..200)
        .map(|n| json!({"status": "NEW", "names": {format!("en-{n}"): "hat"}}))
        .collect();
    insert(&mut scene, "k", &events);
    tail.at_least(200);
    assert_eq!(requests.swap(0, Ordering::SeqCst), 1);

    fields[0]["type"]["symbols"] = json!(["NEW", "PAID"]);
    register(&fields);
    events.push(json!({"status": "PAID", "names": {}}));
    insert(&mut scene, "k", &events[200..]);
    tail.at_least(201);
    let note = json!({"name": "note", "type": "string", "default": ""});
    fields.as_array_mut().unwrap().push(note);
    register(&fields);
    events.push(json!({"status": "NEW", "names": {}, "note": "new field"}));
    insert(&mut scene, "k", &events[201..]);
    assert_eq!(decoded(tail.at_least(202)), keyed(&events));
    assert_eq!(requests.swap(0, Ordering::SeqCst), 2);
    assert!(!walpost.log().contains("schema lacks"));

    let began = Instant::now();
    for n in 0..100 {
        insert(
            &mut scene,
            "k",
            &[json!({"status": "NEW", format!("a{n}"): 1, "b": 2})],
        );
    }
    wait_replaced(&mut walpost, "omitted_field", 200);
    let allowed = 6 + began.elapsed().as_secs() as usize;
    assert!((1..=allowed).contains(&requests.load(Ordering::SeqCst)));
    insert(
        &mut scene,
        "k",
        &[json!({"status": "NEW", "names": {"planted-payload": 1}})],
    );
    walpost.expect_exit(4, &["field names.*: expected string, found a number"]);
    assert_eq!(walpost.log().matches("schema lacks").count(), 1);
}

#[test]
fn a_value_without_a_field_is_poison_until_the_field_is_registered() {
    let mut scene = scene("avro_lacking");
    let subject = subject(&scene, "value");
    let number = json!({"name": "n", "type": "int"});
    Registry::shared().register(&subject, &record("Order", &json!([number])));
    let events = [json!({"n": 1, "note": "planted-payload"})];
    insert(&mut scene, "k", &events);
    let connector = latest(&scene, Registry::shared().port);
    Walpost::start(&scene.worker(), &[&connector]).expect_exit(4, &["the schema lacks a field"]);

    let note = json!({"name": "note", "type": "string", "default": ""});
    Registry::shared().register(&subject, &record("Order", &json!([number, note])));
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    assert_eq!(decoded(scene.tail("order").at_least(1)), keyed(&events));
    walpost.stop();
}

#[test]
fn envelope_columns_are_converted_to_the_units_of_the_schema() {
    let mut scene = scene("avro_units");
    scene.sql(
        "alter table outbox add micros timestamp, add millis timestamp(3), add zoned timestamptz,
         add day date, add clock time, add price numeric(8, 3), add plan text default 'premium'",
    );
    let logical = |base, name| json!({"type": base, "logicalType": name});
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2});
    let types = [
        ("payload", json!({"type": "map", "values": "double"})),
        ("micros", logical("long", "timestamp-millis")),
        ("millis", logical("long", "local-timestamp-micros")),
        ("zoned", logical("long", "timestamp-micros")),
        ("day", logical("int", "date")),
        ("clock", logical("int", "time-millis")),
        ("price", decimal),
        ("plan", json!(["string", "null"])),
    ];
    let fields = types
        .iter()
        .map(|(name, kind)| json!({"name": name, "type": kind}));
    Registry::shared().register(
        &subject(&scene, "value"),
        &record("Value", &fields.collect()),
    );
    let placements: Vec<_> = types[1..]
        .iter()
        .map(|(name, _)| format!("{name}:envelope"))
        .collect();
    let connector = latest(&scene, Registry::shared().port)
        .router("table.fields.additional.placement", &placements.join(","));
    let event = |scene: &mut Scene, micros: &str| {
        scene.sql(&format!(
            r#"insert into outbox (aggregatetype, aggregateid, payload, micros, millis, zoned, day, clock, price, plan)
               values ('order', 'k', '{{"a": 1, "b": 1.5}}', '2024-02-29 10:00:00.{micros}', '2024-02-29 10:00:00.5',
                       '2024-02-29 12:00:00.000001+02', '2024-02-29', '10:00:00.25', 12.5, null)"#
        ));
    };
    event(&mut scene, "123");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    scene.tail("order").at_least(1);
    scene.sql("alter table outbox alter millis type timestamp(6)");
    event(&mut scene, "123");
    event(&mut scene, "123456");
    walpost.expect_exit(4, &["field micros: the time has more fractional digits"]);
    let expected = json!({
        "payload": {"a": 1.0, "b": 1.5},
        "micros": "2024-02-29 10:00:00.123000+00:00",
        "millis": "2024-02-29 10:00:00.500000",
        "zoned": "2024-02-29 10:00:00.000001+00:00",
        "day": "2024-02-29",
        "clock": "10:00:00.250000",
        "price": "12.50",
        "plan": null,
    });
    assert_eq!(
        decoded(&scene.records("order")),
        keyed(&[expected.clone(), expected])
    );
}

#[test]
fn inference_reports_the_value_that_a_registered_schema_keeps() {
    // No inferred type holds both sizes.
    let items = json!({"items": [
        {"item": {"sku": "a"}}, {"item": {"sku": "b", "size": "XL"}}, {"item": {"sku": "c", "size": 42}},
    ]});
    let item = record(
        "Item",
        &json!([
            {"name": "sku", "type": "string"},
            {"name": "size", "type": ["null", "string", "int"], "default": null},
        ]),
    );
    let line = record("Line", &json!([{"name": "item", "type": item}]));
    let order = record(
        "Order",
        &json!([{"name": "items", "type": {"type": "array", "items": line}}]),
    );
    for registered in [false, true] {
        let mut scene = scene("avro_inference");
        let port = Registry::shared().port;
        let mut connector = expanded(&scene, port).set(MODE, "warn");
        if registered {
            Registry::shared().register(&subject(&scene, "value"), &order);
            connector = latest(&scene, port);
        }
        insert(&mut scene, "k", &[items.clone(), items.clone()]);
        let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("JSON expansion");
        let found = decoded(scene.tail("order").at_least(2));
        if !registered {
            wait_replaced(&mut walpost, "json_expansion", 2);
        }
        walpost.stop();
        assert_eq!(found[0][1]["items"][1]["item"]["size"] == "XL", registered);
        assert_eq!(
            walpost.log().matches("JSON expansion").count(),
            usize::from(!registered)
        );
    }
}
