//! Avro records into a read model.

use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use serde_json::{Value, json};

use super::{insert, python, subject, with_dead_letters};
use crate::support::command::run_files;
use crate::support::registry::{APICURIO_API, CONFLUENT_API, Registry};
use crate::support::relay::Weather;
use crate::support::scene::file;
use crate::support::{Connector, Relay, Scene, Walpost, wait, weight};

pub(super) fn scene(stem: &str) -> Scene {
    let mut scene = Scene::new(stem);
    scene.sql(&file("inbox.sql"));
    scene.sql("create table order_view (order_id text primary key, state jsonb)");
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    scene
}

pub(super) fn sink(scene: &Scene) -> Connector {
    crate::sink::sink(scene, "insert into order_view values (:key, :payload)")
        .set("topics", &scene.topic("order"))
}

/// `base` with the converters, transforms and statement of a sample file.
fn sample(name: &str, mut base: Connector) -> Connector {
    let path = format!(
        "{}/connector-configs/avro-{name}.json",
        env!("CARGO_MANIFEST_DIR")
    );
    let registry = Registry::shared();
    let text = std::fs::read_to_string(path)
        .unwrap()
        .replace("http://localhost:8081", &registry.url(CONFLUENT_API))
        .replace("http://localhost:8080", &registry.url(""));
    let file: Value = serde_json::from_str(&text).unwrap();
    for (name, value) in file["config"].as_object().unwrap() {
        if ["key.", "value.", "transforms", "apply."]
            .iter()
            .any(|prefix| name.starts_with(prefix))
        {
            base = base.set(name, value.as_str().unwrap());
        }
    }
    base
}

#[track_caller]
pub(super) fn expect_view(scene: &mut Scene, expected: &Value) {
    let rows = i64::try_from(expected.as_object().unwrap().len()).ok();
    wait::until("the events are applied", wait::SOON, || {
        scene.number("select count(*) from order_view") >= rows
    });
    let row = scene
        .client()
        .query_one(
            "select jsonb_object_agg(order_id, state)::text from order_view",
            &[],
        )
        .unwrap();
    assert_eq!(
        serde_json::from_str::<Value>(row.get(0)).unwrap(),
        *expected
    );
}

fn producer(scene: &Scene) -> BaseProducer {
    rdkafka::ClientConfig::new()
        .set("bootstrap.servers", scene.kafka.bootstrap())
        .create()
        .unwrap()
}

/// Writes a record with a text key, and a value in Confluent's framing.
pub(super) fn send(
    scene: &Scene,
    aggregate: &str,
    key: &str,
    headers: &[(&str, &str)],
    id: u32,
    datum: &[u8],
) {
    let headers = headers
        .iter()
        .fold(OwnedHeaders::new(), |all, (key, value)| {
            all.insert(Header {
                key,
                value: Some(*value),
            })
        });
    let (topic, value) = (
        scene.topic(aggregate),
        [&[0][..], &id.to_be_bytes(), datum].concat(),
    );
    let record = BaseRecord::to(&topic)
        .key(key)
        .payload(&value)
        .headers(headers);
    let producer = producer(scene);
    producer.send(record).map_err(|(error, _)| error).unwrap();
    producer.flush(wait::SOON).unwrap();
}

fn write(scene: &Scene, records: &Value) {
    python(
        "write",
        &json!({"bootstrap": scene.kafka.bootstrap(), "topic": scene.topic("order"), "records": records}),
    );
}

#[test]
fn the_samples_and_each_framing_round_trip() {
    let port = Registry::shared().port;
    let prefixed = |connector: Connector| {
        connector
            .apicurio_avro(port)
            .converters("apicurio.registry.headers.enabled", "false")
    };
    for framing in ["confluent", "headers", "prefix"] {
        let mut scene = scene("avro_samples");
        let (source, sink) = (scene.connector(), sink(&scene));
        let (source, sink) = match framing {
            "confluent" => (sample("confluent", source), sample("read-model", sink)),
            "headers" => (sample("apicurio", source), sink.apicurio_avro(port)),
            _ => (prefixed(source), prefixed(sink)),
        };
        let expected =
            json!({"a\"é": {"n": 1, "lines": [{"sku": "x", "price": 1.5}]}, "b": {}, "c": null});
        for key in ["a\"é", "b"] {
            insert(&mut scene, key, &[expected[key].clone()]);
        }
        scene.sql("insert into outbox (aggregatetype, aggregateid) values ('order', 'c')");
        let mut walpost = Walpost::start(&scene.worker(), &[&source, &sink]);
        expect_view(&mut scene, &expected);
        walpost.stop();
    }
}

