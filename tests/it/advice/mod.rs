//! Advice works when it is followed literally, with the role and the file that `init` creates.

mod decommission;
mod gaps;
mod grants;
mod guards;
mod hidden_rename;
mod kafka_tools;
mod messages;
mod publication;
mod restart;
mod retention;
mod skipped_events;
mod standby;

use serde_json::Value;

use crate::commands::init::{PASSWORD, file, fresh, init};
use crate::support::command::{Finished, run_with};
use crate::support::{Scene, Tail, Walpost, wait};

fn initialized() -> Scene {
    let scene = fresh();
    init(&scene, &["--install"]).expect(0);
    scene
}

/// Changes properties in the file of `init`; an empty value removes one.
fn edit(scene: &Scene, properties: &[(&str, &str)]) {
    let mut connector = read_file(scene);
    let config = connector["config"].as_object_mut().unwrap();
    for (name, value) in properties {
        match *value {
            "" => config.remove(*name),
            value => config.insert((*name).to_owned(), value.into()),
        };
    }
    std::fs::write(file(scene), connector.to_string()).unwrap();
}

fn read_file(scene: &Scene) -> Value {
    serde_json::from_slice(&std::fs::read(file(scene)).unwrap()).unwrap()
}

fn check(scene: &Scene) -> Finished {
    let topic = scene.offset_topic();
    let variables = [PASSWORD, ("CONNECT_OFFSET_STORAGE_TOPIC", &topic)];
    run_with(&["check", file(scene).to_str().unwrap()], &variables)
}

fn insert(scene: &mut Scene, table: &str, key: &str) {
    let name = scene.name.clone();
    scene.sql(&format!(
        "insert into {table} (aggregatetype, aggregateid, type, payload)
         values ('{name}', '{key}', 'T', '1')"
    ));
}

fn tail(scene: &Scene) -> Tail {
    scene.follow(&[&format!("outbox.event.{}", scene.name)])
}

/// Waits until the verdict has a problem with `text` in its cause, and returns the cause and next step.
#[track_caller]
fn problem(walpost: &mut Walpost, text: &str) -> (String, String) {
    wait::value(text, wait::SOON, || {
        let status = walpost.get("/status").json();
        let connectors = status["verdict"]["connectors"].as_array()?.iter();
        let mut problems = connectors
            .filter_map(|it| it["problems"].as_array())
            .flatten();
        problems.find_map(|problem| {
            let cause = problem["cause"].as_str().filter(|it| it.contains(text))?;
            Some((cause.to_owned(), problem["next_step"].as_str()?.to_owned()))
        })
    })
}
