//! Passwords, key stores, OAuth, IAM and remote config providers.

mod aws;
mod kube;
mod oauth;
mod passwords;
mod rotation;
mod stores;

use std::sync::Arc;

use serde_json::Value;

use crate::support::command::{Finished, run_files, run_with};
use crate::support::connector::write_files;
use crate::support::kafka::{Options, Secure};
use crate::support::tls::Authority;
use crate::support::{Connector, Kafka, Scene, Walpost, Worker};

fn sample(name: &str) -> String {
    std::fs::read_to_string(format!(
        "{}/connector-configs/{name}",
        env!("CARGO_MANIFEST_DIR")
    ))
    .unwrap()
}

/// `worker` with the properties of a sample that start with one of `prefixes`.
fn worker_from(name: &str, worker: Worker, prefixes: &[&str]) -> Worker {
    let text = sample(&format!("{name}.worker.properties"));
    text.lines()
        .filter(|line| prefixes.iter().any(|prefix| line.starts_with(prefix)))
        .filter_map(|line| line.split_once('='))
        .fold(worker, |worker, (name, value)| worker.set(name, value))
}

/// `connector` with the properties of a sample that start with `prefix`.
fn connector_from(name: &str, connector: Connector, prefix: &str) -> Connector {
    let json: Value = serde_json::from_str(&sample(&format!("{name}.json"))).unwrap();
    let properties = json["config"].as_object().unwrap().iter();
    properties
        .filter(|(name, _)| name.starts_with(prefix))
        .fold(connector, |connector, (name, value)| {
            connector.set(name, value.as_str().unwrap())
        })
}

/// The variables that lead walpost to an issuer.
struct Environment(Vec<(&'static str, String)>);

impl Environment {
    fn pairs(&self) -> Vec<(&str, &str)> {
        self.0
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect()
    }

    fn start(&self, worker: &Worker, connectors: &[&Connector]) -> Walpost {
        Walpost::start_files(write_files(worker, connectors), &self.pairs()).allowing_any_warning()
    }

    fn run(&self, command: &str, worker: &Worker, connector: &Connector) -> Finished {
        let files = write_files(worker, &[connector]);
        let arguments: Vec<&str> = [command]
            .into_iter()
            .chain(files.iter().map(String::as_str))
            .collect();
        run_with(&arguments, &self.pairs())
    }
}

fn mutual_tls_broker(authority: &Authority) -> Arc<Kafka> {
    let secure = Some(Secure {
        protocol: "SSL",
        authority,
        client_certificates: true,
    });
    Kafka::start(&Options {
        secure,
        ..Options::default()
    })
}

/// Ends the sessions of the role that is named after the scene.
fn end_sessions(scene: &mut Scene) {
    let role = scene.name.clone();
    scene.sql(&format!(
        "select pg_terminate_backend(pid) from pg_stat_activity where usename = '{role}'"
    ));
}

#[test]
fn validate_defers_remote_values_and_rejects_what_is_not_supported() {
    let worker = worker_from("kubernetes", Worker::new(&[]), &[""]).set(
        "config.providers.vault.class",
        "io.lenses.connect.secrets.providers.VaultSecretProvider",
    );
    let connector = connector_from("kubernetes-secrets", Connector::new("orders", &[]), "");
    run_files(&["validate"], &worker, &[&connector])
        .expect(0)
        .says(&["database.port: not validated"]);
    for (name, value, message) in [
        (
            "database.pasword",
            "${secrets:db:password}",
            "did you mean database.password",
        ),
        ("database.password", "${secrets:db}", "[namespace/]name:key"),
        (
            "database.password",
            "${vault:db:password}",
            "VaultSecretProvider is not supported",
        ),
        ("producer.override.sasl.mechanism", "GSSAPI", "Kerberos"),
        (
            "database.sslfactory",
            "com.example.Factory",
            "com.example.Factory",
        ),
        ("driver.cloudSqlInstance", "a:b:c", "Cloud SQL Auth Proxy"),
    ] {
        run_files(
            &["validate"],
            &worker,
            &[&connector.clone().set(name, value)],
        )
        .expect(2)
        .says(&[name, message]);
    }
}

#[test]
fn iam_errors_name_iam_and_the_profile() {
    let scene = Scene::new("iam");
    let connector = connector_from("aws-iam", scene.connector(), "database.connection.");
    let check = |more: &[(&'static str, &str)]| {
        let local = [
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
            ("AWS_CONFIG_FILE", "/dev/null"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
            ("AWS_REGION", "eu-west-1"),
        ];
        let pairs = local
            .iter()
            .chain(more)
            .map(|(name, value)| (*name, (*value).to_owned()));
        Environment(pairs.collect())
            .run("check", &scene.worker(), &connector)
            .expect(2)
    };
    check(&[("AWS_PROFILE", "absent")]).says(&["no AWS credentials", "AWS_PROFILE=absent"]);
    check(&[
        ("AWS_ACCESS_KEY_ID", "AKIDEXAMPLE"),
        ("AWS_SECRET_ACCESS_KEY", "planted-key"),
    ])
    .says(&["IAM authentication failed"]);
}
