//! `docker/connect-entrypoint.sh`, outside any image.

use std::process::Command;

use crate::support::plain::plain;
use crate::support::{Scene, Walpost, cleanup, command, connect, http, ports, postgres};

pub(super) const JSON: &str = "org.apache.kafka.connect.json.JsonConverter";

/// How far the port of the loopback listener is above that of the first listener.
pub(super) const LOOPBACK_DISTANCE: u16 = 700;

/// `variables` has `NAME=value` words.
fn entrypoint(variables: &str, arguments: &[&str]) -> Command {
    let root = env!("CARGO_MANIFEST_DIR");
    let tools = cleanup::folder("bin");
    std::os::unix::fs::symlink(command::binary(), tools.join("walpost")).unwrap();
    let path = format!("{}:{}", tools.display(), std::env::var("PATH").unwrap());
    let mut command = plain(format!("{root}/docker/connect-entrypoint.sh"));
    command.args(arguments).env("PATH", path);
    command.envs(pairs(variables));
    command
}

fn pairs(variables: &str) -> impl Iterator<Item = (&str, &str)> {
    let words = variables.split_whitespace();
    words.map(|word| word.split_once('=').unwrap())
}

/// Returns the warnings.
#[track_caller]
fn assert_exports(variables: &str, expected: &str) -> String {
    let output = entrypoint(variables, &["env"]).output().unwrap();
    let exported = String::from_utf8(output.stdout).unwrap();
    for line in expected.split_whitespace() {
        assert!(exported.lines().any(|it| it == line), "{line}: {exported}");
    }
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn debeziums_variables_and_their_defaults_overwrite_their_twins() {
    let warnings = assert_exports(
        "BOOTSTRAP_SERVERS=k:1 CONNECT_BOOTSTRAP_SERVERS=k:1 GROUP_ID= KEY_CONVERTER=K
         CONNECT_VALUE_CONVERTER=V REST_PORT=tcp://rest:80 HOST_NAME=h CONNECT_AUTO-REGISTER=true",
        &format!(
            "CONNECT_GROUP_ID=1 CONNECT_KEY_CONVERTER=K CONNECT_VALUE_CONVERTER={JSON}
             CONNECT_STATUS_STORAGE_TOPIC=connect-status CONNECT_REST_PORT=8083
             CONNECT_REST_HOST_NAME= CONNECT_REST_ADVERTISED_HOST_NAME=h CONNECT_AUTO-REGISTER=true
             CONNECT_CHANGE_EVENTS=true CONNECT_TABLE_WAIT_ENABLED=true"
        ),
    );
    assert_eq!(warnings.lines().count(), 1, "{warnings}");
    assert!(warnings.contains("CONNECT_VALUE_CONVERTER is ignored"));
    let kept = "BOOTSTRAP_SERVERS=k:1 CONNECT_STATUS_STORAGE_TOPIC=s CONNECT_CHANGE_EVENTS=false
                CONNECT_TABLE_WAIT_ENABLED=false WALPOST_URL=u";
    assert_eq!(assert_exports(kept, kept), "");
}

#[test]
fn confluents_variables_apply_as_they_are() {
    let kept = "CONNECT_GROUP_ID=g CONNECT_VALUE_CONVERTER=V CONNECT_REST_PORT=1 GROUP_ID=other";
    assert_eq!(assert_exports(kept, kept), "");
    let without_broker = entrypoint(kept, &[]).output().unwrap();
    assert_eq!(without_broker.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&without_broker.stderr).contains("set BOOTSTRAP_SERVERS"));
}

