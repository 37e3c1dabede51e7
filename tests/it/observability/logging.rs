//! The log: its levels, a pipe that is not read, and names with control characters.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Lines, PipeReader};
use std::time::Duration;

use serde_json::Value;

use crate::support::cleanup::{self, Service, Signal};
use crate::support::command::{binary, run_files};
use crate::support::connector::write_files;
use crate::support::http::{self, Metrics};
use crate::support::plain::plain;
use crate::support::{Scene, wait};

const DROPPED: &str = "walpost_dropped_log_lines_total";

/// A `walpost run` that logs one line for each poison event.
struct Piped {
    process: Service,
    log: Lines<BufReader<PipeReader>>,
    port: u16,
}

impl Piped {
    fn start(scene: &mut Scene) -> Self {
        scene.create_slot();
        // Each line has the name twice, so that fewer lines fill the queue.
        let connector = scene
            .connector()
            .named(&"n".repeat(240))
            .set("errors.tolerance", "all");
        let (reader, writer) = std::io::pipe().unwrap();
        let process = Service::start(
            plain(binary())
                .args(["run", "--log-format", "json"])
                .env("WALPOST_LOG", "info,librdkafka=trace")
                .args(write_files(&scene.worker(), &[&connector]))
                .stderr(writer),
            "KILL",
        );
        let mut log = BufReader::new(reader).lines();
        let port = log.by_ref().find_map(|line| {
            let line: Value = serde_json::from_str(&line.unwrap()).ok()?;
            line["address"].as_str()?.rsplit_once(':')?.1.parse().ok()
        });
        let port = port.expect("a line names the HTTP port");
        Self { process, log, port }
    }

    /// Writes `poison` events and then a valid one, which has to be delivered.
    fn deliver_after(&self, scene: &mut Scene, poison: u64) -> Metrics {
        scene.events("invalid topic", "k", 1, poison.cast_signed());
        scene.event("k", 0);
        scene.tail("order").at_least(1);
        assert_eq!(http::get(self.port, "/health/live").unwrap().status, 200);
        Metrics::scrape(self.port).unwrap()
    }

    /// Stops the process, and returns how many poison events the rest of the log names and reports as dropped.
    /// The reader takes `pause` for each line.
    fn stop_and_read(mut self, pause: Duration) -> (u64, u64) {
        self.process.signal(Signal::TERM);
        let lines: Vec<String> = self
            .log
            .map(Result::unwrap)
            .inspect(|_| std::thread::sleep(pause))
            .collect();
        let lines: Vec<Value> = lines
            .iter()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        assert!(self.process.wait("the exit", wait::SOON).success());
        assert!(lines.iter().any(|line| line["message"] == "stopped"));
        let errors = lines.iter().filter(|line| line["level"] == "ERROR");
        let dropped = lines.iter().filter_map(|line| line["lines"].as_u64());
        (errors.count() as u64, dropped.sum())
    }
}

#[test]
fn a_reader_that_pauses_loses_no_line() {
    let mut scene = Scene::new("log");
    let walpost = Piped::start(&mut scene);
    let metrics = walpost.deliver_after(&mut scene, 300);
    assert_eq!(metrics.get(DROPPED, &[]), Some(0.0));
    assert_eq!(walpost.stop_and_read(Duration::ZERO), (300, 0));
}

#[test]
fn lines_beyond_the_queue_are_counted_and_reported() {
    const POISON: u64 = 7_000;
    let mut scene = Scene::new("log");
    let walpost = Piped::start(&mut scene);
    let counted = walpost.deliver_after(&mut scene, POISON).sum(DROPPED, &[]);
    // Too slow to read the whole queue before the exit.
    let (logged, dropped) = walpost.stop_and_read(Duration::from_millis(2));
    assert!(counted > 0.0 && dropped as f64 >= counted);
    assert!(
        logged < POISON && logged + dropped >= POISON,
        "{logged} {dropped}"
    );
}

#[test]
fn a_blocked_log_does_not_block_shutdown() {
    let mut scene = Scene::new("log");
    let mut walpost = Piped::start(&mut scene);
    walpost.deliver_after(&mut scene, 300);
    walpost.process.signal(Signal::TERM);
    assert!(walpost.process.wait("the exit", wait::SOON).success());
}

#[test]
fn a_table_name_cannot_forge_a_text_line_or_control_the_terminal() {
    let mut scene = Scene::new("escapes");
    scene.create_slot();
    scene.sql("create table \"out\nforged\r\u{1b}[2J\" (like outbox including all)");
    let connector = (scene.connector()).set("table.include.list", r"public\.out[\s\S]*");
    let log = cleanup::folder("log").join("stderr");
    let _process = Service::start(
        plain(binary())
            .arg("run")
            .args(write_files(&scene.worker(), &[&connector]))
            .stderr(File::create(&log).unwrap()),
        "KILL",
    );
    let line = wait::value("the table is added", wait::SOON, || {
        let text = fs::read_to_string(&log).unwrap();
        let (_, rest) = text.split_once("changed the publication")?;
        Some(rest.split_once('\n')?.0.to_owned())
    });
    assert!(line.contains(r"out\u000aforged\u000d"), "{line:?}");
    assert!(!line.contains(char::is_control), "{line:?}");
}

#[test]
fn an_error_names_its_connector_at_every_log_level() {
    let mut scene = Scene::new("level");
    scene.create_slot();
    scene.events("invalid topic", "k", 1, 1);
    let connector = scene.connector().named("orders");
    for level in ["warn", "error"] {
        let words = ["run", "--log-level", level];
        let finished = run_files(&words, &scene.worker(), &[&connector]).expect(4);
        let mut lines = finished.stderr.lines();
        let error = lines.find(|line| line.contains("poison_event")).unwrap();
        assert!(error.contains("name=\"orders\""), "{level}: {error}");
    }
}
