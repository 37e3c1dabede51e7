//! A topic keeps its keys in their partitions, and gets its rows again if it is recreated.

use serde_json::Value;

use super::Site;
use super::marks::marks;
use super::settings::{live_rows, site, write};
use crate::support::advice::{Follower, Step};
use crate::support::command::run_files;
use crate::support::connector::write_files;
use crate::support::table_oracle::problems;
use crate::support::{Transport, Walpost, consumer, wait};

const PARTITIONER: &str = "producer.override.partitioner";

fn table_rows(site: &mut Site) -> Vec<(i32, String)> {
    let client = site.scene.client();
    let rows = client
        .query("select id, v from item order by id", &[])
        .unwrap();
    rows.iter().map(|row| (row.get(0), row.get(1))).collect()
}

#[track_caller]
fn wait_until_topic_is_table(site: &mut Site, suffix: &str) {
    let rows = table_rows(site);
    wait::until("the topic has the table", wait::SOON, || {
        live_rows(site, suffix) == rows
    });
}

fn wait_for_note(site: &mut Site) -> Value {
    wait::value("the status has a note", wait::SOON, || {
        let status = site.walpost.get("/status").json();
        let note = &status["verdict"]["connectors"][0]["notes"][0];
        let is_shown = !note.is_null() && problems(&status).is_empty();
        is_shown.then(|| note.clone())
    })
}

/// Starts the stopped connector from `files`, and takes the steps with which it refuses or notes something.
fn start_and_follow(site: &mut Site, files: Vec<String>) {
    let mut follower = Follower::new(files.last().unwrap());
    site.walpost = site.walpost.again_with(files);
    follower
        .follow(&mut site.walpost, site.scene.client())
        .unwrap_or_else(|failure| panic!("{failure}\n{}", follower.transcript));
}

#[test]
fn keys_stay_in_their_partitions_when_their_topic_grows() {
    for transport in [Transport::Librdkafka, Transport::Batching] {
        let mut site = site("grown", |file| file.transport(transport)).allowing_codes(&[
            "key_changed",
            "partitioning_changed",
            "rows_changed_without_events",
        ]);
        let topic = site.topic("item");
        site.scene.kafka.grow_topic(&topic, 5);
        write(&mut site);
        site.restart();
        site.deliver("update item set v = 'newer'");
        site.hide("delete from item where id > 6");
        site.verify(&["--repair"]).expect(0);
        site.verify(&["--dismiss"]).expect(0);
        site.result(&[], "verified");
        assert_eq!(live_rows(&site, ""), table_rows(&mut site));
        let records = consumer::read(&site.scene.kafka.bootstrap(), &[&topic]);
        assert!(records.iter().all(|record| record.partition < 3));

        let note = wait_for_note(&mut site);
        assert_eq!(
            note["cause"],
            format!("{topic} gets no keys in partitions 3 to 4")
        );
        let confirmation = format!("{topic}:5 to partitioning.confirmed");
        assert!(note["next_step"].as_str().unwrap().contains(&confirmation));
        site.walpost.stop();
        // By default, the new topic gets its snapshot.
        site.connector = site
            .connector
            .clone()
            .without("migration.strategy")
            .without("migration.snapshot.max.rows");
        for step in Step::listed_in(&note) {
            site.connector = site.connector.clone().set_lines(&step.text);
        }
        let files = write_files(&site.worker, &[&site.connector]);
        start_and_follow(&mut site, files);
        wait_until_topic_is_table(&mut site, ".v2");
    }
}

#[test]
fn keys_stay_in_their_partitions_after_a_reset() {
    let mut site = site("reset_count", |file| file);
    let topic = site.topic("item");
    write(&mut site);
    site.walpost.stop();
    site.scene.kafka.grow_topic(&topic, 5);
    for _ in 0..2 {
        run_files(&["offsets", "reset"], &site.worker, &[&site.connector]).expect(0);
    }
    let moving = site.connector.clone().set(PARTITIONER, "fnv1a_random");
    run_files(&["check"], &site.worker, &[&moving])
        .expect(2)
        .says(&["the partitioner has changed"]);
    let connector = site
        .connector
        .clone()
        .set("snapshot.mode", "no_data")
        .set("snapshot.existing.slot", "stream");
    let mut site = Site::start(site.scene, site.worker, connector)
        .allowing_codes(&["existing_rows_unverified"]);
    site.deliver("update item set v = 'newer'");
    wait_until_topic_is_table(&mut site, "");
    let records = consumer::read(&site.scene.kafka.bootstrap(), &[&topic]);
    assert!(records.iter().all(|record| record.partition < 3));
}

#[test]
fn another_partitioner_needs_a_new_topic_or_a_confirmation() {
    let mut site = site("partitioner", |file| file);
    write(&mut site);
    site.walpost.stop();
    site.connector = site.connector.clone().set(PARTITIONER, "fnv1a_random");
    run_files(&["check"], &site.worker, &[&site.connector])
        .expect(2)
        .says(&["the partitioner has changed from murmur2_random to fnv1a_random"]);
    Walpost::start(&site.worker, &[&site.connector]).expect_exit(2, &["partitioning.confirmed"]);

    site.connector = site
        .connector
        .clone()
        .set("partitioning.confirmed", "fnv1a_random");
    let mut site = Site::start(site.scene, site.worker, site.connector)
        .allowing_codes(&["partitioning_changed", "rows_changed_without_events"]);
    assert!(marks(&mut site).is_empty());
    site.walpost.stop();

    // That confirmation does not cover a third partitioner.
    site.connector = site.connector.clone().set(PARTITIONER, "consistent_random");
    let files = write_files(&site.worker, &[&site.connector]);
    start_and_follow(&mut site, files);
    wait_until_topic_is_table(&mut site, ".v2");
}

#[test]
fn a_recreated_topic_gets_a_snapshot_over_all_its_partitions() {
    let mut site = site("recreated", |file| {
        file.set("migration.strategy", "snapshot")
            .without("migration.snapshot.max.rows")
    });
    site.walpost.allow_any_warning();
    let topic = site.topic("item");
    // The table is idle, so no record shows the new topic.
    site.deliver("update item set v = 'new'");
    site.scene.kafka.delete_topic(&topic);
    site.scene.kafka.create_topic(&topic, 5, &[]);
    wait_until_topic_is_table(&mut site, "");
    let records = consumer::read(&site.scene.kafka.bootstrap(), &[&topic]);
    assert!(records.iter().any(|record| record.partition >= 3));

    site.walpost.stop();
    site.scene.kafka.delete_topic(&topic);
    let mut site = Site::start(site.scene, site.worker, site.connector);
    site.walpost.allow_any_warning();
    site.deliver("update item set v = 'newer' where id = 1");
    wait_until_topic_is_table(&mut site, "");
    wait::until("the topic is no longer outdated", wait::SOON, || {
        marks(&mut site).is_empty()
    });
}
