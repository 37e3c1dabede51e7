//! `walpost init --for --start-over`. The manual's procedure covers a dropped database.

use std::thread;

use super::init::{PASSWORD, url};
use super::init_for::{MODE, arguments, members, prepare, prepare_at, without_kafka};
use crate::changes;
use crate::support::command::run_with;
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
    let connector = scene.connector();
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
