//! The answer to a search on a connector's page.

use super::rest::send;
use crate::sink::{UNTYPED_EFFECT, VIEW, expect_effects, sink};
use crate::sql::file;
use crate::support::command::{run, run_files};
use crate::support::connector::write_files;
use crate::support::outbox::Outbox;
use crate::support::plain::plain;
use crate::support::{Connector, Walpost, http, ports, wait};

/// Starts a process that stays up, and that commands find through its files.
fn start(outbox: &mut Outbox, connectors: &[&Connector]) -> Walpost {
    let listener = format!("http://127.0.0.1:{}", ports::free());
    outbox.worker = outbox.worker.clone().set("listeners", &listener);
    let mut arguments = write_files(&outbox.worker, connectors);
    arguments.insert(0, "--keep-running".to_owned());
    Walpost::start_files(arguments, &[])
}

fn search(walpost: &mut Walpost, connector: &str, text: &str) -> String {
    let path = format!("/page/connectors/{connector}/search");
    let question = format!(r#"{{"text": "{text}"}}"#);
    wait::value("the search ends", 2 * wait::SOON, || {
        let answer = send(walpost, "POST", &path, &question);
        (answer.status != 202).then_some(answer.body)
    })
}

fn wait_failed(walpost: &mut Walpost) {
    wait::until("a connector has failed", 2 * wait::SOON, || {
        walpost.get("/status").json()["verdict"]["level"] == "failed"
    });
}

#[test]
fn a_pause_or_an_error_is_given_as_the_cause() {
    let mut outbox = Outbox::new("search");
    outbox.scene.sql(&file("inbox.sql"));
    outbox.scene.sql(VIEW);
    let source = outbox.connector.clone();
    let view = sink(&outbox.scene, UNTYPED_EFFECT).set("topics", &outbox.topic());
    let mut walpost = start(&mut outbox, &[&source, &view]).allowing_codes(&["poison_event"]);
    let worker = outbox.worker.clone();
    let command = |words: &[&str]| run_files(words, &worker, &[&source, &view]);
    let request = |walpost: &mut Walpost, name: &str, action: &str| {
        let answer = send(walpost, "PUT", &format!("/connectors/{name}/{action}"), "");
        assert_eq!(answer.status, 202, "{answer:?}");
    };
    let expect = |walpost: &mut Walpost, key: &str, text: &str| {
        command(&["locate", "--key", key]).expect(0).says(&[text]);
        let page = search(walpost, &source.name, key);
        assert!(page.contains(text) && page.contains("data-open"), "{page}");
    };
    // The sink's topic does not exist yet.
    command(&["status", "--wait", "60s"]).expect(0);
    outbox.insert([1]);
    expect_effects(&mut outbox.scene, 1);
    let page = search(&mut walpost, &source.name, "k1");
    assert!(
        page.contains(&format!("applied by {} 2", view.name)),
        "{page}"
    );

    request(&mut walpost, &view.name, "pause");
    request(&mut walpost, &source.name, "pause");
    command(&["status", "--wait", "1s"]).expect(3);
    outbox.insert([2, 3]);
    outbox.scene.sql("delete from outbox where version = 3");
    expect(
        &mut walpost,
        "k2",
        "not published it yet: the connector is paused",
    );
    expect(
        &mut walpost,
        "k0",
        "once it is published: the connector is paused",
    );
    request(&mut walpost, &source.name, "resume");
    expect(
        &mut walpost,
        "k2",
        "not applied it yet: the connector is paused",
    );

    outbox
        .scene
        .sql("alter table effect add constraint closed check (key <> 'k2')");
    request(&mut walpost, &view.name, "resume");
    wait_failed(&mut walpost);
    expect(&mut walpost, "k2", "rejected a value by constraint");
    command(&["status", "--wait", "1h"]).expect(3);
}

#[test]
fn the_step_after_a_refused_recovery_works() {
    let mut outbox = Outbox::new("search").set("offset.gap.strategy", "stop");
    outbox.deliver(1..=1);
    outbox.scene.drop_slot();
    // The newest delivered row is gone, so rows of the gap may have been deleted too.
    outbox.scene.sql("delete from outbox");
    outbox.insert([2]);
    let source = outbox.connector.clone();
    let located = outbox.json(&["locate", "--key", "k2"], 0);
    let step = located["steps"][0]["text"].as_str().unwrap();
    assert!(step.contains("recover --force"), "{located}");

    let mut walpost = start(&mut outbox, &[&source]).allowing_any_warning();
    wait_failed(&mut walpost);
    let page = search(&mut walpost, &source.name, "k2");
    for rest in page.split(r#"<pre class="step">"#).skip(1) {
        let (step, _) = rest.split_once("</pre>").unwrap();
        let output = plain("sh").args(["-c", step]).output().unwrap();
        assert!(output.status.success(), "{step}: {output:?}");
    }
    let url = format!("127.0.0.1:{}", walpost.port());
    run(&["status", "--wait", "10s", &url]).expect(0);
    outbox.assert_exactly(1..=2);
}

#[test]
fn a_dropped_event_is_published_once_it_is_resent() {
    let mut outbox = Outbox::new("search");
    let source = outbox.connector.clone().set("skipped.operations", "c");
    let mut walpost = start(&mut outbox, &[&source]);
    walpost.wait_streaming();
    outbox.insert([1]);
    outbox.catch_up();
    let row = outbox
        .scene
        .client()
        .query_one("select id::text from outbox", &[]);
    let id: String = row.unwrap().get(0);
    let page = search(&mut walpost, &source.name, &id);
    assert!(
        page.contains("</span>dropped") && page.contains("data-open"),
        "{page}"
    );

    // The command has the corrected file, and the process still has the one that drops the event.
    outbox.run(&["resend", "--id", &id]).expect(0);
    for text in [&*id, "k1"] {
        let page = search(&mut walpost, &source.name, text);
        assert!(
            page.contains("</span>published") && !page.contains("data-open"),
            "{page}"
        );
    }
}

#[test]
fn the_events_of_a_key_show_their_types_and_times() {
    let mut outbox = Outbox::new("search").allowing_codes(&["event_dropped"]);
    let placement = "table.fields.additional.placement";
    outbox.connector = (outbox.connector).router(placement, "type:header:eventType");
    let mut walpost = outbox.start();
    // The first event loses its row, and the last gets no record.
    outbox.scene.sql(
        "alter table outbox drop constraint outbox_aggregatetype_check;
         insert into outbox (aggregatetype, aggregateid, type, payload) values ('order', 'k', 'Placed', '{}');
         delete from outbox",
    );
    let insert = |route: &str, event_type: &str, day: u8| {
        format!(
            "insert into outbox (aggregatetype, aggregateid, type, payload, created_at)
             values ('{route}', 'k', '{event_type}', '{{}}', '2026-01-0{day} 12:00+02')"
        )
    };
    outbox.scene.sql(&insert("order", "<b>Paid", 1));
    outbox.catch_up();
    walpost.stop();
    outbox = outbox.set("errors.tolerance", "all");
    outbox.scene.sql(&insert("no topic", "Shipped", 2));
    let mut walpost = outbox.start();
    let path = format!("/page/connectors/{}/search", outbox.scene.name);
    let (port, json) = (walpost.port(), [("Content-Type", "application/json")]);
    let ask = |question: &str| {
        let answer = wait::value("the search ends", wait::SOON, || {
            http::send(port, "POST", &path, &json, question).filter(|it| it.status != 202)
        });
        answer.body
    };
    let body = ask(r#"{"key": "k"}"#);
    let after_time = |answer: &str| answer.split_once(" UTC.").unwrap().1.to_owned();
    assert_eq!(after_time(&ask(r#"{"text": "k"}"#)), after_time(&body));
    let padded = ask(r#"{"text": "k "}"#);
    assert!(padded.contains("ends with a space"), "{padded}");
    let nowhere = ask(r#"{"id": "<b>nowhere"}"#);
    for text in ["nowhere", "unknown", "Check the id"] {
        assert!(nowhere.contains(text), "{text}: {nowhere}");
    }
    assert!(!nowhere.contains("<b>nowhere"), "{nowhere}");
    for text in [
        "· Placed · written 2",
        "Paid · written 2026-01-01T10:00:00Z",
        "· Shipped · written 2026-01-02T10:00:00Z",
    ] {
        assert!(body.contains(text), "{text}: {body}");
    }
    assert!(!body.contains("<b>Paid"), "{body}");

    // One text is the id of an event and the key of another, with and without their rows.
    let id = "00000000-0000-0000-0000-000000004711";
    outbox.scene.sql(&format!(
        "insert into outbox (id, aggregatetype, aggregateid, type, payload) values
         ('{id}', 'order', 'other', 'ById', '{{}}'), (default, 'order', '{id}', 'ByKey', '{{}}')"
    ));
    outbox.catch_up();
    for _ in ["with rows", "without rows"] {
        let both = ask(&format!(r#"{{"text": "{id}"}}"#));
        for text in ["2 events", "ById", "ByKey"] {
            assert!(both.contains(text), "{text}: {both}");
        }
        outbox.scene.sql("delete from outbox");
    }
    walpost.stop();
}
