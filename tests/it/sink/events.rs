//! How a sink identifies events, and in which order, transactions and settings it applies them.

use crate::sink::restores::{apply_as_released, released};
use crate::sink::{EFFECT, Writer, expect_effects, scene, sink};
use crate::support::command::run_files;
use crate::support::{Connector, Scene, Walpost, wait};

#[test]
fn binary_and_cloudevents_ids_identify_an_event_also_across_an_upgrade() {
    let mut scene = released("ids");
    let writer = Writer::new(&scene, 1);
    for _ in 0..2 {
        for headers in [
            &[("id", &[0xfe_u8; 16][..])][..],
            &[("ce_source", b"/a"), ("ce_id", b"1")],
            &[("ce_source", b"/b"), ("ce_id", b"1")],
            &[("id", &[0xff; 16])],
            &[("id", &[0, 0, 0, 7])],
        ] {
            writer.raw(headers, |record| record);
        }
    }
    writer.raw(&[("id", b"last"), ("version", b"1.0")], |record| record);
    let coordinates = format!("{}-0-", scene.topic("loan"));
    apply_as_released(&mut scene, &coordinates, 0, 1);
    let connector = sink(&scene, "insert into effect (event_id) values (:id)");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    expect_effects(&mut scene, 6);
    let ids = r"select count(*) from effect
        where event_id in ('/b 1', 'ffffffff-ffff-ffff-ffff-ffffffffffff', '\x00000007', 'last')";
    assert_eq!(scene.number(ids), Some(4));
    walpost.stop();
}

/// A sink of the topics for loans and members, and a writer for each.
fn two_topics(scene: &Scene, statement: &str) -> (Connector, Writer, Writer) {
    scene.kafka.create_topic(&scene.topic("member"), 1, &[]);
    let topics = format!("{},{}", scene.topic("loan"), scene.topic("member"));
    (
        sink(scene, statement).set("topics", &topics),
        Writer::new(scene, 1),
        Writer::to(scene, "member"),
    )
}

#[test]
fn an_id_with_equal_payloads_and_different_keys_is_reported() {
    let mut scene = scene("collision");
    let (connector, loans, members) = two_topics(&scene, EFFECT);
    loans.raw(&[("id", b"1")], |record| record.key("a"));
    members.raw(&[("id", b"1")], |record| record.key("b"));
    Walpost::start(&scene.worker(), &[&connector]).expect_exit(4, &["id collision"]);
    expect_effects(&mut scene, 1);
}

#[test]
fn a_child_waits_for_its_parent_on_another_topic_for_a_bounded_time() {
    let mut scene = scene("parent");
    scene.sql("alter table effect add unique (event_id), add foreign key (key) references effect (event_id)");
    let (connector, children, parents) = two_topics(&scene, EFFECT);
    // Enough to have the blocked partition paused.
    (0..2000).for_each(|n| children.send(&format!("C{n}"), "P", 0, "{}"));
    children.flush();
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    wait::until("the wait shows", wait::SOON, || {
        walpost
            .get("/status")
            .body
            .contains("offset 0 violates a foreign key")
    });
    parents.raw(&[("id", b"P")], |record| record.key("P"));
    expect_effects(&mut scene, 2001);
    walpost.stop();
    children.raw(&[("id", b"orphan")], |record| record.key("nobody"));
    let impatient = connector.set("apply.foreign.key.timeout.ms", "300");
    Walpost::start(&scene.worker(), &[&impatient]).expect_exit(4, &["orphan", "23503"]);
}

#[test]
fn the_time_zone_is_utc_unless_the_url_sets_it() {
    let mut scene = scene("zone");
    scene.sql(&format!(
        "alter database {} set timezone = 'Europe/Paris'",
        scene.name
    ));
    Writer::new(&scene, 1).raw(&[], |record| {
        record.payload(r#"{"at": "2026-03-02T08:00+09:00"}"#)
    });
    let connector = sink(
        &scene,
        "insert into effect (event_id, version) values (:id, extract(day from (:payload->>'at')::timestamptz))",
    );
    let url = format!(
        "{}?options=-c%20TimeZone=Asia/Tokyo",
        connector.get("connection.url")
    );
    let mut walpost = Walpost::start(
        &scene.worker(),
        &[&connector.clone().set("connection.url", &url)],
    );
    expect_effects(&mut scene, 1);
    assert_eq!(scene.number("select version from effect"), Some(2));
    walpost.stop();
    run_files(&["check"], &scene.worker(), &[&connector])
        .expect(0)
        .says(&["runs in UTC", "Europe/Paris"]);
    let misspelt = connector.set("connection.url", &url.replace("Tokyo", "Tokio"));
    Walpost::start(&scene.worker(), &[&misspelt]).expect_exit(2, &["connection.url"]);
}

#[test]
fn a_repair_releases_the_events_that_waited_and_discards_the_overtaken() {
    for mut scene in [scene("repair"), released("repair")] {
        let writer = Writer::new(&scene, 1);
        for version in [16, 18, 19, 20] {
            writer.send(&format!("A{version}"), "A", version, "{}");
        }
        writer.flush();
        let connector = sink(&scene, crate::sink::VERSIONED_EFFECT).set("apply.versions", "delta");
        let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
        let waiting = "select count(*) from inbox_waiting";
        wait::until("all wait", wait::SOON, || scene.number(waiting) == Some(4));
        scene.sql(&format!(
            "select inbox_repair('{}', 'A', null, 17)",
            connector.name
        ));
        expect_effects(&mut scene, 3);
        assert_eq!(scene.number("select min(version) from effect"), Some(18));
        assert_eq!(scene.number(waiting), Some(0));
        walpost.stop();
    }
}

#[test]
fn one_transaction_covers_many_partitions() {
    let mut scene = scene("across");
    let writer = Writer::new(&scene, 48);
    (0..480).for_each(|n| writer.send(&format!("E{n}"), &format!("L{n}"), 0, "{}"));
    writer.flush();
    let mut walpost = Walpost::start(&scene.worker(), &[&sink(&scene, EFFECT)]);
    expect_effects(&mut scene, 480);
    assert!(scene.number("select count(distinct xmin::text) from effect") < Some(40));
    walpost.stop();
}
