//! With Debezium's file, snapshots and the stream publish what the table has.

use serde_json::json;

use super::{connector, json, scene, tail};
use crate::support::Walpost;

#[test]
fn null_infinity_and_generated_columns_are_the_same_in_a_snapshot_and_in_the_stream() {
    const ROW: &str = "insert into orders (id, role, until, days) values";
    let mut scene = scene("true_values");
    scene.sql(&format!(
        "alter table orders add role text default 'admin', add until date, add days date[],
           add closes time default '24:00', add hours time[] default '{{24:00}}',
           add twice int generated always as (id * 2) stored;
         {ROW} (1, null, 'infinity', '{{-infinity}}')"
    ));
    let mut walpost = Walpost::start(&scene.worker(), &[&connector(&scene)]);
    let mut tail = tail(&scene, "orders");
    tail.at_least(1);
    scene.sql(&format!("{ROW} (2, null, 'infinity', '{{-infinity}}')"));
    let records = tail.exactly(2);
    for (record, id) in records.iter().zip([1, 2]) {
        let row = json!({ "id": id, "note": null, "role": null, "until": i32::MAX, "days": [i32::MIN],
                "closes": 86_400_000_000_i64, "hours": [86_400_000_000_i64] });
        assert_eq!(json(&record.value)["after"], row);
    }
    assert_eq!(json(&records[1].value)["source"]["snapshot"], "false");
    walpost.stop();
}
