//! Columns of types that Debezium's format lacks are published, unless their table was published without them.

use serde_json::{Value, json};

use super::switch::store_offset;
use super::{connector, json, scene, tail};
use crate::support::advice::Follower;
use crate::support::command::run_files;
use crate::support::connector::write_files;
use crate::support::{Connector, Scene, Walpost};

const PROPERTY: &str = "include.unknown.datatypes";

fn spawn(scene: &Scene, connector: &Connector) -> Walpost {
    Walpost::start(&scene.worker(), &[connector])
}

/// Runs the connector until its topic has `count` records, and returns the row of the last.
fn last_row(scene: &Scene, connector: &Connector, count: usize) -> Value {
    let mut walpost = spawn(scene, connector).allowing_codes(&[
        "column_exposed",
        "column_omitted",
        "rows_changed_without_events",
    ]);
    walpost.wait_streaming();
    let row = json(&tail(scene, "orders").exactly(count)[count - 1].value)["after"].clone();
    walpost.stop();
    row
}

fn store_offset_of_debezium(scene: &mut Scene) {
    let lsn = scene.confirmed();
    let offset = json!({"lsn_proc": lsn, "messageType": "COMMIT", "lsn_commit": lsn, "lsn": lsn});
    store_offset(scene, &scene.name, &offset);
}

#[test]
fn verify_compares_a_taken_over_table_without_its_omitted_column() {
    let mut scene = scene("unknown_verified");
    scene.sql("alter table orders add at pg_lsn default '0/1'; insert into orders values (1)");
    let unset = connector(&scene);
    last_row(&scene, &unset.clone().set(PROPERTY, "false"), 1);
    store_offset_of_debezium(&mut scene);
    scene.sql("insert into orders values (2)");
    let mut walpost =
        spawn(&scene, &unset).allowing_codes(&["column_omitted", "rows_changed_without_events"]);
    walpost.wait_streaming();
    tail(&scene, "orders").at_least(2);
    run_files(&["verify"], &scene.worker(), &[&unset]).expect(0);
    walpost.stop();
}

#[test]
fn a_column_is_published_unless_its_table_was_published_without_it() {
    let mut scene = scene("unknown_types");
    scene.sql(
        "alter table orders add at pg_lsn default '0/1', add waits interval[] default '{1 s,NULL}';
         insert into orders (id) values (1)",
    );
    let unset = connector(&scene);
    let row = last_row(&scene, &unset, 1);
    assert_eq!(row["at"], "MC8x");
    assert_eq!(row["waits"], json!([1_000_000, null]));

    scene.sql(
        "alter table orders add later pg_lsn; insert into orders (id, later) values (2, '0/1')",
    );
    assert_eq!(last_row(&scene, &unset, 2)["later"], "MC8x");

    scene.sql("insert into orders (id) values (3)");
    let without = unset.clone().set(PROPERTY, "false");
    assert_eq!(
        last_row(&scene, &without, 3),
        json!({"id": 3, "note": null})
    );

    store_offset_of_debezium(&mut scene);
    scene.sql("insert into orders (id) values (4)");
    let texts = [
        "public.orders.at",
        "public.orders.waits",
        "stay left out",
        PROPERTY,
    ];
    run_files(&["check"], &scene.worker(), &[&unset])
        .expect(0)
        .says(&texts);
    assert_eq!(last_row(&scene, &unset, 4), json!({"id": 4, "note": null}));
    scene.sql("insert into orders (id) values (5)");
    assert_eq!(last_row(&scene, &unset, 5), json!({"id": 5, "note": null}));

    scene.sql("insert into orders (id) values (6)");
    let with = unset.clone().set(PROPERTY, "true");
    assert_eq!(last_row(&scene, &with, 6)["at"], "MC8x");
    scene.sql("insert into orders (id) values (7)");
    assert_eq!(last_row(&scene, &unset, 7)["at"], "MC8x");
}

#[test]
fn a_hidden_column_and_a_new_one_need_no_decision() {
    let mut scene = scene("unknown_hidden");
    scene.sql("alter table orders add secret pg_lsn, add masked pg_lsn; insert into orders values (1, 'a', '0/2', '0/2')");
    let unset = connector(&scene)
        .set("column.exclude.list", "public.orders.secret")
        .set("column.mask.with.3.chars", "public.orders.masked")
        .set("column.rule.mismatch.strategy", "warn");
    last_row(&scene, &unset.clone().set(PROPERTY, "false"), 1);
    scene.sql(
        "alter table orders add at pg_lsn; insert into orders values (2, 'b', '0/2', '0/2', '0/1')",
    );
    let row = last_row(&scene, &unset, 2);
    assert_eq!(row, json!({"id": 2, "note": "b", "at": "MC8x"}));
}

#[test]
fn a_takeover_stops_at_a_column_that_only_the_waiting_changes_have() {
    let mut scene = scene("unknown_takeover");
    let name = scene.name.clone();
    scene.sql(&format!(
        "alter table orders add secret pg_lsn; create publication {name} for table orders"
    ));
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));
    store_offset_of_debezium(&mut scene);
    scene.sql("insert into orders values (1, 'a', '0/2')");
    let unset = connector(&scene);
    let texts = ["public.orders.secret", PROPERTY];
    scene.sql("alter table orders drop secret");
    run_files(&["check"], &scene.worker(), &[&unset])
        .expect(2)
        .says(&texts);
    spawn(&scene, &unset).expect_exit(2, &texts);

    let files = write_files(&scene.worker(), &[&unset]);
    let mut follower = Follower::new(files.last().unwrap());
    let mut walpost = Walpost::start_files(files, &[]).allowing_codes(&[
        "column_omitted",
        "column_unseen",
        "name_unmatched",
    ]);
    let status = follower.resume(&mut walpost, scene.client());
    assert!(status.is_ok(), "{status:?}\n{}", follower.transcript);
    let mut tail = tail(&scene, "orders");
    let row = json(&tail.exactly(1)[0].value)["after"].clone();
    assert_eq!(row, json!({"id": 1, "note": "a"}));
    walpost.stop();
}
