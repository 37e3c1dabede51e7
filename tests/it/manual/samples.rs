//! A new user's path: the first event, Compose's connector, a Kafka with SASL and ACLs, and a sink.

use std::fs;

use serde_json::Value;

use super::{create_table, read};
use crate::support::command::run_with;
use crate::support::kafka::{Options, Secure};
use crate::support::manual::{run_arguments, snippet};
use crate::support::scene::file;
use crate::support::tls::Authority;
use crate::support::{Kafka, Postgres, Record, Scene, Tail, Walpost, cleanup, postgres, wait};

/// The page that walks through `make dev`.
pub(crate) const DEV_GUIDE: &str = "docs/publish-from-your-application.md";

const KAFKA_PASSWORD: &str = "planted-manual-password";

const ENVIRONMENT: [(&str, &str); 3] = [
    ("WALPOST_DB_PASSWORD", postgres::PASSWORD),
    ("KAFKA_PASSWORD", KAFKA_PASSWORD),
    ("CONNECT_LISTENERS", "http://127.0.0.1:0"),
];

/// The first code block in `language` on `page`.
pub(crate) fn sample(page: &str, language: &str) -> String {
    let page = read(page);
    let (_, rest) = page.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0.to_owned()
}

/// Writes a sample with the test broker's address, and returns its path.
fn save(scene: &Scene, name: &str, text: &str) -> String {
    let path = cleanup::folder("manual").join(name);
    fs::write(
        &path,
        text.replace("kafka:9092", &scene.kafka.secure_bootstrap()),
    )
    .unwrap();
    path.display().to_string()
}

/// The connector in `json`, with the settings that point it at the test's database.
fn connector(scene: &Scene, json: &str, settings: &[(&str, &str)]) -> String {
    let mut connector: Value = serde_json::from_str(json).unwrap();
    for (name, value) in settings {
        connector["config"][name] = (*value).into();
    }
    save(scene, "connector.json", &connector.to_string())
}

fn source_and_sink(scene: &Scene) -> [String; 2] {
    let port = scene.postgres.port().to_string();
    let source = [
        ("database.hostname", "127.0.0.1"),
        ("database.port", &port),
        ("database.user", postgres::USER),
        ("database.dbname", &scene.name),
        ("slot.name", &scene.name),
    ];
    let url = format!("jdbc:postgresql://127.0.0.1:{port}/{}", scene.name);
    let sink = [
        ("connection.username", postgres::USER),
        ("connection.password", "${env:WALPOST_DB_PASSWORD}"),
        ("connection.url", &url),
    ];
    [
        connector(scene, &read("docker/connector.json"), &source),
        connector(scene, &sample("docs/sink.md", "json"), &sink),
    ]
}

fn grant_documented_acls(kafka: &Kafka) {
    let commands = sample("docs/kafka.md", "sh");
    for arguments in commands
        .lines()
        .filter_map(|line| line.strip_prefix("allow "))
    {
        kafka.allow_users(&["walpost"], &arguments.split(' ').collect::<Vec<_>>());
    }
}

pub(crate) fn first_event_insert() -> String {
    let guide = read(DEV_GUIDE);
    let insert = &guide[guide.find("INSERT INTO outbox").unwrap()..];
    insert.split_once(';').unwrap().0.to_owned()
}

/// The guide shows the console consumer's output: headers, key and value, separated by tabs.
pub(crate) fn expect_first_event(client: &mut ::postgres::Client, bootstrap: &str) {
    let mut tail = Tail::new(bootstrap, &["outbox.event.order"]);
    let record = &tail.at_least(1)[0];
    assert_eq!(record.headers.len(), 2);
    // The id is generated, so it is compared with the row instead of the guide.
    let row = client
        .query_one("SELECT id::text FROM outbox", &[])
        .unwrap();
    assert_eq!(record.header("id").unwrap(), row.get::<_, &str>(0));
    let shown = sample(DEV_GUIDE, "text");
    let (header, rest) = shown.split_once(',').unwrap();
    assert!(header.starts_with("id:"), "{header}");
    let kind = record.header("eventType").unwrap();
    let (key, value) = (record.key_text(), record.value_text());
    assert_eq!(rest, format!("eventType:{kind}\t{key}\t{value}\n"));
}

