//! A connector under a new name or `topic.prefix` continues with the offset that it has adopted.

use crate::changes::{self, summary};
use crate::support::advice::wait_for_disconnect;
use crate::support::command::{Finished, binary, run_files};
use crate::support::connector::write_files;
use crate::support::consumer::numbers;
use crate::support::pause::Pauses;
use crate::support::plain::plain;
use crate::support::verification::{connector, wait_for};
use crate::support::{Connector, Scene, Walpost, Worker, cleanup, wait};

/// Expects `check` to refuse the slot, and runs the `offsets adopt` that it prints.
#[track_caller]
pub(crate) fn adopt_as_advised(worker: &Worker, file: &Connector) {
    let report = check(worker, file)
        .expect(2)
        .says(&["belongs to connector"]);
    paste_adoption(&report.text());
}

/// Runs the `offsets adopt` among the steps in `report`.
#[track_caller]
pub(super) fn paste_adoption(report: &str) {
    let command = report
        .lines()
        .find(|line| line.contains(" offsets adopt "))
        .unwrap();
    let adopted = plain("sh").args(["-c", command]).output().unwrap();
    assert!(adopted.status.success(), "{adopted:?}");
}

fn check(worker: &Worker, file: &Connector) -> Finished {
    run_files(&["check"], worker, &[file])
}

/// Leaves a slot and the offset of an unfinished snapshot, which has published nothing.
pub(super) fn kill_in_snapshot(worker: &Worker, file: &Connector) {
    let pauses = Pauses::new();
    let batch = pauses.at("snapshot_batch");
    let mut walpost = pauses.start(worker, &[file]);
    batch.wait();
    walpost.kill();
}

/// Stops the connector once it has caught up.
pub(super) fn stop(scene: &mut Scene, mut walpost: Walpost) {
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();
    wait::until("the slot is free", wait::SOON, || {
        scene.walsender().is_none()
    });
}

/// Offsets in a topic are split into two records.
fn start(worker: &Worker, file: &Connector) -> Walpost {
    let split = [("WALPOST_OFFSET_SPLIT_BYTES", "1")];
    let mut walpost = Walpost::start_files(write_files(worker, &[file]), &split).allowing_codes(&[
        "existing_rows_unverified",
        "snapshot_repeated",
        "rows_changed_without_events",
    ]);
    walpost.wait_streaming();
    walpost
}

#[test]
fn an_unfinished_snapshot_is_taken_once_under_any_later_name() {
    let mut scene = Scene::new("inherit");
    let worker = scene
        .worker()
        .positions_in(&cleanup::folder("offsets").join("offsets"));
    let file = scene.connector();
    let named = |name: &str| file.clone().named(name);
    scene.event("k", 1);
    kill_in_snapshot(&worker, &named("a"));
    wait_for_disconnect(scene.client());

    // An earlier name owns nothing once its offset has moved.
    for (name, n) in [("b", 2), ("c", 3), ("a", 4)] {
        adopt_as_advised(&worker, &named(name));
        let walpost = start(&worker, &named(name));
        scene.event("k", n);
        stop(&mut scene, walpost);
        assert_eq!(numbers(&scene.records("order")), Vec::from_iter(1..=n));
    }
    let with_snapshot = named("d").set("snapshot.existing.slot", "snapshot");
    adopt_as_advised(&worker, &with_snapshot);
    check(&worker, &with_snapshot).says(&["publishing the existing rows first"]);

    // The offset of a slot that no longer exists stops nobody, also once the slot exists again.
    scene.drop_slot();
    for _ in 0..2 {
        stop(&mut scene, start(&worker, &named("e")));
    }
    assert_eq!(scene.records("order").len(), 8);
}

#[test]
fn a_superseded_snapshot_does_not_return_after_a_reset() {
    let mut scene = Scene::new("inherit");
    let (worker, file) = (scene.worker(), scene.connector());
    scene.event("k", 1);
    kill_in_snapshot(&worker, &file.clone().named("failed"));
    wait_for_disconnect(scene.client());
    scene.drop_slot();
    stop(&mut scene, start(&worker, &file));
    run_files(&["offsets", "reset"], &worker, &[&file])
        .expect(0)
        .says(&["also deleted the offset"]);
    stop(&mut scene, start(&worker, &file.on_existing_slot()));
    assert_eq!(numbers(&scene.records("order")), [1]);
}

