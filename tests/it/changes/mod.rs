//! Change events: `change.events=true`.

mod advice;
mod changed_defaults;
mod delivery;
mod deployments;
mod dry_run;
mod hidden;
mod hidden_by_transforms;
mod hidden_guard;
mod include_list;
mod incremental;
mod init;
mod init_selection;
mod migrations;
mod moved;
mod names;
mod omitted;
mod oracle;
mod publication;
mod records;
mod refused_keys;
mod released_offset;
mod schema_changes;
mod status;
mod switch;
mod takeover;
mod transforms;
mod true_values;
mod unknown_types;
mod verify;

use std::sync::Arc;

use serde_json::Value;

use crate::support::scene::REPORT_STATISTICS;
use crate::support::{Connector, Kafka, Postgres, Record, Scene, Tail};

pub(crate) const ORDERS: &str = "create table orders (id int primary key, note text)";

pub(crate) const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";

/// A database with [`ORDERS`], and that table's topic with one partition.
pub(crate) fn scene(stem: &str) -> Scene {
    scene_on(stem, Postgres::shared())
}

pub(crate) fn scene_on(stem: &str, postgres: Arc<Postgres>) -> Scene {
    let mut scene = Scene::bare(stem, postgres, Kafka::shared());
    scene.sql(ORDERS);
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    scene
}

/// Publishes the change events of `orders` as JSON without schemas.
pub(crate) fn connector(scene: &Scene) -> Connector {
    (scene.connector())
        .without("transforms")
        .without("transforms.outbox.type")
        .without("transforms.outbox.route.topic.replacement")
        .set("change.events", "true")
        .set("table.include.list", "public.orders")
        .set("key.converter", JSON_CONVERTER)
        .set("key.converter.schemas.enable", "false")
        .set("value.converter", JSON_CONVERTER)
        .set("value.converter.schemas.enable", "false")
}

/// Publishes Debezium's placeholder for a value that an update omits, instead of reading it from the table.
pub(crate) fn with_placeholder(connector: Connector) -> Connector {
    connector.set(
        "unavailable.value.placeholder",
        "__debezium_unavailable_value",
    )
}

/// Runs `sql` without change events.
pub(crate) fn without_events(scene: &mut Scene, sql: &str) {
    let alter = format!("alter publication {} set", scene.name);
    scene.sql(&format!(
        "{alter} (publish = 'truncate'); {sql}; {alter} (publish = 'insert, update, delete');
         {REPORT_STATISTICS}"
    ));
}

pub(crate) fn topic(scene: &Scene, table: &str) -> String {
    format!("{}.public.{table}", scene.name)
}

pub(crate) fn tail(scene: &Scene, table: &str) -> Tail {
    scene.follow(&[&topic(scene, table)])
}

/// A key or a value; `Null` for Kafka's null.
pub(crate) fn json(bytes: &Option<Vec<u8>>) -> Value {
    bytes
        .as_ref()
        .map_or(Value::Null, |bytes| serde_json::from_slice(bytes).unwrap())
}

/// The operation and key of each record, such as `c1 d1 -1`, where `-` is a tombstone.
pub(crate) fn summary(records: &[Record]) -> String {
    let words = records.iter().map(|record| {
        let (value, id) = (json(&record.value), json(&record.key)["id"].as_i64());
        let id = id.map_or(String::new(), |id| id.to_string());
        format!("{}{id}", value["op"].as_str().unwrap_or("-"))
    });
    words.collect::<Vec<_>>().join(" ")
}