#[test]
fn apicurio_registry_is_rejected_with_settings_that_select_avro() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/docker/connector.json");
    let avro = "io.apicurio.registry.utils.converter.AvroConverter";
    let registry = "APICURIO_REGISTRY=http://user:planted-secret@registry/apis/registry/v2";
    for broker in ["BOOTSTRAP_SERVERS=k:1", "CONNECT_BOOTSTRAP_SERVERS=k:1"] {
        let variables = format!("{broker} {registry}");
        let mut message = String::new();
        for arguments in [
            &[][..],
            &["start"],
            &["walpost", "check"],
            &["/usr/local/libexec/walpost", "run"],
        ] {
            let output = entrypoint(&variables, arguments).output().unwrap();
            assert_eq!(output.status.code(), Some(2), "{output:?}");
            message = String::from_utf8(output.stderr).unwrap();
            assert!(
                message.starts_with("error[config_invalid]: APICURIO_REGISTRY"),
                "{message}"
            );
            assert!(!message.contains("planted-secret"), "{message}");
        }

        let (_, settings) = message.split_once('\n').unwrap();
        let settings = settings.replace("=URL", "=https://registry/apis/registry/v2");
        let variables =
            format!("{broker} APICURIO_REGISTRY= WALPOST_DB_PASSWORD=unused-password {settings}");
        let converters = format!("CONNECT_KEY_CONVERTER={avro} CONNECT_VALUE_CONVERTER={avro}");
        assert_eq!(assert_exports(&variables, &converters), "");
        let output = entrypoint(&variables, &["walpost", "validate", file])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(!format!("{output:?}").contains("unknown"), "{output:?}");
    }
}

#[test]
fn commands_get_the_url_of_the_workers_listener() {
    for (listeners, url) in [
        ("", "http://localhost:7"),
        ("HTTP://0.0.0.0:1/", "http://localhost:1"),
        ("https://[::]:1", "https://localhost:1"),
        ("https://:1,http://h:2", "http://h:2"),
        ("http://:1,http://127.0.0.1:2", "http://127.0.0.1:2"),
    ] {
        let variables = format!(
            "BOOTSTRAP_SERVERS=k:1 REST_PORT=7 CONNECT_LISTENERS={listeners} CONNECT_REST_WRITE=all"
        );
        assert_exports(&variables, &format!("WALPOST_URL={url}"));
    }
}

#[test]
fn a_read_only_worker_gets_one_loopback_listener_for_commands() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/docker/connect-entrypoint.sh");
    for (variables, first, port) in [
        ("BOOTSTRAP_SERVERS=k:1", "http://:8083", 8783),
        (
            "BOOTSTRAP_SERVERS=k:1 REST_PORT=65000",
            "http://:65000",
            64300,
        ),
        ("CONNECT_REST_PORT=7 CONNECT_REST_WRITE=", "http://:7", 707),
        ("CONNECT_LISTENERS=https://h:1/", "https://h:1/", 701),
        (
            "CONNECT_LISTENERS=http://:1,http://127.0.0.1:2",
            "http://:1",
            2,
        ),
    ] {
        let url = format!("http://127.0.0.1:{port}");
        let listeners = format!("CONNECT_LISTENERS={first},{url}");
        assert_exports(variables, &format!("{listeners} WALPOST_URL={url}"));
        // In the image, `walpost` runs the script again.
        let twice = entrypoint(variables, &[script, "env"]).output().unwrap();
        let exported = String::from_utf8_lossy(&twice.stdout);
        assert!(exported.lines().any(|line| line == listeners), "{exported}");
        assert!(twice.stderr.is_empty(), "{twice:?}");
    }
}

#[test]
fn the_binary_warns_of_a_converter_that_debeziums_image_ignores() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/docker/connector.json");
    let text = std::fs::read_to_string(file).unwrap();
    let string = "org.apache.kafka.connect.storage.StringConverter";
    let mut connector: serde_json::Value = serde_json::from_str(&text).unwrap();
    let config = &mut connector["config"];
    config["connector.class"] = "io.debezium.connector.postgresql.PostgresConnector".into();
    config["topic.prefix"] = "shop".into();
    config["key.converter"] = string.into();
    let file = cleanup::folder("connector").join("shop.json");
    std::fs::write(&file, connector.to_string()).unwrap();
    for (variables, converter, warns) in [
        ("BOOTSTRAP_SERVERS=k:1".to_owned(), string, true),
        ("BOOTSTRAP_SERVERS=k:1".to_owned(), JSON, false),
        (
            format!("BOOTSTRAP_SERVERS=k:1 VALUE_CONVERTER={string}"),
            JSON,
            true,
        ),
        (
            format!("BOOTSTRAP_SERVERS=k:1 VALUE_CONVERTER={string}"),
            string,
            false,
        ),
        ("CONNECT_BOOTSTRAP_SERVERS=k:1".to_owned(), string, false),
    ] {
        let mut environment = Vec::from_iter(pairs(&variables));
        environment.extend([
            ("CONNECT_KEY_CONVERTER", converter),
            ("CONNECT_VALUE_CONVERTER", converter),
            ("WALPOST_DB_PASSWORD", "unused-password"),
        ]);
        let validated = command::run_with(&["validate", file.to_str().unwrap()], &environment);
        let text = validated.expect(0).text();
        assert_eq!(text.contains("CONNECT_VALUE_CONVERTER"), warns, "{text}");
        assert!(!text.contains("CONNECT_KEY_CONVERTER"), "{text}");
    }
}

