//! What a file names must exist.

use serde_json::json;

use super::switch::store_offset;
use super::{connector, scene, summary, tail};
use crate::support::advice::{Step, exit_message, wait_for_disconnect};
use crate::support::command::run_files;
use crate::support::{Connector, Scene, Walpost, consumer};

const STRATEGY: &str = "column.rule.mismatch.strategy";

fn failing(scene: &Scene, rule: &str, columns: &str) -> Connector {
    connector(scene).set(rule, columns)
}

/// Expects `check` and a start to fail with `text`, and returns the file with the first line of the error.
#[track_caller]
fn follow_stop(scene: &mut Scene, mut connector: Connector, text: &str) -> Connector {
    let worker = scene.worker();
    run_files(&["check"], &worker, &[&connector])
        .expect(2)
        .says(&[text]);
    let mut walpost = Walpost::start(&worker, &[&connector]);
    walpost.expect_exit(2, &[text]);
    wait_for_disconnect(scene.client());
    if let Some(step) = Step::logged_in(&exit_message(&mut walpost)).first() {
        connector = connector.set_lines(&step.text);
    }
    connector
}

#[track_caller]
fn stream_and_stop(scene: &mut Scene, mut walpost: Walpost) {
    walpost.wait_streaming();
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();
    wait_for_disconnect(scene.client());
}

#[test]
fn an_entry_that_hides_nothing_stops_a_start_unless_it_has_matched_earlier() {
    let mut scene = scene("hiding_entries");
    scene.sql("create table secret (id int primary key); insert into secret values (1)");
    let worker = scene.worker();
    let file = failing(&scene, "table.exclude.list", "secret").without("table.include.list");
    let file = follow_stop(&mut scene, file, "the nearest name is public.secret");
    assert_eq!(scene.confirmed(), None);
    stream_and_stop(&mut scene, Walpost::start(&worker, &[&file]));

    scene.sql(
        "drop table secret; alter table orders add ssn text; insert into orders values (1, 'a', 'marker')",
    );
    let file = file.set("column.exclude.list", "public.orders.snn");
    let file = follow_stop(&mut scene, file, "the nearest name is public.orders.ssn");
    stream_and_stop(&mut scene, Walpost::start(&worker, &[&file]));
    let mut orders = tail(&scene, "orders");
    assert_eq!(
        orders.exactly(1)[0].json()["after"],
        json!({"id": 1, "note": "a"})
    );
    assert!(
        !scene
            .kafka
            .topics()
            .contains_key(&super::topic(&scene, "secret"))
    );

    // The offset has forgotten the table's name by now.
    scene.sql("alter table orders drop ssn");
    run_files(&["check"], &worker, &[&file]).expect(0);
    run_files(&["offsets", "reset"], &worker, &[&file]).expect(0);
    let checked = run_files(&["check"], &worker, &[&file]).expect(0);
    assert!(!checked.unwrapped().contains("matches no"), "{checked:#?}");
}

#[test]
fn the_first_start_from_another_programs_offset_only_asks_for_attention() {
    const UNMATCHED: &str = "in column.exclude.list matches no column";
    for is_debeziums in [true, false] {
        let mut scene = scene("inherited_entries");
        let worker = scene.worker();
        let file = connector(&scene);
        stream_and_stop(&mut scene, Walpost::start(&worker, &[&file]));
        let records = consumer::read(&scene.kafka.bootstrap(), &[&scene.offset_topic()]);
        let mut offset = records.last().unwrap().json();
        offset["walpost_release"] = "0.10".into();
        if is_debeziums {
            let members = offset.as_object_mut().unwrap();
            members.retain(|name, _| !name.starts_with("walpost_"));
        }
        store_offset(&scene, &file.name, &offset);

        let file = file.set("column.exclude.list", "public.orders.gone");
        run_files(&["check"], &worker, &[&file])
            .expect(0)
            .warns(&[UNMATCHED, "before the next start"]);
        let mut walpost = Walpost::start(&worker, &[&file]).allowing_codes(&["name_unmatched"]);
        walpost.wait_streaming();
        walpost.wait_complaint(&[UNMATCHED]);
        let status = walpost.get("/status").body;
        assert!(status.contains("A rule hides nothing"), "{status}");
        scene.sql("insert into orders values (1, 'a')");
        stream_and_stop(&mut scene, walpost);

        let file = follow_stop(&mut scene, file, UNMATCHED);
        stream_and_stop(&mut scene, Walpost::start(&worker, &[&file]));
    }
}

