//! The note that advises `transport=auto`.

use std::time::Duration;

use serde_json::Value;

use crate::support::command::run;
use crate::support::connector::write_files;
use crate::support::gateway::Gateway;
use crate::support::{Connector, Scene, Walpost, wait};

const CODE: &str = "transport_advised";
const SETTING: &str = "producer.override.transport=auto";
const OBSERVATION: &str = "a backlog waited for one partition";

/// Starts a connector whose broker is distant, and gives it a backlog of several hundred requests.
fn start_with_backlog(scene: &mut Scene, gateway: &Gateway, connector: &Connector) -> Walpost {
    gateway.front.set_round_trip(Duration::from_millis(100));
    let worker = scene
        .worker()
        .without("producer.transport")
        .set("bootstrap.servers", &gateway.bootstrap());
    let files = write_files(&worker, &[connector]);
    let mut walpost = Walpost::start_files(files, &[("WALPOST_LOAD_SAMPLE_MS", "400")])
        .allowing_codes(&["slot_in_use"]);
    walpost.wait_streaming();
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, payload)
         select 'order', 'k', jsonb_build_object('n', n, 'text', repeat('x', 2000))
         from generate_series(1, 2000) n",
    );
    walpost
}

fn verdict(walpost: &mut Walpost) -> Value {
    walpost.get("/status").json()["verdict"]["connectors"][0].clone()
}

#[test]
fn a_backlog_for_a_distant_partition_gets_a_note_that_auto_removes() {
    let mut scene = Scene::new("advice");
    let small_requests = [("max.message.bytes", "20000")];
    scene
        .kafka
        .create_topic(&scene.topic("order"), 1, &small_requests);
    let gateway = Gateway::to(&scene.kafka);
    let connector = scene.connector();
    let mut walpost = start_with_backlog(&mut scene, &gateway, &connector);
    let line = walpost.wait_log(CODE);
    assert!(line.contains(OBSERVATION), "{line}");
    assert!(line.contains(SETTING), "{line}");

    // The note outlasts the backlog, and asks for no attention.
    gateway.front.set_round_trip(Duration::ZERO);
    let position = scene.position();
    scene.wait_confirmed(position);
    let noted = wait::value("all is well", wait::SOON, || {
        Some(verdict(&mut walpost)).filter(|verdict| verdict["level"] == "well")
    });
    assert_eq!(noted["notes"][0]["code"], CODE, "{noted}");
    assert_eq!(noted["notes"][0]["steps"][0]["text"], SETTING, "{noted}");
    let address = format!("http://127.0.0.1:{}", walpost.port());
    run(&["status", &address])
        .expect(0)
        .says(&[OBSERVATION, SETTING]);
    let page = walpost.get(&format!("/page/connectors/{}", scene.name));
    assert!(page.body.contains(OBSERVATION), "{}", page.body);
    assert!(page.body.contains(SETTING), "{}", page.body);
    walpost.stop();
    assert_eq!(walpost.log().matches(CODE).count(), 1);

    let mut walpost = start_with_backlog(&mut scene, &gateway, &connector.set_lines(SETTING));
    let position = scene.position();
    scene.wait_confirmed(position);
    let status = walpost.get("/status").json();
    assert_eq!(status["connectors"][0]["transport"]["name"], "batching");
    assert_eq!(verdict(&mut walpost)["notes"], Value::Null);
    assert!(!walpost.log().contains(CODE));
}
