//! `make dev`: Postgres with an empty outbox, Kafka and walpost on fixed ports, until Ctrl-C.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

use crate::support::cleanup::{self, Service};
use crate::support::kafka::Options;
use crate::support::plain::plain;
use crate::support::{Kafka, Postgres, command, http};

/// A link to a temporary directory, so that the files are removed however this process ends.
const LINK: &str = "target/dev";

struct Ports {
    postgres: u16,
    kafka: u16,
    ui: u16,
}

impl Ports {
    /// The defaults are those of `docker/compose.yaml`.
    fn from_environment() -> Result<Self, String> {
        // All three are bound at once, which also detects a port that is given twice.
        let listeners = [
            bind("DEV_POSTGRES_PORT", "15432")?,
            bind("DEV_KAFKA_PORT", "19092")?,
            bind("DEV_UI_PORT", "18083")?,
        ];
        let [postgres, kafka, ui] = listeners.map(|it| it.local_addr().unwrap().port());
        Ok(Self {
            postgres,
            kafka,
            ui,
        })
    }

    fn database_url(&self) -> String {
        let port = self.postgres;
        format!("postgresql://postgres:postgres@127.0.0.1:{port}/shop")
    }
}

fn bind(variable: &str, default: &str) -> Result<TcpListener, String> {
    let text = std::env::var(variable).unwrap_or_else(|_| default.to_owned());
    let port: u16 = text
        .parse()
        .map_err(|_| format!("{variable} must be a port number, not {text:?}"))?;
    TcpListener::bind(("127.0.0.1", port)).map_err(|error| {
        format!(
            "listen on 127.0.0.1:{port}: {error}; stop the program that uses this port, such as \
             Compose or another `make dev`, or set {variable}"
        )
    })
}

/// Expects the checkout as the working directory.
pub(super) fn run() {
    let ports = Ports::from_environment().unwrap_or_else(|message| {
        eprintln!("make dev: {message}");
        std::process::exit(2)
    });
    println!("starting Postgres, Kafka and walpost …");
    serve(&ports);
    cleanup::finish();
    // The link dangles now, unless a later `make dev` on other ports has replaced it.
    if !Path::new(LINK).exists() {
        let _ = fs::remove_file(LINK);
    }
    println!("\nstopped; the servers and their data are removed");
}

fn serve(ports: &Ports) {
    let postgres = Postgres::on_port(
        ports.postgres,
        &[
            ("max_slot_wal_keep_size", "10GB"),
            ("track_commit_timestamp", "on"),
        ],
    );
    postgres.create_database("shop");
    postgres
        .connect("shop")
        .batch_execute("alter role postgres password 'postgres'")
        .unwrap();
    let kafka = Kafka::start(&Options {
        port: Some(ports.kafka),
        ..Options::default()
    });

    let directory = cleanup::folder("dev");
    let file = directory.join("shop.json");
    init(ports, &kafka.bootstrap(), &file);
    symlink(command::binary(), directory.join("walpost")).unwrap();
    fs::create_dir_all("target").unwrap();
    let _ = fs::remove_file(LINK);
    symlink(&directory, LINK).expect("target/dev can be replaced");

    let mut run = plain(command::binary());
    run.args(["run", "--log-level", "warn"]).arg(&file);
    let mut walpost = Service::start(run.stdin(Stdio::null()), "KILL");
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(report_until_signal(ports, &mut walpost));
}

/// Runs the real `init`, so that the table and the settings are those of a later installation.
fn init(ports: &Ports, bootstrap: &str, file: &Path) {
    let url = format!("--url={}", ports.database_url());
    let brokers = format!("--bootstrap-servers={bootstrap}");
    let output = format!("--output={}", file.display());
    command::run(&["init", "--yes", &url, &brokers, &output]).expect(0);
    // In the file instead of the environment, so that a restart by hand keeps the port.
    let mut connector: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    connector["config"]["listeners"] = format!("http://127.0.0.1:{}", ports.ui).into();
    fs::write(file, format!("{connector:#}\n")).unwrap();
}

/// The servers outlive a failed walpost, so that the developer can inspect the cause.
async fn report_until_signal(ports: &Ports, walpost: &mut Service) {
    let mut interrupt = signal(SignalKind::interrupt()).unwrap();
    let mut terminate = signal(SignalKind::terminate()).unwrap();
    let report = async {
        explain_exit(watch(ports, walpost).await);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        () = report => {}
    }
}

/// Prints the addresses once walpost is ready, and returns when it exits.
async fn watch(ports: &Ports, walpost: &mut Service) -> ExitStatus {
    let mut has_started = false;
    let mut was_ready = false;
    loop {
        if let Some(status) = walpost.ended() {
            return status;
        }
        let is_ready = http::get(ports.ui, "/health/ready").is_some_and(|it| it.status == 200);
        if is_ready && !has_started {
            has_started = true;
            print_addresses(ports);
        } else if was_ready && !is_ready {
            // The advice in walpost's log preserves events, which takes more steps than a reset needs.
            println!(
                "\nwalpost is not ready. If you have dropped the outbox, ignore its advice and restart \
                 `make dev`, which removes all data."
            );
        }
        was_ready = is_ready;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn print_addresses(ports: &Ports) {
    println!(
        "
  Postgres  {}
  Kafka     127.0.0.1:{}
  Web UI    http://127.0.0.1:{}

Each row that you insert into the table outbox is published to the topic outbox.event.<aggregatetype>.
To watch new events, run this in another terminal:

  {LINK}/walpost preview --follow {LINK}/shop.json

Ready. Ctrl-C removes the servers and their data.",
        ports.database_url(),
        ports.kafka,
        ports.ui
    );
}

fn explain_exit(status: ExitStatus) {
    println!(
        "
walpost has stopped ({status}); see its log above. Postgres and Kafka are still running.
To start over, as after a reset of the database, press Ctrl-C and run `make dev` again.
To keep your data, fix the cause and run this in another terminal:

  {LINK}/walpost run {LINK}/shop.json"
    );
}
