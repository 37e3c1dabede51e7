//! The `connect` image replaces a worker of real Debezium, with the same variables.

use std::time::Duration;

use serde_json::{Value, json};

use super::entrypoint::{JSON, LOOPBACK_DISTANCE};
use crate::support::connect::{self, Connect};
use crate::support::consumer::Record;
use crate::support::image::Image;
use crate::support::{Connector, Scene, Walpost, Worker, cleanup, http, ports, wait};

const JAVA_TIMEOUT: Duration = Duration::from_secs(180);

struct Container {
    image: &'static Image,
    variables: Vec<(String, String)>,
    port: u16,
}

impl Container {
    /// With the variables from which Debezium's image makes `worker`.
    fn new(worker: &Worker) -> Self {
        let image = Image::connect();
        let port = ports::free_with(&[LOOPBACK_DISTANCE]);
        let port_text = port.to_string();
        let variables = [
            ("BOOTSTRAP_SERVERS", worker.get("bootstrap.servers")),
            ("GROUP_ID", worker.get("group.id")),
            ("CONFIG_STORAGE_TOPIC", worker.get("config.storage.topic")),
            ("OFFSET_STORAGE_TOPIC", worker.get("offset.storage.topic")),
            ("STATUS_STORAGE_TOPIC", worker.get("status.storage.topic")),
            ("REST_PORT", port_text.as_str()),
            ("ADVERTISED_HOST_NAME", "127.0.0.1"),
            ("CONNECT_PLUGIN_PATH", "/kafka/connect"),
            ("CONNECT_KEY_CONVERTER_SCHEMAS_ENABLE", "false"),
            (
                "CONNECT_VALUE_CONVERTER",
                "org.apache.kafka.connect.storage.StringConverter",
            ),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Self {
            image,
            variables: variables.to_vec(),
            port,
        }
    }

    fn start(&self) -> Walpost {
        let mut arguments = self.image.words("/Cmd");
        arguments.extend(["--log-format", "json"].map(str::to_owned));
        Walpost::watch(self.image.container(&[], &self.variables, &arguments))
    }

    fn is_healthy(&self) -> bool {
        let test = self.image.words("/Healthcheck/Test");
        let mut command = self.image.exec(&[], &self.variables, &test[1..]);
        command.output().unwrap().status.success()
    }

    /// Runs a command that must succeed.
    #[track_caller]
    fn exec(&self, line: &str) {
        let words = Vec::from_iter(line.split(' ').map(str::to_owned));
        let mounts = [(cleanup::folder("tmp"), "/tmp".to_owned())];
        let output = self
            .image
            .exec(&mounts, &self.variables, &words)
            .output()
            .unwrap();
        assert!(output.status.success(), "{line}: {output:#?}");
    }
}

fn connector_for(scene: &Scene, table: &str) -> Connector {
    let name = format!("{}_{table}", scene.name);
    scene
        .connector()
        .named(&name)
        .set("plugin.name", "pgoutput")
        .set("slot.name", &name)
        .set("publication.name", &name)
        .set("table.include.list", &format!("public.{table}"))
}

/// What a consumer sees, without what differs between two events and without the context headers.
fn shape(record: &Record) -> Value {
    let headers = record.headers.iter().map(|(name, _)| name);
    let headers = Vec::from_iter(headers.filter(|name| !name.starts_with("__debezium.context.")));
    json!([record.key_text(), record.json()["schema"], headers])
}

#[test]
fn the_connect_image_replaces_debeziums_with_the_same_variables() {
    let mut scene = Scene::new("switch");
    let worker = connect::worker(&scene)
        .set("key.converter", JSON)
        .set("key.converter.schemas.enable", "false")
        .set("value.converter", JSON);
    let container = Container::new(&worker);
    let changes = connector_for(&scene, "other")
        .set("topic.prefix", &scene.topic("tables"))
        .without("transforms")
        .without("transforms.outbox.type")
        .without("transforms.outbox.route.topic.replacement");
    let (mut events, mut rows) = (scene.tail("order"), scene.tail("tables.public.other"));
    let write = |scene: &mut Scene, n: i64| {
        scene.event("k", n);
        scene.sql(&format!("update other set note = '{n}'"));
    };

    scene.sql("insert into other default values");
    write(&mut scene, 1);
    let mut debezium = Connect::start(&worker);
    debezium.create(&connector_for(&scene, "outbox"));
    debezium.create(&changes);
    events.within(1, JAVA_TIMEOUT);
    rows.within(1, JAVA_TIMEOUT);
    write(&mut scene, 2);
    events.within(2, JAVA_TIMEOUT);
    rows.within(2, JAVA_TIMEOUT);
    container.exec("walpost check");
    debezium.stop();

    write(&mut scene, 3);
    assert!(!container.is_healthy());
    let mut walpost = container.start().allowing_codes(&[
        "config_warning",
        "rows_changed_without_events",
        "table_missing",
        "table_used_during_wait",
    ]);
    // The entry point's warning is not JSON.
    let ignored = "CONNECT_VALUE_CONVERTER is ignored";
    walpost.allow(ignored);
    walpost.wait_log(ignored);
    walpost.wait_ready();
    assert!(container.is_healthy());
    let port = container.port;
    container.exec(&format!("curl -f http://localhost:{port}/connectors"));
    let status = std::fs::read_to_string(format!("/proc/{}/status", walpost.pid())).unwrap();
    assert!(status.contains("Uid:\t1001\t"), "{status}");
    write(&mut scene, 4);
    events.at_least(4);

    // Debezium's offset does not show whether its last update was sent whole.
    let found = rows.exactly(5);
    let note = |it: &Record| it.json()["payload"]["after"]["note"].clone();
    assert_eq!(
        Vec::from_iter(found.iter().map(note)),
        ["1", "2", "2", "3", "4"]
    );
    for record in found {
        assert_eq!(shape(record), shape(&found[0]));
    }
    let name = &changes.name;
    container.exec(&format!("walpost verify {name} --repair"));
    container.exec(&format!("walpost verify {name} --dismiss"));
    container.exec(&format!(
        "walpost snapshot {name} --table public.other --wait"
    ));
    rows.exactly(6);

    let late = connector_for(&scene, "late");
    let headers = [("content-type", "application/json")];
    let register = |port| http::send(port, "POST", "/connectors", &headers, &late.json()).unwrap();
    assert_eq!(register(port).status, 403);
    let answer = register(port + LOOPBACK_DISTANCE);
    assert_eq!(answer.status, 201, "{answer:?}");
    let path = format!("/connectors/{}/status", late.name);
    wait::until("the task runs without its table", wait::SOON, || {
        walpost.get(&path).json()["tasks"][0]["state"] == "RUNNING"
    });
    scene.sql(
        "create table late (like outbox including all);
         insert into late (aggregatetype, aggregateid, payload) values ('order', 'k', '{\"n\": 5}')",
    );
    let found = events.exactly(5);
    for (record, n) in found.iter().zip(1..) {
        assert_eq!(shape(record), shape(&found[0]));
        assert_eq!(record.json()["payload"], format!("{{\"n\": {n}}}"));
    }
    walpost.stop();

    let path = "/kafka/config/connect-distributed.properties";
    let mounts = [(worker.write(&cleanup::folder("config")), path.to_owned())];
    Walpost::watch(
        container
            .image
            .container(&mounts, &container.variables, &[]),
    )
    .expect_exit(2, &[path]);
}
