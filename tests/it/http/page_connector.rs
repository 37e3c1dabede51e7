//! The page of one connector, in a real browser.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use serde_json::json;

use super::page::{GROUP, expect_sound, fleet, inspect, press};
use crate::support::advice::paste;
use crate::support::codes::KAFKA_OUTAGE;
use crate::support::consumer::numbers;
use crate::support::kafka::{Kafka, Options};
use crate::support::wait::{self, SOON};
use crate::support::{Browser, Postgres, Scene, Walpost, http};

const ODD_NAME: &str = "orders <i>&\"?#%41 é";

/// Serves `port` below `/tools/walpost/` only, as a reverse proxy would, and returns that URL.
fn behind_prefix(port: u16) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/tools/walpost/", listener.local_addr().unwrap());
    let forward = move |mut client: TcpStream| -> io::Result<()> {
        let (mut request, mut line) = (BufReader::new(client.try_clone()?), String::new());
        request.read_line(&mut line)?;
        let Some((method, path)) = line.split_once(" /tools/walpost/") else {
            return client.write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n");
        };
        let mut server = TcpStream::connect(("127.0.0.1", port))?;
        write!(server, "{method} /{path}Connection: close\r\n")?;
        let mut upstream = server.try_clone()?;
        thread::spawn(move || io::copy(&mut request, &mut upstream));
        io::copy(&mut server, &mut client)?;
        client.shutdown(Shutdown::Both)
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || forward(client));
        }
    });
    url
}

fn open(browser: &Browser, walpost: &mut Walpost, name: &str) {
    browser.open(&format!(
        "http://127.0.0.1:{}/page/connectors/{name}",
        walpost.port()
    ));
}

fn search(browser: &Browser, text: &str) {
    browser.fill("#find-text", text);
    press(browser, "Find");
}

#[track_caller]
fn expect_text(browser: &Browser, selector: &str, texts: &[&str]) {
    for text in texts {
        browser.wait_text(selector, text, SOON);
    }
}

fn event_id(n: u8) -> String {
    format!("00000000-0000-0000-0000-00000000000{n}")
}

fn insert(scene: &mut Scene, n: u8, aggregate: &str) {
    scene.sql(&format!(
        "insert into outbox (id, aggregatetype, aggregateid, payload)
         values ('{}', '{aggregate}', 'planted-key', '{{\"n\": {n}}}')",
        event_id(n)
    ));
}

#[test]
fn each_kind_of_connector_has_a_page_that_finds_events_behind_a_path_prefix() {
    let (browser, mut scene) = (Browser::start(), Scene::new("console"));
    let [orders, _, _, view, check] = fleet(&mut scene);
    scene.sql("delete from outbox");
    let orders = orders.named(ODD_NAME).set("verify.interval.ms", "5000");
    let mut walpost = Walpost::start(&scene.worker(), &[&orders, &view, &check]);
    insert(&mut scene, 1, "order");
    scene.tail("order").at_least(1);
    let root = behind_prefix(walpost.port());
    browser.open(&root);
    browser.follow("[id^=connector-orders][id*='%'] h2 a");
    assert_eq!(browser.wait_text("h1", "orders", SOON), ODD_NAME);
    browser.wait_text("#verdict", "All is well", SOON);
    let (slot, topic) = (format!("{}_orders", scene.name), scene.topic("order"));
    expect_text(
        &browser,
        "#setup",
        &["127.0.0.1:", "public.outbox", &slot, &topic],
    );
    expect_text(
        &browser,
        "#charts",
        &["Throughput", "Lag", "Retained WAL", "10 min ago"],
    );
    browser.wait_text("#activity", "erifi", SOON);
    inspect(&browser, "well");

    wait::until("the sink has applied it", SOON, || {
        scene.number("select count(*) from effect") == Some(1)
    });
    search(&browser, &format!(" {} ", event_id(1)));
    expect_text(
        &browser,
        "#found",
        &["published", &topic, "offset 0", "sink order-view"],
    );
    expect_text(&browser, "#found-scope", &[ODD_NAME, "as of 2", " UTC"]);
    inspect(&browser, "search-found");
    search(&browser, "nobody");
    let nothing = "No row, record or dead-letter record has this id or key";
    let answer = browser.wait_text("#found", nothing, SOON);
    assert!(!answer.contains("Its record is gone"), "{answer}");
    inspect(&browser, "search-not-found");
    search(&browser, "planted-key");
    let found = browser.wait_text("#found", &event_id(1), SOON);

    // Refreshes leave alone what the viewer has done.
    browser.click("#config-own summary");
    browser.click("#config-defaults-0 summary");
    browser.fill("#find-text", "half a ke");
    let before = browser.text("#time");
    wait::until("the page refreshes", SOON, || {
        browser.text("#time") != before
    });
    let typed = browser.run("return document.activeElement.value");
    assert_eq!((typed, browser.text("#found")), (json!("half a ke"), found));
    expect_text(
        &browser,
        "#config",
        &[
            "database.password\n******",
            "database.port",
            "database.tcpKeepAlive",
        ],
    );
    inspect(&browser, "configuration");
    browser.click("#activity a");
    wait::until("the runbook opens at its section", SOON, || {
        browser.run("return document.querySelector('.manual :target') !== null") == true
    });
    inspect(&browser, "runbook");

    browser.open(&format!("{root}page/connectors/order-view"));
    let group = format!("connect-order-view-{}", scene.name);
    expect_text(&browser, "#setup", &[&scene.name, &topic, &group]);
    search(&browser, &event_id(1));
    browser.wait_text("#found", "applied", SOON);
    inspect(&browser, "sink");
    browser.click("nav a");
    browser.follow("#connector-orders-check h2 a");
    browser.wait_text("#verdict", "1 difference", SOON);
    assert_eq!(browser.text("#find"), "");
    inspect(&browser, "reconciliation");
    assert!(!walpost.log().contains("planted-key"));
}

