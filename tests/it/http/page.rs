//! The page for people, in a real browser.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::cluster::takeover::distributed;
use crate::publish::restart::Load;
use crate::sink::{UNTYPED_EFFECT, VIEW};
use crate::sql::file;
use crate::support::codes::KAFKA_OUTAGE;
use crate::support::command::{PAYLOAD_MARKER, no_secret};
use crate::support::kafka::{Kafka, Options};
use crate::support::{
    Browser, Connector, Postgres, Scene, Walpost, cleanup, http, ports, postgres, wait,
};

pub(super) const GROUP: &str = "consumer.override.group.id";

const BROWSER: &[(&str, &str)] = &[("Accept", "text/html,application/xhtml+xml,*/*;q=0.8")];

fn address(walpost: &mut Walpost) -> String {
    format!("http://127.0.0.1:{}/", walpost.port())
}

/// The selector of a connector's cell in a column of the overview.
fn cell(column: &str) -> String {
    format!("td[data-name='{column}']")
}

/// Neither the script, nor the page's policy, nor whoever cannot see it has anything to say against it.
#[track_caller]
pub(super) fn expect_sound(browser: &Browser) {
    assert_eq!(browser.complaints(), [""; 0]);
    assert_eq!(browser.barriers(), [""; 0]);
    no_secret(&browser.text("body"));
}

/// Checks the page at desktop and phone width, light and dark. `SCREENSHOTS` names a directory for pictures.
#[track_caller]
pub(crate) fn inspect(browser: &Browser, name: &str) {
    for (device, size, dark) in [("phone", (390, 844), true), ("desktop", (1280, 900), false)] {
        browser.look(size, dark);
        if let Some(directory) = std::env::var_os("SCREENSHOTS") {
            let path = Path::new(&directory).join(format!("{name}-{device}.png"));
            std::fs::write(path, browser.picture()).unwrap();
        }
        let width = browser.run("return document.documentElement.scrollWidth");
        assert_eq!(width, size.0, "{name} scrolls sideways");
        expect_sound(browser);
    }
}

/// The button with this label, in the row of this connector or in the dialog that asks.
pub(super) fn press(browser: &Browser, label: &str) {
    let find = format!(
        "const scope = document.querySelector('dialog[open]') ?? document;
         return [...scope.querySelectorAll('button')].find((button) =>
             button.textContent === '{label}' && button.checkVisibility() && !button.disabled)"
    );
    let button = wait::value(&format!("a button {label:?}"), wait::SOON, || {
        Some(browser.run(&find)).filter(Value::is_object)
    });
    browser.click_element(&button);
}

#[test]
fn figures_move_and_an_outage_of_kafka_is_told_within_seconds() {
    let browser = Browser::start();
    let kafka = Kafka::start(&Options::default());
    let scene = Scene::on("page", Postgres::shared(), kafka);
    let mut walpost = scene.start().allowing_codes(KAFKA_OUTAGE);
    browser.open(&address(&mut walpost));
    browser.wait_text("h1", "All is well", wait::SOON);
    browser.wait_text(&cell("Last event"), "since the start", wait::SOON);
    browser.wait_text(&cell("Retained WAL"), "no limit", wait::SOON);
    assert_eq!(
        browser.text(&cell("Mode and database")),
        format!("outbox\n{}", scene.name)
    );
    let load = Load::start(&scene, 2);
    let rate = || browser.text(&cell("Events/s"));
    wait::until("events are counted", wait::SOON, || {
        !["", "0"].contains(&rate().as_str())
    });
    browser.wait_text(&cell("Last event"), "now", wait::SOON);
    browser.wait_text(&cell("Delivery time"), " ms", wait::SOON);
    let exact_time = browser.run("return document.querySelector('.figures time').title");
    assert!(exact_time.as_str().unwrap().ends_with(" UTC"));
    // A chart has a title too.
    wait::until("the lag has a chart", wait::SOON, || {
        browser.run("return document.querySelector('svg title') !== null") == true
    });
    let title = browser.run("return document.title");
    assert_eq!(title, "All is well – walpost");
    expect_sound(&browser);

    scene.kafka.kill_node(0);
    let killed = Instant::now();
    let note = browser.wait_text(
        ".connector .note",
        "Waiting for Kafka",
        Duration::from_secs(15),
    );
    assert!(killed.elapsed() < Duration::from_secs(15));
    for word in ["for ", "Connection refused", "bootstrap.servers"] {
        assert!(note.contains(word), "{word:?} is not in {note}");
    }
    browser.wait_text("h1", "Kafka is unreachable", Duration::from_secs(15));
    inspect(&browser, "outage");
    load.finish();
    scene.kafka.start_node(0);
    browser.wait_text("h1", "All is well", wait::SOON);

    browser.click(&format!("{} a", cell("Retained WAL")));
    browser.wait_text(":target", "Set a limit", wait::SOON);
    browser.click("nav a:last-child");
    browser.wait_text("h1", "The walpost manual", wait::SOON);
}

