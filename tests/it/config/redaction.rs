//! Messages show a placeholder, never its value. The test kit searches all output for `planted-`.

use serde_json::{Value, json};
use walpost::testing::{PropertyRow, properties};

use crate::config::files::{MINIMAL, validate, write};
use crate::support::command::{no_secret, run, run_with};
use crate::support::connector::write_files;
use crate::support::{Connector, Scene, Walpost, cleanup, connect, consumer, http, postgres, wait};

const SINK: &str = "connection.url=postgresql://u@db/d\ntopics=t\napply.statement=select :id\n";
const CONFLUENT: &str = "value.converter=io.confluent.connect.avro.AvroConverter\n\
    value.converter.schema.registry.url=http://127.0.0.1:1\n";
const APICURIO: &str = "value.converter=io.apicurio.registry.utils.converter.AvroConverter\n\
    value.converter.apicurio.registry.url=http://127.0.0.1:1/apis/registry/v3\n";

/// Secrets that are no valid identifiers. Each is unique, so that hiding one cannot hide another.
fn markers(n: usize) -> [String; 3] {
    let body = format!("planted-{n}+MIIEvQIBADANBgkqhkiG9w0BAQEFAASCBKcwggSjAgEAAoIBAQC7");
    [
        format!("-----BEGIN PRIVATE KEY-----\n{body}\n{body}\n-----END PRIVATE KEY-----\n"),
        format!("planted-{n}!"),
        format!("planted-{n}%, \"planted-{n}\\q\":planted-{n}( ;:Zq9w{n}x"),
    ]
}

/// A connector file in which `property` applies, and its prefix in that file.
fn context(property: &PropertyRow) -> (String, String) {
    let source = |more: &str| format!("{MINIMAL}{more}");
    let file = match (property.family, property.prefix) {
        ("Sink" | "Kafka consumers", _) => SINK.to_owned(),
        ("Reconciliation", _) => source("connector.class=walpost.Reconcile\n"),
        ("Apicurio's Avro converter", _) => source(APICURIO),
        (_, "<key|value>.converter.") => source(CONFLUENT),
        ("Converters", _) => source("value.converter=JsonConverter\n"),
        ("Predicates", _) => source("predicates=a\npredicates.a.type=TopicNameMatches\n"),
        (title, "transforms.<alias>.") => {
            let class = match title {
                "Transforms" | "Event Router" => "EventRouter",
                _ => title,
            };
            let side = match class {
                "HeaderFrom" | "ReplaceField" | "ExtractField" | "SetSchemaMetadata" => "$Value",
                _ => "",
            };
            source(&format!("transforms=a\ntransforms.a.type={class}{side}\n"))
        }
        _ => source(""),
    };
    let prefix = match property.prefix {
        prefix if prefix.ends_with(".converter.") => "value.converter.".to_owned(),
        prefix => prefix.replace("<alias>", "a").replace("<group>", "default"),
    };
    (file, prefix)
}

/// `template` with a word for each part that the user chooses.
fn instance(template: &str) -> String {
    let parts = template.split(['<', '>']).enumerate();
    parts
        .map(|(at, part)| if at % 2 == 0 { part } else { "1" })
        .collect()
}

#[test]
fn validation_shows_the_placeholder_for_every_property() {
    for shape in 0..3 {
        let (mut files, mut environment) = (Vec::new(), Vec::new());
        let mut worker = String::new();
        for property in properties() {
            let (file, prefix) = context(&property);
            let (n, name) = (environment.len(), instance(property.name));
            environment.push((format!("V{n}"), markers(n)[shape].clone()));
            let line = format!("{name}=${{env:V{n}}}\n");
            match property.family {
                "Worker" => worker.push_str(&line),
                _ => files.push(write(format!(
                    "name=c{n}\nslot.name=c{n}\n{file}{prefix}{line}"
                ))),
            }
        }
        let environment: Vec<_> = environment.iter().map(|(a, b)| (&**a, &**b)).collect();
        // In small groups, since every connector of a process is compared with every other.
        for files in files.chunks(40) {
            let files = files.iter().map(String::as_str);
            let arguments: Vec<_> = ["validate"].into_iter().chain(files).collect();
            run_with(&arguments, &environment).expect(2);
        }
        let arguments = ["validate", "-w", &write(worker), &write(MINIMAL)];
        run_with(&arguments, &environment)
            .expect(2)
            .says(&["${env:V"]);
    }
}

