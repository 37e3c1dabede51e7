//! `walpost init --for --start-over`. The manual's procedure covers a dropped database.

use std::thread;

use super::init::{self, PASSWORD, url};
use super::init_for::{MODE, arguments, members, prepare, prepare_at, without_kafka};
use crate::changes;
use crate::support::advice::paste;
use crate::support::command::{Finished, run_with};
use crate::support::kafka::Options;
use crate::support::pause::Pauses;
use crate::support::postgres::USER;
use crate::support::terminal::Terminal;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, cleanup, wait};

const START_OVER: [&str; 2] = ["--start-over", "--yes"];

fn has_slot(scene: &mut Scene) -> bool {
    scene.confirmed().is_some()
}

fn start(scene: &Scene, connector: &Connector) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]);
    walpost.wait_streaming();
    walpost
}

fn stop(scene: &mut Scene, mut walpost: Walpost) {
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();
    wait::until("the walsender has exited", wait::SOON, || {
        scene.walsender().is_none()
    });
}

#[test]
fn it_asks_and_refuses_before_it_publishes_recreated_tables() {
    let mut scene = changes::scene("start_over");
    scene.sql("insert into orders values (1, 'old'); create table items (id int primary key)");
    let connector = changes::connector(&scene);
    let walpost = start(&scene, &connector);
    prepare(&scene, &connector, &START_OVER)
        .expect(2)
        .says(&["nothing was changed", "is in use"]);
    stop(&mut scene, walpost);

    let stranger = connector
        .clone()
        .named("stranger")
        .set("table.include.list", "public.items");
    prepare(&scene, &stranger, &START_OVER)
        .expect(2)
        .says(&["belongs to connector"]);
    let owner = format!("belongs to connector {:?}", scene.name);
    prepare(&scene, &connector.clone().named("copy"), &START_OVER)
        .expect(2)
        .says(&["nothing was changed", &owner, "can start over"]);
    let mut neighbour = changes::scene("start_over");
    prepare(
        &neighbour,
        &changes::connector(&neighbour).set("slot.name", &scene.name),
        &START_OVER,
    )
    .expect(2)
    .says(&["belongs to database"]);
    assert_eq!(members(&mut neighbour), None);

    let connector = connector.set(MODE, "disabled");
    scene.sql("drop table orders");
    prepare(&scene, &connector, &START_OVER)
        .expect(2)
        .says(&["nothing was changed", "no table"]);
    scene.sql(&format!(
        "{}; insert into orders values (2, 'new')",
        changes::ORDERS
    ));
    prepare(&scene, &connector, &["--start-over"])
        .expect(2)
        .says(&[
            "undelivered events",
            "topics keep their old records",
            "give --yes",
        ]);
    prepare(
        &scene,
        &connector,
        &["--start-over", "--yes", "--print-sql"],
    )
    .expect(0)
    .says(&["pg_drop_replication_slot", "ADD TABLE"]);
    prepare_at(
        &without_kafka(&scene),
        &connector,
        &url(&scene, USER),
        &START_OVER,
    )
    .expect(5)
    .says(&["nothing was changed"]);

    let arguments = arguments(&scene.worker(), &connector, &url(&scene, USER));
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str).chain(["--start-over"]));
    for (answer, agrees) in [("", false), ("yes", true)] {
        assert!(has_slot(&mut scene) && members(&mut scene).unwrap().is_empty());
        let mut terminal =
            Terminal::start_with(&cleanup::folder("start_over"), &arguments, 0, &[PASSWORD]);
        terminal.answer("Start over?", answer);
        assert_eq!(terminal.wait().success(), agrees, "{}", terminal.screen());
    }
    assert!(!has_slot(&mut scene));
    let walpost = start(&scene, &connector);
    scene.sql("insert into orders values (3, 'new')");
    assert_eq!(
        changes::summary(changes::tail(&scene, "orders").exactly(3)),
        "r1 r2 c3"
    );
    stop(&mut scene, walpost);
}

