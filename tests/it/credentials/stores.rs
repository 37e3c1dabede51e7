//! Stores and keys as keytool and OpenSSL write them, against servers that require a certificate.

use std::fs;
use std::path::Path;

use super::{mutual_tls_broker, worker_from};
use crate::support::command::run_files;
use crate::support::plain::plain;
use crate::support::tls::Authority;
use crate::support::{Kafka, Postgres, Scene, Walpost, cleanup};
use crate::tls::secured_postgres;

const PASSWORD: &str = "planted-store";

/// Runs keytool with the path of a new file as its last argument, and returns that path.
fn keytool(arguments: &str) -> String {
    let store = cleanup::folder("store")
        .join("store.jks")
        .display()
        .to_string();
    let mut command = plain("keytool");
    command
        .env("LC_ALL", "C.UTF-8")
        .arg("-noprompt")
        .args(arguments.split_whitespace())
        .arg(&store);
    let output = command.output().expect("keytool is installed");
    assert!(output.status.success(), "{output:?}");
    store
}

#[test]
fn kafka_accepts_every_store_format() {
    let authority = Authority::new();
    let mut scene = Scene::on("stores", Postgres::shared(), mutual_tls_broker(&authority));
    let client = authority.sign("walpost", "walpost");
    let pkcs12 = authority.pkcs12(&client, PASSWORD, "-name own");
    let java_8 = authority.pkcs12(&client, PASSWORD, "-legacy");
    let jks = keytool(&format!(
        "-importkeystore -srckeystore {pkcs12} -srcstorepass {PASSWORD} -srcalias own -deststoretype JKS \
         -deststorepass planted-ä→ -destkeypass planted-key-→ -destkeystore"
    ));
    let ca = authority.certificate();
    let [jks_trust, pkcs12_trust] = ["JKS", "PKCS12"].map(|kind| {
        keytool(&format!(
            "-importcert -file {} -storetype {kind} -storepass {PASSWORD} -keystore",
            ca.display()
        ))
    });
    let worker = worker_from("keystores", scene.worker(), &["security.", "ssl."])
        .set("bootstrap.servers", &scene.kafka.secure_bootstrap())
        .set("ssl.truststore.location", &jks_trust)
        .set("ssl.truststore.password", PASSWORD)
        .set("ssl.keystore.location", &pkcs12)
        .set("ssl.keystore.password", PASSWORD);
    let connector = scene.connector();
    let mut walpost = Walpost::start(&worker, &[&connector]);
    walpost.wait_streaming();
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    walpost.stop();

    let run = |command, changes: &[(&str, &str)]| {
        let changed = changes
            .iter()
            .fold(worker.clone(), |worker, (name, value)| {
                worker.set(&format!("ssl.{name}"), value)
            });
        run_files(&[command], &changed, &[&connector])
    };
    let jks = [
        ("keystore.location", &*jks),
        ("keystore.password", "planted-ä→"),
        ("key.password", "planted-key-→"),
        ("truststore.password", ""),
    ];
    run("check", &jks).expect(0);
    run(
        "check",
        &[
            ("keystore.location", &java_8),
            ("truststore.location", &pkcs12_trust),
            ("truststore.type", "JKS"),
        ],
    )
    .expect(0);
    let one_line = |path: &Path| fs::read_to_string(path).unwrap().replace('\n', " ");
    let inline = [
        ("truststore.certificates", &*one_line(&ca)),
        ("keystore.key", &one_line(&client.key)),
        ("keystore.certificate.chain", &one_line(&client.certificate)),
    ];
    run("check", &inline).expect(0);
    let joined = crate::config::files::write(one_line(&ca));
    run(
        "check",
        &[("truststore.type", "PEM"), ("truststore.location", &joined)],
    )
    .expect(0);

    let without_mac = authority.pkcs12(&client, PASSWORD, "-nokeys -nomac -certpbe NONE");
    run("validate", &[("truststore.location", &without_mac)]).expect(0);
    run("validate", &jks[..2])
        .expect(2)
        .says(&["check ssl.key.password"]);
    for name in ["keystore.password", "truststore.password"] {
        run("validate", &[(name, "planted-wrong")])
            .expect(2)
            .says(&[&format!("check ssl.{name}")]);
    }
    run("validate", &[("keystore.location", &jks_trust)])
        .expect(2)
        .says(&["contains no private key"]);
    let bytes = fs::read(&jks_trust).unwrap();
    for length in 0..bytes.len() {
        assert!(
            !walpost::testing::is_trust_store(&bytes[..length]),
            "truncated at {length}"
        );
    }
}

#[test]
fn postgres_accepts_encrypted_keys_and_driver_settings() {
    let authority = Authority::new();
    let postgres = secured_postgres(
        &authority,
        &authority.sign("localhost", "localhost"),
        "hostssl all all all cert",
    );
    let scene = Scene::on("stores", postgres, Kafka::shared());
    let client = authority.sign("postgres", "postgres");
    let check = |connector| run_files(&["check"], &scene.worker(), &[&connector]);
    let base = scene
        .connector()
        .set("driver.sslmode", "require")
        .set("database.sslpassword", PASSWORD);
    let key = cleanup::folder("key")
        .join("client.p12")
        .display()
        .to_string();
    let connector = || base.clone().set("driver.sslkey", &key);
    for encrypt in [
        "pkcs8 -topk8",
        "rsa -traditional -aes256",
        "pkcs8 -topk8 -outform DER -v1 PBE-MD5-DES -provider legacy -provider default",
    ] {
        authority.openssl(&format!(
            "{encrypt} -in {} -passout pass:{PASSWORD} -out {key}",
            client.key.display()
        ));
        let connector = connector().set("database.sslcert", client.certificate.to_str().unwrap());
        check(connector.clone()).expect(0);
        check(connector.without("database.sslpassword"))
            .expect(2)
            .says(&["check database.sslpassword"]);
    }
    fs::copy(authority.pkcs12(&client, PASSWORD, ""), &key).unwrap();
    let factory =
        |name: &str| connector().set("database.sslfactory", &format!("org.postgresql.ssl.{name}"));
    check(factory("NonValidatingFactory").set("driver.sslmode", "verify-full")).expect(0);
    check(factory("DefaultJavaSSLFactory"))
        .expect(2)
        .says(&["certificate"]);
    check(connector().set("database.targetServerType", "secondary"))
        .expect(5)
        .says(&["standby"]);
}