#[test]
fn dead_letters_are_replayed_and_discarded_one_by_one_by_those_who_may() {
    let (browser, mut scene) = (Browser::start(), Scene::new("console"));
    let [orders, _, parcels, ..] = fleet(&mut scene);
    scene.sql("delete from outbox");
    let orders = orders.set("errors.deadletterqueue.order", "aggregate");
    let mut walpost = Walpost::start(&scene.worker(), &[&orders, &parcels])
        .allowing("not a valid topic name")
        .allowing("route event");
    walpost.wait_readiness(200);
    open(&browser, &mut walpost, "orders");
    browser.wait_text("#letters-part", "No pending records", SOON);
    for (n, aggregate) in [(1, "not a topic"), (2, "order"), (3, "order")] {
        insert(&mut scene, n, aggregate);
    }
    let listed = [
        "3 pending",
        " old",
        "not a valid topic name",
        "waits for an earlier record",
    ];
    expect_text(&browser, "#letters-part", &listed);
    browser.wait_text("#verdict", "3 dead", SOON);
    browser.wait_text("#figures", "since the start", SOON);
    inspect(&browser, "dead-letters");

    // Another name for the same listener has no write access.
    let port = walpost.port();
    browser.open(&format!(
        "http://viewer.localhost:{port}/page/connectors/orders"
    ));
    browser.wait_text("#letters-part", "3 pending", SOON);
    browser.wait_text("#find", "write access", SOON);
    assert_eq!(
        browser.run("return document.querySelector('main :is(button, input)')"),
        json!(null)
    );
    assert!(!browser.text("#config").contains("worker"));
    inspect(&browser, "no-permission");
    let (key, json) = (
        r#"{"key": "planted-key"}"#,
        ("Content-Type", "application/json"),
    );
    for (headers, body, status) in [
        (&[json, ("Origin", "http://other.example")][..], key, 403),
        (&[json, ("Host", "viewer.localhost")][..], key, 403),
        (&[("Content-Type", "text/plain")][..], key, 415),
        (&[json][..], r#"{"planted-key": 1}"#, 400),
    ] {
        let answer = http::send(
            port,
            "POST",
            "/page/connectors/orders/search",
            headers,
            body,
        )
        .unwrap();
        assert!(
            answer.status == status && !answer.body.contains("planted-key"),
            "{answer:?}"
        );
    }

    open(&browser, &mut walpost, "orders");
    let confirm = |label: &str, n: u8| {
        browser.wait_text("#letters-part", &event_id(n), SOON);
        browser.click(&format!("[aria-label='{label} {}']", event_id(n)));
        browser.wait_text("#ask-title", &event_id(n), SOON);
        inspect(&browser, &format!("confirm-{}", label.to_lowercase()));
        press(&browser, label);
    };
    confirm("Replay", 1);
    browser.wait_text("#ask-error", "topic", SOON);
    assert_eq!(browser.complaints().len(), 1, "the rejected request");
    press(&browser, "Cancel");
    confirm("Discard", 1);
    browser.wait_text("#letters-part", "2 pending", SOON);
    browser.wait_text("#figures", "since the start", SOON);
    confirm("Replay", 2);
    browser.wait_text("#letters-part", "1 pending", SOON);
    assert_eq!(numbers(&scene.records("order")), [2]);
    insert(&mut scene, 4, "order");
    browser.wait_text("#letters-part", "2 pending", SOON);
    press(&browser, "Replay all");
    press(&browser, "Replay all");
    browser.wait_text("#letters-part", "No pending records", SOON);
    assert_eq!(numbers(&scene.records("order")), [2, 3, 4]);
    let results = [
        "replay failed",
        &format!(
            "discard succeeded: discarded 1 dead letter (event {})",
            event_id(1)
        ),
        "replayed 2 dead letters",
    ];
    expect_text(&browser, "#activity", &results);

    // The answer for a blocked event follows the queue, and its command replays the event.
    for (n, aggregate) in [(5, "not a topic"), (6, "order"), (7, "order")] {
        insert(&mut scene, n, aggregate);
    }
    browser.wait_text("#letters-part", "3 pending", SOON);
    search(&browser, &event_id(7));
    browser.wait_text("#found", "behind 2 earlier events", SOON);
    confirm("Discard", 5);
    browser.wait_text("#found", "behind 1 earlier event of", SOON);
    paste(&browser.text("#found .step:last-of-type"), port).expect(0);
    browser.wait_text("#found .state", "published", SOON);
    assert_eq!(numbers(&scene.records("order")), [2, 3, 4, 6, 7]);
    browser.wait_text("#verdict", "All is well", SOON);

    open(&browser, &mut walpost, "parcels");
    scene.sql("insert into parcel_outbox (aggregatetype, aggregateid) values ('not a topic', 'planted-key')");
    expect_text(
        &browser,
        "#verdict",
        &["error", "not a valid topic name", "Runbook"],
    );
    browser.wait_text("#activity", "not a valid topic name", SOON);
    inspect(&browser, "failed");
    let missing = walpost.get("/page/connectors/%3Cnobody%3E");
    assert!(
        missing.status == 404 && !missing.body.contains("<nobody>"),
        "{missing:?}"
    );
}

#[test]
fn the_search_and_the_activity_of_sinks_say_what_has_happened() {
    let (browser, mut scene) = (Browser::start(), Scene::new("console"));
    let [orders, _, _, view, _] = fleet(&mut scene);
    scene.sql(&format!(
        "delete from outbox;
         alter table outbox alter aggregateid type char(12);
         alter table effect add constraint closed check (event_id not in ('{}', '{}'));
         create table copy (like effect including all)",
        event_id(1),
        event_id(3)
    ));
    let rejected = format!("{}-rejected", scene.name);
    let tolerant = view
        .clone()
        .named("tolerant")
        .set(GROUP, &format!("{}-tolerant", scene.name))
        .set(
            "apply.statement",
            "insert into copy (event_id) values (:id)",
        )
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &rejected)
        .set("errors.deadletterqueue.order", "none");
    let other_topic = format!("CHANGES-{}", scene.name.to_uppercase());
    let other = view
        .clone()
        .named("other")
        .set(GROUP, &format!("{}-other", scene.name))
        .without("topics")
        .set("topics.regex", &other_topic);
    for topic in [&other_topic, &scene.topic("order")] {
        scene.kafka.create_topic(topic, 1, &[]);
    }
    let mut walpost = Walpost::start(&scene.worker(), &[&orders, &view, &tolerant, &other])
        .allowing_any_warning();
    for n in 1..=3 {
        insert(&mut scene, n, "order");
    }

    open(&browser, &mut walpost, "other");
    search(&browser, &event_id(1));
    browser.wait_text("#found", "change events, they have no event id", SOON);

    open(&browser, &mut walpost, "tolerant");
    browser.wait_text("#letters-part", "2 pending", SOON);
    scene.sql("alter table copy drop constraint closed");
    browser.click(&format!("[aria-label='Replay {}']", event_id(1)));
    press(&browser, "Replay");
    browser.wait_text("#activity", "may have overwritten newer state", SOON);
    browser.wait_text("#letters-part", "1 pending", SOON);

    // The discard outlasts its request, and then finds its record deleted.
    let mut migration = scene.connect();
    migration.batch_execute("begin; lock table inbox").unwrap();
    press(&browser, "Discard");
    press(&browser, "Discard");
    browser.wait_text("#said", "still in progress", SOON);
    browser.wait_text("#activity", "discard is in progress", SOON);
    scene.kafka.delete_topic(&rejected);
    migration.batch_execute("rollback").unwrap();
    browser.wait_text("#activity", "discard failed", SOON);

    // The padding of the key column is a part of the key.
    open(&browser, &mut walpost, "order-view");
    browser.wait_text("header .state", "failed", SOON);
    search(&browser, "planted-key ");
    let stopped = [
        "3 events",
        "not applied it yet: an error has stopped the connector",
        "constraint",
    ];
    expect_text(&browser, "#found", &stopped);
    assert!(!browser.text("#found").contains("no longer in the outbox"));
    inspect(&browser, "search-stopped-sink");
    scene.sql("alter table effect drop constraint closed");
    press(&browser, "Restart");
    press(&browser, "Restart");
    browser.wait_text("#found .stages li:last-child .state", "applied", SOON);
    browser.wait_text("#activity", "restart succeeded", SOON);
    assert!(!walpost.get("/status").body.contains("planted-key"));
}

