//! Debezium keeps a salt in a property's name, so a cluster that walpost takes over can have one.

use crate::support::{Scene, Walpost, connect, consumer, http, wait};

const SALT: &str = "CzQMA0cB5K";

#[test]
fn a_client_that_may_only_read_never_sees_a_salt() {
    let scene = Scene::new("salts");
    let worker = connect::worker_topics(&scene);
    let mut walpost = Walpost::start(&worker, &[]).allowing_codes(&["config_invalid"]);
    walpost.wait_ready();
    let property = format!("column.mask.hash.SHA-256.with.salt.{SALT}");
    let connector = scene.connector().set(&property, "public.outbox.payload");
    consumer::write(
        &scene.kafka.bootstrap(),
        &format!("{}-configs", scene.name),
        &format!("connector-{}", scene.name),
        Some(connector.record().as_str()),
    );
    let path = format!("/connectors/{}", scene.name);
    let (config, status) = (format!("{path}/config"), format!("{path}/status"));
    wait::until("the connector is rejected", wait::SOON, || {
        walpost.get(&status).body.contains("with.salt.***")
    });

    // A cross-origin request may only read.
    let headers = [("origin", "http://localhost:1")];
    for route in [
        &path,
        &config,
        &status,
        &format!("{path}/tasks"),
        &format!("{path}/offsets"),
        &format!("{path}/topics"),
        &format!("/page{path}"),
        "/page/fleet",
        "/connectors?expand=info&expand=status",
        "/status",
        "/metrics",
    ] {
        let answer = http::send(walpost.port(), "GET", route, &headers, "").unwrap();
        assert!(!answer.body.contains(SALT), "{route}: {answer:?}");
    }
    // A client with write access sees secrets, except in the web UI.
    let for_writer = http::get(walpost.port(), &config).unwrap();
    assert!(for_writer.body.contains(SALT));
    assert!(!walpost.get(&format!("/page{path}")).body.contains(SALT));
    walpost.stop();
    assert!(!walpost.log().contains(SALT));
}
