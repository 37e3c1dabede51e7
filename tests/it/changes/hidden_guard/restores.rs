//! After the restore of a dump, or a reset of the offset, only the names show that a hidden column was renamed.

use std::collections::BTreeMap;

use serde_json::json;

use super::{STOPS, Site, setting_in, wait_undecided};
use crate::commands::init_for::prepare;
use crate::support::advice::Follower;
use crate::support::connector::write_files;
use crate::support::{Record, Walpost, consumer};

const CAUSE: &str = "column public.item.tax_id";

/// While the connector is stopped, `ssn` is renamed, and the database is replaced by its dump.
fn restored(stem: &str) -> Site {
    let mut site = Site::new(stem);
    let walpost = site.start();
    site.stop(walpost);
    site.sql("alter table item rename ssn to tax_id; insert into item values (2, 'b', $secret)");
    let scene = &mut site.scene;
    let name = scene.name.clone();
    let dump = scene.postgres.dump(&name);
    scene.drop_slot();
    scene.reconnect_to("postgres");
    scene.sql(&format!("drop database {name} with (force)"));
    scene.postgres.create_database(&name);
    scene.postgres.restore_dump(&name, &dump);
    scene.reconnect();
    site
}

#[track_caller]
fn assert_both_rows_lack_the_column(site: &Site) {
    assert_eq!(
        site.rows("item"),
        json!([{"id": 1, "note": "a"}, {"id": 2, "note": "b"}])
    );
    site.assert_secret_is_in_no_topic();
}

#[test]
fn the_snapshot_of_when_needed_leaves_out_an_undecided_column() {
    let mut site = restored("when_needed");
    site.set("snapshot.mode", "when_needed");
    let files = write_files(&site.worker, &[&site.connector]);
    let mut follower = Follower::new(files.last().unwrap());
    let mut walpost = Walpost::start_files(files, &[]).allowing_any_warning();
    let status = follower.follow(&mut walpost, site.scene.client());
    let transcript = &follower.transcript;
    assert!(status.is_ok(), "{status:?}\n{transcript}");
    assert!(
        !transcript.contains(STOPS) && transcript.contains(CAUSE),
        "{transcript}"
    );
    assert_both_rows_lack_the_column(&site);
    walpost.stop();
}

fn offset_records(site: &Site) -> Vec<Record> {
    consumer::read(&site.scene.kafka.bootstrap(), &[&site.scene.offset_topic()])
}

/// Judges an offsets topic that has only these `records`, and that Kafka has compacted.
fn assert_interrupted_reset_keeps_the_names(site: &mut Site, records: &[Record]) {
    let newest: BTreeMap<&str, &Record> = records
        .iter()
        .map(|record| (record.key_text(), record))
        .collect();
    let compacted: Vec<Record> = newest.into_values().cloned().collect();
    let topic = format!("{}-{}", site.scene.offset_topic(), records.len());
    let kafka = &site.scene.kafka;
    kafka.create_topic(&topic, 1, &[("cleanup.policy", "compact")]);
    kafka.copy_records(&topic, &compacted);
    let worker = site.worker.clone();
    site.worker = worker.clone().set("offset.storage.topic", &topic);

    let has_offset = compacted
        .iter()
        .any(|record| record.value.is_some() && !record.key_text().contains("walpost_tables_of"));
    if !has_offset {
        site.run(&["check"]).expect(0).says(&[CAUSE]);
    }
    site.run(&["offsets", "reset"]).expect(0);
    site.run(&["check"]).expect(0).says(&[CAUSE]);
    site.worker = worker;
}

#[test]
fn the_names_outlast_a_reset_of_the_offset() {
    // The offset is one record, and then two.
    for split_bytes in ["4096", "0"] {
        let mut site = Site::new("reset");
        let files = write_files(&site.worker, &[&site.connector]);
        let mut walpost =
            Walpost::start_files(files, &[("WALPOST_OFFSET_SPLIT_BYTES", split_bytes)]);
        walpost.wait_streaming();
        site.stop(walpost);
        site.scene.drop_slot();
        let before = offset_records(&site).len();
        site.run(&["offsets", "reset"]).expect(0);
        let records = offset_records(&site);
        // The second reset finds only what the first has kept.
        site.run(&["offsets", "reset"]).expect(0);
        // The rule still matches a column, so only the names show the migration.
        site.sql("alter table item rename ssn to tax_id; alter table item add ssn text");
        site.sql("insert into item values (2, 'b', $secret, $secret)");
        for written in before + 1..records.len() {
            assert_interrupted_reset_keeps_the_names(&mut site, &records[..written]);
        }
        site.run(&["check"]).expect(0).says(&[CAUSE]);
        let mut walpost = site.start();
        wait_undecided(&mut walpost, CAUSE);
        assert_both_rows_lack_the_column(&site);
        walpost.stop();
    }
}

#[test]
fn starting_over_waits_for_a_decision() {
    let mut site = restored("start_over");
    let start_over = ["--start-over", "--yes"];
    let refused = prepare(&site.scene, &site.connector, &start_over)
        .expect(2)
        .says(&["nothing was changed", CAUSE]);

    site.paste(&setting_in(&refused.text()));
    prepare(&site.scene, &site.connector, &start_over).expect(0);
    let mut walpost = site.start();
    assert_both_rows_lack_the_column(&site);
    walpost.stop();
}
