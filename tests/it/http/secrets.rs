//! Which clients of the REST API see a connector's secrets.

use serde_json::{Value, json};

use super::rest::send;
use crate::support::command::no_secret;
use crate::support::{Connector, Scene, Walpost, cleanup, connect, http, postgres};

const VALIDATE: &str = "/connector-plugins/PostgresConnector/config/validate";
const HEADER: &str = "transforms.insert.value.literal";

fn connector(scene: &Scene) -> Connector {
    scene
        .connector()
        .set("transforms", "outbox,insert")
        .set(
            "transforms.insert.type",
            "org.apache.kafka.connect.transforms.InsertHeader",
        )
        .set("transforms.insert.header", "authorization")
        .set(HEADER, "planted-token")
}

#[test]
fn the_secrets_of_a_connector_file_need_authentication_or_rest_write_all() {
    let scene = Scene::new("secrets");
    let connector = connector(&scene);
    let path = format!("/connectors/{}", scene.name);
    let config = format!("{path}/config");

    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    for path in [
        &path,
        &config,
        &format!("{path}/tasks"),
        &format!("/page{path}"),
        "/connectors?expand=info&expand=status",
    ] {
        let answer = walpost.get(path);
        no_secret(&answer.body);
        assert!(answer.body.contains("******"), "{path}: {answer:?}");
    }
    let masked = walpost.get(&config).body;
    let rejected = send(&mut walpost, "PUT", VALIDATE, &masked);
    assert_eq!(rejected.status, 403, "{rejected:?}");
    assert!(rejected.body.contains("rest.write=all"), "{rejected:?}");
    let paused = send(&mut walpost, "PUT", &format!("{path}/pause"), "");
    assert_eq!(paused.status, 202);
    walpost.stop();

    let users = cleanup::folder("users").join("users");
    std::fs::write(&users, "a=b\n").unwrap();
    for (property, value) in [
        ("rest.write", "all"),
        ("rest.users.file", users.to_str().unwrap()),
    ] {
        let mut walpost = Walpost::start(&scene.worker().set(property, value), &[&connector]);
        walpost.wait_ready();
        let headers = [
            ("authorization", "Basic YTpi"),
            ("content-type", "application/json"),
        ];
        let shown = http::send(walpost.port(), "GET", &config, &headers, "").unwrap();
        assert_eq!(shown.json()["database.password"], postgres::PASSWORD);
        let validated = http::send(walpost.port(), "PUT", VALIDATE, &headers, &masked).unwrap();
        assert_eq!(validated.json()["error_count"], 0, "{validated:?}");
        no_secret(&validated.body);
        walpost.stop();
    }
}

#[test]
fn a_mask_is_never_stored_as_a_secret() {
    let scene = Scene::new("secrets");
    let mut walpost = Walpost::start(&connect::worker_topics(&scene), &[]);
    walpost.wait_ready();
    let real = connector(&scene);
    let masked = real.clone().set(HEADER, "******");

    let rejected = send(&mut walpost, "POST", "/connectors", &masked.json());
    assert_eq!(rejected.status, 400, "{rejected:?}");
    let advice = format!("{HEADER}: is a masked secret");
    assert!(rejected.body.contains(&advice), "{rejected:?}");
    assert_eq!(
        send(&mut walpost, "POST", "/connectors", &real.json()).status,
        201
    );
    walpost.wait_log("streaming has started");

    let path = format!("/connectors/{}/config", scene.name);
    let whole: Value = masked.properties().collect();
    for (method, body) in [("PUT", whole), ("PATCH", json!({ HEADER: "[hidden]" }))] {
        let answer = send(&mut walpost, method, &path, &body.to_string());
        assert_eq!(answer.json()["config"][HEADER], "planted-token", "{method}");
    }
    walpost.stop();
}
