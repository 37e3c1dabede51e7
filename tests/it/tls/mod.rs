//! Encrypted and authenticated on both sides.

mod defaults;
pub(crate) mod trust;

use std::path::Path;
use std::sync::Arc;

use crate::manual::samples::sample;
use crate::producer::batching;
use crate::support::kafka::{self, Options, Secure};
use crate::support::tls::{Authority, Identity};
use crate::support::{Connector, Kafka, Postgres, Scene, Transport, Walpost, Worker};

fn text(path: &Path) -> String {
    path.display().to_string()
}

/// A server with a certificate for `localhost`, and only encrypted connections over TCP.
pub(crate) fn secured_postgres(
    authority: &Authority,
    server: &Identity,
    rule: &str,
) -> Arc<Postgres> {
    let postgres = Postgres::private(&[("listen_addresses", "localhost")]);
    postgres.encrypt(authority, server);
    postgres.write_file("pg_hba.conf", &format!("local all all trust\n{rule}\n"));
    postgres.restart(crate::support::postgres::Shutdown::Fast);
    postgres
}

fn streams(scene: &mut Scene, connector: &Connector) {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]);
    walpost.wait_ready();
    let tls =
        "select count(*) from pg_stat_replication r join pg_stat_ssl s using (pid) where s.ssl";
    assert_eq!(scene.number(tls), Some(1), "the stream is encrypted");
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    walpost.stop();
}

fn refused(scene: &Scene, connector: &Connector, said: &[&str]) {
    Walpost::start(&scene.worker(), &[connector]).expect_exit(2, said);
}

#[test]
fn postgres_verify_full_checks_authority_and_name() {
    let authority = Authority::new();
    let server = authority.sign("localhost", "localhost");
    let rule = sample("docs/postgres.md", "text")
        .replace("shop", "all")
        .replace("walpost", crate::support::postgres::USER)
        .replace("10.0.0.0/8", "samehost");
    let postgres = secured_postgres(&authority, &server, rule.trim());
    let mut scene = Scene::on("tls", postgres, Kafka::shared());
    let connector = scene
        .connector()
        .set("database.hostname", "localhost")
        .set("database.sslmode", "verify-full")
        .set("database.sslrootcert", &text(&authority.certificate()));
    streams(&mut scene, &connector);
    refused(
        &scene,
        &connector.clone().set("database.hostname", "127.0.0.1"),
        &["127.0.0.1"],
    );
    let by_address = connector.clone().set("database.hostname", "127.0.0.1");
    let unchecked = by_address.set("database.sslmode", "verify-ca");
    Walpost::start(&scene.worker(), &[&unchecked]).wait_ready();
    let stranger = Authority::new();
    let foreign = connector
        .clone()
        .set("database.sslrootcert", &text(&stranger.certificate()));
    refused(&scene, &foreign, &["certificate"]);
    refused(
        &scene,
        &connector.set("database.sslmode", "disable"),
        &["pg_hba"],
    );
}

#[test]
fn postgres_client_certificates_let_in_and_their_absence_does_not() {
    let authority = Authority::new();
    let server = authority.sign("localhost", "localhost");
    let client = authority.sign("postgres", "postgres");
    let postgres = secured_postgres(&authority, &server, "hostssl all all all cert");
    let mut scene = Scene::on("tls", postgres, Kafka::shared());
    let bare = scene
        .connector()
        .set("database.hostname", "localhost")
        .set("database.sslmode", "verify-full")
        .set("database.sslrootcert", &text(&authority.certificate()));
    let connector = bare
        .clone()
        .set("database.sslcert", &text(&client.certificate))
        .set("database.sslkey", &text(&client.key));
    streams(&mut scene, &connector);
    refused(&scene, &bare, &["certificate"]);
}

#[test]
fn postgres_version_1_certificates_and_common_names_work_in_every_mode() {
    let authority = Authority::new();
    let server = authority.sign_without_extensions("localhost");
    let client = authority.sign_without_extensions("postgres");
    let rules = "hostssl all all all cert\nhostnossl all all all scram-sha-256";
    let postgres = secured_postgres(&authority, &server, rules);
    let mut scene = Scene::on("tls", postgres, Kafka::shared());
    let mut connector = scene
        .connector()
        .set("database.hostname", "localhost")
        .set("database.sslrootcert", &text(&authority.certificate()))
        .set("database.sslcert", &text(&client.certificate))
        .set("database.sslkey", &text(&client.key));
    for mode in ["prefer", "require", "verify-ca", "verify-full"] {
        connector = connector.set("database.sslmode", mode);
        streams(&mut scene, &connector);
    }
    let by_address = connector.clone().set("database.hostname", "127.0.0.1");
    refused(&scene, &by_address, &["use the host name"]);
    let wrong_key = connector.clone().set("database.sslkey", &text(&server.key));
    refused(&scene, &wrong_key, &["database.sslkey", "does not match"]);
    let stranger = text(&Authority::new().certificate());
    refused(
        &scene,
        &connector.set("database.sslrootcert", &stranger),
        &["not signed by a root"],
    );

    // Without a client certificate only the unencrypted connection is admitted.
    let mut walpost = scene.start().allowing("plain text");
    walpost.wait_complaint(&["falls back to plain text", "certificate"]);
}

