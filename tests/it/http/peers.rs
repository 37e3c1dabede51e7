//! The web UI fetches the status of other workers, and guards the viewer's credentials.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::mpsc;

use serde_json::json;

use crate::cluster::takeover::distributed;
use crate::http::rest::ask_safely;
use crate::support::tls::Authority;
use crate::support::{Connector, Scene, Walpost, Worker, cleanup, consumer, http, wait};

fn with_users(scene: &Scene) -> Worker {
    let users = cleanup::folder("users").join("users");
    std::fs::write(&users, "u=p\n").unwrap();
    distributed(scene).set("rest.users.file", users.to_str().unwrap())
}

fn write(scene: &Scene, topic: &str, key: &str, value: &str) {
    let topic = format!("{}-{topic}", scene.name);
    wait::until("the topic exists", wait::SOON, || {
        scene.kafka.topics().contains_key(&topic)
    });
    consumer::write(&scene.kafka.bootstrap(), &topic, key, value);
}

#[test]
fn credentials_are_not_forwarded_over_plain_http() {
    let scene = Scene::new("peers");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, requests) = mpsc::channel::<String>();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let _ = sender.send(lines.take_while(|line| !line.is_empty()).collect());
            let _ = stream.write_all(b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n");
        }
    });
    let mut walpost = Walpost::start(&with_users(&scene), &[]).allowing_codes(&[
        "config_invalid",
        "config_warning",
        "connect_workers_present",
        "connector_unsupported",
        "storage_record_invalid",
    ]);
    let other = Connector::new("other", &[("connector.class", "com.example.Other")]);
    write(&scene, "configs", "connector-other", &other.record());
    let status = json!({ "state": "RUNNING", "worker_id": address, "generation": 7 }).to_string();
    let (port, login) = (walpost.port(), [("Authorization", "Basic dTpw")]);
    let request = wait::value("the other worker is asked", wait::SOON, || {
        write(&scene, "status", "status-connector-other", &status);
        write(&scene, "status", "status-task-other-0", &status);
        http::send(port, "GET", "/page/fleet", &login, "")?;
        requests.try_recv().ok()
    });
    assert!(
        request.starts_with("GET /status?scope=worker ") && !request.contains("dTpw"),
        "{request}"
    );
}

#[test]
fn credentials_are_forwarded_only_to_workers_that_the_trust_store_verifies() {
    let (scene, authority) = (Scene::new("peers"), Authority::new());
    let worker = with_users(&scene)
        .set("listeners", "https://127.0.0.1:0")
        .set("listeners.https.ssl.keystore.type", "PKCS12")
        .set(
            "listeners.https.ssl.keystore.location",
            &authority.pkcs12(&authority.sign("worker", "127.0.0.1"), "planted-store", ""),
        )
        .set("listeners.https.ssl.keystore.password", "planted-store");
    let mut owner = Walpost::start(&worker, &[]);
    write(
        &scene,
        "configs",
        &format!("connector-{}", scene.name),
        &scene.connector().record(),
    );
    owner.wait_log("streaming");
    let address = format!("127.0.0.1:{}", owner.port());
    let shows = |worker: &Worker, environment: &[(&str, &str)], expected: &dyn Fn(&str) -> bool| {
        let files = crate::support::connector::write_files(worker, &[]);
        let mut viewer = Walpost::start_files(files, environment);
        wait::until("the page shows the connector", wait::SOON, || {
            let page = ask_safely(&authority, viewer.port(), "GET /page/fleet", Some("u:p"));
            page.contains(&address) && expected(&page)
        });
    };
    let ca = authority.certificate().display().to_string();
    let trusting = worker
        .clone()
        .set("listeners.https.ssl.truststore.location", &ca);
    shows(&trusting, &[], &|page| !page.contains("Its worker"));
    shows(&worker, &[], &|page| {
        page.contains("fails TLS verification")
    });
    shows(&worker, &[("SSL_CERT_FILE", &ca)], &|page| {
        page.contains("requires authentication")
    });
}