#[test]
fn a_missing_topic_is_named_and_the_connector_can_be_paused_and_restarted() {
    let browser = Browser::start();
    let kafka = Kafka::start(&Options {
        properties: &[("auto.create.topics.enable", "false")],
        ..Options::default()
    });
    let mut scene = Scene::on("console", Postgres::shared(), kafka);
    let mut walpost = scene.start().allowing_codes(KAFKA_OUTAGE);
    let topic = scene.topic("order");
    open(&browser, &mut walpost, &scene.name);
    scene.event("k", 1);
    browser.wait_text("#verdict.wait", &topic, SOON);
    inspect(&browser, "waiting");
    browser.wait_text("#verdict.bad", &topic, SOON);
    inspect(&browser, "stalled");
    scene.kafka.create_topic(&topic, 1, &[]);
    browser.wait_text("#verdict", "All is well", SOON);

    let act = |label: &str, state: &str| {
        press(&browser, label);
        browser.wait_text("#ask-title", label, SOON);
        press(&browser, label);
        browser.wait_text("#said", &format!("{label} "), SOON);
        browser.wait_text("header .state", state, SOON);
        let result = format!("{} succeeded", label.to_lowercase());
        browser.wait_text("#activity", &result, SOON);
    };
    act("Pause", "paused");
    inspect(&browser, "paused");
    act("Resume", "streaming");
    let before = scene.walsender();
    act("Restart", "streaming");
    wait::until("a new connection has the slot", SOON, || {
        scene.walsender().is_some_and(|pid| Some(pid) != before)
    });
    expect_sound(&browser);
}

