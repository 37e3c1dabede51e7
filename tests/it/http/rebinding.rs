//! The development Compose file, whose port a web page can reach under its own host name.

use crate::support::{Scene, Walpost, http, manual};

/// The value of a variable in the file.
fn variable(name: &str) -> String {
    let file = manual::read("docker/compose.yaml");
    let (_, rest) = file.split_once(&format!("{name}: ")).unwrap();
    rest.lines().next().unwrap().to_owned()
}

#[test]
fn the_compose_file_accepts_changes_only_under_a_local_host_name() {
    let scene = Scene::new("rebinding");
    let listeners = variable("CONNECT_LISTENERS").replace("8083", "0");
    let worker = scene
        .worker()
        .set("listeners", &listeners)
        .set("rest.write", &variable("CONNECT_REST_WRITE"));
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]);
    walpost.wait_streaming();
    let path = format!("/connectors/{}/pause", scene.name);
    for (host, expected) in [
        ("rebound.example:18083", 403),
        ("127.0.0.1:18083", 202),
        ("localhost:18083", 202),
    ] {
        let origin = format!("http://{host}");
        let headers = [("host", host), ("origin", origin.as_str())];
        let answer = http::send(walpost.port(), "PUT", &path, &headers, "").unwrap();
        assert_eq!(answer.status, expected, "{host}: {answer:?}");
    }
    walpost.stop();
}
