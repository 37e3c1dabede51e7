//! Missing events in the verdict, the REST API and the connector's page, and their repair.

use serde_json::{Value, json};

use super::page::{inspect, press};
use super::rest::send;
use super::verdict::status_with;
use crate::support::outbox::Outbox;
use crate::support::wait::{self, SOON};
use crate::support::{Browser, Scene, Walpost, http};

const ODD_ID: &str = "<b>2</b>";

/// A connector that has delivered the event `1`, and lost the next two.
fn with_lost_events() -> (Outbox, Walpost) {
    let mut scene = Scene::new("missing");
    scene.sql("alter table outbox drop id, add id text, add created_at timestamptz default now()");
    let mut outbox =
        Outbox::with(scene.connector().set("verify.interval.ms", "300"), scene).with_faults();
    let mut walpost = outbox.start();
    insert(&mut outbox, "1");
    let url = format!("127.0.0.1:{}", walpost.port());
    status_with(&url, "UTC (1 event)").says(&["verified through"]);
    walpost.stop();
    // The table has nothing that would order the events of two transactions.
    outbox.scene.sql("begin");
    insert(&mut outbox, ODD_ID);
    insert(&mut outbox, "3");
    outbox.scene.sql("commit");
    outbox.skip_backlog();
    let walpost = outbox.start();
    (outbox, walpost)
}

fn insert(outbox: &mut Outbox, id: &str) {
    outbox.scene.sql(&format!(
        "insert into outbox (id, aggregatetype, aggregateid, payload)
         values ('{id}', 'order', 'planted-key', '1')"
    ));
}

/// No repair ends the warning that the skipped events may include some without a row.
fn dismiss(outbox: &Outbox, walpost: &mut Walpost) {
    let url = format!("127.0.0.1:{}", walpost.port());
    outbox
        .run(&["verify", "--dismiss", "--url", &url])
        .expect(0);
}

#[track_caller]
fn expect_repaired_once(outbox: &Outbox) {
    let records = outbox.scene.records("order");
    let mut headers: Vec<_> = (records.iter())
        .map(|record| (record.header("id").unwrap(), record.header("resend")))
        .collect();
    headers.sort_unstable();
    assert_eq!(
        headers,
        [("1", None), ("3", Some("true")), (ODD_ID, Some("true"))]
    );
}

#[test]
fn the_rest_api_lists_missing_events_and_repairs_them_once_for_those_who_may() {
    let (mut outbox, mut walpost) = with_lost_events();
    let (port, name) = (walpost.port(), outbox.scene.name.clone());
    let url = format!("127.0.0.1:{port}");
    status_with(&url, "2 events missing")
        .expect(3)
        .says(&[ODD_ID]);
    let list = format!("/connectors/{name}/missing-events");
    wait::until("both are listed", SOON, || {
        let listed = walpost.get(&list).json();
        let mut ids: Vec<String> = serde_json::from_value(listed["events"].clone()).unwrap();
        ids.sort();
        listed["missing"] == 2 && ids == ["3", ODD_ID]
    });
    assert_eq!(walpost.get("/connectors/nobody/missing-events").status, 404);

    let repair = format!("{list}/repair");
    let foreign = [("Origin", "http://other.example")];
    assert_eq!(
        http::send(port, "POST", &repair, &foreign, "")
            .unwrap()
            .status,
        403
    );
    assert_eq!(
        send(&mut walpost, "POST", &repair, r#"{"events": ["3"]}"#).status,
        400
    );
    assert_eq!(outbox.scene.records("order").len(), 1);

    // The first repair waits for the lock, and outlasts its request.
    outbox.scene.sql("begin; lock table outbox");
    assert_eq!(send(&mut walpost, "POST", &repair, "").status, 202);
    assert_eq!(send(&mut walpost, "POST", &repair, "").status, 409);
    outbox.scene.sql("commit");
    walpost.wait_log("repair: 2 missing events were published");
    status_with(&url, "the only step left").expect(3);
    dismiss(&outbox, &mut walpost);
    status_with(&url, "UTC (3 events)").expect(0);
    let again: Value = wait::value("a repair ends in time", SOON, || {
        let answer = send(&mut walpost, "POST", &repair, "");
        (answer.status == 200).then(|| answer.json())
    });
    assert_eq!(
        (&again["verdict"], &again["repaired"]),
        (&json!("verified"), &json!(0))
    );
    expect_repaired_once(&outbox);
    assert!(!walpost.log().contains("planted-key"));
}

#[test]
fn a_repair_that_leaves_a_gap_or_cannot_compare_is_no_success() {
    let mut outbox = Outbox::new("missing").with_faults();
    let blind = (outbox.connector.clone().named("blind"))
        .without("offset.gap.strategy")
        .set("slot.name", &format!("{}_blind", outbox.scene.name))
        .set("topic.prefix", "blind")
        .set("table.include.list", "public.nowhere");
    let mut walpost = Walpost::start(&outbox.worker, &[&outbox.connector, &blind])
        .allowing("no table")
        .allowing("repair: ");
    let path = format!("/connectors/{}", outbox.scene.name);
    outbox.insert([1]);
    outbox.scene.tail("order").at_least(1);
    outbox.catch_up();
    send(&mut walpost, "PUT", &format!("{path}/stop"), "");
    outbox.scene.drop_slot();
    for (path, status, text) in [
        (path.as_str(), 409, "the slot has a gap"),
        ("/connectors/blind", 400, "no table matches"),
    ] {
        let path = format!("{path}/missing-events/repair");
        wait::until(text, SOON, || {
            let answer = send(&mut walpost, "POST", &path, "");
            assert_ne!(answer.status, 200, "{answer:?}");
            answer.status == status && answer.body.contains(text)
        });
    }
}

#[test]
fn the_page_lists_missing_events_and_repairs_them() {
    let browser = Browser::start();
    let (outbox, mut walpost) = with_lost_events();
    let page = format!("{}/page/connectors/{}", walpost.port(), outbox.scene.name);
    // Another name for the same listener has no write access.
    browser.open(&format!("http://viewer.localhost:{page}"));
    browser.wait_text("#missing-list", ODD_ID, SOON);
    assert_eq!(
        browser.run("return document.querySelector('main button')"),
        json!(null)
    );

    browser.open(&format!("http://127.0.0.1:{page}"));
    browser.wait_text("#missing-events", "Kafka lacks 2 events", SOON);
    inspect(&browser, "missing-events");
    press(&browser, "Repair");
    browser.wait_text("#ask-effect", "resend: true", SOON);
    inspect(&browser, "confirm-repair");
    press(&browser, "Repair");
    status_with(
        &format!("127.0.0.1:{}", walpost.port()),
        "the only step left",
    );
    dismiss(&outbox, &mut walpost);
    browser.wait_text("#verdict", "All is well", SOON);
    assert_eq!(browser.text("#missing-events"), "");
    expect_repaired_once(&outbox);
    inspect(&browser, "verified");
}
