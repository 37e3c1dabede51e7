//! Connectors of one process, each moved by itself while the others run.

use serde_json::Value;

use crate::http::rest::send;
use crate::support::{Connector, Scene, Walpost, connect, wait};

#[track_caller]
fn request(walpost: &mut Walpost, method: &str, path: &str, body: &str, expected: u16) {
    let answer = send(walpost, method, path, body);
    assert_eq!(answer.status, expected, "{method} {path}: {}", answer.body);
}

#[track_caller]
fn replace(walpost: &mut Walpost, connector: &Connector) {
    let file: Value = serde_json::from_str(&connector.json()).unwrap();
    let path = format!("/connectors/{}/config", connector.name);
    request(walpost, "PUT", &path, &file["config"].to_string(), 200);
}

/// Waits for the state of the connector's task, or of the connector if it has none.
#[track_caller]
fn wait_state(walpost: &mut Walpost, path: &str, expected: &str) {
    wait::until(expected, wait::SOON, || {
        let status = walpost.get(&format!("{path}/status")).json();
        status["tasks"].get(0).unwrap_or(&status["connector"])["state"] == expected
    });
}

#[test]
fn one_is_paused_stopped_restarted_and_replaced_while_its_neighbour_streams() {
    let (mut scene, mut neighbour) = (Scene::new("fleet"), Scene::new("fleet"));
    let mut process = Walpost::start(&connect::worker_topics(&scene), &[]).allowing_codes(&[
        "config_invalid",
        "publication_missing",
        "slot_orphaned",
    ]);
    let walpost = &mut process;
    walpost.wait_ready();
    for connector in [scene.connector(), neighbour.connector()] {
        request(walpost, "POST", "/connectors", &connector.json(), 201);
        wait_state(
            walpost,
            &format!("/connectors/{}", connector.name),
            "RUNNING",
        );
    }
    request(
        walpost,
        "POST",
        "/connectors",
        &scene.connector().json(),
        409,
    );
    let path = format!("/connectors/{}", scene.name);
    let (mut tail, mut others) = (scene.tail("order"), neighbour.tail("order"));
    let mut n = 0;
    let mut both = |scene: &mut Scene, arrives: bool| {
        n += 1;
        scene.event("k", n);
        neighbour.event("k", n);
        others.at_least(usize::try_from(n).unwrap());
        if arrives {
            tail.exactly(usize::try_from(n).unwrap());
        } else {
            let before = usize::try_from(n).unwrap() - 1;
            // The neighbour's later event is the sentinel.
            tail.exactly_so_far(before);
        }
    };
    both(&mut scene, true);

    request(walpost, "PUT", &format!("{path}/pause"), "", 202);
    wait_state(walpost, &path, "PAUSED");
    both(&mut scene, false);
    assert!(scene.walsender().is_some(), "a paused one keeps its slot");
    request(walpost, "PUT", &format!("{path}/resume"), "", 202);
    wait_state(walpost, &path, "RUNNING");
    both(&mut scene, true);

    request(walpost, "PUT", &format!("{path}/stop"), "", 204);
    wait_state(walpost, &path, "STOPPED");
    assert_eq!(scene.walsender(), None, "a stopped one has released it");
    both(&mut scene, false);
    // A restart does not overrule the operator who has stopped it.
    request(walpost, "POST", &format!("{path}/restart"), "", 204);
    let status = walpost.get(&format!("{path}/status")).json();
    assert_eq!(status["connector"]["state"], "STOPPED");
    assert_eq!(scene.walsender(), None);
    request(walpost, "PUT", &format!("{path}/resume"), "", 202);
    both(&mut scene, true);

    request(walpost, "POST", &format!("{path}/restart"), "", 204);
    both(&mut scene, true);

    let broken = scene
        .connector()
        .set("publication.autocreate.mode", "disabled")
        .set("publication.name", "absent");
    replace(walpost, &broken);
    wait_state(walpost, &path, "FAILED");
    both(&mut scene, false);
    replace(walpost, &scene.connector());
    both(&mut scene, true);

    request(walpost, "DELETE", &path, "", 204);
    request(walpost, "PUT", &format!("{path}/pause"), "", 404);
    // As in Connect, the answer precedes the end of the task.
    wait::until(
        "the deleted connector has released its slot",
        wait::SOON,
        || scene.walsender().is_none(),
    );
    both(&mut scene, false);
    process.stop();
}