#[test]
fn the_snapshot_sorts_rows_by_version() {
    let mut scene = Scene::bare("sorted", Postgres::shared(), Kafka::shared());
    scene.sql(&file("outbox.sql"));
    scene.sql(
        "INSERT INTO outbox (aggregatetype, aggregateid, type, payload, version)
         SELECT 'order', 'k', 'T', to_jsonb(n), n FROM unnest(ARRAY[3, 1, 2]) n",
    );
    let connector = scene.connector();
    let _walpost = Walpost::start(&scene.worker(), &[&connector]);
    let mut tail = scene.tail("order");
    let values: Vec<_> = tail.at_least(3).iter().map(Record::value_text).collect();
    assert_eq!(values, ["1", "2", "3"]);
}

#[test]
fn the_worker_file_for_cluster_mode_is_valid() {
    let worker = cleanup::folder("manual").join("worker.properties");
    fs::write(&worker, sample("docs/high-availability.md", "properties")).unwrap();
    run_with(&["validate", "-w", worker.to_str().unwrap()], &[]).expect(0);
}

#[test]
fn the_offsets_request_is_valid() {
    let body = sample("docs/rest-api.md", "json");
    assert_eq!(walpost::testing::count_requested_offsets(&body), Some(1));
}

#[test]
fn the_samples_run_with_sasl_and_acls_and_errors_lead_to_their_remedies() {
    let authority = Authority::new();
    let kafka = Kafka::start(&Options {
        secure: Some(Secure {
            protocol: "SASL_SSL",
            authority: &authority,
            client_certificates: false,
        }),
        acls: true,
        ..Options::default()
    });
    let mut scene = Scene::bare("manual", Postgres::shared(), kafka);
    for name in ["outbox.sql", "publication.sql", "inbox.sql"] {
        scene.sql(&file(name));
    }
    scene.sql(&create_table("docs/sink.md", "order_view"));
    let ca = authority.certificate().display().to_string();
    let worker = sample("docs/kafka.md", "properties").replace("/etc/walpost/kafka-ca.pem", &ca);
    let worker = save(&scene, "worker.properties", &worker);
    let [source, sink] = source_and_sink(&scene);

    // Each message, or else the list of codes, says what to do.
    let expect_remedy = |environment: &[(&str, &str)], remedy: &str| {
        run_with(&["check", "-w", &worker, &source], environment).says(&[remedy]);
    };
    expect_remedy(&[], "cannot be resolved");
    assert!(read("docs/log-codes.md").contains("variable or file must be available"));
    expect_remedy(&ENVIRONMENT, "Check sasl.mechanism and sasl.jaas.config");
    scene
        .kafka
        .set_password("SCRAM-SHA-512", "walpost", KAFKA_PASSWORD);
    expect_remedy(
        &ENVIRONMENT,
        "Grant the client's principal READ, WRITE and DESCRIBE",
    );
    grant_documented_acls(&scene.kafka);

    let command = snippet("docs/kafka.md", "walpost run -w");
    let start = |file: &str| {
        let files = [("worker.properties", worker.as_str()), ("shop.json", file)];
        Walpost::start_files(run_arguments(&command, &files), &ENVIRONMENT)
    };
    let mut source = start(&source);
    source.wait_streaming();
    scene.sql(&first_event_insert());
    let position = scene.position();
    scene.wait_confirmed(position);
    expect_first_event(&mut scene.connect(), &scene.kafka.bootstrap());
    let mut sink = start(&sink);
    wait::until("the event reaches the read model", wait::SOON, || {
        scene.number("SELECT count(*) FROM order_view WHERE id = '4711' AND state = 'paid'")
            == Some(1)
    });
    sink.stop();
    source.stop();
}
