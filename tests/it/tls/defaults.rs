//! What a connection to Postgres accepts without `sslmode`.

use std::fs;
use std::sync::Arc;

use super::trust::{check, text};
use super::{refused, secured_postgres, streams};
use crate::commands::init;
use crate::manual::samples::sample;
use crate::sink::{self, EFFECT};
use crate::support::advice::{Step, exit_message};
use crate::support::command::run_with;
use crate::support::postgres::{Shutdown, USER, network_address};
use crate::support::tls::Authority;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, cleanup};

/// Restarts the server with one `rule` for TCP, and makes it listen on [`network_address`] too.
fn admit(postgres: &Postgres, rule: &str) {
    let addresses = format!("localhost,{}", network_address());
    postgres.set("listen_addresses", &addresses);
    postgres.write_file("pg_hba.conf", &format!("local all all trust\n{rule}\n"));
    postgres.restart(Shutdown::Fast);
}

fn remote_source(scene: &Scene) -> Connector {
    scene
        .connector()
        .set("database.hostname", network_address())
}

fn sink_at(scene: &Scene, host: &str, query: &str) -> Connector {
    let port = scene.postgres.port();
    let url = format!("jdbc:postgresql://{host}:{port}/{}?{query}", scene.name);
    sink::sink(scene, EFFECT).set("connection.url", &url)
}

/// A scene for a sink on the same server.
fn read_model(scene: &Scene) -> Scene {
    let scene = sink::on("defaults", Arc::clone(&scene.postgres));
    scene.kafka.create_topic(&scene.topic("loan"), 1, &[]);
    scene
}

/// The connector stops at its start, and delivers once it has the one `setting` that its error offers.
fn delivers_after_step(scene: &mut Scene, connector: &Connector, setting: &str) {
    let mut stopped = Walpost::start(&scene.worker(), &[connector]);
    stopped.expect_exit(2, &[setting]);
    let steps = Step::logged_in(&exit_message(&mut stopped));
    let texts: Vec<&str> = steps.iter().map(|step| step.text.as_str()).collect();
    assert_eq!(texts, [setting]);

    let changed = connector.clone().set_lines(setting);
    let mut walpost =
        Walpost::start(&scene.worker(), &[&changed]).allowing_codes(&["postgres_tls_fallback"]);
    walpost.wait_ready();
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    walpost.stop();
}

#[test]
fn a_named_ca_verifies_the_server() {
    let authority = Authority::new();
    let server = authority.sign("localhost", "localhost");
    let postgres = secured_postgres(&authority, &server, "host all all all scram-sha-256");
    let mut scene = Scene::on("defaults", postgres, Kafka::shared());
    let view = read_model(&scene);
    let ca = authority.certificate();
    let stranger = Authority::new().certificate();
    for (host, ca, mode, error) in [
        ("localhost", &ca, None, None),
        ("localhost", &stranger, None, Some("not signed by a root")),
        ("localhost", &stranger, Some("prefer"), None),
        ("127.0.0.1", &stranger, None, Some("not signed by a root")),
        ("127.0.0.1", &ca, None, Some("verify-ca")),
        ("127.0.0.1", &ca, Some("verify-ca"), None),
    ] {
        let mut source = scene
            .connector()
            .set("database.hostname", host)
            .set("database.sslrootcert", text(ca));
        let mut query = format!("sslrootcert={}", text(ca));
        if let Some(mode) = mode {
            source = source.set("database.sslmode", mode);
            query = format!("{query}&sslmode={mode}");
        }
        for (scene, connector) in [(&scene, source), (&view, sink_at(&view, host, &query))] {
            let finished = check(&scene.worker(), &connector, &[])
                .expect(error.map_or(0, |_| 2))
                .says(error.as_slice());
            let offers_verify_ca = finished.text().contains("verify-ca");
            assert_eq!(offers_verify_ca, error == Some("verify-ca"), "{finished:?}");
        }
    }
    let setting = sample("docs/postgres.md", "json")
        .replace('"', "")
        .replace(": ", "=")
        .replace("/etc/walpost/postgres-ca.pem", text(&ca));
    let by_address = scene.connector().set_lines(&setting);
    delivers_after_step(&mut scene, &by_address, "database.sslmode=verify-ca");
}