#[test]
fn an_unreachable_process_leaves_no_verdict_on_its_pages() {
    let browser = Browser::start();
    let scene = Scene::new("page");
    let root = format!("http://127.0.0.1:{}", ports::free());
    let worker = scene.worker().set("listeners", &root);
    let start = || Walpost::start(&worker, &[&scene.connector()]);
    let mut walpost = start();
    for path in [String::new(), format!("page/connectors/{}", scene.name)] {
        walpost.wait_streaming();
        browser.open(&format!("{root}/{path}"));
        browser.wait_text("body", "All is well", wait::SOON);
        walpost.stop();
        let text = browser.wait_text("body", "walpost is unreachable", wait::SOON);
        assert!(
            text.contains("its log") && text.contains("walpost check"),
            "{text}"
        );
        assert!(
            !text.contains("All is well") && !text.contains("streaming"),
            "{text}"
        );
        assert_eq!(
            browser.run("return document.title"),
            "Unreachable – walpost"
        );
        if let Some(directory) = std::env::var_os("SCREENSHOTS") {
            let picture = Path::new(&directory).join("unreachable.png");
            std::fs::write(picture, browser.picture()).unwrap();
        }

        walpost = start();
        let text = browser.wait_text("body", "All is well", wait::SOON);
        assert!(!text.contains("unreachable"), "{text}");
        assert_ne!(
            browser.run("return document.title"),
            "Unreachable – walpost"
        );
    }
}

#[test]
fn a_page_works_with_credentials_in_its_url_and_asks_for_a_changed_password() {
    let browser = Browser::start();
    let scene = Scene::new("page");
    let users = cleanup::folder("users").join("users");
    std::fs::write(&users, "ann=first\n").unwrap();
    let worker = scene
        .worker()
        .set("rest.users.file", &users.display().to_string());
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]);
    let host = format!("127.0.0.1:{}", walpost.port());
    let path = format!("/page/connectors/{}", scene.name);
    browser.open(&format!("http://ann:first@{host}{path}"));
    browser.wait_text("#head", "streaming", wait::SOON);
    press(&browser, "Pause");
    press(&browser, "Pause");
    browser.wait_text("#head", "paused", wait::SOON);
    assert_eq!(browser.text("#old"), "");

    std::fs::write(&users, "ann=second\n").unwrap();
    let text = browser.wait_text("body", "Sign in again", wait::SOON);
    assert!(!text.contains("paused"), "{text}");
    assert_eq!(browser.run("return document.title"), "Sign in – walpost");
    let link = browser.run("return document.querySelector('#old a').href");
    assert_eq!(link, format!("http://{host}{path}"));
    // The rejected requests.
    browser.complaints();
    inspect(&browser, "sign-in");

    browser.open(&format!("http://ann:second@{host}/"));
    press(&browser, "Resume");
    press(&browser, "Resume");
    browser.wait_text("main h1", "All is well", wait::SOON);
}