#[test]
fn a_search_runs_alone_ends_in_time_and_leaves_no_query_behind() {
    let (browser, mut scene) = (Browser::start(), Scene::new("console"));
    let [orders, _, _, view, check] = fleet(&mut scene);
    scene.sql("delete from outbox");
    let unreachable = view.clone().set("connection.password", "wrong");
    let lonely = view
        .named("lonely")
        .set(GROUP, &format!("{}-lonely", scene.name))
        .set("topics", "elsewhere");
    let connectors = [&orders, &unreachable, &lonely, &check];
    let mut walpost =
        Walpost::start(&scene.worker(), &connectors).allowing("check connection.username");
    insert(&mut scene, 1, "order");
    scene.tail("order").at_least(1);
    let port = walpost.port();
    let ask = |name: &str, id: &str| {
        let (path, body) = (
            format!("/page/connectors/{name}/search"),
            json!({ "id": id }),
        );
        let headers = [("Content-Type", "application/json")];
        wait::value("the search ends", SOON, || {
            http::send(port, "POST", &path, &headers, &body.to_string())
                .filter(|it| it.status != 202)
        })
    };
    for (name, id, texts) in [
        (
            "orders",
            event_id(1),
            &["published", "sinks were not searched"][..],
        ),
        ("orders", "x".repeat(1025), &["1 to 1024 bytes"][..]),
        ("lonely", event_id(1), &["no outbox connector"][..]),
        ("orders-check", event_id(1), &["has no events"][..]),
    ] {
        let answer = ask(name, &id).body;
        assert!(texts.iter().all(|text| answer.contains(text)), "{answer}");
    }

    http::send(port, "PUT", "/connectors/orders-check/stop", &[], "").unwrap();
    open(&browser, &mut walpost, "orders");
    let mut migration = scene.connect();
    migration.batch_execute("begin; lock table outbox").unwrap();
    search(&browser, &event_id(1));
    let waiting = "select count(*) from pg_stat_activity where datname = current_database()
                   and wait_event_type = 'Lock' and application_name ~ 'locate|snapshot'";
    wait::until("the search waits", SOON, || {
        scene.number(waiting) == Some(1)
    });
    assert!(
        ask("orders", "other")
            .body
            .contains("another search is running")
    );
    browser.wait_text("#found", "timed out after 30 s", SOON);
    wait::until("its query has ended", SOON, || {
        scene.number(waiting) == Some(0)
    });
    inspect(&browser, "search-error");
}
