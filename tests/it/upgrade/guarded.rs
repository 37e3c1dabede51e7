//! What a release stores to keep values out of Kafka: the column names of a table that hides a column, a detached
//! partition, and the doubt about the rules of a slot that had no offset.

use std::path::Path;

use super::change_events::wait_stored;
use super::fixtures::Stored;
use super::replay::{self, list_tables, step};
use super::scenario::wait_body;
use crate::changes;
use crate::support::Scene;
use crate::support::outbox::Outbox;

pub(super) const FILE: &str = "guarded.json";

fn create_tables(scene: &mut Scene) {
    let name = &scene.name;
    let sql = format!(
        "create table people (id int primary key, secret text);
         create table parts (id int primary key) partition by list (id);
         create table parts_1 partition of parts for values in (1);
         create table parts_2 partition of parts for values in (2);
         create publication {name} for table people, parts;
         insert into people values (1, 'hidden');
         insert into parts values (1)"
    );
    step(scene, 1, &sql);
}

fn detach(scene: &mut Scene) {
    step(scene, 2, "alter table parts detach partition parts_1");
}

fn deployment(scene: Scene) -> Outbox {
    let connector = changes::connector(&scene)
        .set("table.include.list", "public.p.*")
        .set("column.exclude.list", "public.people.secret")
        .set("column.rule.mismatch.strategy", "fail");
    Outbox::with(connector, scene).with_faults()
}

/// Only the recordings of 0.9.0 and earlier have the doubt, because a later start takes a snapshot instead.
fn run_a_listing(it: &mut Outbox, has_doubt: bool) {
    let mut walpost = it.start().allowing_codes(&["column_undecided"]);
    it.catch_up();
    list_tables(&it.scene, &mut walpost);
    if has_doubt {
        wait_body(&mut walpost, "/status", "or which values were hidden");
    }
    walpost.stop();
}

pub(super) fn record(release: &Path) {
    let mut it = deployment(replay::begin()).set("snapshot.mode", "no_data");
    create_tables(&mut it.scene);
    run_a_listing(&mut it, false);
    detach(&mut it.scene);
    run_a_listing(&mut it, false);
    for member in ["walpost_hidden_names", "detached"] {
        wait_stored(&it.scene, member);
    }
    Stored::collect(&mut it.scene, &[], false).write(&release.join(FILE));
}

#[test]
fn what_any_release_kept_out_of_kafka_stays_out() {
    for file in replay::recordings(FILE) {
        let mut it = deployment(replay::restore(&file, |scene| {
            create_tables(scene);
            detach(scene);
        }));
        // The catalog keeps neither name, so only the offset shows that this column was hidden.
        it.scene.sql(
            "alter table people rename secret to shown;
             insert into people values (2, 'hidden');
             alter table people drop shown",
        );
        let recorded = std::fs::read_to_string(&file).unwrap();
        run_a_listing(&mut it, recorded.contains("unknown_rules"));
        let records = it.scene.records("public.people");
        assert_eq!(changes::summary(&records), "c2");
        assert!(!records[0].value_text().contains("hidden"));
        let published = "select count(*) from pg_publication_tables where tablename = 'parts_1'";
        assert_eq!(it.scene.number(published), Some(0));
    }
}
