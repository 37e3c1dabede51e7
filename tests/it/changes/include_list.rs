//! `column.include.list` applies to every selected table.

use serde_json::json;

use super::{connector, json, scene, tail, topic};
use crate::support::Walpost;
use crate::support::advice::Follower;
use crate::support::command::run_files;
use crate::support::connector::write_files;

const CAUSE: &str = "column.include.list names no column of public.item";
const WITH_ITEM: &str = "public.orders.id,public.item[.].*";

#[test]
fn a_table_without_a_listed_column_is_left_out_or_published_whole() {
    let mut scene = scene("unlisted");
    scene.sql(
        "create table item (id int primary key, note text);
         insert into item values (1, 'a'); insert into orders values (1, 'b')",
    );
    scene.kafka.create_topic(&topic(&scene, "item"), 1, &[]);
    let worker = scene.worker();
    let unlisted = connector(&scene)
        .set("table.include.list", "public[.](orders|item)")
        .set("column.include.list", "public.orders.id");
    let accepting_key = unlisted
        .clone()
        .set("column.rule.mismatch.accept.list", "public.item.id");
    run_files(&["check"], &worker, &[&accepting_key])
        .expect(2)
        .says(&[CAUSE, &format!("column.include.list={WITH_ITEM}")]);

    let files = write_files(&worker, &[&unlisted]);
    let mut follower = Follower::new(files.last().unwrap());
    let mut walpost = Walpost::start_files(files, &[]).allowing_codes(&[
        "column_rule_mismatch",
        "column_undecided",
        "name_unmatched",
    ]);
    let status = follower.resume(&mut walpost, scene.client());
    assert!(status.is_ok(), "{status:?}\n{}", follower.transcript);
    assert!(follower.problems[0].contains(CAUSE));
    let row = json(&tail(&scene, "orders").exactly(1)[0].value)["after"].clone();
    assert_eq!(row, json!({"id": 1}));
    assert!(tail(&scene, "item").complete().is_empty());
    walpost.stop();

    let whole = unlisted.set("column.include.list", WITH_ITEM);
    let mut walpost = Walpost::start(&worker, &[&whole])
        .allowing_codes(&["column_undecided", "rows_changed_without_events"]);
    let row = json(&tail(&scene, "item").at_least(1)[0].value)["after"].clone();
    assert_eq!(row, json!({"id": 1, "note": "a"}));
    walpost.stop();

    // An older file without the list publishes nothing that the list has left out.
    let older = whole.without("column.include.list");
    let mut walpost = Walpost::start(&worker, &[&older]).allowing_codes(&["column_undecided"]);
    walpost.wait_complaint(&["column_undecided", "is no longer hidden"]);
    scene.sql("insert into orders values (2, 'c')");
    let row = json(&tail(&scene, "orders").complete().last().unwrap().value)["after"].clone();
    assert_eq!(row, json!({"id": 2}));
    walpost.stop();
}
