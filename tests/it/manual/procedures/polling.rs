//! The cut-over from a polling relay and the rollback, under load, for each kind of sent marker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use super::steps::Procedure;
use crate::manual::read;
use crate::support::outbox::Outbox;
use crate::support::poller::{PolledTable, Poller};
use crate::support::{Kafka, Postgres, Scene, wait};

const PAGE: &str = "docs/replacing-a-polling-relay.md";
const KEYS: i64 = 100;

/// What replaces the page's `sent_at` column, its unsent condition and its assignment.
fn cut_over_and_roll_back(column: &str, unsent: &str, sent: &str) {
    let postgres = Postgres::private(&[("track_commit_timestamp", "on")]);
    let mut scene = Scene::bare("polled", postgres, Kafka::shared());
    let page = read(PAGE);
    let table = page.split("```").nth(1).unwrap().trim_start_matches("sql");
    scene.sql("create type state as enum ('PENDING', 'SENT')");
    scene.sql(&table.replace("sent_at     timestamptz", column));
    let outbox = Outbox::with(scene.connector(), scene);
    let (topic, bootstrap) = (outbox.topic(), outbox.scene.kafka.bootstrap());
    outbox.scene.kafka.create_topic(&topic, 6, &[]);
    let polled = PolledTable {
        select: format!(
            "select ctid, topic, message_key, payload::text, null from outbox where {unsent} order by id"
        ),
        mark: format!("update outbox set {sent}"),
    };
    let open = |heading| {
        let mut page = Procedure::open(PAGE, heading);
        page.replace("kafka:9092", &bootstrap);
        page.replace("sent_at IS NULL", unsent);
        page.replace("sent_at = now()", sent);
        if column.starts_with("status text") {
            let warned = "warning: no enum or CHECK …\ninstalled publication";
            page.replace("installed publication", warned);
        }
        page
    };

    let (is_done, written) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicI64::new(0)),
    );
    let writer = {
        let (is_done, written) = (Arc::clone(&is_done), Arc::clone(&written));
        let (mut client, topic) = (outbox.scene.connect(), topic.clone());
        let insert = format!(
            "insert into outbox (topic, message_key, payload)
             select $1, 'k' || n % {KEYS}, jsonb_build_object('n', n) from (values ($2::bigint)) row (n), pg_sleep(0.003)"
        );
        std::thread::spawn(move || {
            while !is_done.load(Ordering::Relaxed) {
                let n = written.load(Ordering::Relaxed);
                client.execute(&insert, &[&topic, &n]).unwrap();
                written.store(n + 1, Ordering::Relaxed);
            }
        })
    };
    let write_more = || {
        let goal = written.load(Ordering::Relaxed) + 2 * KEYS;
        wait::until("the application writes", wait::SOON, || {
            written.load(Ordering::Relaxed) >= goal
        });
    };

    let poller = Poller::start(outbox.scene.connect(), &bootstrap, &polled);
    wait::until("the poller sends every key", wait::SOON, || {
        poller.sent() > 2 * KEYS as u64
    });
    let mut cut_over = open("Cut over");
    cut_over.run(1, &outbox);
    cut_over.run(2, &outbox);
    let mut polled_rows = poller.stop();
    write_more();
    let mut walpost = cut_over.start_with_own_file(4, &outbox);
    write_more();
    cut_over.run(5, &outbox);
    cut_over.run(6, &outbox);

    let mut roll_back = open("Roll back");
    roll_back.share_directory(&cut_over);
    walpost.stop();
    roll_back.run(2, &outbox);
    let poller = Poller::start(outbox.scene.connect(), &bootstrap, &polled);
    roll_back.run(4, &outbox);
    write_more();
    is_done.store(true, Ordering::Relaxed);
    writer.join().unwrap();
    let (mut client, left) = (
        outbox.scene.connect(),
        format!("select from outbox where {unsent}"),
    );
    wait::until("the poller has caught up", wait::SOON, || {
        client.query(&left, &[]).unwrap().is_empty()
    });
    polled_rows += poller.stop();

    let (records, written) = (
        outbox.scene.records("order"),
        written.load(Ordering::Relaxed),
    );
    let mut keys: BTreeMap<&str, (Vec<i64>, BTreeSet<i32>)> = BTreeMap::new();
    for record in &records {
        let (events, partitions) = keys.entry(record.key_text()).or_default();
        events.push(record.json()["n"].as_i64().unwrap());
        partitions.insert(record.partition);
    }
    for key in 0..KEYS {
        let (events, partitions) = &keys[format!("k{key}").as_str()];
        assert_eq!(
            *events,
            (key..written).step_by(KEYS as usize).collect::<Vec<_>>()
        );
        assert_eq!(partitions.len(), 1, "k{key}");
    }
    let streamed = records
        .iter()
        .filter(|record| record.header("id").is_some());
    let streamed = streamed.count() as i64;
    assert!(streamed >= 2 * KEYS);
    assert_eq!(streamed + polled_rows as i64, written);
}

#[test]
fn with_a_timestamp() {
    cut_over_and_roll_back("sent_at timestamptz", "sent_at IS NULL", "sent_at = now()");
}

#[test]
fn with_a_boolean() {
    cut_over_and_roll_back(
        "sent boolean not null default false",
        "NOT sent",
        "sent = true",
    );
}

#[test]
fn with_a_text() {
    let column = "status text not null default 'new'";
    cut_over_and_roll_back(column, "status = 'new'", "status = 'published'");
}

#[test]
fn with_an_enum() {
    let column = "status state not null default 'PENDING'";
    cut_over_and_roll_back(column, "status = 'PENDING'", "status = 'SENT'");
}
