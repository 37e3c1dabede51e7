//! A start that cannot tell whether Kafka has the existing rows asks for attention until that is settled.

use super::inheritance::{adopt_as_advised, kill_in_snapshot, stop};
use crate::changes::{self, summary};
use crate::support::advice::wait_for_disconnect;
use crate::support::command::{Finished, run, run_files, run_with};
use crate::support::consumer::numbers;
use crate::support::outbox::Outbox;
use crate::support::verification::connector;
use crate::support::{Connector, Scene, Walpost, Worker, http, wait};

fn start(worker: &Worker, file: &Connector) -> Walpost {
    let mut walpost = Walpost::start(worker, &[file])
        .allowing_codes(&["existing_rows_unverified", "slot_shared"]);
    walpost.wait_streaming();
    walpost.wait_ready();
    walpost
}

fn has_doubt(walpost: &mut Walpost) -> bool {
    connector(walpost)["loss_causes"][0]["existing_rows"] == true
}

fn url(walpost: &mut Walpost) -> String {
    format!("127.0.0.1:{}", walpost.port())
}

/// Runs the command of the status with `option`, which is in its step or is the alternative to it.
#[track_caller]
fn paste(walpost: &mut Walpost, option: &str) -> Finished {
    let url = url(walpost);
    let status = run(&["status", &url])
        .expect(3)
        .says(&["Kafka may lack existing rows", "duplicates"])
        .text();
    let mut lines = status.lines();
    let repair = lines.find(|line| line.contains("walpost verify")).unwrap();
    assert!(status.contains("--dismiss"), "{status}");
    let command = match option {
        "--dismiss" => repair.replace("--all --repair", option),
        _ => repair.to_owned(),
    };
    assert!(command.contains(option), "{command}");
    let words = Vec::from_iter(command.split_whitespace().skip(1));
    run_with(&words, &[("WALPOST_URL", &url)])
}

#[test]
fn the_doubt_of_an_outbox_outlasts_a_rename_until_all_rows_are_verified() {
    let mut outbox = Outbox::new("doubt").with_faults();
    outbox.insert(1..=3);
    kill_in_snapshot(&outbox.worker, &outbox.connector);
    let never = outbox.connector.clone().set("snapshot.mode", "no_data");
    run_files(&["check"], &outbox.worker, &[&never])
        .expect(0)
        .warns(&["has abandoned a snapshot"]);

    let mut walpost = start(&outbox.worker, &never);
    walpost.wait_code("existing_rows_unverified");
    stop(&mut outbox.scene, walpost);
    outbox.connector = outbox.connector.named("renamed");
    adopt_as_advised(&outbox.worker, &outbox.connector);
    let mut walpost = start(&outbox.worker, &outbox.connector);
    assert_eq!(outbox.json(&["verify", "--all"], 3)["missing"], 3);
    let of_last_hour = outbox.json(&["verify", "--repair", "--url", &url(&mut walpost)], 0);
    assert_eq!(of_last_hour["warning"], "stays");
    outbox
        .run(&["verify", "--all"])
        .says(&["warning stays", "--url"]);
    paste(&mut walpost, "--repair")
        .expect(0)
        .says(&["no longer warns"]);
    outbox.assert_exactly(1..=3);

    assert!(!has_doubt(&mut walpost));
    walpost.kill();
    let mut walpost = start(&outbox.worker, &outbox.connector);
    assert!(!has_doubt(&mut walpost));

    stop(&mut outbox.scene, walpost);
    outbox.lose(4..=4);
    let mut walpost = start(&outbox.worker, &outbox.connector);
    assert!(has_doubt(&mut walpost));
    let path = "/connectors/renamed/missing-events/repair";
    http::send(walpost.port(), "POST", path, &[], "").unwrap();
    wait::until("only the dismissal is left", wait::SOON, || {
        connector(&mut walpost)["loss_causes"][0]["clearable"] == false
    });
}