#[test]
fn python_records_survive_an_outage_and_only_bad_ones_are_dead_letters() {
    let mut scene = scene("avro_sink");
    scene.sql("alter table order_view add constraint no_seven check (order_id <> '7')");
    let schema = json!({"type": "record", "name": "shop.Order", "fields": [
        {"name": "status", "type": {"type": "enum", "name": "Status", "symbols": ["NEW", "PAID"]}},
        {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 6, "scale": 2}},
        {"name": "hash", "type": {"type": "fixed", "name": "Hash", "size": 3}},
        {"name": "more", "type": {"type": "map", "values": ["null", "float", "Status"]}},
    ]});
    let more = json!({"a": null, "b": 0.1, "c": "NEW"});
    let order = json!({"status": "PAID", "total": {"$decimal": "-0.05"}, "hash": {"$bytes": "abc"}, "more": more});
    let key = json!({"type": "record", "name": "Key", "fields": [{"name": "id", "type": "int"}]});
    write(
        &scene,
        &json!([
            [["string", "a"], [schema, order]],
            [["string", "unframed"], [null, b"planted-payload"]],
            [["string", "unknown"], [null, [0, 127, 0, 0, 0, 2]]],
            [["long", 7], ["string", "seven"]],
            [[key, {"id": 1}], ["bytes", {"$bytes": "abc"}]],
        ]),
    );
    let relay = Relay::to(Registry::shared().port);
    relay.set(Weather::Down);
    let (worker, connector) = (
        scene.worker(),
        with_dead_letters(sink(&scene).confluent_avro(relay.port())),
    );
    let mut walpost = Walpost::start(&worker, &[&connector])
        .allowing("schema registry")
        .allowing("dead");
    wait::until("the sink retries", wait::SOON, || {
        walpost.metrics().sum("walpost_retries_total", &[]) > 6.0
    });
    relay.set(Weather::Fair);
    let order = json!({"status": "PAID", "total": -0.05, "hash": "YWJj", "more": more});
    let mut expected = json!({"a": order, "{\"id\":1}": "YWJj"});
    expect_view(&mut scene, &expected);
    walpost.stop();

    let list = run_files(&["dlq", "list"], &worker, &[&connector]).expect(0);
    assert_eq!(list.stdout.matches("pending").count(), 3, "{}", list.stdout);
    list.says(&["unknown magic byte", "schema not found", "key=7"]);
    scene.sql("alter table order_view drop constraint no_seven");
    run_files(&["dlq", "replay", "--key", "7"], &worker, &[&connector]).expect(0);
    expected["7"] = json!("seven");
    expect_view(&mut scene, &expected);
}

#[test]
fn references_are_resolved_through_both_apis() {
    let registry = Registry::shared();
    let mut scene = scene("avro_references");
    let money = subject(&scene, "money");
    registry.register(&money, &json!({"type": "record", "name": "shop.Money", "fields": [{"name": "cents", "type": "long"}]}));
    registry.register_with(
        &subject(&scene, "value"),
        &json!({"type": "record", "name": "shop.Invoice", "fields": [{"name": "total", "type": "shop.Money"}]}),
        &json!([{"name": "shop.Money", "subject": money, "version": 1}]),
    );
    let source = sample("apicurio", scene.connector())
        .converters(
            "apicurio.registry.url",
            &registry.url(&format!("{APICURIO_API}/")),
        )
        .converters("apicurio.registry.headers.enabled", "false")
        .converters("apicurio.registry.as-confluent", "true")
        .converters("apicurio.registry.use-id", "contentId")
        .set("value.converter.apicurio.registry.auto-register", "false")
        .set("value.converter.apicurio.registry.find-latest", "true");
    insert(&mut scene, "k", &[json!({"total": {"cents": 5}})]);
    let mut walpost = Walpost::start(
        &scene.worker(),
        &[&source, &sink(&scene).confluent_avro(registry.port)],
    );
    expect_view(&mut scene, &json!({"k": {"total": {"cents": 5}}}));
    walpost.stop();
}

