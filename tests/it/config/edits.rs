//! A file that is edited while its process runs.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::cluster::takeover::distributed;
use crate::http::page::inspect;
use crate::http::rest::send;
use crate::sink::{self, EFFECT};
use crate::support::advice::{Step, paste};
use crate::support::command::{Finished, run};
use crate::support::connector::write_files;
use crate::support::{Browser, Scene, Walpost, cleanup, wait};

const CODE: &str = "config_edited";
const RESTART: &str = "restart the process";

/// Starts a process with the `files` of [`write_files`], and returns their directory too.
fn start(files: &[String]) -> (Walpost, PathBuf) {
    let walpost = Walpost::start_files(files.to_vec(), &[]).allowing_codes(&[CODE]);
    (walpost, Path::new(&files[1]).parent().unwrap().to_owned())
}

fn ask(walpost: &mut Walpost, words: &[&str]) -> Finished {
    let url = format!("127.0.0.1:{}", walpost.port());
    run(&[words, &["--url", &url]].concat())
}

fn verdict(walpost: &mut Walpost) -> Value {
    walpost.get("/status").json()["verdict"].clone()
}

fn wait_well(walpost: &mut Walpost) {
    wait::until("all is well", wait::SOON, || {
        verdict(walpost)["headline"] == "All is well"
    });
}

#[test]
fn an_edit_is_logged_once_and_shown_until_it_is_undone() {
    let scene = Scene::new("edits");
    let connector = scene.connector();
    let files = write_files(&scene.worker(), &[&connector]);
    let (mut walpost, folder) = start(&files);
    let file = files[2].as_str();
    wait_well(&mut walpost);

    let edited = connector
        .clone()
        .router("route.topic.replacement", "new-value");
    let property = "transforms.outbox.route.topic.replacement";
    edited.write(&folder);
    // The log has it although nobody has asked for the status.
    let line = walpost.wait_code(CODE);
    assert!(line.contains(property) && line.contains(RESTART), "{line}");
    let status = ask(&mut walpost, &["status", file])
        .expect(0)
        .says(&[file, property, RESTART]);
    assert!(!status.stdout.contains("All is well"), "{}", status.stdout);
    let json = ask(&mut walpost, &["status", "--format", "json"])
        .expect(0)
        .json();
    assert_eq!(json["level"], "well");
    assert_eq!(json["edited_files"][0]["properties"], json!([property]));
    assert_eq!(walpost.get("/health/ready").status, 200);
    let check = Step::listed_in(&json["edited_files"][0]["message"]).remove(0);
    paste(&check.text, 0).expect(0);
    assert!(!walpost.get("/status").body.contains("new-value"));

    // Neither a file that is briefly empty nor a rotated secret is another edit.
    fs::write(file, "").unwrap();
    assert_eq!(verdict(&mut walpost)["edited_files"][0]["state"], "invalid");
    edited
        .clone()
        .set("database.password", "rotated")
        .write(&folder);
    ask(&mut walpost, &["restart", file])
        .expect(0)
        .says(&["streams again", property, RESTART]);

    fs::write(file, edited.named("renamed").json()).unwrap();
    ask(&mut walpost, &["status", file]).expect(2).says(&[
        "does not run",
        "name was changed",
        RESTART,
    ]);
    walpost.wait_complaint(&["name was changed"]);

    connector.write(&folder);
    assert_eq!(verdict(&mut walpost)["edited_files"], Value::Null);
    walpost.wait_log("again has the properties");
    let log = walpost.log();
    assert_eq!(log.matches(CODE).count(), 2, "{log}");
    assert!(!log.contains("new-value"), "{log}");

    // The first step shows that a restart would fail.
    connector.set("snapshot.mode", "sometimes").write(&folder);
    let steps = Step::listed_in(&verdict(&mut walpost)["edited_files"][0]["message"]);
    paste(&steps[0].text, 0).expect(2).says(&["snapshot.mode"]);
}

#[test]
fn the_web_ui_shows_each_edit_with_the_connectors_that_it_affects() {
    let browser = Browser::start();
    let scene = sink::scene("edits");
    let _writer = sink::Writer::new(&scene, 1);
    let view = sink::sink(&scene, EFFECT);
    let other = sink::sink(&scene, sink::UNTYPED_EFFECT).named(&format!("{}-other", view.name));
    let (mut walpost, folder) = start(&write_files(&scene.worker(), &[&view, &other]));
    let root = format!("http://127.0.0.1:{}/", walpost.port());
    browser.open(&root);
    browser.wait_text("h1", "All is well", wait::SOON);

    view.clone().set("<b>apply.id.header", "id").write(&folder);
    browser.wait_text(".edited", "<b>apply.id.header was added", wait::SOON);
    browser.wait_text("h1", "before an edit", wait::SOON);
    inspect(&browser, "edited");
    browser.open(&format!("{root}page/connectors/{}", view.name));
    browser.wait_text("#verdict", RESTART, wait::SOON);
    inspect(&browser, "edited-connector");

    browser.open(&format!("{root}page/connectors/{}", other.name));
    browser.wait_text("#verdict", "All is well", wait::SOON);
    fs::remove_file(folder.join("worker.properties")).unwrap();
    browser.wait_text("#verdict", "worker.properties no longer exists", wait::SOON);
}

#[test]
fn a_worker_of_a_cluster_shows_the_edited_file_of_a_connectors_owner() {
    let scene = Scene::new("edits");
    let worker = distributed(&scene);
    let (mut owner, folder) = start(&write_files(&worker, &[]));
    wait::until("the topics are read", wait::SOON, || {
        owner.get("/connectors").status == 200
    });
    let created = send(&mut owner, "POST", "/connectors", &scene.connector().json());
    assert_eq!(created.status, 201, "{created:?}");
    wait_well(&mut owner);
    let mut other = Walpost::start(&worker, &[]);
    wait_well(&mut other);

    worker.set("offset.flush.interval.ms", "777").write(&folder);
    let on_owner = format!("(on worker 127.0.0.1:{})", owner.port());
    ask(&mut other, &["status"])
        .expect(0)
        .says(&[&on_owner, "offset.flush.interval.ms", RESTART]);
    assert_eq!(other.get("/status").json()["edited_files"], Value::Null);
    other.stop();
}

#[test]
fn a_misread_file_gets_a_warning_from_each_command_that_reads_it() {
    let folder = cleanup::folder("misread");
    let [worker, file] = ["worker", "shop"].map(|name| folder.join(name).display().to_string());
    fs::write(&worker, "# Nothing yet\n\n").unwrap();
    let minimal = super::files::MINIMAL;
    fs::write(&file, format!("{minimal}bootstrap.servers=kafka:9092\n")).unwrap();
    let warnings = ["worker file is empty", "config_warning"];
    run(&["validate", "-w", &worker, &file])
        .expect(0)
        .says(&warnings);

    let scene = Scene::new("misread");
    let mut walpost = scene.start();
    ask(&mut walpost, &["status", "-w", &worker, &file])
        .expect(2)
        .says(&warnings);
}