#[test]
fn an_abandoned_snapshot_needs_a_whole_one_or_a_dismissal() {
    let mut scene = Scene::new("doubt");
    let worker = scene.worker_for(true);
    let never = scene.connector().set("snapshot.mode", "no_data");
    let always = scene.connector().set("snapshot.mode", "always");
    scene.event("k", 1);
    kill_in_snapshot(&worker, &always);
    let mut walpost = start(&worker, &never);
    paste(&mut walpost, "--repair")
        .expect(3)
        .says(&["snapshot.mode=always"]);
    stop(&mut scene, walpost);
    let filtered = (always.clone())
        .set("snapshot.select.statement.overrides", "public.outbox")
        .set(
            "snapshot.select.statement.overrides.public.outbox",
            "select * from outbox where false",
        );
    let mut walpost = start(&worker, &filtered);
    walpost.wait_log("this snapshot leaves out rows");
    assert!(has_doubt(&mut walpost));
    stop(&mut scene, walpost);
    let mut walpost = start(&worker, &always);
    assert!(!has_doubt(&mut walpost));
    assert_eq!(numbers(scene.tail("order").exactly(1)), [1]);
    stop(&mut scene, walpost);

    kill_in_snapshot(&worker, &always);
    let mut walpost = start(&worker, &never);
    let mut standby = Walpost::start(&worker, &[&never]);
    standby.wait_log("waiting as standby");
    run_files(
        &["verify", "--dismiss", "--url", &url(&mut standby)],
        &worker,
        &[&never],
    )
    .expect(5)
    .says(&["it is a standby"]);
    paste(&mut walpost, "--dismiss").expect(0);
    walpost.kill();
    standby.wait_streaming();
    assert!(!has_doubt(&mut standby));
}

#[test]
fn change_events_on_a_slot_without_an_offset_get_a_snapshot() {
    let mut scene = changes::scene("filled");
    let worker = scene.worker();
    let file = changes::connector(&scene);
    let name = scene.name.clone();
    scene.sql(&format!(
        "insert into orders values (1), (2); create publication {name} for table orders"
    ));
    let create_slot = "select pg_create_logical_replication_slot(current_database(), 'pgoutput')";
    scene.sql(create_slot);
    let mut walpost = Walpost::start(&worker, &[&file]);
    walpost.wait_streaming();
    assert!(connector(&mut walpost)["loss_causes"][0].is_null());
    stop(&mut scene, walpost);
    assert_eq!(summary(&scene.records("public.orders")), "r1 r2");

    // No slot has this delete.
    scene.drop_slot();
    run_files(&["offsets", "reset"], &worker, &[&file]).expect(0);
    scene.sql("delete from orders where id = 2");
    scene.sql(create_slot);
    let mut walpost = Walpost::start(&worker, &[&file]).allowing_any_warning();
    walpost.wait_streaming();
    let url = url(&mut walpost);
    run(&["status", &url])
        .expect(3)
        .says(&["deletes may be missing"]);
    run_files(&["verify", "--repair", "--url", &url], &worker, &[&file]).expect(0);
    assert_eq!(summary(&scene.records("public.orders")), "r1 r2 r1 d2 -2");
    assert!(connector(&mut walpost)["loss_causes"][0].is_null());
    walpost.stop();
}

#[test]
fn unguarded_rules_on_a_slot_made_by_hand_need_a_repair_or_a_snapshot_of_every_table() {
    let mut scene = changes::scene("doubt");
    let worker = scene.worker();
    scene.sql("create table hidden (id int primary key)");
    let file = changes::connector(&scene)
        .without("table.include.list")
        .set("table.exclude.list", "public.hidden")
        .set("column.rule.mismatch.strategy", "warn");
    let name = scene.name.clone();
    scene.sql(&format!(
        "insert into orders values (1); create table more (id int primary key); insert into more values (7);
         create publication {name} for table orders, more"
    ));
    scene.sql("select pg_create_logical_replication_slot(current_database(), 'pgoutput')");
    stop(&mut scene, start(&worker, &file));
    let of_one_table = (file.clone())
        .set("snapshot.mode", "always")
        .set("snapshot.include.collection.list", "public.more");
    stop(&mut scene, start(&worker, &of_one_table));
    let mut walpost = start(&worker, &file);
    paste(&mut walpost, "--repair").expect(0);
    assert!(!has_doubt(&mut walpost));
    assert_eq!(summary(&scene.records("public.orders")), "r1");
    assert_eq!(summary(&scene.records("public.more")), "r7");
    stop(&mut scene, walpost);

    // A locked table may have rows, and does not delay the start.
    run_files(&["offsets", "reset"], &worker, &[&file]).expect(0);
    scene.sql("delete from orders; delete from more");
    scene.sql("begin; lock more");
    let mut walpost =
        Walpost::start(&worker, &[&file]).allowing_codes(&["existing_rows_unverified"]);
    walpost.wait_code("existing_rows_unverified");
    scene.sql("commit");
    walpost.wait_streaming();
    let url = url(&mut walpost);
    for table in ["public.orders", "public.more"] {
        assert!(has_doubt(&mut walpost));
        run(&["snapshot", &name, "--table", table, "--wait", "--url", &url]).expect(0);
    }
    wait::until("the doubt has ended", wait::SOON, || {
        !has_doubt(&mut walpost)
    });
}

