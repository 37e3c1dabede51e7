//! Deeply merged documents in a `BACKWARD` subject that has the schema of 0.7.0.

use serde_json::{Value, json};

use super::{decoded, expanded, insert, subject};
use crate::support::Walpost;
use crate::support::command::run_files;
use crate::support::outbox::counts;
use crate::support::registry::Registry;

/// What 0.7.0 registers for `[{"opt": {"size": "L"}}, {"opt": {"color": "red"}}]`.
const RELEASED_SCHEMA: &str = r#"["null",{"type":"record","name":"payload","fields":[{"name":"items","type":["null",{"type":"array","items":{"type":"record","name":"items","namespace":"payload","fields":[{"name":"opt","type":["null",{"type":"record","name":"opt","namespace":"payload.items","fields":[{"name":"size","type":["null","string"],"default":null}],"connect.name":"payload.items.opt"}],"default":null}],"connect.name":"payload.items"}}],"default":null}],"connect.name":"payload"}]"#;

fn options(options: &[Value]) -> Value {
    json!({"items": Value::from_iter(options.iter().map(|it| json!({"opt": it})))})
}

#[test]
fn a_backward_subject_of_the_last_release_makes_no_document_poison() {
    let registry = Registry::shared();
    let mut scene = super::source::scene("avro_merge");
    scene.sql("alter table outbox drop id, add id bigserial primary key");
    let subject = subject(&scene, "value");
    let released = registry.register(&subject, &serde_json::from_str(RELEASED_SCHEMA).unwrap());
    registry.set_compatibility(&subject, "BACKWARD");
    let (worker, strict) = (scene.worker(), expanded(&scene, registry.port));
    let connector = strict
        .clone()
        .set("event.converting.failure.handling.mode", "warn");
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing("JSON expansion");
    let mut tail = scene.tail("order");

    let size = json!({"size": "L"});
    let only_size = options(&[size.clone(), json!({"size": null})]);
    let cases = [
        (
            options(&[size.clone(), json!({"color": "red"})]),
            options(&[
                json!({"size": "L", "color": null}),
                json!({"size": null, "color": "red"}),
            ]),
        ),
        // The subject now has a string in this field.
        (
            options(&[size.clone(), json!({"color": 7})]),
            only_size.clone(),
        ),
        (options(&[size, json!({"no-avro-name": 7})]), only_size),
        // Its shallow form has required items, and the subject now has optional ones.
        (
            json!({"items": [{"a": 1}, {"b": 2}]}),
            json!({"items": [{"a": 1, "b": null}, {"a": null, "b": 2}]}),
        ),
        (
            json!({"items": [{"price": 9.99}, {"price": 10}]}),
            json!({"items": [{"price": 9.99}, {"price": 10.0}]}),
        ),
    ];
    insert(&mut scene, "k", &cases.clone().map(|(written, _)| written));
    let records = tail.at_least(cases.len()).to_vec();
    assert_eq!(
        decoded(&records),
        json!(cases.map(|(_, read)| json!(["k", read])))
    );
    assert_eq!(
        records[1].value.as_ref().unwrap()[1..5],
        released.to_be_bytes()
    );
    walpost.wait_complaint(&["JSON expansion dropped or altered a value"]);
    walpost.stop();

    // By default two of the rows would be poison, but their records count.
    for connector in [&connector, &strict] {
        let verify = run_files(
            &["verify", "--all", "--format", "json"],
            &worker,
            &[connector],
        );
        let result = serde_json::from_str(&verify.expect(0).stdout).unwrap();
        assert_eq!(counts(&result), "published 5");
    }
}