#[test]
fn an_interrupted_adoption_keeps_the_offset_and_can_be_repeated() {
    let mut scene = Scene::new("inherit");
    let (worker, file) = (scene.worker(), scene.connector().named("old"));
    stop(&mut scene, start(&worker, &file));
    scene.event("k", 1);
    scene.sql("delete from outbox");

    let renamed = file.clone().named("new");
    let adopt = ["offsets", "adopt", "--from", "old"];
    let pauses = Pauses::new();
    let stored = pauses.at("adoption_stored");
    let mut arguments = adopt.map(str::to_owned).to_vec();
    arguments.extend(write_files(&worker, &[&renamed]));
    let mut command = plain(binary())
        .args(arguments)
        .envs([pauses.variable()])
        .spawn()
        .unwrap();
    stored.wait();
    command.kill().unwrap();
    command.wait().unwrap();
    wait_for_disconnect(scene.client());

    stop(&mut scene, start(&worker, &renamed));
    assert_eq!(numbers(&scene.records("order")), [1]);
    Walpost::start(&worker, &[&file]).expect_exit(2, &["belongs to connector"]);
    run_files(&adopt, &worker, &[&renamed])
        .expect(0)
        .says(&["has a newer one"]);
    check(&worker, &renamed).says(&["would resume from"]);
    run_files(&["offsets", "show"], &worker, &[&file]).says(&["stored position   none"]);
}

#[test]
fn change_events_keep_their_marks_and_fill_new_topics() {
    let mut scene = changes::scene("inherit");
    let worker = scene.worker_for(true);
    scene.sql("insert into orders values (1); create table more (id int primary key); insert into more values (7)");
    let file = changes::connector(&scene).set("migration.strategy", "report");
    let mut walpost = start(&worker, &file);
    scene.sql("alter table orders add paid int default 1");
    walpost.check_catalog();
    wait_for(&mut walpost, |it| {
        it["marked_tables"][0]["table"] == "public.orders"
    });
    stop(&mut scene, walpost);

    let renamed = file
        .named("renamed")
        .set("table.include.list", "public.orders,public.more");
    adopt_as_advised(&worker, &renamed);
    let mut walpost = start(&worker, &renamed).allowing_codes(&["table_published_late"]);
    assert_eq!(summary(changes::tail(&scene, "more").exactly(1)), "r7");
    assert_eq!(
        connector(&mut walpost)["marked_tables"][0]["table"],
        "public.orders"
    );
    stop(&mut scene, walpost);
    assert_eq!(summary(&scene.records("public.orders")), "r1");

    let prefixed = renamed.clone().set("topic.prefix", &scene.topic("new"));
    let new_topic = scene.topic("new.public.orders");
    scene.kafka.create_topic(&new_topic, 1, &[]);
    scene.sql("insert into orders values (2); delete from orders where id = 2");
    adopt_as_advised(&worker, &prefixed);
    let mut walpost = start(&worker, &prefixed);
    assert!(connector(&mut walpost)["loss_causes"][0].is_null());
    stop(&mut scene, walpost);
    assert_eq!(
        summary(scene.tail("new.public.orders").exactly(4)),
        "c2 d2 -2 r1"
    );

    // The first topics have missed the changes in between.
    let third = renamed.clone().named("third");
    adopt_as_advised(&worker, &third);
    let mut walpost = start(&worker, &third);
    let causes = connector(&mut walpost)["loss_causes"].to_string();
    assert!(causes.contains("deletes may be missing"), "{causes}");
    stop(&mut scene, walpost);

    let without_snapshot = prefixed.clone().set("snapshot.mode", "no_data");
    let with_same_topics = (prefixed.clone())
        .set("transforms", "route")
        .set(
            "transforms.route.type",
            "org.apache.kafka.connect.transforms.RegexRouter",
        )
        .set("transforms.route.regex", ".*[.]public[.](.*)")
        .set("transforms.route.replacement", &scene.topic("public.$1"));
    for file in [without_snapshot, with_same_topics] {
        adopt_as_advised(&worker, &file);
        check(&worker, &file).says(&["would resume from"]);
        adopt_as_advised(&worker, &renamed.clone().set("snapshot.mode", "no_data"));
    }
}
