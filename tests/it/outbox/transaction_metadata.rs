//! `provide.transaction.metadata`.

use std::time::Duration;

use crate::support::connect::{self, Connect};
use crate::support::{Connector, Scene, Walpost};

fn with_metadata(scene: &Scene) -> Connector {
    scene
        .kafka
        .create_topic(&scene.topic("transaction"), 1, &[]);
    scene
        .connector()
        .set("provide.transaction.metadata", "true")
        .set(
            "value.converter",
            "org.apache.kafka.connect.json.JsonConverter",
        )
}

/// Both read the same WAL through a slot each, so ids, LSNs and commit times must match too.
#[test]
fn records_equal_those_of_debezium() {
    let mut scene = Scene::new("boundaries");
    let name = scene.name.clone();
    scene.sql("create table outbox2 (like outbox including all); create table events (like outbox including all)");
    scene.sql(&format!("create publication {name} for all tables"));
    scene.sql(&format!("select pg_create_logical_replication_slot(slot, 'pgoutput') from unnest('{{{name},{name}_java}}'::name[]) slot"));
    let ours = with_metadata(&scene)
        .set("plugin.name", "pgoutput")
        .set("snapshot.mode", "no_data")
        .set("publication.autocreate.mode", "disabled")
        .set("table.include.list", "public.outbox2?,public.events")
        .set("transforms", "outbox,tag")
        .set(
            "transforms.tag.type",
            "org.apache.kafka.connect.transforms.InsertHeader",
        )
        .set("transforms.tag.header", "origin")
        .set("transforms.tag.value.literal", "shop");
    let theirs = ours
        .clone()
        .named("java")
        .set("slot.name", &format!("{name}_java"))
        .set("topic.transaction", "java");
    scene.kafka.create_topic(&scene.topic("java"), 1, &[]);
    let worker = connect::worker(&scene);
    let mut java = Connect::start(&worker);
    java.create(&theirs);
    let mut walpost = Walpost::start(&worker, &[&ours]).allowing_codes(&["outbox_row_updated"]);
    walpost.wait_streaming();
    let insert = |table: &str| format!("insert into {table} (aggregatetype) values ('order');");
    let other = "insert into other default values;";
    let transactions = [
        other.to_owned()
            + &["outbox", "outbox2", "events", "outbox"]
                .map(insert)
                .concat(),
        other.to_owned(),
        "update outbox set type = 'U'; delete from outbox".to_owned(),
        "update events set id = gen_random_uuid()".to_owned(),
        "truncate outbox2".to_owned(),
    ];
    transactions.iter().for_each(|sql| scene.sql(sql));
    let [ours, theirs] = ["transaction", "java"].map(|topic| {
        let mut tail = scene.tail(topic);
        let records = tail
            .within(2 * transactions.len(), Duration::from_secs(180))
            .iter();
        let shown = records.map(|record| {
            format!(
                "{} {} {:?}",
                record.key_text(),
                record.value_text(),
                record.headers
            )
        });
        shown.take(2 * transactions.len()).collect::<Vec<_>>()
    });
    assert_eq!(ours, theirs);
    walpost.stop();
    java.kill();
}

#[test]
fn a_restart_inside_a_transaction_keeps_one_begin_and_the_full_count() {
    for exactly_once in [false, true] {
        let mut scene = Scene::new("boundaries");
        scene.create_slot();
        let (worker, connector) = (scene.worker_for(exactly_once), with_metadata(&scene));
        scene.sql("insert into outbox (aggregatetype) values ('order'), ('order'), ('not a topic'), ('order')");
        Walpost::start(&worker, &[&connector])
            .allowing("route event")
            .expect_exit(4, &[]);

        let corrected = connector.router("route.topic.replacement", &scene.topic("order"));
        let mut walpost = Walpost::start(&worker, &[&corrected]);
        let end = scene.position();
        scene.wait_confirmed(end);
        walpost.stop();
        let mut tail = scene.tail("transaction");
        let boundaries = tail.at_least(2)[..2].iter().map(|record| {
            let payload = &record.json()["payload"];
            format!("{} {}", payload["status"], payload["event_count"])
        });
        assert_eq!(
            Vec::from_iter(boundaries),
            [r#""BEGIN" null"#, r#""END" 4"#]
        );
        scene.tail("order").exactly(4);
    }
}
