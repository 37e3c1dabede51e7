//! What the commands that run once print: JSON, warnings and progress.

use serde_json::{Value, json};

use super::cli::{good, worker};
use crate::support::command::{Finished, run, run_files, run_with};
use crate::support::connector::write_files;
use crate::support::terminal::Terminal;
use crate::support::{Scene, Walpost, cleanup, ports, wait};

/// The JSON of a command that has ended with `code`.
#[track_caller]
fn report(finished: Finished, code: i32) -> Value {
    let report = finished.expect(code).json();
    assert_eq!(report["ok"], code == 0, "{report}");
    report
}

#[test]
fn a_failure_is_json_too() {
    let closed = format!("127.0.0.1:{}", ports::free());
    let invalid = good().set("snapshot.mode", "sometimes");
    for command in [&["validate"][..], &["check"], &["offsets", "show"]] {
        let words = [command, &["--format", "json"]].concat();
        let errors = &report(run_files(&words, &worker(), &[&invalid]), 2)["errors"];
        assert_eq!(errors[0]["property"], "snapshot.mode", "{errors}");
        assert_eq!(errors[0]["code"], "config_invalid");
    }
    let words = ["snapshot", "shop", "--url", &closed, "--format", "json"];
    let message = report(run(&words), 5)["errors"][0]["message"].to_string();
    assert!(message.contains("reach a running walpost"), "{message}");
}

#[test]
fn the_json_of_validate_hides_a_secret_that_json_would_escape() {
    let files = write_files(
        &worker(),
        &[&good().set("database.dbname", "${env:SECRET}")],
    );
    let mut words = vec!["validate", "--format", "json"];
    words.extend(files.iter().map(String::as_str));
    let secret = [("SECRET", "planted-\"da\\tabase")];
    let connector = &report(run_with(&words, &secret), 0)["connectors"][0];
    assert_eq!(connector["name"], "shop");
    assert_eq!(connector["hosts"], json!(["localhost:5432"]));
    assert_eq!(connector["database"], "${env:SECRET}");
}

#[test]
fn a_command_prints_plain_warnings_unless_a_log_is_asked_for() {
    let worker = worker().set("offset.flush.interval.ms", "0");
    let connector = good().set("rest.extension.classes", "io.debezium.Extension");
    let files = write_files(&worker, &[&connector]);
    let validate = |options: &[&str], environment: &[(&str, &str)]| {
        let mut words = [&["validate"], options].concat();
        words.extend(files.iter().map(String::as_str));
        run_with(&words, environment).expect(0)
    };
    let plain = validate(&[], &[]).stderr;
    let has = |start: &str, end: &str| {
        plain
            .lines()
            .any(|it| it.starts_with(start) && it.ends_with(end))
    };
    assert!(has("WARN ", "remove it code=\"config_warning\""), "{plain}");
    assert!(has("note: ", "has no effect"), "{plain}");
    assert!(!plain.contains("walpost::"), "{plain}");
    for logged in [
        validate(&["--log-level", "info"], &[]),
        validate(&["--log-format", "text"], &[]),
        validate(&[], &[("WALPOST_LOG", "info")]),
    ] {
        logged.says(&[
            "Z  INFO walpost::config::problem: ",
            "Z  WARN walpost::config::problem: ",
        ]);
    }
    let notices = validate(&["--format", "json"], &[]).json()["notices"].to_string();
    assert!(notices.contains(r#""level":"warning""#), "{notices}");
}

#[test]
fn commands_against_servers_print_json_and_show_progress_only_on_a_terminal() {
    let mut scene = Scene::new("output");
    let worker = scene.worker();
    let connector = scene.connector().set("errors.tolerance", "all").set(
        "errors.deadletterqueue.topic.name",
        &format!("{}.dead", scene.name),
    );
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing("dead-letter topic");
    walpost.wait_streaming();
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, payload)
         values ('not a topic', '-1', '{}'), ('not a topic', 'b', '{}')",
    );
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();

    run_files(&["dlq", "discard", "--key", "-1"], &worker, &[&connector])
        .expect(0)
        .says(&["discarded 1 dead letter", "note: discarded a dead letter "]);

    let show = ["offsets", "show", "--format", "json"];
    let offsets = report(run_files(&show, &worker, &[&connector]), 0);
    assert_eq!(offsets["slot"]["name"], *scene.name);
    let text = run_files(&show[..2], &worker, &[&connector]).expect(0);
    text.says(&[&format!(
        "stored position   {}",
        offsets["stored_lsn"].as_str().unwrap()
    )]);

    let check = ["check", "--format", "json"];
    let denied = connector.clone().set("database.password", "planted-wrong");
    for (connector, code, result) in [(&connector, 0, "ok"), (&denied, 2, "fail")] {
        let report = report(run_files(&check, &worker, &[connector]), code);
        let mut checks = report["checks"].as_array().unwrap().iter();
        let postgres = checks.find(|it| it["subject"] == "postgres").unwrap();
        assert_eq!(postgres["result"], result, "{report}");
        assert_eq!(postgres["code"].is_string(), code != 0, "{report}");
    }
    let failed = report(run_files(&show, &worker, &[&denied]), 2);
    assert!(failed["errors"][0]["code"].is_string(), "{failed}");

    let progress = "; comparing the outbox with Kafka";
    let files = write_files(&worker, &[&connector]);
    let mut words = vec!["recover", "--force"];
    words.extend(files.iter().map(String::as_str));
    let piped = run(&words).expect(0);
    assert!(!piped.text().contains(progress), "{piped:?}");
    let mut terminal = Terminal::start(&cleanup::folder("terminal"), &words);
    wait::until("the progress is shown", wait::SOON, || {
        terminal.screen().contains(progress)
    });
    assert!(terminal.wait().success());
    let screen = terminal.screen();
    assert!(!screen.contains("INFO"), "{screen}");
}