#[test]
fn a_lost_row_filter_keeps_its_table_unpublished_and_the_offset_stored() {
    let mut scene = Scene::bare("start_over", Postgres::shared_at_least(15), Kafka::shared());
    let name = scene.name.clone();
    scene.sql(&format!(
        "{}; create publication {name} for table orders where (id > 5)",
        changes::ORDERS
    ));
    let connector = changes::connector(&scene).set(MODE, "disabled");
    let walpost = start(&scene, &connector);
    stop(&mut scene, walpost);
    scene.sql(&format!(
        "drop table orders; {}; insert into orders values (1, 'hidden'), (6, 'shown')",
        changes::ORDERS
    ));
    for options in [&[][..], &START_OVER] {
        prepare(&scene, &connector, options)
            .expect(2)
            .says(&["has lost its row filter"]);
        assert!(has_slot(&mut scene) && members(&mut scene).unwrap().is_empty());
    }
    scene.sql(&format!(
        "alter publication {name} add table orders where (id > 5)"
    ));
    prepare(&scene, &connector, &START_OVER).expect(0);
    let walpost = start(&scene, &connector);
    assert_eq!(
        changes::summary(changes::tail(&scene, "orders").exactly(1)),
        "r6"
    );
    stop(&mut scene, walpost);
}

#[test]
fn the_earlier_file_of_a_renamed_connector_cannot_drop_the_slot() {
    let mut scene = Scene::new("start_over");
    let earlier = scene.connector();
    let successor = earlier.clone().named("successor");
    // With a new slot, both names have an offset, as after a rename under 0.9.0.
    let walpost = start(&scene, &earlier);
    stop(&mut scene, walpost);
    scene.drop_slot();
    let walpost = start(&scene, &successor);
    stop(&mut scene, walpost);

    prepare(&scene, &earlier, &START_OVER)
        .expect(2)
        .says(&["nothing was changed", "belongs to connector \"successor\""]);
    assert!(has_slot(&mut scene));
    prepare(&scene, &successor, &START_OVER).expect(0);
    assert!(!has_slot(&mut scene));
}

#[test]
fn a_second_run_completes_one_that_has_lost_kafka() {
    let mut scene = Scene::on(
        "start_over",
        Postgres::shared(),
        Kafka::start(&Options::default()),
    );
    scene.event("k", 1);
    let connector = scene.connector().stopping_at_gaps();
    let walpost = start(&scene, &connector);
    stop(&mut scene, walpost);

    let pauses = Pauses::new();
    let dropped = pauses.at("start_over_has_dropped_slot");
    let arguments = arguments(&scene.worker(), &connector, &url(&scene, USER));
    let command = thread::spawn(move || {
        let arguments = Vec::from_iter(arguments.iter().map(String::as_str).chain(START_OVER));
        run_with(&arguments, &[PASSWORD, pauses.variable()])
    });
    dropped.wait();
    scene.kafka.kill_node(0);
    dropped.release();
    command
        .join()
        .unwrap()
        .expect(5)
        .says(&["the slot is gone", "Repeat this command"]);
    scene.kafka.start_node(0);

    prepare(&scene, &connector, &[])
        .expect(3)
        .says(&["--start-over"]);
    prepare(&scene, &connector, &START_OVER).expect(0);
    let walpost = start(&scene, &connector);
    scene.tail("order").exactly(2);
    stop(&mut scene, walpost);
}

#[test]
fn before_the_question_it_names_the_store_and_the_tables_that_it_adds() {
    let mut scene = Scene::new("start_over");
    let connector = scene.connector();
    let walpost = start(&scene, &connector);
    stop(&mut scene, walpost);
    scene.sql(&format!(
        "alter publication {} drop table outbox",
        scene.name
    ));
    let store = format!("in topic {}", scene.offset_topic());
    prepare(&scene, &connector, &["--start-over"])
        .expect(2)
        .says(&[
            "discards the stored offset",
            &store,
            "gets public.outbox without a row filter",
            "give --yes",
        ]);

    let file = cleanup::folder("start_over").join("elsewhere");
    let file = file.to_str().unwrap();
    let elsewhere = scene
        .worker()
        .without("offset.storage.topic")
        .without("offset.storage.partitions")
        .set("offset.storage.file.filename", file);
    prepare_at(
        &elsewhere,
        &connector,
        &url(&scene, USER),
        &["--start-over"],
    )
    .expect(2)
    .says(&["there is no offset", file, "give --yes"]);
    let finished = prepare_at(&elsewhere, &connector, &url(&scene, USER), &START_OVER)
        .expect(0)
        .says(&["found no offset"]);
    assert!(
        !finished.text().contains("reset the offset"),
        "{finished:?}"
    );
}

/// Pastes the printed command that contains `text`, and agrees to its question.
#[track_caller]
fn paste_step(finished: &Finished, text: &str) -> Finished {
    let output = finished.text();
    let line = output.lines().find(|line| line.contains(text));
    let line = line.unwrap_or_else(|| panic!("no step with {text:?} in {output}"));
    let line = line.replace("--start-over", "--start-over --yes");
    paste(&format!("export {}={}; {line}", PASSWORD.0, PASSWORD.1), 0)
}

