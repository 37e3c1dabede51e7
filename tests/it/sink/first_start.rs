//! A sink without offsets in its inbox starts only if its read model cannot have the events already.

use std::path::Path;

use crate::sink::{EFFECT, Writer, expect_effects, scene, sink};
use crate::sql::file;
use crate::support::advice::{Step, exit_message, paste};
use crate::support::command::run_files;
use crate::support::connector::write_files;
use crate::support::{Connector, Scene, Walpost};

const NO_OFFSETS: &str = "the inbox has no offsets of sink";

/// Waits for an exit with `code` and `texts`, and returns the steps of its message.
#[track_caller]
pub(super) fn steps_after_exit(walpost: &mut Walpost, code: i32, texts: &[&str]) -> Vec<Step> {
    walpost.expect_exit(code, texts);
    Step::logged_in(&exit_message(walpost))
}

fn run_until(scene: &mut Scene, connector: &Connector, effects: i64) {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]);
    expect_effects(scene, effects);
    walpost.stop();
    expect_effects(scene, effects);
}

#[test]
fn a_new_inbox_in_another_schema_stops_the_sink_until_it_has_the_rows() {
    const FOUND: &str = "inbox in schema public has offsets of this sink";
    let mut scene = scene("schema");
    let (writer, worker) = (Writer::new(&scene, 2), scene.worker());
    let connector = sink(&scene, EFFECT).set("tasks.max", "2");
    writer.events(1, 10);
    run_until(&mut scene, &connector, 10);

    scene.sql("create schema moved; alter table effect set schema moved; set search_path = moved");
    let url = format!("{}?currentSchema=moved", connector.get("connection.url"));
    let moved = connector.set("connection.url", &url);
    let checked = run_files(&["check"], &worker, &[&moved])
        .expect(2)
        .says(&["search_path is moved, which has no inbox", FOUND]);
    assert!(!checked.text().contains("sql inbox"), "{checked:?}");

    scene.sql(&file("inbox.sql"));
    writer.events(1, 11);
    let texts = [NO_OFFSETS, "search_path is moved", FOUND, "offsets reset"];
    run_files(&["check"], &worker, &[&moved])
        .expect(2)
        .says(&texts);
    let mut walpost = Walpost::start(&worker, &[&moved]);
    let steps = steps_after_exit(&mut walpost, 2, &texts);
    assert_eq!(scene.number("select count(*) from inbox"), Some(0));
    for step in steps {
        scene.sql(&step.text);
    }
    run_until(&mut scene, &moved, 11);
}

#[test]
fn an_inbox_that_is_emptied_under_the_sink_stops_it_until_a_reset() {
    let mut scene = scene("emptied");
    let (writer, connector) = (Writer::new(&scene, 2), sink(&scene, EFFECT));
    writer.events(1, 10);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    expect_effects(&mut scene, 10);
    scene.sql("truncate inbox");
    writer.events(11, 11);
    walpost.expect_exit(2, &[NO_OFFSETS, "search_path"]);
    let mut walpost = walpost.again();
    let steps = steps_after_exit(&mut walpost, 2, &[NO_OFFSETS, "--dry-run", "offsets reset"]);
    expect_effects(&mut scene, 10);
    scene.sql("truncate effect");
    paste(&steps[0].text, 0).expect(0);
    run_until(&mut scene, &connector, 11);

    scene.sql("drop table inbox, inbox_aggregate, inbox_waiting");
    Walpost::start(&scene.worker(), &[&connector])
        .expect_exit(2, &["which has no inbox", "sql inbox"]);
}

#[test]
fn a_new_name_with_the_same_statement_is_a_rename_or_a_confirmed_second_sink() {
    const SAME: &str = "has applied the same statement";
    let mut scene = scene("name");
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    let old = sink(&scene, EFFECT);
    writer.events(1, 10);
    run_until(&mut scene, &old, 10);

    let reformatted = EFFECT.replace(", ", ",").replace("insert", "INSERT");
    let new = sink(&scene, &reformatted).named(&format!("{}-new", scene.name));
    let files = write_files(&worker, &[&new]);
    let folder = Path::new(files.last().unwrap()).parent().unwrap();
    let mut refused = Walpost::start_files(files.clone(), &[]);
    let steps = steps_after_exit(&mut refused, 2, &[SAME]);
    writer.events(1, 11);
    run_until(&mut scene, &old, 11);

    // Version 0.9.0 stored no statement. Only a sink with an empty read model is certainly another one.
    scene.sql("delete from inbox where event_id = 'statement'; create table other (id text)");
    run_files(&["check"], &worker, &[&new])
        .expect(2)
        .says(&["last ran with an older version"]);
    let other = sink(&scene, "insert into other values (:id)").named(&new.name);
    run_files(&["check"], &worker, &[&other]).expect(0);

    let (property, group) = steps[0].text.split_once('=').unwrap();
    let renamed = new.set(property, group);
    renamed.write(folder);
    paste(&steps[1].text, 0).expect(0);
    writer.events(1, 12);
    run_until(&mut scene, &renamed, 12);

    let second = old.named(&format!("{}-second", scene.name));
    // A name that has never run has nothing to reset, so that confirms nothing.
    run_files(&["offsets", "reset"], &worker, &[&second]).expect(0);
    let mut refused = Walpost::start(&worker, &[&second]);
    assert_eq!(steps_after_exit(&mut refused, 2, &[SAME]).len(), 2);
    let message = exit_message(&mut refused);
    let confirm = message.split('`').find(|it| it.ends_with("=OFFSET"));
    paste(&confirm.unwrap().replace("OFFSET", "latest"), 0).expect(0);
    writer.events(13, 13);
    run_until(&mut scene, &second, 13);

    // A rebuild needs no further confirmation.
    for _ in 0..2 {
        run_files(&["offsets", "reset"], &worker, &[&second]).expect(0);
    }
    run_files(&["check"], &worker, &[&second]).expect(0);
}
