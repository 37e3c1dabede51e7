//! Runs each file of `connector-configs/`, changing only its addresses, paths and names.

mod cases;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::Value;

use self::cases::Case;
pub(crate) use self::cases::Servers;
use crate::cluster::takeover::distributed;
use crate::support::command::run_with;
use crate::support::connector::write_files;
use crate::support::kafka::{self, Options, Secure};
use crate::support::postgres::PASSWORD;
use crate::support::registry::{CONFLUENT_API, Registry};
use crate::support::scene::file;
use crate::support::tls::Authority;
use crate::support::{Kafka, Postgres, Scene, Tail, Walpost, cleanup, http, wait};
use crate::tls::secured_postgres;

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/connector-configs");
const ID: &str = "0192f0c1-5a3b-7e10-9d2f-3f1f6f1c7a01";

/// Where samples run.
pub(crate) struct Site {
    pub(crate) postgres: Arc<Postgres>,
    pub(crate) kafka: Arc<Kafka>,
    /// Texts of the samples, and what replaces them here.
    pub(crate) replacements: Vec<(&'static str, String)>,
    pub(crate) environment: Vec<(&'static str, String)>,
}

impl Site {
    /// Creates the samples' roles, so `postgres` must be the test's own.
    pub(crate) fn new(postgres: Arc<Postgres>, kafka: Arc<Kafka>) -> Self {
        for role in ["walpost", "debezium"] {
            let create = format!("create role {role} login superuser password '{PASSWORD}'");
            postgres.connect("postgres").batch_execute(&create).unwrap();
        }
        let (port, socket) = (postgres.port(), postgres.socket_folder().display());
        let server = format!("127.0.0.1:{port}");
        let state = cleanup::folder("state");
        let replacements = vec![
            ("localhost:9092", kafka.bootstrap()),
            ("127.0.0.1:8083", "127.0.0.1:0".to_owned()),
            ("localhost", server.clone()),
            (r#": "postgres""#, format!(r#": "{server}""#)),
            ("db1.internal,db2.internal,db3.internal", server),
            ("db.internal", format!("localhost:{port}")),
            (
                r#"/var/run/postgresql""#,
                format!(r#"{socket}", "database.port": "{port}""#),
            ),
            ("/var/lib/walpost", state.display().to_string()),
            (
                "offsets.dat",
                state.join("offsets.dat").display().to_string(),
            ),
            // There is one broker.
            (
                r#"replication.factor": "3"#,
                r#"replication.factor": "1"#.to_owned(),
            ),
        ];
        let environment = vec![
            ("CONNECT_LISTENERS", "http://127.0.0.1:0".to_owned()),
            ("WALPOST_DB_PASSWORD", PASSWORD.to_owned()),
        ];
        Self {
            postgres,
            kafka,
            replacements,
            environment,
        }
    }

    /// The replacement precedes those made so far.
    pub(crate) fn replacing(mut self, text: &'static str, with: impl Into<String>) -> Self {
        self.replacements.insert(0, (text, with.into()));
        self
    }

    /// Runs the cases for these servers. `prepare` gets each case's database first.
    pub(crate) fn run(&self, servers: Servers, prepare: impl Fn(&mut Scene)) {
        let mut cases = cases::ALL
            .iter()
            .filter(|case| case.servers == servers)
            .peekable();
        assert!(cases.peek().is_some());
        for case in cases {
            eprintln!("{:?}", case.files);
            let (postgres, kafka) = (Arc::clone(&self.postgres), Arc::clone(&self.kafka));
            let mut scene = Scene::bare("sample", postgres, kafka);
            for name in ["outbox.sql", "inbox.sql", "reconcile.sql"]
                .iter()
                .chain(case.sql_files)
            {
                scene.sql(&file(name));
            }
            let setup = named(case.setup, &scene);
            scene.sql(&setup);
            prepare(&mut scene);
            self.run_case(case, &mut scene);
        }
    }

    fn run_case(&self, case: &Case, scene: &mut Scene) {
        let topic = named(case.topic, scene);
        scene.kafka.create_topic(&topic, 1, &[]);
        let environment: Vec<_> = self
            .environment
            .iter()
            .map(|(name, value)| (*name, &**value))
            .collect();
        let mut walpost =
            Walpost::start_files(self.arguments(case.files, case, scene), &environment);
        case.warnings.iter().for_each(|text| walpost.allow(text));
        walpost.wait_ready();
        wait::until("the sources stream", wait::SOON, || {
            let streaming =
                "select count(*) from pg_stat_replication r join pg_stat_activity a using (pid)
                             where datname = current_database() and r.state = 'streaming'";
            scene.number(streaming) >= Some(1)
        });
        let write = named(case.write, scene).replace("$ID", ID);
        scene.sql(&write);

        let mut tail = Tail::new(&scene.kafka.bootstrap(), &[&topic]);
        let record = &tail.at_least(1)[0];
        let unframed = |bytes: &Option<Vec<u8>>| {
            bytes.as_ref().unwrap()[case.framing..]
                .escape_ascii()
                .to_string()
        };
        if case.key.is_empty() {
            assert_eq!(record.key, None);
        } else {
            assert_eq!(unframed(&record.key), case.key.escape_ascii().to_string());
        }
        assert_eq!(
            unframed(&record.value),
            case.value.escape_ascii().to_string().replace("$ID", ID)
        );
        // These hold the ids of the run and of the schemas.
        let is_fixed =
            |name: &&str| !name.starts_with("__debezium.context.") && !name.ends_with(".globalId");
        let names = record
            .headers
            .iter()
            .map(|(name, _)| &**name)
            .filter(is_fixed);
        let headers: Vec<_> = names
            .map(|name| format!("{name}={}", record.header(name).unwrap()))
            .collect();
        assert_eq!(headers.join(" "), case.headers.replace("$ID", ID));

        if !case.repair.is_empty() {
            let mut arguments = ["reconcile", "--repair", "read"]
                .map(str::to_owned)
                .to_vec();
            arguments.extend(self.arguments(case.repair, case, scene));
            let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
            run_with(&arguments, &environment).expect(0);
        }
        if let Some((query, expected)) = case.row {
            let row = wait::value("the row is written", wait::SOON, || {
                scene.client().query_opt(query, &[]).unwrap()
            });
            assert_eq!(row.get::<_, &str>(0), expected.replace("$ID", ID));
        }
        walpost.stop();
    }

    /// Copies the files, and returns the arguments that name the copies.
    fn arguments(&self, files: &[&str], case: &Case, scene: &Scene) -> Vec<String> {
        let folder = cleanup::folder("sample");
        let mut replacements = self.replacements.clone();
        replacements.extend(case.names.iter().map(|name| (*name, scene.name.clone())));
        replacements
            .extend(["event.order", "event.loan"].map(|it| (it, format!("event.{}", scene.name))));
        replacements.push(("'order'", format!("'{}'", scene.name)));
        let mut arguments = Vec::new();
        for name in files {
            let text = fs::read_to_string(PathBuf::from(SAMPLES).join(name)).unwrap();
            fs::write(folder.join(name), replace_all(&text, &replacements)).unwrap();
            arguments.extend(name.ends_with("worker.properties").then(|| "-w".to_owned()));
            arguments.push(folder.join(name).display().to_string());
        }
        arguments
    }
}

fn named(text: &str, scene: &Scene) -> String {
    text.replace("$NAME", &scene.name)
}

/// In one pass, so that no replacement is replaced again.
fn replace_all(mut text: &str, replacements: &[(&str, String)]) -> String {
    let mut out = String::new();
    while let Some(next) = text.chars().next() {
        let (length, with) = match replacements.iter().find(|(old, _)| text.starts_with(old)) {
            Some((old, new)) => (old.len(), &**new),
            None => (next.len_utf8(), &text[..next.len_utf8()]),
        };
        out.push_str(with);
        text = &text[length..];
    }
    out
}

#[test]
fn every_file_has_a_case() {
    let entries = fs::read_dir(SAMPLES).unwrap();
    let files: BTreeSet<_> = entries
        .map(|it| it.unwrap().file_name().into_string().unwrap())
        .collect();
    let covered = cases::ALL
        .iter()
        .flat_map(|case| [case.files, case.repair].concat());
    assert_eq!(files, covered.map(str::to_owned).collect());
}

#[test]
fn run_on_plain_servers() {
    Site::new(Postgres::at_least(17, &[]), Kafka::shared()).run(Servers::Plain, |_| {});
}

/// The connectors are created stopped, because `run_on_plain_servers` runs them.
#[test]
fn a_cluster_accepts_them() {
    let site = Site::new(Postgres::at_least(17, &[]), Kafka::shared());
    let scene = Scene::bare(
        "sample",
        Arc::clone(&site.postgres),
        Arc::clone(&site.kafka),
    );
    let worker = distributed(&scene)
        .set("exactly.once.source.support", "enabled")
        .set("config.providers", "env")
        .set(
            "config.providers.env.class",
            "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
        );
    let mut walpost = Walpost::start_files(
        write_files(&worker, &[]),
        &[("WALPOST_DB_PASSWORD", PASSWORD)],
    );
    walpost.wait_ready();
    let port = walpost.port();
    for case in cases::ALL
        .iter()
        .filter(|case| case.servers == Servers::Plain)
    {
        for file in site.arguments(&[case.files, case.repair].concat(), case, &scene) {
            let text = fs::read_to_string(&file).unwrap_or_default();
            let mut body: Value = serde_json::from_str(&text).unwrap_or_default();
            if body["config"].is_null() {
                continue;
            }
            body["initial_state"] = "STOPPED".into();
            let json = [("Content-Type", "application/json")];
            let created =
                http::send(port, "POST", "/connectors", &json, &body.to_string()).unwrap();
            assert_eq!(created.status, 201, "{file}: {}", created.body);
            let path = format!("/connectors/{}", body["name"].as_str().unwrap());
            assert_eq!(
                http::send(port, "DELETE", &path, &[], "").unwrap().status,
                204
            );
        }
    }
}

#[test]
fn run_with_a_registry() {
    let registry = Registry::shared();
    Site::new(Postgres::private(&[]), Kafka::shared())
        .replacing("http://localhost:8081", registry.url(CONFLUENT_API))
        .replacing("http://localhost:8080", registry.url(""))
        .run(Servers::Registry, |_| {});
}

#[test]
fn run_with_tls() {
    let authority = Authority::new();
    let client = authority.sign("walpost", "walpost");
    let folder = cleanup::folder("secrets");
    let store = PathBuf::from(authority.pkcs12(&client, kafka::PASSWORD, ""));
    for (from, names) in [
        (authority.certificate(), &["db-ca.pem", "kafka-ca.pem"][..]),
        (client.certificate, &["client.pem"]),
        (client.key, &["client.key"]),
        (
            store,
            &[
                "db-client.p12",
                "client.keystore.p12",
                "client.truststore.jks",
            ],
        ),
    ] {
        for name in names {
            fs::copy(&from, folder.join(name)).unwrap();
        }
    }
    let secrets = format!("db.password={0}\nkafka.password={0}\n", kafka::PASSWORD);
    fs::write(folder.join("walpost.properties"), secrets).unwrap();
    for (servers, protocol) in [(Servers::MutualTls, "SSL"), (Servers::Scram, "SASL_SSL")] {
        let secure = Some(Secure {
            protocol,
            authority: &authority,
            client_certificates: protocol == "SSL",
        });
        let kafka = Kafka::start(&Options {
            secure,
            ..Options::default()
        });
        let server = authority.sign("localhost", "localhost");
        let postgres = secured_postgres(&authority, &server, "hostssl all all all cert");
        Site::new(postgres, Arc::clone(&kafka))
            .replacing("kafka-0.internal:9093", kafka.secure_bootstrap())
            .replacing("kafka-1.internal:9093", kafka.secure_bootstrap())
            .replacing("0.0.0.0:8083", "127.0.0.1:0")
            .replacing("/etc/walpost", folder.display().to_string())
            .replacing("/run/secrets", folder.display().to_string())
            .run(servers, |_| {});
    }
}
