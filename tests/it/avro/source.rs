//! Publishing with Confluent's converter.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use serde_json::{Value, json};

use super::{decoded, expanded, gateway, insert, subject, with_dead_letters};
use crate::dry_run::shadow::{counts, shadow};
use crate::support::command::run_files;
use crate::support::registry::{CONFLUENT, CONFLUENT_API, Registry};
use crate::support::relay::Weather;
use crate::support::{Relay, Scene, Tail, Walpost, codes};

pub(super) fn keyed(payloads: &[Value]) -> Value {
    payloads
        .iter()
        .map(|payload| json!(["k", payload]))
        .collect()
}

/// One partition, so that records of different keys have an order.
pub(super) fn scene(stem: &str) -> Scene {
    let mut scene = Scene::new(stem);
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    scene.create_slot();
    scene
}

#[test]
fn python_reads_snapshot_stream_and_heartbeats() {
    for exactly_once in [false, true] {
        let mut scene = Scene::new("avro_python");
        let first = json!({"n": -1, "text": "é", "o": {"list": [1.5, null], "ok": true}});
        insert(&mut scene, "k", std::slice::from_ref(&first));
        let connector = expanded(&scene, Registry::shared().port)
            .set("heartbeat.interval.ms", "500")
            .converters("scrub.invalid.names", "true");
        let mut walpost = Walpost::start(&scene.worker_for(exactly_once), &[&connector]);
        walpost.wait_streaming();
        insert(
            &mut scene,
            "k",
            &[json!({"a-b": {"9é": {"n": i64::MIN}}}), first.clone()],
        );
        scene.sql("insert into outbox (aggregatetype, aggregateid) values ('order', 'k')");
        let mut records = scene.tail("order").at_least(4).to_vec();
        let heartbeats = format!("__debezium-heartbeat.{}", scene.name);
        records.push(Tail::new(&scene.kafka.bootstrap(), &[&heartbeats]).at_least(1)[0].clone());
        walpost.stop();
        assert_eq!(records[3].value, None);
        let mut found = decoded(&records);
        let heartbeat = found.as_array_mut().unwrap().pop().unwrap();
        assert_eq!(heartbeat[0], json!({"serverName": scene.name}));
        assert!(heartbeat[1]["ts_ms"].is_i64());
        let scrubbed = json!({"a_b": {"x9_C3_A9": {"n": i64::MIN}}});
        assert_eq!(found, keyed(&[first.clone(), scrubbed, first, Value::Null]));
    }
}

#[test]
fn record_strategy_bare_bytes_and_delegation() {
    let registry = Registry::shared();
    let mut scene = scene("avro_strategy");
    scene.sql("alter table outbox add raw bytea not null");
    scene.sql("insert into outbox (aggregatetype, raw, payload) values ('order', 'abc', '{}')");
    let delegate = "value.converter.delegate.converter.type";
    let connector = scene
        .connector()
        .confluent_avro(registry.port)
        .router("table.field.event.key", "raw")
        .router("table.fields.additional.placement", "type:envelope")
        .without("value.converter.schema.registry.url")
        .set(
            "value.converter",
            "io.debezium.converters.BinaryDataConverter",
        )
        .set(delegate, CONFLUENT)
        .set(
            &format!("{delegate}.schema.registry.url"),
            &registry.url(CONFLUENT_API),
        )
        .set(
            &format!("{delegate}.value.subject.name.strategy"),
            "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
        );
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    assert_eq!(
        decoded(scene.tail("order").at_least(1)),
        json!([["b'abc'", {"payload": "{}", "type": "T"}]])
    );
    walpost.stop();
    let subject = subject(&scene, &format!("{}.public.outbox.order.Value", scene.name));
    assert_eq!(
        registry.get(&format!("{CONFLUENT_API}/subjects/{subject}/versions")),
        json!([1])
    );
}

#[test]
fn an_outage_inside_a_transaction_only_delays_events() {
    for exactly_once in [false, true] {
        let mut scene = scene("avro_outage");
        let status = Arc::new(AtomicU16::new(0));
        let current = Arc::clone(&status);
        let relay = Relay::to(gateway::start(None, move |_| {
            let status = current.load(Ordering::SeqCst);
            (status > 0).then(|| (status, "<html>planted-page</html>".to_owned()))
        }));
        let connector =
            with_dead_letters(expanded(&scene, relay.port())).converters("retries.wait.ms", "10");
        let worker = scene.worker_for(exactly_once);
        let mut walpost = Walpost::start(&worker, &[&connector])
            .allowing_codes(codes::REGISTRY_OUTAGE)
            .allowing_codes(&["registry_access_denied", "schema_missing"]);
        let events = [
            json!({"n": 1}),
            json!({"n": 2}),
            json!({"n": 3}),
            json!({"new": 4}),
            json!({"n": 5}),
        ];
        let mut tail = scene.tail("order");
        insert(&mut scene, "k", &events[..1]);
        tail.at_least(1);
        relay.set(Weather::Stall);
        // A cached schema needs no registry.
        insert(&mut scene, "k", &events[1..2]);
        tail.at_least(2);
        insert(&mut scene, "k", &events[2..]);
        walpost.wait_readiness(503);
        let shown = walpost.get("/status").body;
        assert!(
            shown.contains("check the schema registry") && !shown.contains("waiting for kafka"),
            "{shown}"
        );
        relay.set(Weather::Down);
        walpost.wait_complaint(&["schema registry"]);
        walpost.wait_code("registry_unreachable");
        for (code, text) in [
            (503, "HTTP 503"),
            (404, "HTTP 404"),
            (409, "HTTP 409"),
            (403, "HTTP 403"),
            (200, "\": unexpected"),
        ] {
            status.store(code, Ordering::SeqCst);
            relay.set(Weather::Fair);
            walpost.wait_log(text);
        }
        status.store(0, Ordering::SeqCst);
        tail.at_least(5);
        walpost.wait_ready();
        walpost.stop();
        assert_eq!(decoded(&scene.records("order")), keyed(&events));
        assert_eq!(
            run_files(&["dlq", "list"], &worker, &[&connector])
                .expect(0)
                .stdout,
            ""
        );
    }
}