#[test]
fn valid_identifiers_stay_visible() {
    let file = write(format!(
        "{MINIMAL}name=${{env:A}}\nslot.name=${{env:A}}\ndatabase.password=${{env:A}}\n\
         database.hostname=${{env:HOST}}\ndatabase.dbname=${{env:ODD}}"
    ));
    let environment = [
        ("A", "orders_2024"),
        ("HOST", "db-1.internal:5433"),
        ("ODD", "planted-!"),
    ];
    run_with(&["validate", &file], &environment)
        .expect(0)
        .says(&[
            "slot \"orders_2024\"",
            "database \"${env:ODD}\" at db-1.internal:5433",
        ]);
}

#[test]
fn a_password_in_a_url_is_never_taken_for_the_address() {
    let file = write(format!(
        "name=view\nbootstrap.servers=127.0.0.1:1\nconnection.username=u\n{SINK}\
         connection.url=postgresql://u:${{env:P}}@127.0.0.1:1/d"
    ));
    for (password, code, text) in [
        ("a:planted-?x", 0, "127.0.0.1:1"),
        ("planted-?x", 0, "127.0.0.1:1"),
        ("planted-@planted-#x", 0, "127.0.0.1:1"),
        ("12/planted-", 2, "write / as %2F"),
        ("a@planted-/x", 2, "write / as %2F"),
    ] {
        run_with(&["validate", &file], &[("P", password)])
            .expect(code)
            .says(&[text]);
    }
}

#[test]
fn secrets_written_in_a_file_are_not_quoted() {
    let [key, ..] = markers(0);
    let with_worker = |worker: String| run(&["validate", "-w", &write(worker), &write(MINIMAL)]);
    with_worker(format!("ssl.keystore.key={key}acks=all"))
        .expect(2)
        .says(&["ssl.keystore.key: its PEM block is cut off"]);
    for start in ["ssl.keystore.key=\n", "#ssl.keystore.key="] {
        with_worker(format!("{start}{key}")).expect(2);
    }
    with_worker("sasl.password=\nplanted-1".to_owned()).expect(2);
    for (line, cause) in [
        (
            "database.password=a${planted-:planted-}",
            "unknown provider",
        ),
        ("column.mask.hash.MD5.with.salt.planted-=a", "salt.***"),
        (
            "table.include\u{200b}.list=a",
            "table.include\\u{200b}.list",
        ),
        (
            &format!("database.sslrootcert={}", key.replace('\n', "\\n")),
            "the path of a file is expected",
        ),
    ] {
        validate(format!("{MINIMAL}{line}"))
            .expect(2)
            .says(&[cause]);
    }
}

/// A worker whose connectors may read a directory of secrets.
struct Cluster {
    walpost: Walpost,
    directory: std::path::PathBuf,
    secrets: usize,
}

impl Cluster {
    fn start(scene: &Scene) -> Self {
        let worker = connect::worker_topics(scene).set(
            "config.providers.dir.class",
            "org.apache.kafka.common.config.provider.DirectoryConfigProvider",
        );
        let files = write_files(&worker, &[]);
        let mut walpost =
            Walpost::start_files(files, &[("WALPOST_LOG", "debug")]).allowing_codes(&[
                "config_invalid",
                "config_warning",
                "credentials_unavailable",
                "https_handshake_failed",
                "kafka_error",
                "kafka_tls_failed",
                "key_store_invalid",
                "library_message",
                "poison_event",
                "postgres_error",
                "postgres_object_missing",
                "postgres_tls_fallback",
            ]);
        walpost.wait_ready();
        let directory = cleanup::folder("secrets");
        std::fs::write(directory.join("password"), postgres::PASSWORD).unwrap();
        Self {
            walpost,
            directory,
            secrets: 0,
        }
    }

    fn plant(&mut self, shape: usize) -> String {
        self.secrets += 1;
        let name = self.secrets.to_string();
        std::fs::write(self.directory.join(&name), &markers(self.secrets)[shape]).unwrap();
        format!("${{dir:{}:{name}}}", self.directory.display())
    }

    fn put(&mut self, path: &str, connector: &Connector) -> http::Answer {
        // A client with write access gets the configuration back as it is written.
        let password = format!("${{dir:{}:password}}", self.directory.display());
        let connector = match connector.get("database.password") {
            postgres::PASSWORD => connector.clone().set("database.password", &password),
            _ => connector.clone(),
        };
        let config: Value = connector
            .properties()
            .chain([("name", &*connector.name)])
            .collect();
        let headers = [("Content-Type", "application/json")];
        let port = self.walpost.port();
        let answer = http::send(port, "PUT", path, &headers, &config.to_string()).unwrap();
        no_secret(&answer.body);
        answer
    }
}

