//! A connector without an offset, on the slot of a stopped connector.

use super::inheritance::{adopt_as_advised, paste_adoption};
use crate::changes;
use crate::cluster::takeover::distributed;
use crate::http::rest::send;
use crate::support::advice::wait_for_disconnect;
use crate::support::command::{run, run_files};
use crate::support::connector::write_files;
use crate::support::consumer::numbers;
use crate::support::sources::variant;
use crate::support::{Connector, Scene, Walpost, Worker, cleanup, wait};

const REFUSAL: [&str; 3] = ["belongs to connector", "offsets adopt", "own slot.name"];

/// Runs the scene's connector until it has an offset. Then writes an event that only the slot has.
fn stop_owner_with_backlog(scene: &mut Scene, worker: &Worker) {
    scene.sql("create table second (like outbox including all)");
    let mut owner = Walpost::start(worker, &[&scene.connector()]);
    owner.wait_streaming();
    owner.stop();
    wait::until("the slot is free", wait::SOON, || {
        scene.walsender().is_none()
    });
    scene.event("k", 1);
    scene.sql("delete from outbox");
}

fn copied_file(scene: &Scene) -> Connector {
    scene
        .connector()
        .named("copy")
        .set("topic.prefix", "copy")
        .set("table.include.list", "public.second")
}

#[test]
fn another_name_or_prefix_is_refused_until_it_adopts_the_offset() {
    let mut scene = Scene::new("slot_owner");
    let file = cleanup::folder("offsets").join("offsets");
    let worker = scene.worker().positions_in(&file);
    stop_owner_with_backlog(&mut scene, &worker);
    let confirmed = scene.confirmed();

    let copy = copied_file(&scene);
    for command in [&["recover"][..], &["recover", "--dry-run"]] {
        run_files(command, &worker, &[&copy])
            .expect(2)
            .says(&REFUSAL);
    }
    let files = write_files(&worker, &[&copy]);
    run(&["offsets", "set", &files[0], &files[1], &files[2], "0/1"])
        .expect(2)
        .says(&REFUSAL);
    let destructive = (copy.clone())
        .set("snapshot.mode", "always")
        .set("slot.retained.wal.drop.bytes", "1")
        .set("slot.retained.wal.drop.after.ms", "0");
    Walpost::start(&worker, &[&destructive]).expect_exit(2, &REFUSAL);
    let waiting = worker.clone().set("table.wait.enabled", "true");
    let without_table = copy.set("table.include.list", "public.later");
    Walpost::start(&waiting, &[&without_table]).expect_exit(2, &REFUSAL);
    let other_mode = changes::connector(&scene)
        .named("changes")
        .set("table.include.list", "public.outbox");
    let renamed = scene.connector().named("renamed");
    let prefixed = scene.connector().set("topic.prefix", "prefixed");
    for file in [&other_mode, &renamed, &prefixed] {
        run_files(&["check"], &worker, &[file])
            .expect(2)
            .says(&REFUSAL);
        Walpost::start(&worker, &[file]).expect_exit(2, &REFUSAL);
    }
    run_files(&["check"], &worker, &[&variant(&scene, "beside")])
        .expect(0)
        .warns(&["inactive slot", "also publishes public.outbox"]);
    assert_eq!(scene.confirmed(), confirmed);

    // This event arrives only if the publication still has the table.
    scene.event("k", 2);
    adopt_as_advised(&worker, &renamed);
    let mut walpost = Walpost::start(&worker, &[&renamed]);
    walpost.wait_streaming();
    assert_eq!(numbers(scene.tail("order").exactly(2)), [1, 2]);
    walpost.stop();
    wait_for_disconnect(scene.client());
    Walpost::start(&worker, &[&scene.connector()]).expect_exit(2, &REFUSAL);

    // An offset of the other mode cannot move.
    run_files(
        &["offsets", "adopt", "--from", "renamed"],
        &worker,
        &[&other_mode],
    )
    .expect(0)
    .says(&["because it was stored for outbox events"]);
}

#[test]
fn the_advice_for_a_second_connector_works_as_printed() {
    let mut scene = Scene::new("slot_owner");
    let worker = scene.worker_for(true);
    stop_owner_with_backlog(&mut scene, &worker);
    let second = scene.connector().named("second");
    let report = run_files(&["check"], &worker, &[&second]).expect(2).text();
    let slot = report
        .split_whitespace()
        .find_map(|word| word.strip_prefix("slot.name="))
        .unwrap();
    let mut walpost = Walpost::start(&worker, &[&second.set("slot.name", slot)])
        .allowing_codes(&["slot_orphaned"]);
    walpost.wait_streaming();
    walpost.stop();

    let mut owner = Walpost::start(&worker, &[&scene.connector()]);
    assert_eq!(numbers(scene.tail("order").exactly(1)), [1]);
    owner.stop();
}

#[test]
fn the_advice_for_a_retired_owner_works_as_printed() {
    let mut scene = Scene::new("slot_owner");
    let worker = scene.worker();
    stop_owner_with_backlog(&mut scene, &worker);
    let cluster = distributed(&scene);
    let mut walpost = Walpost::start(&cluster, &[]).allowing_codes(&["slot_shared"]);
    walpost.wait_ready();
    let renamed = scene.connector().named("renamed");
    let created = send(&mut walpost, "POST", "/connectors", &renamed.json());
    assert_eq!(created.status, 201, "{created:?}");
    wait::until("the task has failed", wait::SOON, || {
        let status = walpost.get("/connectors/renamed/status").json();
        status["tasks"][0]["state"] == "FAILED"
    });
    walpost.wait_code("slot_shared");

    let files = write_files(&cluster, &[]);
    let checked = run(&["check", &files[0], &files[1], "renamed"]);
    paste_adoption(&checked.expect(2).says(&REFUSAL).text());
    let restart = "/connectors/renamed/restart?includeTasks=true";
    assert!(send(&mut walpost, "POST", restart, "").status < 300);
    assert_eq!(numbers(scene.tail("order").exactly(1)), [1]);
    walpost.stop();
}