#[test]
fn a_repair_without_an_offset_is_rejected_while_a_rule_matches_nothing() {
    let mut scene = changes::scene("doubt");
    let worker = scene.worker();
    let file = changes::connector(&scene)
        .set("table.include.list", "public.users,public.people")
        .set("column.exclude.list", "public.users.secret")
        .set("column.rule.mismatch.strategy", "warn");
    scene.sql("create table users (id int primary key, secret text); insert into users values (1, 'hidden')");
    let start =
        |worker: &Worker, file: &Connector| start(worker, file).allowing_codes(&["name_unmatched"]);
    stop(&mut scene, start(&worker, &file));
    scene.sql("alter table users rename to people");
    // A reset would keep the hidden names, so the whole offsets topic is lost instead.
    let empty = format!("{}-empty", worker.get("offset.storage.topic"));
    let worker = worker.set("offset.storage.topic", &empty);
    let mut walpost = start(&worker, &file);
    paste(&mut walpost, "--repair")
        .expect(2)
        .says(&["match nothing: public.users.secret"]);
    run(&["status", &url(&mut walpost)]).says(&["before any repair or snapshot"]);

    let corrected = file.set("column.exclude.list", "public.people.secret");
    let repair = ["verify", "--repair", "--url", &url(&mut walpost)];
    run_files(&repair, &worker, &[&corrected])
        .expect(2)
        .says(&["restart the connector with this file"]);
    stop(&mut scene, walpost);

    let mut walpost = start(&worker, &corrected);
    paste(&mut walpost, "--repair").expect(0);
    assert!(!has_doubt(&mut walpost));
    let records = scene.records("public.people");
    assert_eq!(summary(&records), "r1");
    assert!(!records[0].value_text().contains("hidden"));
}

#[test]
fn an_offset_that_is_set_over_an_unfinished_snapshot_stores_a_doubt() {
    let mut outbox = Outbox::new("doubt").with_faults();
    outbox.insert(1..=3);
    kill_in_snapshot(&outbox.worker, &outbox.connector);
    outbox.skip_backlog();
    let mut walpost = start(&outbox.worker, &outbox.connector);
    assert!(has_doubt(&mut walpost));
}

#[test]
fn an_unfinished_snapshot_warns_under_a_new_name_and_host_although_the_file_expects_the_slot() {
    let mut outbox = Outbox::new("unfinished");
    outbox.insert(1..=4);
    let mut scene = changes::scene("unfinished");
    scene.sql("insert into orders select generate_series(1, 4)");
    let change_events = changes::connector(&scene);
    for (scene, file, table) in [
        (&mut outbox.scene, outbox.connector, "order"),
        (&mut scene, change_events, "public.orders"),
    ] {
        let worker = scene.worker();
        kill_in_snapshot(&worker, &file);
        wait_for_disconnect(scene.client());
        let next_try = file
            .named("next_try")
            .set("database.hostname", "localhost")
            .set("snapshot.existing.slot", "stream");
        let mut walpost = start(&worker, &next_try);
        walpost.wait_log("has abandoned a snapshot");
        paste(&mut walpost, "--repair").expect(0);
        assert!(!has_doubt(&mut walpost));
        assert_eq!(scene.records(table).len(), 4);
    }
}