#[test]
fn the_rest_api_shows_the_placeholder_when_postgres_or_a_file_rejects_its_value() {
    let scene = Scene::new("redaction");
    let mut cluster = Cluster::start(&scene);
    let database: Vec<PropertyRow> = properties()
        .filter(|property| property.family == "Database connection")
        .collect();
    assert!(!database.is_empty());
    // A host name would be looked up outside this machine.
    for property in database
        .iter()
        .filter(|property| property.works && property.name != "database.hostname")
    {
        for shape in 0..3 {
            let mut connector = scene.connector().set(property.name, &cluster.plant(shape));
            if property.name.ends_with("sslrootcert") {
                connector = connector.set("database.sslmode", "verify-ca");
            }
            let path = "/connector-plugins/PostgresConnector/config/validate";
            assert_eq!(cluster.put(path, &connector).status, 200);
        }
    }
    cluster.walpost.stop();
}

#[test]
fn status_shows_the_placeholder_when_a_running_connector_fails() {
    let mut scene = Scene::new("redaction");
    scene.event("k", 1);
    let mut cluster = Cluster::start(&scene);
    let avro = scene
        .connector()
        .set("value.converter", "io.confluent.connect.avro.AvroConverter")
        .set("value.converter.schema.registry.url", "https://127.0.0.1:1");
    let tls = scene
        .connector()
        .set("producer.override.security.protocol", "SSL");
    let snapshot = scene
        .connector()
        .set("snapshot.select.statement.overrides", "public.outbox");
    let cases = [
        (
            &avro,
            "value.converter.schema.registry.ssl.keystore.location",
        ),
        (&tls, "producer.override.ssl.truststore.location"),
        (
            &snapshot,
            "snapshot.select.statement.overrides.public.outbox",
        ),
    ];
    for (n, (connector, property)) in cases.into_iter().enumerate() {
        let (name, placeholder) = (format!("{}_{n}", scene.name), cluster.plant(1));
        let connector = connector.clone().named(&name).set("slot.name", &name);
        let connector = connector
            .set("topic.prefix", &name)
            .set(property, &placeholder);
        let created = cluster.put(&format!("/connectors/{name}/config"), &connector);
        assert_eq!(created.status, 201, "{}", created.body);
        wait::until(property, wait::SOON, || {
            let status = cluster
                .walpost
                .get(&format!("/connectors/{name}/status"))
                .json();
            let trace = status
                .pointer("/tasks/0/trace")
                .unwrap_or(&json!(""))
                .to_string();
            trace.contains(&placeholder)
        });
    }
    for path in [
        "/",
        "/status",
        "/metrics",
        "/health/ready",
        "/connectors?expand=status&expand=info",
    ] {
        no_secret(&cluster.walpost.get(path).body);
    }
    cluster.walpost.stop();
    for topic in ["status", "configs"] {
        let records = consumer::read(
            &scene.kafka.bootstrap(),
            &[&format!("{}-{topic}", scene.name)],
        );
        assert!(!records.is_empty());
        for record in records {
            no_secret(&String::from_utf8_lossy(&record.value.unwrap_or_default()));
        }
    }
}

#[test]
fn a_secret_with_common_words_leaves_log_targets_and_other_connectors_alone() {
    let scene = Scene::new("redaction");
    let mut cluster = Cluster::start(&scene);
    let name = format!("{}_v2", scene.name);
    let statement = format!("select 1 from {name}, publish");
    // The last one is a whole value that occurs in a log line, which is therefore rewritten.
    for (file, text) in [
        ("sql", &*statement),
        ("word", "Refused"),
        ("path", "uninstalling"),
    ] {
        std::fs::write(cluster.directory.join(file), text).unwrap();
    }
    let placeholder = |file| format!("${{dir:{}:{file}}}", cluster.directory.display());
    let unreachable = scene.connector().set("database.port", "1");
    let other = unreachable
        .set("heartbeat.action.query", &placeholder("sql"))
        .set("producer.override.ssl.ca.location", &placeholder("path"))
        .set("database.password", &placeholder("word"));
    let validate = "/connector-plugins/PostgresConnector/config/validate";
    cluster.put(validate, &other);
    let path = format!("/connectors/{name}/config");
    let named = scene.connector().named(&name).set("slot.name", &name);
    assert_eq!(cluster.put(&path, &named).status, 201);
    let answer = cluster.put(validate, &other);
    assert!(
        answer.body.contains("Connection refused"),
        "{}",
        answer.body
    );
    cluster.walpost.wait_log("streaming has started");
    let line = cluster.walpost.wait_log("created the slot");
    assert!(line.contains(&format!(r#""name":"{name}""#)), "{line}");
    assert!(line.contains(r#""target":"walpost::publish::"#), "{line}");
    assert!(line.contains("install.md#${dir:"), "{line}");
    cluster.walpost.stop();
}