#[test]
fn postgres_reports_a_wrong_password_and_not_the_rejected_fallback() {
    let authority = Authority::new();
    let server = authority.sign("localhost", "db.example");
    let postgres = secured_postgres(&authority, &server, "hostssl all all all scram-sha-256");
    let scene = Scene::on("tls", postgres, Kafka::shared());
    for mode in ["prefer", "allow"] {
        let wrong = scene.connector().set("database.password", "wrong");
        refused(
            &scene,
            &wrong.set("database.sslmode", mode),
            &["password authentication failed"],
        );
    }
    // An alternative name overrides the common name.
    let verified = scene
        .connector()
        .set("database.hostname", "localhost")
        .set("database.sslmode", "verify-full")
        .set("database.sslrootcert", &text(&authority.certificate()));
    refused(&scene, &verified, &["use the host name"]);
}

/// The channel is bound by the digest that the certificate's own signature uses.
#[test]
fn scram_with_channel_binding_works_with_every_signature() {
    for (algorithm, digest) in [
        ("rsa:2048", "sha384"),
        ("rsa:2048", "sha512"),
        ("ec -pkeyopt ec_paramgen_curve:P-384", "sha384"),
    ] {
        let authority = Authority::new();
        let server = authority.sign_with("localhost", "localhost", algorithm, digest);
        let postgres = secured_postgres(&authority, &server, "hostssl all all all scram-sha-256");
        let mut scene = Scene::on("tls", postgres, Kafka::shared());
        let connector = scene.connector().set("database.sslmode", "require");
        streams(&mut scene, &connector);
    }
}

/// A broker that wants a password over TLS.
pub(crate) fn sasl_cluster(authority: &Authority) -> Arc<Kafka> {
    Kafka::start(&sasl_options(authority))
}

fn sasl_options(authority: &Authority) -> Options<'_> {
    Options {
        secure: Some(Secure {
            protocol: "SASL_SSL",
            authority,
            client_certificates: false,
        }),
        ..Options::default()
    }
}

fn delivers_with_each_transport(scene: &mut Scene, worker: &Worker) {
    for (earlier, transport) in Transport::ALL.into_iter().enumerate() {
        let mut walpost = Walpost::start(worker, &[&scene.connector().transport(transport)]);
        walpost.wait_streaming();
        scene.event("k", 1);
        scene.tail("order").at_least(earlier + 1);
        walpost.stop();
    }
}

#[test]
fn kafka_sasl_over_tls_with_every_mechanism() {
    let authority = Authority::new();
    let cluster = sasl_cluster(&authority);
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        let mut scene = Scene::on("tls", Postgres::shared(), Arc::clone(&cluster));
        let worker = scene
            .worker()
            .over_tls("SASL_SSL", &cluster.secure_bootstrap(), &authority)
            .sasl(mechanism, kafka::USER, kafka::PASSWORD);
        delivers_with_each_transport(&mut scene, &worker);
    }
}

/// Quotes, blanks and separators are the password's own.
#[test]
fn a_password_of_any_characters_is_sent_as_it_is() {
    let authority = Authority::new();
    let odd = r#"a "b"; c\d\\e=f,'g' #h ${i} äß→ ü\"#;
    let cluster = Kafka::start(&Options {
        properties: &[(
            "listener.name.secure.scram-sha-256.connections.max.reauth.ms",
            "2000",
        )],
        users: &[("odd", odd)],
        ..sasl_options(&authority)
    });
    let mut scene = Scene::on("tls", Postgres::shared(), Arc::clone(&cluster));
    let quoted = odd.replace('\\', r"\\").replace('"', "\\\"");
    let worker = scene
        .worker()
        .over_tls("SASL_SSL", &cluster.secure_bootstrap(), &authority)
        .sasl("PLAIN", "odd", &quoted);
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]).allowing("is not expanded");
    walpost.wait_ready();
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    walpost.stop();
    // A password that differs in one character is refused, so that the above was checked.
    let wrong = quoted.replacen('d', "D", 1);
    let worker = worker.sasl("PLAIN", "odd", &wrong);
    Walpost::start(&worker, &[&scene.connector()]).expect_exit(2, &["sasl"]);

    // This check shares the broker, on which only SCRAM sessions expire.
    let worker = worker.sasl("SCRAM-SHA-256", kafka::USER, kafka::PASSWORD);
    let scene = Scene::on("sessions", Postgres::shared(), cluster);
    batching::assert_delivery_outlasts_sessions(scene, &worker);
}

#[test]
fn kafka_client_certificates() {
    let authority = Authority::new();
    let cluster = Kafka::start(&Options {
        secure: Some(Secure {
            protocol: "SSL",
            authority: &authority,
            client_certificates: true,
        }),
        ..Options::default()
    });
    let client = authority.sign(kafka::USER, kafka::USER);
    let store = crate::support::cleanup::folder("store").join("client.pem");
    let pem = |path: &Path| std::fs::read_to_string(path).unwrap();
    std::fs::write(
        &store,
        format!("{}{}", pem(&client.key), pem(&client.certificate)),
    )
    .unwrap();
    let mut scene = Scene::on("tls", Postgres::shared(), Arc::clone(&cluster));
    let worker = scene
        .worker()
        .over_tls("SSL", &cluster.secure_bootstrap(), &authority)
        .set("ssl.keystore.type", "PEM")
        .set("ssl.keystore.location", &text(&store));
    delivers_with_each_transport(&mut scene, &worker);

    // This check shares the broker, because a quota needs a private one.
    let scene = Scene::on("quota", Postgres::shared(), cluster);
    batching::assert_a_quota_only_delays(scene, &worker);
}