#[test]
fn an_event_that_waited_in_the_inbox_can_be_replayed() {
    let port = Registry::shared().port;
    let mut scene = scene("avro_waited");
    scene.create_slot();
    scene.sql(
        r#"alter table outbox add version bigint;
           insert into outbox (aggregatetype, aggregateid, version, payload)
           values ('order', 'k', 2, '{"n": 2}'), ('order', 'k', 1, '{"n": 1}')"#,
    );
    let source = scene
        .connector()
        .apicurio_avro(port)
        .router("table.fields.additional.placement", "version:header");
    let sink = with_dead_letters(sink(&scene).apicurio_avro(port)).set("apply.versions", "delta");
    let mut walpost = Walpost::start(&scene.worker(), &[&source, &sink]).allowing("dead");
    // Version 2 violates the primary key.
    expect_view(&mut scene, &json!({"k": {"n": 1}}));
    walpost.stop();
    scene.sql("delete from order_view");
    run_files(&["dlq", "replay", "--all"], &scene.worker(), &[&sink]).expect(0);
    expect_view(&mut scene, &json!({"k": {"n": 2}}));
}

#[test]
fn a_replayed_event_that_waited_has_its_avro_bytes_and_its_payload() {
    let registry = Registry::shared();
    let mut scene = scene("avro_value");
    let id = registry.register(&subject(&scene, "value"), &json!("long"));
    send(&scene, "order", "k", &[("version", "2")], id, &[4]);
    send(&scene, "order", "k", &[("version", "1")], id, &[2]);
    let statement = "insert into order_view values (:key, jsonb_build_array(:payload, get_byte(:value, 5), :headers))";
    let sink = with_dead_letters(sink(&scene).confluent_avro(registry.port))
        .set(
            "key.converter",
            "org.apache.kafka.connect.storage.StringConverter",
        )
        .without("key.converter.schema.registry.url")
        .set("apply.statement", statement)
        .set("apply.versions", "delta");
    let mut walpost = Walpost::start(&scene.worker(), &[&sink]).allowing("dead");
    // Version 2 violates the primary key.
    expect_view(&mut scene, &json!({"k": [1, 2, {"version": "1"}]}));
    walpost.stop();
    scene.sql("delete from order_view");
    run_files(&["dlq", "replay", "--all"], &scene.worker(), &[&sink]).expect(0);
    expect_view(&mut scene, &json!({"k": [2, 4, {"version": "2"}]}));
}

/// Each record has 5 kB, and its JSON 180 kB.
#[test]
fn batches_are_bounded_by_their_decoded_size() {
    weight::heavy();
    const RECORDS: i64 = 900;
    let mut scene = scene("avro_memory");
    let item = json!({"type": "record", "name": "Item", "fields": [{"name": "a".repeat(26), "type": "boolean"}]});
    let id = Registry::shared().register(
        &subject(&scene, "value"),
        &json!({"type": "array", "items": item}),
    );
    // One block of 5000 items, and the end of the array.
    let value = [&[0][..], &id.to_be_bytes(), &[0x90, 0x4e], &[0; 5001]].concat();
    let producer = producer(&scene);
    let topic = scene.topic("order");
    for _ in 0..RECORDS {
        producer
            .send(BaseRecord::<(), _>::to(&topic).payload(&value))
            .map_err(|(error, _)| error)
            .unwrap();
    }
    producer.flush(wait::SOON).unwrap();
    let connector = sink(&scene)
        .set(
            "apply.statement",
            "insert into order_view values (:id, :payload->0)",
        )
        .confluent_avro(Registry::shared().port);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    wait::until(
        "the events are applied",
        std::time::Duration::from_secs(300),
        || scene.number("select count(*) from order_view") == Some(RECORDS),
    );
    let peak = walpost.peak_memory();
    println!("peak {peak} bytes");
    assert!(peak < 150_000_000, "{peak} bytes");
    walpost.stop();
}

#[test]
fn check_finds_each_placeholder_of_a_change_event() {
    let port = Registry::shared().port;
    crate::sink::change_events::assert_check_finds_each_placeholder(false, |connector| {
        connector
            .without("key.converter.schemas.enable")
            .without("value.converter.schemas.enable")
            .confluent_avro(port)
    });
}