#[test]
fn an_incompatible_schema_is_poison_until_replayed() {
    let registry = Registry::shared();
    for exactly_once in [false, true] {
        let mut scene = scene("avro_poison");
        let (worker, connector) = (
            scene.worker_for(exactly_once),
            expanded(&scene, registry.port),
        );
        let mut walpost = Walpost::start(&worker, &[&connector]);
        let mut tail = scene.tail("order");
        insert(&mut scene, "k", &[json!({"private": 1})]);
        tail.at_least(1);
        registry.set_compatibility(&subject(&scene, "value"), "BACKWARD");
        insert(&mut scene, "bad", &[json!({"private": "planted-payload"})]);
        insert(&mut scene, "k", &[json!({"private": 5_000_000_000_i64})]);
        walpost.expect_exit(4, &["incompatible", &subject(&scene, "value")]);
        assert!(!walpost.log().contains("private"));
        walpost.again().expect_exit(4, &["incompatible"]);

        let connector = with_dead_letters(connector);
        let mut walpost = Walpost::start(&worker, &[&connector]).allowing("dead");
        tail.at_least(2);
        walpost.stop();
        let replay = || run_files(&["dlq", "replay", "--all"], &worker, &[&connector]);
        replay().expect(4).says(&["incompatible"]);
        registry.set_compatibility(&subject(&scene, "value"), "NONE");
        replay().expect(0).says(&["replayed 1"]);
        assert_eq!(
            decoded(tail.at_least(3)),
            json!([["k", {"private": 1}], ["k", {"private": 5_000_000_000_i64}], ["bad", {"private": "planted-payload"}]])
        );
    }
}

#[test]
fn events_are_written_with_the_latest_or_a_fixed_schema() {
    let registry = Registry::shared();
    let schema = json!({"type": "record", "name": "Order", "aliases": ["payload"], "fields": [
        {"name": "status", "type": {"type": "enum", "name": "Status", "symbols": ["NEW", "PAID"]}},
        {"name": "total", "aliases": ["n"], "type": ["null", "string", "double"]},
        {"name": "tags", "type": {"type": "array", "items": "string"}, "default": ["a"]},
        {"name": "labels", "type": {"type": "map", "values": "long"}},
    ]});
    for latest in [true, false] {
        let mut scene = scene("avro_latest");
        let id = registry.register(&subject(&scene, "value"), &schema);
        let connector = expanded(&scene, registry.port)
            .set("value.converter.auto.register.schemas", "false")
            .set("event.converting.failure.handling.mode", "warn");
        let connector = if latest {
            connector.set("value.converter.use.latest.version", "true")
        } else {
            connector.set("value.converter.use.schema.id", &id.to_string())
        };
        insert(
            &mut scene,
            "k",
            &[json!({"n": 3, "status": "PAID", "labels": {"x": 1}, "extra": 1})],
        );
        insert(&mut scene, "k", &[json!({"n": 3})]);
        let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("schema lacks");
        walpost.expect_exit(4, &["a required field is missing"]);
        assert!(walpost.log().contains("schema lacks"));
        let expected = json!({"status": "PAID", "total": 3.0, "tags": ["a"], "labels": {"x": 1}});
        assert_eq!(decoded(&scene.records("order")), keyed(&[expected]));
    }
}

#[test]
fn a_lookup_waits_for_its_subject_and_rejects_other_schemas() {
    let registry = Registry::shared();
    let mut scene = scene("avro_lookup");
    let connector = expanded(&scene, registry.port)
        .set("value.converter.auto.register.schemas", "false")
        .set("errors.retry.delay.max.ms", "500");
    scene.event("k", 1);
    insert(&mut scene, "k", &[json!({"other": 1})]);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("not found");
    let line = walpost.wait_log("subject or version not found");
    assert!(line.contains("permission to read the subject"), "{line}");
    let fields = json!([{"name": "n", "type": ["null", "int"], "default": null}]);
    let schema = json!(["null", {"type": "record", "name": "payload", "fields": fields, "connect.name": "payload"}]);
    let id = registry.register(&subject(&scene, "value"), &schema);
    walpost.expect_exit(4, &["schema is not registered"]);
    let values: Vec<_> = scene
        .records("order")
        .into_iter()
        .filter_map(|record| record.value)
        .collect();
    assert_eq!(values, [[&[0][..], &id.to_be_bytes(), &[2, 2, 2]].concat()]);
}

#[test]
fn preview_and_shadow_never_register_a_schema() {
    let mut scene = scene("avro_dry_run");
    // A registration would fail the command.
    let read_only = gateway::start(None, |request| {
        request.contains("/versions?").then(|| (403, String::new()))
    });
    let (worker, dry) = (scene.worker(), expanded(&scene, read_only));
    let preview = || run_files(&["preview"], &worker, &[&dry]);
    scene.event("k", 1);
    preview().says(&["not registered yet"]);
    let mut live = Walpost::start(&worker, &[&expanded(&scene, Registry::shared().port)]);
    scene.tail("order").at_least(1);
    preview().expect(0).says(&[&scene.topic("order")]);
    let run = shadow(&scene, &dry, "--events 2 --grace 2m");
    insert(&mut scene, "k", &[json!({"n": 2}), json!({"new": true})]);
    assert_eq!(counts(&run.report(0)), [2, 0, 0, 0]);
    live.stop();
}