#[test]
fn a_named_ca_rejects_a_server_without_tls() {
    let mut scene = Scene::new("defaults");
    let ca = Authority::new().certificate();
    let connector = scene.connector().set("database.sslrootcert", text(&ca));
    delivers_after_step(&mut scene, &connector, "database.sslmode=disable");
}

#[test]
fn a_failed_handshake_is_not_followed_by_plain_text() {
    let authority = Authority::new();
    let server = authority.sign("localhost", "localhost");
    let postgres = Postgres::private(&[]);
    postgres.encrypt(&authority, &server);
    postgres.fail_handshakes();
    admit(&postgres, "host all all samehost scram-sha-256");
    let mut scene = Scene::on("defaults", postgres, Kafka::shared());
    let view = read_model(&scene);
    check(&view.worker(), &sink_at(&view, network_address(), ""), &[])
        .expect(2)
        .says(&["TLS handshake", "set connection.url's sslmode to prefer"]);
    let connector = remote_source(&scene);
    delivers_after_step(&mut scene, &connector, "database.sslmode=prefer");
}

#[test]
fn a_cleartext_password_is_sent_only_inside_tls() {
    let authority = Authority::new();
    let server = authority.sign("localhost", "localhost");
    let postgres = Postgres::private(&[]);
    admit(&postgres, "host all all samehost password");
    let mut scene = Scene::on("defaults", Arc::clone(&postgres), Kafka::shared());
    let connector = remote_source(&scene);

    // The server logs a wrong password, which shows whether it has received one.
    let logged = "password authentication failed";
    let wrong = connector.clone().set("database.password", "wrong");
    refused(&scene, &wrong, &["asks for a cleartext password"]);
    assert!(!postgres.log().contains(logged));
    refused(&scene, &wrong.set("database.sslmode", "prefer"), &[logged]);
    assert!(postgres.log().contains(logged));
    delivers_after_step(&mut scene, &connector, "database.sslmode=prefer");

    postgres.encrypt(&authority, &server);
    postgres.restart(Shutdown::Fast);
    let mut scene = Scene::on("defaults", postgres, Kafka::shared());
    let connector = remote_source(&scene);
    streams(&mut scene, &connector);
}

#[test]
fn init_obeys_the_defaults_and_writes_only_a_chosen_mode() {
    let postgres = Postgres::private(&[]);
    admit(&postgres, "host all all samehost password");
    let scene = Scene::bare("defaults", postgres, Kafka::shared());
    let ca = Authority::new().certificate();
    let home = cleanup::folder("home");
    fs::create_dir(home.join(".postgresql")).unwrap();
    fs::copy(&ca, home.join(".postgresql/root.crt")).unwrap();
    let kafka = scene.kafka.bootstrap();
    let file = init::file(&scene);
    let run_init = |host: &str, variable: (&str, &str)| {
        let url = init::url(&scene, USER).replace("127.0.0.1", host);
        let mut arguments = vec!["init", "--url", &url, "--bootstrap-servers", &kafka];
        arguments.extend(["--install", "--force", "--output", text(&file)]);
        run_with(&arguments, &[init::PASSWORD, variable])
    };
    run_init("127.0.0.1", ("PGSSLROOTCERT", text(&ca)))
        .expect(2)
        .says(&["requires TLS"]);
    run_init(network_address(), ("HOME", text(&home)))
        .expect(2)
        .says(&["cleartext password", "PGSSLMODE) to prefer"]);

    run_init("127.0.0.1", ("HOME", text(&home))).expect(0);
    let written = fs::read_to_string(&file).unwrap();
    assert!(!written.contains("database.ssl"), "{written}");

    run_init(network_address(), ("PGSSLMODE", "prefer")).expect(0);
    let written = fs::read_to_string(&file).unwrap();
    assert!(
        written.contains(r#""database.sslmode": "prefer""#),
        "{written}"
    );
}
