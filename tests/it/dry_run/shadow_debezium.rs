//! `walpost shadow` beside real Debezium.

use std::time::Duration;

use crate::dry_run::shadow::{counts, expect_remedy, shadow};
use crate::support::Scene;
use crate::support::connect::{self, Connect};

const JSON: &str = "org.apache.kafka.connect.json.JsonConverter";

#[test]
fn fifty_thousand_events_are_identical_and_five_planted_differences_are_explained() {
    let mut scene = Scene::new("shadow");
    scene.create_slot();
    scene.kafka.create_topic(&scene.topic("order"), 6, &[]);
    let live = scene
        .connector()
        .set("plugin.name", "pgoutput")
        .set("snapshot.mode", "no_data")
        .set("extended.headers.enabled", "true")
        .set("value.converter", JSON)
        .set("value.converter.schemas.enable", "false")
        .router("table.expand.json.payload", "true")
        .router("table.fields.additional.placement", "type:header:eventType");
    let mut connect = Connect::start(&connect::worker(&scene));
    connect.create(&live);
    scene.event("before", 0);
    scene.tail("order").within(1, Duration::from_secs(180));

    let without = |property| live.clone().without(property);
    let planted = [
        (
            without("extended.headers.enabled"),
            "extended.headers.enabled=true",
        ),
        (
            without("value.converter.schemas.enable"),
            "value.converter.schemas.enable=false",
        ),
        (
            without("transforms.outbox.table.expand.json.payload"),
            "table.expand.json.payload=true",
        ),
        (
            without("transforms.outbox.table.fields.additional.placement"),
            "header:eventType",
        ),
        (
            live.clone().set("key.converter", JSON),
            "key.converter=org.apache.kafka.connect.storage.StringConverter",
        ),
    ]
    .map(|(connector, remedy)| {
        (
            shadow(&scene, &connector, "--events 200 --grace 5m"),
            remedy,
        )
    });
    let same = shadow(&scene, &live, "--events 50000 --grace 5m");
    for batch in 0..500 {
        let aggregate = if batch % 5 == 4 { "invoice" } else { "order" };
        scene.events(aggregate, &format!("k{batch}"), 1, 100);
    }
    let report = same.report(0);
    assert_eq!(counts(&report), [50_000, 0, 0, 0], "{report}");
    assert!(report["ignored"].to_string().contains("runId"), "{report}");
    for (run, remedy) in planted {
        expect_remedy(run, 200, remedy);
    }
}