/// What a fleet looks like on a night of that sort.
#[test]
fn a_fleet_shows_the_worst_first_and_what_can_be_done() {
    let browser = Browser::start();
    let mut scene = Scene::new("night");
    let fleet = fleet(&mut scene);
    let mut walpost = Walpost::start(&scene.worker(), &fleet.iter().collect::<Vec<_>>())
        .allowing("not a valid topic name")
        .allowing("no table of database");
    browser.open(&address(&mut walpost));
    // Until its topic exists, the sink is stalled too.
    scene.event("k", 1);
    browser.wait_text("h1", "billing was stopped by an error", wait::SOON);
    let first = browser.wait_text(".connector", "table.include.list", wait::SOON);
    assert!(first.starts_with("billing"), "{first}");
    let letters = format!("#connector-orders {}", cell("Dead letters"));
    browser.wait_text(&letters, "1\npending", wait::SOON);
    browser.wait_text("#connector-orders-check", "MISSING_EVENT 1", wait::SOON);
    // The page says "now" for only three seconds after an event.
    wait::until("the sink's last event is current", wait::SOON, || {
        scene.event("k", 1);
        browser.text(&format!("#connector-order-view {}", cell("Last event"))) == "now"
    });
    inspect(&browser, "overview");
    let left_edges = browser.run(
        "return [...document.querySelectorAll('thead tr, tr.figures')].map((row) =>
             [...row.cells].map((cell) => cell.getBoundingClientRect().left))",
    );
    let rows = left_edges.as_array().unwrap();
    assert_eq!(rows.len(), 6);
    assert!(rows.iter().all(|row| *row == rows[0]), "{left_edges}");

    // An action says what it does, does nothing when it is not confirmed, and then does it.
    let state = |walpost: &mut Walpost| {
        let status = walpost.get("/connectors/orders/status").json();
        status["connector"]["state"].as_str().unwrap().to_owned()
    };
    browser.run("document.querySelector('[aria-label=\"Pause orders\"]').focus()");
    browser.click("[aria-label='Pause orders']");
    let effect = browser.wait_text("#ask-effect", "keeps its slot", wait::SOON);
    assert!(effect.contains("restart the process"), "{effect}");
    expect_sound(&browser);
    press(&browser, "Cancel");
    assert_eq!(state(&mut walpost), "RUNNING");
    browser.click("[aria-label='Pause orders']");
    press(&browser, "Pause");
    browser.wait_text("#connector-orders", "paused", wait::SOON);
    assert_eq!(state(&mut walpost), "PAUSED");
    browser.click("[aria-label='Resume orders']");
    press(&browser, "Resume");
    browser.wait_text("#connector-orders", "streaming", wait::SOON);

    browser.click("[aria-label='Dead letters of orders']");
    browser.wait_text("#letters-part", "not a valid topic name", wait::SOON);
    browser.wait_text("#activity", "dead-letter topic", wait::SOON);
    expect_sound(&browser);
    press(&browser, "Discard");
    browser.wait_text("#ask-effect", "discarded permanently", wait::SOON);
    press(&browser, "Discard");
    browser.wait_text("#said", "discarded 1 dead letter", wait::SOON);
    assert_eq!(
        walpost.get("/connectors/orders/dead-letters").json()["waiting"],
        0
    );
    expect_sound(&browser);
}

