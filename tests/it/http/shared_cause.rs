//! The terminal and the web UI show an outage once, however many connectors it affects.

use std::sync::Arc;

use super::page::inspect;
use super::verdict::status_with;
use crate::changes::{self, ORDERS};
use crate::sink::{UNTYPED_EFFECT, VIEW};
use crate::sql::file;
use crate::support::codes::{KAFKA_OUTAGE, POSTGRES_OUTAGE};
use crate::support::command::run;
use crate::support::kafka::Options;
use crate::support::postgres::{self, Shutdown};
use crate::support::{Browser, Connector, Kafka, Postgres, Scene, Walpost, wait};

/// Starts an outbox source, a source of change events and a sink. The dead-letter topics and the
/// verification add background tasks that an outage interrupts too.
fn start_three(scene: &mut Scene) -> Walpost {
    scene.sql(&file("inbox.sql"));
    scene.sql(VIEW);
    scene.sql(ORDERS);
    for topic in [scene.topic("order"), changes::topic(scene, "orders")] {
        scene.kafka.create_topic(&topic, 1, &[]);
    }
    let name = &scene.name;
    let with_letters = |connector: Connector, topic: &str| {
        let topic = format!("{name}-{topic}");
        connector
            .set("errors.tolerance", "all")
            .set("errors.deadletterqueue.topic.name", &topic)
    };
    let outbox = scene.connector().named("outbox");
    let outbox = with_letters(outbox, "outbox-letters").set("verify.interval.ms", "1000");
    let slot = format!("{name}_changes");
    let tables = changes::connector(scene)
        .named("tables")
        .set("slot.name", &slot)
        .set("publication.name", &slot);
    let port = scene.postgres.port();
    let url = format!("jdbc:postgresql://127.0.0.1:{port}/{name}");
    let view = Connector::new(
        "view",
        &[
            ("consumer.override.group.id", &format!("{name}-view")),
            ("topics", &scene.topic("order")),
            ("connection.url", &url),
            ("connection.username", postgres::USER),
            ("connection.password", postgres::PASSWORD),
            ("apply.statement", UNTYPED_EFFECT),
        ],
    );
    let view = with_letters(view, "view-letters");
    Walpost::start(&scene.worker(), &[&outbox, &tables, &view])
}

/// Asserts that the terminal and both pages have one note, which names all connectors.
#[track_caller]
fn assert_one_note(walpost: &mut Walpost, code: &str) {
    let status = run(&["status", &address(walpost)]).expect(3).stdout;
    assert!(status.lines().count() <= 10, "{status}");
    assert_eq!(status.matches("Runbook").count(), 1, "{status}");
    for text in ["(affects outbox, tables, view)", &format!("Code: {code}")] {
        assert!(status.contains(text), "{status}");
    }
    for path in ["/page/fleet", "/page/connectors/view"] {
        let page = walpost.get(path).body;
        assert_eq!(page.matches("class=\"note ").count(), 1, "{page}");
        assert!(page.contains("Affects outbox, tables, view."), "{page}");
    }
}

fn address(walpost: &mut Walpost) -> String {
    format!("127.0.0.1:{}", walpost.port())
}

fn wait_all_stalled(walpost: &mut Walpost) {
    wait::until("all connectors are stalled", 2 * wait::SOON, || {
        let status = walpost.get("/status").json();
        let connectors = status["verdict"]["connectors"].as_array().unwrap();
        connectors.iter().all(|it| it["level"] == "stalled")
    });
}

#[test]
fn a_stopped_postgres_or_broker_is_shown_once_for_three_connectors() {
    let (postgres, kafka) = (Postgres::private(&[]), Kafka::start(&Options::default()));
    let mut scene = Scene::on("shared", Arc::clone(&postgres), Arc::clone(&kafka));
    let mut walpost = start_three(&mut scene)
        .allowing_codes(KAFKA_OUTAGE)
        .allowing_codes(POSTGRES_OUTAGE);
    let url = address(&mut walpost);
    status_with(&url, "All is well");

    postgres.stop(Shutdown::Fast);
    status_with(&url, "(affects outbox, tables, view)");
    assert_one_note(&mut walpost, "postgres_unreachable");
    postgres.start();
    scene.reconnect();
    status_with(&url, "All is well");

    kafka.kill_node(0);
    assert_one_note(&mut walpost, "kafka_unreachable");
    scene.event("k", 1);
    scene.sql("insert into orders values (1, 'new')");
    wait_all_stalled(&mut walpost);
    assert_one_note(&mut walpost, "kafka_unreachable");

    let browser = Browser::start();
    browser.open(&format!("http://{url}/"));
    browser.wait_text("body", "Affects outbox, tables, view.", wait::SOON);
    inspect(&browser, "shared-cause");
}
