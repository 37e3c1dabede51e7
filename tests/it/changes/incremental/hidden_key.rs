//! No offset has a value of a table's key that a rule hides.

use super::super::{json, scene, tail, topic};
use super::{request, wait_completed, without_rows};
use crate::support::pause::Pauses;
use crate::support::{Record, Scene, consumer, wait};

/// Part of every value of the table's key.
const DOMAIN: &str = "@planted.example";

/// Returns the values of all records of the offsets topic.
fn offsets(scene: &Scene) -> Vec<String> {
    consumer::read(&scene.kafka.bootstrap(), &[&scene.offset_topic()])
        .iter()
        .map(|record| json(&record.value).to_string())
        .collect()
}

fn ids(records: &[Record]) -> Vec<i64> {
    records
        .iter()
        .map(|record| json(&record.key)["id"].as_i64().unwrap())
        .collect()
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_snapshot_by_a_hidden_key_stores_no_value_and_starts_over_in_another_process() {
    let mut scene = scene("hidden_key");
    scene.kafka.create_topic(&topic(&scene, "people"), 1, &[]);
    scene.sql(&format!(
        "create table people (email text primary key, id int not null);
         alter table people replica identity full;
         insert into people select n || '{DOMAIN}', n from generate_series(1, 7) n"
    ));
    let visible = without_rows(&scene)
        .set("table.include.list", "public.people")
        .set("message.key.columns", "public.people:id")
        .set("incremental.snapshot.chunk.size", "2");
    let hiding = visible
        .clone()
        .set("column.exclude.list", "public.people.email");
    let pauses = Pauses::new();

    // While nothing hides the key, the offset gets a cursor.
    let chunk = pauses.at("chunk_read");
    let mut walpost = pauses.start(&scene.worker(), &[&visible]);
    walpost.wait_streaming();
    request(&scene, &mut walpost, "people");
    chunk.step();
    chunk.wait();
    wait::until("the cursor is stored", wait::SOON, || {
        offsets(&scene).iter().any(|offset| offset.contains(DOMAIN))
    });
    walpost.stop();
    drop(chunk);
    let earlier_offsets = offsets(&scene).len();

    // The new rule removes that cursor, and two more chunks store none.
    let chunk = pauses.at("chunk_read");
    let mut walpost = pauses
        .start(&scene.worker(), &[&hiding])
        .allowing_codes(&["column_exposed", "rows_changed_without_events"]);
    walpost.wait_streaming();
    chunk.step();
    chunk.step();
    chunk.wait();
    assert_eq!(ids(tail(&scene, "people").exactly(6)), [1, 2, 1, 2, 3, 4]);
    walpost.stop();
    drop(chunk);
    assert!(!walpost.log().contains(DOMAIN));

    let mut walpost = pauses
        .start(&scene.worker(), &[&hiding])
        .allowing_codes(&["column_exposed", "rows_changed_without_events"]);
    walpost.wait_streaming();
    assert_eq!(wait_completed(&scene, &mut walpost, "people")["rows"], 7);
    let published = ids(tail(&scene, "people").exactly(13));
    assert_eq!(published[6..], [1, 2, 3, 4, 5, 6, 7]);
    for path in ["/status", "/metrics"] {
        assert!(!walpost.get(path).body.contains(DOMAIN), "{path}");
    }
    walpost.stop();
    assert!(!walpost.log().contains(DOMAIN));

    let later_offsets = offsets(&scene).split_off(earlier_offsets);
    assert!(
        later_offsets
            .iter()
            .any(|offset| offset.contains("memory_id"))
    );
    for offset in later_offsets {
        assert!(!offset.contains(DOMAIN), "{offset}");
    }
}