/// One that works, one that an error stopped, one that is behind, a read model and a comparison.
pub(super) fn fleet(scene: &mut Scene) -> [Connector; 5] {
    scene.sql(&file("inbox.sql"));
    scene.sql(VIEW);
    scene.sql(&format!(
        "create table parcel_outbox (like outbox including all);
         create table orders (id text primary key, status text);
         insert into orders values ('O-1', 'PAID');
         insert into outbox (aggregatetype, aggregateid, payload)
         values ('not a topic', 'planted-key', '{{\"secret\": \"{PAYLOAD_MARKER}\"}}')"
    ));
    let source = |name: &str, table: &str| {
        let slot = format!("{}_{}", scene.name, name);
        scene
            .connector()
            .named(name)
            .set("slot.name", &slot)
            .set("publication.name", &slot)
            .set("topic.prefix", &slot)
            .set("table.include.list", table)
    };
    let letters = format!("{}-letters", scene.name);
    let url = format!(
        "jdbc:postgresql://127.0.0.1:{}/{}",
        scene.postgres.port(),
        scene.name
    );
    let view = Connector::new(
        "order-view",
        &[
            // The broker is shared, and a killed member of another test would delay the assignment by 45 s.
            (GROUP, &format!("connect-order-view-{}", scene.name)),
            ("topics", &scene.topic("order")),
            ("connection.url", &url),
            ("connection.username", postgres::USER),
            ("connection.password", postgres::PASSWORD),
            ("apply.statement", UNTYPED_EFFECT),
        ],
    );
    let check = Connector::new(
        "orders-check",
        &[
            ("database.hostname", "127.0.0.1"),
            ("database.port", &scene.postgres.port().to_string()),
            ("database.user", postgres::USER),
            ("database.password", postgres::PASSWORD),
            ("database.dbname", &scene.name),
            (
                "reconcile.business",
                "SELECT id AS key, NULL AS version, status AS state FROM orders",
            ),
            (
                "reconcile.log",
                "SELECT aggregateid AS key, payload->>'status' AS state FROM outbox
                 WHERE aggregatetype = 'order' AND aggregateid LIKE 'O-%'",
            ),
            ("reconcile.interval.ms", "1000"),
        ],
    );
    [
        source("orders", "public.outbox")
            .set("errors.tolerance", "all")
            .set("errors.deadletterqueue.topic.name", &letters)
            .set("errors.deadletterqueue.order", "none"),
        source("billing", "public.invoices"),
        source("parcels", "public.parcel_outbox"),
        view,
        check,
    ]
}

#[test]
fn a_browser_gets_the_page_and_everybody_else_connects_answer() {
    let mut scene = Scene::new("page");
    let everywhere = scene.worker().set("listeners", "http://0.0.0.0:0");
    let mut walpost = Walpost::start(&everywhere, &[&scene.connector()]);
    walpost.wait_log("listening");
    let log = walpost.wait_log("listening");
    let port = log.split("0.0.0.0:").nth(1).unwrap();
    let port: u16 = port
        .split(|c: char| !c.is_ascii_digit())
        .next()
        .unwrap()
        .parse()
        .unwrap();
    assert!(log.contains(&format!("http://localhost:{port}/")), "{log}");
    let get = |headers| http::send(port, "GET", "/", headers, "").unwrap();
    for headers in [
        &[][..],
        &[("Accept", "*/*")],
        &[("Accept", "application/json")],
        &[(
            "Accept",
            "text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2",
        )],
    ] {
        assert!(get(headers).json()["version"].is_string(), "{headers:?}");
    }
    let page = get(BROWSER);
    assert!(
        page.content_type.starts_with("text/html"),
        "{}",
        page.content_type
    );
    assert!(
        page.body.contains(&scene.name) && !page.body.contains("data-path"),
        "{}",
        page.body
    );
    assert!(page.body.contains("Read-only access"), "{}", page.body);
    no_secret(&page.body);
    scene.event("k", 1);
    scene.tail("order").at_least(1);
}