#[test]
fn the_network_needs_authentication_or_one_line_to_change_connectors() {
    let mut scene = Scene::new("entrypoint");
    let worker = connect::worker_topics(&scene);
    let port = ports::free_with(&[LOOPBACK_DISTANCE]);
    let variables = format!(
        "BOOTSTRAP_SERVERS={} GROUP_ID={} REST_PORT={port} ADVERTISED_HOST_NAME=127.0.0.1
         CONFIG_STORAGE_TOPIC={} OFFSET_STORAGE_TOPIC={} STATUS_STORAGE_TOPIC={}
         KEY_CONVERTER=StringConverter VALUE_CONVERTER=StringConverter
         CONNECT_OFFSET_STORAGE_PARTITIONS=1 CONNECT_STATUS_STORAGE_PARTITIONS=1
         CONNECT_CONFIG_PROVIDERS_ENV_CLASS=org.apache.kafka.common.config.provider.EnvVarConfigProvider",
        scene.kafka.bootstrap(),
        scene.name,
        worker.get("config.storage.topic"),
        worker.get("offset.storage.topic"),
        worker.get("status.storage.topic"),
    );
    let start = |variables: &str| {
        let mut walpost = Walpost::watch(entrypoint(variables, &["start", "--log-format", "json"]));
        walpost.wait_ready();
        walpost
    };
    let connector = scene.connector().set("database.user", "${env:GROUP_ID}");
    let register = |header: (&str, &str)| {
        let headers = [("content-type", "application/json"), header];
        http::send(port, "POST", "/connectors", &headers, &connector.json()).unwrap()
    };
    let anonymous = ("accept", "*/*");
    let line = "CONNECT_REST_WRITE=all";
    let config = format!("/connectors/{}/config", scene.name);
    let password = || http::get(port, &config).unwrap().json()["database.password"].clone();

    let mut walpost = start(&variables);
    walpost.wait_log(line);
    let rejected = register(anonymous);
    assert_eq!(rejected.status, 403, "{rejected:?}");
    assert!(rejected.body.contains(line), "{rejected:?}");
    let headers = [("content-type", "application/json")];
    let valid = scene.connector().json();
    let created = http::send(
        port + LOOPBACK_DISTANCE,
        "POST",
        "/connectors",
        &headers,
        &valid,
    )
    .unwrap();
    assert_eq!(created.status, 201, "{created:?}");
    walpost.wait_log("streaming has started");
    assert_eq!(password(), "******");
    let restarted = entrypoint(&variables, &["walpost", "restart", &scene.name])
        .output()
        .unwrap();
    assert!(restarted.status.success(), "{restarted:?}");
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    let health = entrypoint(&variables, &["healthcheck"]).output().unwrap();
    assert!(health.status.success(), "{health:?}");
    walpost.stop();

    let mut walpost = start(&format!("{variables} {line}"));
    assert!(!walpost.log().contains(line));
    let answer = register(anonymous);
    assert!(answer.body.contains("declares no provider"), "{answer:?}");
    assert_eq!(register(("origin", "http://other.invalid")).status, 403);
    assert_eq!(password(), postgres::PASSWORD);
    walpost.stop();

    let users = cleanup::folder("users").join("users");
    std::fs::write(&users, "a=b\n").unwrap();
    let variables = format!("{variables} CONNECT_REST_USERS_FILE={}", users.display());
    let mut walpost = start(&variables);
    assert!(!walpost.log().contains(line));
    assert_eq!(register(anonymous).status, 401);
    assert_eq!(register(("authorization", "Basic YTpi")).status, 400);
    let health = entrypoint(&variables, &["healthcheck"]).output().unwrap();
    assert!(health.status.success(), "{health:?}");
    walpost.stop();
}
