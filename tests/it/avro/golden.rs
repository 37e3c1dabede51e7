//! Records and schemas as real Debezium wrote them with Apicurio's converter: `tests/golden/avro.jsonl`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::support::connect::{self, Connect};
use crate::support::registry::{APICURIO_API, Registry, installed};
use crate::support::{Connector, Record, Scene, Tail, Walpost, consumer, http, wait};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/avro.jsonl");
const LONG: Duration = Duration::from_secs(240);

#[derive(Serialize, Deserialize)]
struct Case {
    name: String,
    /// Column definitions and row values, without `id` and `aggregatetype`.
    columns: String,
    rows: Vec<String>,
    router: BTreeMap<String, String>,
    converters: BTreeMap<String, String>,
    config: BTreeMap<String, String>,
    /// A value schema that is registered beforehand.
    registered: Option<Value>,
    /// Kind and size of the schema id after the magic byte, unless it is in a header.
    prefix: Option<(String, usize)>,
    /// The innermost exception, if the task failed.
    error: Option<String>,
    #[serde(default)]
    records: Vec<Value>,
}

fn cases() -> Vec<Case> {
    let text = std::fs::read_to_string(FILE).unwrap();
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

impl Case {
    fn topic(&self) -> String {
        format!("avro-golden-{}", self.name)
    }

    fn prepare(&self) -> (Scene, Connector) {
        let registry = Registry::shared();
        let mut scene = Scene::new("avro_golden");
        scene.sql(&format!(
            "create extension hstore; create type mood as enum ('sad', 'glad'); drop table outbox;
             create table outbox (id int primary key, aggregatetype text not null, {})",
            self.columns
        ));
        scene.create_slot();
        for (id, row) in self.rows.iter().enumerate() {
            scene.sql(&format!("insert into outbox values ({id}, 'order', {row})"));
        }
        scene.kafka.create_topic(&self.topic(), 1, &[]);
        if let Some(schema) = &self.registered {
            registry.register(&format!("{}-value", self.topic()), schema);
        }
        let mut connector = scene
            .connector()
            .apicurio_avro(registry.port)
            .set("plugin.name", "pgoutput")
            .set("topic.prefix", "shop")
            .set("snapshot.mode", "no_data")
            .set("extended.headers.enabled", "false")
            .set("value.converter.ignore.default.for.nullables", "false")
            .router("replace.null.with.default", "true")
            .router("route.topic.replacement", &self.topic());
        for (name, value) in &self.router {
            connector = connector.router(name, value);
        }
        for (name, value) in &self.converters {
            connector = connector.converters(name, value);
        }
        for (name, value) in &self.config {
            connector = connector.set(name, value);
        }
        (scene, connector)
    }

    fn read(&self, scene: &Scene) -> Vec<Value> {
        let records = consumer::read(&scene.kafka.bootstrap(), &[&self.topic()]);
        records.iter().map(|record| self.describe(record)).collect()
    }

    /// Ids vary between runs, so each is replaced with what it identifies.
    fn describe(&self, record: &Record) -> Value {
        let escaped = |bytes: &[u8]| json!(bytes.escape_ascii().to_string());
        let part = |bytes: &[u8]| match &self.prefix {
            Some((kind, size)) => json!([
                bytes[0],
                lookup(kind, &bytes[1..=*size]),
                escaped(&bytes[size + 1..])
            ]),
            None => escaped(bytes),
        };
        let headers = record
            .headers
            .iter()
            .map(|(name, value)| match name.rsplit_once('.') {
                Some((_, kind @ ("globalId" | "contentId"))) => {
                    json!([name, lookup(kind, value.as_ref().unwrap())])
                }
                _ => json!([name, value.as_deref().map(escaped)]),
            });
        json!({
            "key": record.key.as_deref().map(part),
            "value": record.value.as_deref().map(part),
            "headers": headers.collect::<Vec<_>>(),
        })
    }
}

fn lookup(kind: &str, bytes: &[u8]) -> Value {
    let registry = Registry::shared();
    let id = bytes.iter().fold(0, |id, byte| id << 8 | u64::from(*byte));
    let artifact = (kind == "globalId").then(|| {
        let found = registry.get(&format!("{APICURIO_API}/search/artifacts?globalId={id}"));
        json!([
            found["artifacts"][0]["groupId"],
            found["artifacts"][0]["id"]
        ])
    });
    let schema = registry.call("GET", &format!("{APICURIO_API}/ids/{kind}s/{id}"), "");
    json!({"size": bytes.len(), "artifact": artifact, "schema": schema})
}

#[test]
fn records_and_schemas_match_debezium() {
    let mut differences = Vec::new();
    for case in cases() {
        assert!(
            case.error.is_some() || case.records.len() == case.rows.len(),
            "{} is not recorded",
            case.name
        );
        let (mut scene, mut connector) = case.prepare();
        // Its event has a field that the registered schema lacks.
        if case.name == "latest" {
            connector = connector.set("event.converting.failure.handling.mode", "warn");
        }
        let sentinel = scene.position();
        let mut walpost = Walpost::start(&scene.worker(), &[&connector])
            .allowing("the registered schema lacks")
            .allowing("route event");
        let mut tail = Tail::new(&scene.kafka.bootstrap(), &[&case.topic()]);
        wait::until(&case.name, LONG, || {
            !walpost.is_running()
                || (tail.now().len() >= case.rows.len() && scene.confirmed() >= Some(sentinel))
        });
        let found = case.read(&scene);
        let code = (!walpost.is_running()).then(|| walpost.wait_exit(LONG).code().unwrap());
        if found != case.records || code != case.error.as_ref().map(|_| 4) {
            let (found, wanted) = (json!(found), json!(case.records));
            let log = walpost.complaints();
            differences.push(format!(
                "{}: {log:?}\n found {found}\nwanted {wanted}",
                case.name
            ));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
#[ignore = "records the cases that have no result yet, with real Debezium"]
fn record_new_cases() {
    let home = Scene::new("avro_connect");
    let worker = connect::worker(&home);
    let converter = installed("apicurio-converter-2.6.13.Final");
    let plugins = format!("{},{}", worker.get("plugin.path"), converter.display());
    let connect = Connect::start(&worker.set("plugin.path", &plugins));
    let mut lines = String::new();
    for mut case in cases() {
        if case.error.is_none() && case.records.is_empty() {
            record(&mut case, &connect);
        }
        lines += &format!("{}\n", json!(case));
    }
    std::fs::write(FILE, lines).unwrap();
}

fn record(case: &mut Case, connect: &Connect) {
    let (scene, connector) = case.prepare();
    let agent = http::agent(LONG);
    let url = format!("{}/connectors", connect.address);
    wait::until("Connect accepts the connector", LONG, || {
        let response = agent
            .post(&url)
            .header("content-type", "application/json")
            .send(connector.json());
        response.is_ok_and(|response| response.status().is_success())
    });
    let url = format!("{url}/{}", connector.name);
    let mut tail = Tail::new(&scene.kafka.bootstrap(), &[&case.topic()]);
    wait::until("the task finishes or fails", LONG, || {
        std::thread::sleep(Duration::from_millis(300));
        let mut response = agent.get(format!("{url}/status")).call().unwrap();
        let status: Value = response.body_mut().read_json().unwrap();
        let trace = status["tasks"][0]["trace"].as_str().unwrap_or_default();
        case.error = trace
            .lines()
            .rfind(|line| !line.starts_with('\t'))
            .map(str::to_owned);
        case.error.is_some() || tail.now().len() >= case.rows.len()
    });
    agent.delete(&url).call().unwrap();
    case.records = case.read(&scene);
    eprintln!("{}", json!(case));
}
