//! Passwords and certificates change while walpost runs: it is told by their files alone.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use crate::support::codes::{KAFKA_OUTAGE, POSTGRES_OUTAGE};
use crate::support::kafka::{self, Options, Secure};
use crate::support::tls::{Authority, Identity};
use crate::support::{Kafka, Postgres, Scene, Walpost, cleanup};

/// Changed in the server and in the file before the sessions end, then in the server first.
#[test]
fn a_postgres_password_that_changes_is_read_again() {
    let mut scene = Scene::new("rotation");
    let role = scene.name.clone();
    scene.sql(&format!("create role {role} login superuser"));
    let file = cleanup::folder("secret").join("login.properties");
    let write = |password| fs::write(&file, format!("password={password}\n")).unwrap();
    let set = |scene: &mut Scene, password| {
        scene.sql(&format!("alter role {role} password '{password}'"));
    };
    let end_sessions = |scene: &mut Scene| {
        scene.sql(&format!(
            "select pg_terminate_backend(pid) from pg_stat_activity where usename = '{role}'"
        ));
    };
    write("planted-first");
    set(&mut scene, "planted-first");
    let placeholder = format!("${{file:{}:password}}", file.display());
    let connector = scene
        .connector()
        .set("database.user", &role)
        .set("database.password", &placeholder);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector])
        .allowing_codes(POSTGRES_OUTAGE)
        .allowing_codes(&["postgres_authentication_failed", "credentials_unavailable"]);
    walpost.wait_streaming();
    let mut tail = scene.tail("order");
    scene.event("k", 1);
    tail.at_least(1);

    set(&mut scene, "planted-second");
    write("planted-second");
    end_sessions(&mut scene);
    scene.event("k", 2);
    tail.at_least(2);
    let refused = "password authentication failed";
    assert!(!walpost.log().contains(refused), "{}", walpost.log());

    set(&mut scene, "planted-third");
    end_sessions(&mut scene);
    scene.event("k", 3);
    walpost.wait_complaint(&[refused]);
    write("planted-third");
    tail.at_least(3);
    walpost.wait_ready();

    // A FIFO without a writer blocks its reader, as a hung mount does.
    fs::remove_file(&file).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, &file, rustix::fs::Mode::RUSR).unwrap();
    end_sessions(&mut scene);
    scene.event("k", 4);
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();
}

/// Brokers trust another authority from some moment on.
#[test]
fn a_kafka_client_certificate_that_changes_is_read_again() {
    let (authority, next) = (Authority::new(), Authority::new());
    let cluster = Kafka::start(&Options {
        secure: Some(Secure {
            protocol: "SSL",
            authority: &authority,
            client_certificates: true,
        }),
        ..Options::default()
    });
    let store = cleanup::folder("store").join("client.pem");
    let write = |client: Identity| {
        let pem = |path: &Path| fs::read_to_string(path).unwrap();
        fs::write(&store, pem(&client.key) + &pem(&client.certificate)).unwrap();
    };
    write(authority.sign(kafka::USER, kafka::USER));
    let mut scene = Scene::on("rotation", Postgres::shared(), Arc::clone(&cluster));
    let worker = scene
        .worker()
        .over_tls("SSL", &cluster.secure_bootstrap(), &authority)
        .set("ssl.keystore.type", "PEM")
        .set("ssl.keystore.location", &store.display().to_string());
    let mut walpost = Walpost::start(&worker, &[&scene.connector()])
        .allowing_codes(KAFKA_OUTAGE)
        .allowing_codes(&["credentials_unavailable", "key_store_invalid"]);
    walpost.wait_streaming();
    let mut tail = scene.tail("order");
    scene.event("k", 1);
    tail.at_least(1);

    cluster.let_in_only(&next);
    cluster.stop_node(0);
    cluster.start_node(0);
    scene.event("k", 2);
    walpost.wait_readiness(503);
    write(next.sign(kafka::USER, kafka::USER));
    tail.at_least(2);
    walpost.wait_ready();
    walpost.stop();
}
