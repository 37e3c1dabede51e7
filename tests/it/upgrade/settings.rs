//! Settings that a release accepted stay accepted.

use crate::support::command::run_files;
use crate::support::{Scene, Walpost};

#[test]
fn worker_properties_that_a_source_does_not_use_are_accepted() {
    let scene = Scene::new("unused");
    let sink = crate::sink::sink(&scene, "select 1");
    for (property, value) in [
        ("consumer.group.protocol", "consumer"),
        ("consumer.group.remote.assignor", "uniform"),
        ("consumer.interceptor.classes", "com.example.Interceptor"),
        ("consumer.auto.offset.reset", "by_duration:PT1H"),
        ("config.storage.replication.factor", "default"),
        ("status.storage.partitions", "default"),
        ("rest.advertised.port", "$PORT"),
        ("listeners.https.ssl.client.auth", "false"),
    ] {
        let worker = scene.worker().set(property, value);
        run_files(&["validate"], &worker, &[&scene.connector()])
            .expect(0)
            .says(&[property]);
    }
    let invalid = scene.worker().set("consumer.isolation.level", "none");
    run_files(&["validate"], &invalid, &[&scene.connector(), &sink])
        .expect(2)
        .says(&["consumer.isolation.level"]);
}

#[test]
fn insert_header_takes_lists_and_maps() {
    let literals = [
        ("a", "[1, 2]", "[1,2]"),
        ("b", r#"{"k": 1}"#, r#"{"k":1}"#),
        ("c", "[eu", "[eu"),
    ];
    let mut scene = Scene::new("literal");
    let mut connector = scene.connector().set("transforms", "outbox,a,b,c");
    for (name, literal, _) in literals {
        connector = connector
            .set(
                &format!("transforms.{name}.type"),
                "org.apache.kafka.connect.transforms.InsertHeader",
            )
            .set(&format!("transforms.{name}.header"), name)
            .set(&format!("transforms.{name}.value.literal"), literal);
    }
    scene.event("k", 1);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    let mut tail = scene.tail("order");
    for (name, _, expected) in literals {
        assert_eq!(tail.at_least(1)[0].header(name), Some(expected));
    }
    walpost.stop();
}
