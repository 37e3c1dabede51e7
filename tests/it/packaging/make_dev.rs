//! `make dev`, used as its guide says.

#[allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "its output is under test"
)]
#[path = "../../demo/dev.rs"]
mod dev;

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};

use postgres::{Client, NoTls};
use serde_json::Value;

use crate::manual::read;
use crate::manual::samples::{DEV_GUIDE, expect_first_event, first_event_insert};
use crate::support::cleanup::{self, Service, Signal};
use crate::support::manual::snippet;
use crate::support::plain::plain;
use crate::support::{command, http, logs, ports, services, wait, weight};

/// Runs the demo's module from this binary, which saves the tests a build of the demo.
#[test]
#[ignore = "the process that the other tests of this module start"]
fn child() {
    dev::run();
}

struct Dev {
    process: Service,
    checkout: PathBuf,
}

impl Dev {
    fn start([database, kafka, ui]: [u16; 3]) -> Self {
        let checkout = cleanup::folder("checkout");
        let log = logs::open(&checkout.join("dev.log"));
        let mut child = plain(std::env::current_exe().unwrap());
        child
            .args(["--ignored", "--nocapture", "packaging::make_dev::child"])
            .envs(std::env::vars().filter(|(name, _)| name.starts_with("WALPOST_TEST_")))
            .env("WALPOST_BIN", command::binary())
            .env("WALPOST_CACHE", services::cache())
            .env("DEV_POSTGRES_PORT", database.to_string())
            .env("DEV_KAFKA_PORT", kafka.to_string())
            .env("DEV_UI_PORT", ui.to_string())
            .current_dir(&checkout)
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        let process = Service::start(&mut child, "TERM");
        Self { process, checkout }
    }

    /// All output, once it contains `text`.
    fn wait_output(&mut self, text: &str) -> String {
        wait::value(text, 4 * wait::SOON, || {
            let is_running = self.process.ended().is_none();
            let output = read(self.checkout.join("dev.log"));
            assert!(is_running || output.contains(text), "{output}");
            output.contains(text).then_some(output)
        })
    }
}

fn bash(directory: &Path, script: &str) {
    let mut bash = plain("bash");
    bash.args(["-ec", script]).current_dir(directory);
    let output = bash.output().unwrap();
    assert!(output.status.success(), "{script}: {output:#?}");
}

/// The command on `page` that begins with `start`.
fn documented(page: &str, start: &str) -> String {
    let text = read(page).replace("\\\n", "");
    let mut lines = text.lines().map(str::trim);
    lines.find(|it| it.starts_with(start)).unwrap().to_owned()
}

fn expect_starters_to_have_the_settings_of(file: &Path) {
    let init: Value = serde_json::from_str(&read(file)).unwrap();
    let compose: Value = serde_json::from_str(&read("docker/connector.json")).unwrap();
    let kubernetes = read("docs/kubernetes.md").replace('"', "");
    let connections = ["bootstrap.servers", "database.", "listeners"];
    for (name, value) in init["config"].as_object().unwrap() {
        if !connections.iter().any(|prefix| name.starts_with(prefix)) {
            assert_eq!(compose["config"][name], *value, "Compose: {name}");
            let line = format!(" {name}: {}\n", value.as_str().unwrap());
            assert!(kubernetes.contains(&line), "kubernetes.md lacks{line}");
        }
    }
}

fn expect_the_password_to_move_to_the_environment(files: &Path) {
    let script = [
        "mkdir deployed; cp shop.json shop.secret deployed; cd deployed",
        &documented("docs/install.md", "sed -i"),
        &documented("docs/install.md", "export "),
        "grep env:WALPOST_DB_PASSWORD shop.json",
        "../walpost preview shop.json | grep OrderPaid",
    ]
    .join("\n");
    bash(files, &script);
}

#[test]
fn the_guide_works_until_ctrl_c_removes_everything() {
    weight::with_jvms(1);
    let [database, kafka, ui] = [ports::free(), ports::free(), ports::free()];
    let mut dev = Dev::start([database, kafka, ui]);
    let output = dev.wait_output("Ready.");
    let url = format!("postgresql://postgres:postgres@127.0.0.1:{database}/shop");
    let bootstrap = format!("127.0.0.1:{kafka}");
    let follow = documented(DEV_GUIDE, "target/dev/walpost preview");
    for text in [&url, &bootstrap, &format!("http://127.0.0.1:{ui}"), &follow] {
        assert!(output.contains(text.as_str()), "no {text} in {output}");
    }
    assert_eq!(http::get(ui, "/health/ready").unwrap().status, 200);

    let mut client = Client::connect(&url, NoTls).unwrap();
    client.batch_execute(&first_event_insert()).unwrap();
    expect_first_event(&mut client, &bootstrap);
    let link = dev.checkout.join("target/dev");
    let files = fs::read_link(&link).unwrap();
    expect_starters_to_have_the_settings_of(&files.join("shop.json"));

    client.batch_execute("CREATE DATABASE billing").unwrap();
    let init = documented(DEV_GUIDE, "target/dev/walpost init")
        .replace(":15432/", &format!(":{database}/"))
        .replace("127.0.0.1:19092 ", &format!("{bootstrap} "));
    bash(&dev.checkout, &init);
    // After the second `init`, which must not have changed the first connector's password.
    expect_the_password_to_move_to_the_environment(&files);

    let alter = "alter publication dbz_publication";
    client
        .batch_execute(&format!("{alter} set (publish = '')"))
        .unwrap();
    dev.wait_output("If you have dropped the outbox");
    for page in ["docs/table-changes.md", "docs/outbox-reference.md"] {
        let only_inserts = snippet(page, "ALTER PUBLICATION dbz_publication");
        client.batch_execute(&only_inserts).unwrap();
    }

    let poison = "insert into outbox (aggregatetype, aggregateid, type, payload)
                  values ('order', '1', 'T', to_jsonb(repeat('x', 2000000)))";
    client.batch_execute(poison).unwrap();
    let output = dev.wait_output("run `make dev` again");
    assert!(output.contains("max.message.bytes"), "{output}");
    client.batch_execute("select from outbox").unwrap();
    drop(client);

    dev.process.signal(Signal::INT);
    assert!(dev.process.wait("make dev", wait::SOON).success());
    assert!(!link.is_symlink());
    assert!(!files.parent().unwrap().exists(), "the data is removed");
    for port in [database, kafka, ui] {
        assert!(TcpStream::connect(("127.0.0.1", port)).is_err(), "{port}");
    }
}

#[test]
fn a_busy_port_is_reported_with_its_variable() {
    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = busy.local_addr().unwrap().port();
    let mut dev = Dev::start([ports::free(), port, ports::free()]);
    let output = dev.wait_output("set DEV_KAFKA_PORT");
    assert!(output.contains(&format!("127.0.0.1:{port}")), "{output}");
    assert_eq!(dev.process.wait("make dev", wait::SOON).code(), Some(2));
}