/// Whoever is asked shows all connectors, and the figures of whichever process has them.
#[test]
fn each_process_of_a_cluster_shows_what_the_other_one_does() {
    let mut scene = Scene::new("page");
    let worker = distributed(&scene);
    let mut first = Walpost::start(&worker, &[]);
    let port = first.port();
    let body = scene.connector().json();
    let create = || {
        http::send(
            port,
            "POST",
            "/connectors",
            &[("Content-Type", "application/json")],
            &body,
        )
    };
    wait::until("it is taken", wait::SOON, || {
        create().is_some_and(|answer| answer.status == 201)
    });
    scene.tail("order");
    scene.events("order", "k", 1, 3);
    scene.tail("order").at_least(3);
    let mut second = Walpost::start(&worker, &[]);
    let other = second.port();
    let shown = |port: u16| http::send(port, "GET", "/", BROWSER, "").map(|page| page.body);
    let holder = format!("on 127.0.0.1:{port}");
    wait::until(
        "the second one shows the figures of the first",
        wait::SOON,
        || shown(other).is_some_and(|page| page.contains(&holder) && page.contains(" ago")),
    );
    let path = format!("/connectors/{}", scene.name);
    http::send(port, "PUT", &format!("{path}/resume"), &[], "").unwrap();
    let page = second.get(&format!("/page{path}")).body;
    for text in ["resume succeeded", "The pause is stored"] {
        assert!(page.contains(text), "{text}: {page}");
    }
    first.kill();
    wait::until("the second one has taken it over", wait::SOON, || {
        shown(other).is_some_and(|page| page.contains("streaming"))
    });
}

#[test]
fn dead_letters_are_listed_replayed_and_discarded_over_http() {
    let mut scene = Scene::new("page");
    let connector = scene.connector().set("errors.tolerance", "all").set(
        "errors.deadletterqueue.topic.name",
        &format!("{}-letters", scene.name),
    );
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("dead-letter topic");
    walpost.wait_streaming();
    for id in ["1", "2", "3"] {
        scene.sql(&format!(
            "insert into outbox (id, aggregatetype, aggregateid, payload)
             values ('00000000-0000-0000-0000-00000000000{id}', 'not a topic', 'planted-key', '{{}}')"
        ));
    }
    let path = format!("/connectors/{}/dead-letters", scene.name);
    wait::until("all wait", wait::SOON, || {
        walpost.get(&path).json()["waiting"] == 3
    });
    let letter = walpost.get(&path).json()["letters"][0].clone();
    assert_eq!(letter["event_id"], "00000000-0000-0000-0000-000000000001");
    assert_eq!(letter["aggregate"], Value::Null, "it is a key");
    let port = walpost.port();
    let json = [("content-type", "application/json")];
    let send = |action: &str, body: Value| {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let answer = http::send(port, "POST", &format!("{path}/{action}"), &json, &body).unwrap();
        (
            answer.status,
            answer.json()["message"].as_str().unwrap().to_owned(),
        )
    };
    for empty in [
        json!({ "events": [] }),
        json!({ "events": [], "aggregates": [] }),
        json!({ "aggregates": [], "until": "2999-01-01T00:00:00Z" }),
    ] {
        let (status, message) = send("discard", empty);
        assert!(status == 400 && message.contains("empty"), "{message}");
    }
    let mixed = json!({ "aggregates": [], "events": ["00000000-0000-0000-0000-000000000003"] });
    assert_eq!(
        send("discard", mixed),
        (200, "discarded 1 dead letter".to_owned())
    );
    let one = json!({ "events": ["00000000-0000-0000-0000-000000000001"] });
    assert_eq!(
        send("discard", one.clone()),
        (200, "discarded 1 dead letter".to_owned())
    );
    assert_eq!(send("discard", one).0, 400, "it waits no longer");
    assert_eq!(
        send("discard", json!({ "event": [] })).0,
        400,
        "an unknown condition"
    );
    assert_eq!(
        send("discard", json!({ "until": "2026-01-31T12:00:00.000Z" })).0,
        400,
        "nobody had seen it by then"
    );
    let (status, message) = send("replay", Value::Null);
    assert!(
        status == 400 && message.contains("topic"),
        "still no topic: {status} {message}"
    );
    let left = walpost.get(&path).json();
    assert_eq!(left["waiting"], 1);
    let seen = json!({ "until": left["until"] });
    assert_eq!(send("discard", seen).0, 200);
    let none = walpost.get("/connectors/nobody/dead-letters");
    assert_eq!(none.status, 404);
}
