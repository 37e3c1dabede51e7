//! `check` and `shadow` name the defaults that differ from those of the connector's predecessor.

use serde_json::{Value, json};

use super::switch::store_offset;
use super::{connector, json, scene, tail};
use crate::dry_run::shadow::shadow;
use crate::support::command::run_files;
use crate::support::{Connector, Scene, Walpost, consumer, wait};

/// The notices of `walpost check`.
fn notices(scene: &Scene, connector: &Connector) -> Vec<String> {
    let words = ["check", "--format", "json"];
    let report = run_files(&words, &scene.worker(), &[connector]).json();
    let checks = report["checks"].as_array().unwrap();
    assert!(checks.len() > 3, "{report}");
    checks
        .iter()
        .filter(|check| check["subject"] == "changed default")
        .map(|check| check["message"].as_str().unwrap().to_owned())
        .collect()
}

/// The line of each notice.
fn lines(notices: &[String]) -> Vec<&str> {
    notices
        .iter()
        .map(|notice| notice.split('`').nth(1).unwrap())
        .collect()
}

fn stored_offset(scene: &Scene) -> Value {
    let mut records = consumer::read(&scene.kafka.bootstrap(), &[&scene.offset_topic()]);
    records.pop().unwrap().json()
}

#[test]
fn the_named_lines_keep_the_records_of_the_predecessor() {
    let mut scene = scene("defaults");
    scene.sql(
        "alter table orders add state varchar(9) default 'new', add count int not null default 1,
           add secret int default 7, add price numeric(9, 2)",
    );
    let file = connector(&scene)
        .set("column.exclude.list", "public.orders.secret")
        .set("column.rule.mismatch.strategy", "fail");
    assert_eq!(notices(&scene, &file), [""; 0], "a new connector");
    let mut walpost = Walpost::start(&scene.worker(), &[&file]);
    walpost.wait_streaming();
    walpost.stop();
    assert_eq!(notices(&scene, &file), [""; 0], "this release has run");

    let mut offset = stored_offset(&scene);
    let members = offset.as_object_mut().unwrap();
    members.remove("walpost_release").unwrap();
    store_offset(&scene, &scene.name, &offset);
    let of_upgrade = notices(&scene, &file);
    assert_eq!(
        lines(&of_upgrade),
        [
            "value.converter.replace.null.with.default=true",
            "unavailable.value.placeholder=__debezium_unavailable_value",
            "migration.strategy=report"
        ]
    );
    assert!(of_upgrade[0].contains("concerns public.orders.state."));
    assert!(of_upgrade[1].contains("concerns public.orders.note."));
    let report = shadow(&scene, &file, "--for 1s --grace 1s").finish().json();
    let of_shadow = report["changed_defaults"].as_array().unwrap();
    assert_eq!(of_shadow.len(), of_upgrade.len(), "{report}");
    for (shown, checked) in of_shadow.iter().zip(&of_upgrade) {
        assert!(checked.ends_with(shown.as_str().unwrap()), "{report}");
    }

    // The first offset of this release ends the notices. Any WAL leads to one, also without an event.
    let mut walpost = Walpost::start(&scene.worker(), &[&file]);
    walpost.wait_streaming();
    scene.sql("create table other (id int); insert into other values (1)");
    wait::until("the offset names this release", wait::SOON, || {
        stored_offset(&scene)["walpost_release"].is_string()
    });
    walpost.stop();
    assert_eq!(notices(&scene, &file), [""; 0], "after the upgrade");

    // The takeover leaves the new column out by itself.
    scene.sql("alter table orders add area circle");
    let at = scene.confirmed();
    let offset = json!({"lsn_proc": at, "messageType": "COMMIT", "lsn_commit": at, "lsn": at});
    store_offset(&scene, &scene.name, &offset);
    let of_takeover = notices(&scene, &file);
    assert_eq!(
        lines(&of_takeover),
        [
            "extended.headers.enabled=true",
            "record.timestamp=processing",
            "value.converter.replace.null.with.default=true",
            "unavailable.value.placeholder=__debezium_unavailable_value",
            "migration.strategy=report",
            "event.converting.failure.handling.mode=warn"
        ]
    );
    let edited = file.set_lines(&lines(&of_takeover).join("\n"));
    assert_eq!(notices(&scene, &edited), [""; 0], "with the lines");
    let mut walpost = Walpost::start(&scene.worker(), &[&edited])
        .allowing("TOAST value")
        .allowing("stay left out");
    walpost.wait_streaming();
    scene.sql("insert into orders (id, state) values (1, null)");
    let mut orders = tail(&scene, "orders");
    let record = &orders.exactly(1)[0];
    assert!(record.header("__debezium.context.connectorName").is_some());
    let row: Value = json(&record.value)["after"].take();
    assert_eq!(
        row,
        json!({"id": 1, "note": null, "state": "new", "count": 1, "price": null})
    );
    walpost.stop();
}
