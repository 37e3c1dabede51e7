//! What the golden cases cannot show of the records: heartbeats, warnings and errors.

use serde_json::json;

use super::{connector, json, scene, tail};
use crate::support::{Walpost, wait};

#[test]
fn heartbeats_pass_through_the_transforms() {
    let scene = scene("changes");
    let moved = format!("{}-beats", scene.name);
    scene.kafka.create_topic(&moved, 1, &[]);
    let transform = |kind: &str| format!("org.apache.kafka.connect.transforms.{kind}");
    let connector = connector(&scene)
        .set("heartbeat.interval.ms", "100")
        .set("extended.headers.enabled", "true")
        .set("transforms", "step")
        .set("transforms.step.type", &transform("ExtractField$Value"))
        .set("transforms.step.field", "after");
    let remedy = "with a TopicNameMatches predicate";
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing(remedy);
    walpost.expect_exit(2, &["transform a heartbeat record", remedy]);

    let connector = (connector.without("transforms.step.field"))
        .set("transforms.step.type", &transform("RegexRouter"))
        .set("transforms.step.regex", "__debezium-heartbeat.*")
        .set("transforms.step.replacement", &moved);
    let _walpost = Walpost::start(&scene.worker(), &[&connector]);
    let mut beats = scene.follow(&[&moved]);
    wait::until("a heartbeat", wait::SOON, || !beats.now().is_empty());
    let beat = &beats.now()[0];
    assert_eq!(json(&beat.key), json!({"serverName": scene.name}));
    assert!(beat.headers.is_empty());
}

#[test]
fn an_unchanged_toast_value_without_a_placeholder_is_null_unless_the_column_forbids_that() {
    let mut scene = scene("changes");
    scene.sql(
        "alter table orders add weights float8[] not null;
         alter table orders alter weights set storage external;
         insert into orders values (1, 'old', array_fill(1, array[1000]))",
    );
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for table orders"));
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));
    scene.sql("update orders set note = 'new'");
    let connector = super::with_placeholder(connector(&scene)).set("snapshot.mode", "no_data");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("TOAST");
    walpost.expect_exit(
        4,
        &["weights", "REPLICA IDENTITY FULL", "dropping NOT NULL"],
    );

    scene.sql("alter table orders alter weights drop not null");
    let mut walpost = walpost.again().allowing("TOAST");
    wait::until("the warning", wait::SOON, || {
        walpost.log().contains("published as null")
    });
    let after = json(&tail(&scene, "orders").complete()[0].value)["after"].take();
    assert_eq!(after, json!({"id": 1, "note": "new", "weights": null}));
    walpost.stop();
}

#[test]
fn options_of_change_events_are_rejected_for_an_outbox() {
    let scene = scene("changes");
    let names = [
        "datatype.propagate.source.type",
        "snapshot.include.collection.list",
    ];
    let connector = scene.connector().set(names[0], ".*").set(names[1], ".*");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.expect_exit(2, &[names[0], names[1], "without change.events=true"]);
    walpost.wait_code("config_invalid");
}