#[test]
fn a_transform_of_the_key_or_of_a_date_must_find_its_field() {
    let mut scene = scene("unfound_fields");
    scene.sql("alter table orders add born date");
    let file = connector(&scene)
        .set("transforms", "row,hide")
        .set("transforms.row.type", "ExtractNewRecordState");
    for (class, option) in [("MaskField$Key", "fields"), ("ReplaceField$Key", "exclude")] {
        let file = file
            .clone()
            .set("transforms.hide.type", class)
            .set(&format!("transforms.hide.{option}"), "note");
        follow_stop(&mut scene, file, "matches no field of the records");
    }
    let file = file
        .set("transforms.hide.type", "TimestampConverter$Value")
        .set("transforms.hide.field", "bron")
        .set("transforms.hide.target.type", "string")
        .set("transforms.hide.format", "yyyy")
        .set("time.precision.mode", "connect");
    let file = follow_stop(&mut scene, file, "the nearest name is born");
    run_files(&["check"], &scene.worker(), &[&file]).expect(0);
}

#[test]
fn check_and_a_start_name_the_entries_without_a_match() {
    const TABLE: &str = "matches no table (as schema.table); the nearest name is public.items";
    const COLUMN: &str =
        "matches no column (as schema.table.column); the nearest name is public.orders.note";
    let mut scene = scene("unmatched");
    scene.sql("create table items (id int primary key); create schema empty");
    let worker = scene.worker();
    let connector = failing(&scene, "column.exclude.list", "public.orders.ntoe")
        .set(STRATEGY, "warn")
        .set("table.include.list", r"public.orders,items,empty\..*");
    let checked = run_files(&["check"], &worker, &[&connector]);
    let warnings = checked.expect(0).warns(&[TABLE, COLUMN]).warnings();
    assert_eq!(warnings.matches("matches no").count(), 2, "{warnings}");
    let only_typo = connector.clone().set("table.include.list", "items");
    let report = run_files(&["check"], &worker, &[&only_typo])
        .expect(2)
        .unwrapped();
    assert_eq!(report.matches(TABLE).count(), 1, "{report}");
    Walpost::start(&worker, &[&only_typo]).expect_exit(2, &[TABLE]);

    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_codes(&["name_unmatched"]);
    walpost.wait_streaming();
    walpost.wait_complaint(&[TABLE]);
    walpost.wait_complaint(&[COLUMN]);
    walpost.stop();
}

#[test]
fn skipping_unchanged_rows_warns_without_a_full_replica_identity() {
    const WARNING: &str = "skip.messages.without.change skips no update of public.orders";
    let mut scene = scene("unskipped");
    let worker = scene.worker();
    let connector = connector(&scene).set("skip.messages.without.change", "true");
    run_files(&["check"], &worker, &[&connector])
        .expect(0)
        .warns(&[WARNING, "REPLICA IDENTITY FULL"]);
    let mut walpost =
        Walpost::start(&worker, &[&connector]).allowing_codes(&["replica_identity_not_full"]);
    walpost.wait_streaming();
    walpost.wait_complaint(&[WARNING]);
    walpost.stop();

    let full = connector.set("replica.identity.autoset.values", "public.orders:FULL");
    let checked = run_files(&["check"], &worker, &[&full]).expect(0);
    assert!(!checked.warnings().contains(WARNING), "{checked:#?}");
    let mut walpost = Walpost::start(&worker, &[&full]);
    walpost.wait_streaming();
    scene.sql("insert into orders values (1, 'a'); update orders set note = 'a'");
    assert_eq!(summary(tail(&scene, "orders").complete()), "c1");
    walpost.stop();
}