/// Writes the scene's offsets topic into the file of `init`, because a pasted command has no variable for it.
fn file_with_own_offsets(scene: &Scene) -> String {
    let path = init::file(scene);
    let offsets = format!(
        r#""offset.storage.topic": "{}", "offset.storage.partitions": "1", "slot.name""#,
        scene.offset_topic()
    );
    let written = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, written.replace(r#""slot.name""#, &offsets)).unwrap();
    path.display().to_string()
}

#[track_caller]
fn expect_reset(command: &str, file: &str) -> Finished {
    let listeners = ("CONNECT_LISTENERS", "http://127.0.0.1:0");
    let finished = run_with(&[command, file], &[listeners])
        .expect(2)
        .says(&["seems to have been reset", " init --for "]);
    let text = finished.text();
    assert!(
        !text.contains("Problem 1") && !text.contains("GRANT"),
        "{text}"
    );
    finished
}

#[test]
fn after_a_reset_one_problem_leads_to_the_outbox_its_cleanup_and_its_events() {
    let mut scene = init::fresh();
    let name = scene.name.clone();
    init::init(&scene, &["--install"]).expect(0);
    let path = file_with_own_offsets(&scene);
    let insert = |key: &str| {
        format!(
            "insert into outbox (aggregatetype, aggregateid, type, payload) values ('{name}', '{key}', 'T', '1')"
        )
    };
    let mut walpost = init::start(&scene);
    scene.sql(&insert("old"));
    let mut tail = scene.follow(&[&format!("outbox.event.{name}")]);
    tail.at_least(1);
    walpost.stop();

    scene.reconnect_to("postgres");
    wait::until("the slot is released", wait::SOON, || {
        scene.number("select count(*) from pg_replication_slots where active") == Some(0)
    });
    scene.sql(&format!("drop database {name} with (force)"));
    scene.postgres.create_database(&name);
    scene.reconnect();
    let without_outbox = paste_step(&expect_reset("check", &path), " init --for ").expect(2);
    paste_step(&without_outbox, " sql outbox ").expect(0);
    scene.sql(&insert("seed"));

    expect_reset("run", &path);
    let restored = paste_step(&expect_reset("check", &path), " init --for ");
    let restored = restored.expect(3).says(&["found no cleanup"]);
    paste_step(&restored, " --start-over").expect(0);
    paste_step(&restored, " --cleanup 7d")
        .expect(0)
        .says(&["installed cleanup routines", "0 * * * *"]);
    scene.sql("call outbox_delete_older_than('7 days')");
    let mut walpost = init::start(&scene);
    assert_eq!(tail.exactly(2)[1].key_text(), "seed");
    walpost.stop();

    // A migration tool's reset keeps the slot and the publication.
    scene.sql("drop schema public cascade; create schema public");
    expect_reset("run", &path);
    let without_outbox = paste_step(&expect_reset("check", &path), " init --for ").expect(2);
    paste_step(&without_outbox, " sql outbox ").expect(0);
    expect_reset("run", &path);
    paste_step(&expect_reset("check", &path), " init --for ").expect(0);
    let mut walpost = init::start(&scene).allowing_any_warning();
    scene.sql(&insert("new"));
    assert_eq!(tail.exactly(3)[2].key_text(), "new");
    walpost.stop();
}

#[test]
fn dropped_tables_are_one_problem_too() {
    const TABLES: &str = "create table a (id int primary key); create table b (id int primary key)";
    let mut scene = init::fresh();
    scene.sql(TABLES);
    let options = [
        "--install",
        "--change-events",
        "--table",
        "a",
        "--table",
        "b",
    ];
    init::init(&scene, &options).expect(0);
    let path = file_with_own_offsets(&scene);
    let mut walpost = init::start(&scene);
    scene.sql("insert into a values (1)");
    let topic = format!("{}.changes.public.a", scene.name);
    let mut tail = scene.follow(&[&topic]);
    tail.at_least(1);
    walpost.stop();

    scene.sql(&format!(
        "drop schema public cascade; create schema public; {TABLES}"
    ));
    expect_reset("run", &path);
    paste_step(&expect_reset("check", &path), " init --for ").expect(0);
    let mut walpost = init::start(&scene).allowing_codes(&[
        "key_changed",
        "name_unmatched",
        "rows_changed_without_events",
        "table_published_late",
    ]);
    scene.sql("insert into a values (2)");
    wait::until("the new row has arrived", wait::SOON, || {
        tail.so_far()
            .iter()
            .any(|record| record.key_text().contains('2'))
    });
    walpost.stop();
}
