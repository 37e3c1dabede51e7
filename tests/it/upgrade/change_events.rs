//! What a release remembers about change events besides their position: what each table hides, its columns, the
//! root of a detached partition, a waiting snapshot of named keys, and the warning of a gap.

use std::path::Path;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use super::fixtures::{Stored, TABLE_STATE, confirm_commits};
use super::releases;
use super::scenario::{self, RECORDED_LSN, request, wait_body};
use crate::changes;
use crate::support::command::run_files;
use crate::support::outbox::Outbox;
use crate::support::{Connector, Postgres, Record, Scene, consumer, random, wait};

pub(super) const FILE: &str = "change-events.json";

/// The offset names tables by OID. Primary keys come last, because NOT NULL takes an OID from Postgres 18 on.
fn database(postgres: Arc<Postgres>, name: &str, filtered_and_listed: &str) -> Scene {
    let mut scene = scenario::empty_database(postgres, name);
    scene.sql(&format!(
        "create table orders (id int, note text);
         create unique index orders_pkey on orders (id);
         create table people (id int, secret int);
         create table filtered (like people);
         create table listed (like people);
         create table excluded (like people);
         create table parts (like people) partition by list (id);
         create table parts_1 partition of parts for values in (1);
         create publication {name} for table orders, people, parts, {filtered_and_listed};
         alter table orders add primary key using index orders_pkey;
         insert into orders values (1), (2)"
    ));
    for table in ["people", "filtered", "listed", "excluded", "parts"] {
        scene.sql(&format!("alter table {table} add primary key (id)"));
    }
    scene
}

fn source(scene: &Scene) -> Connector {
    changes::connector(scene)
        .without("table.include.list")
        .set("table.exclude.list", "public.excluded")
        .set("column.exclude.list", "public.(people|parts).secret")
        .set("column.rule.mismatch.strategy", "warn")
        .set("snapshot.mode", "no_data")
        .set("producer.override.max.request.size", "20000")
}

fn deployment(scene: Scene) -> Outbox {
    Outbox::with(source(&scene), scene).with_faults()
}

/// The newest offset, with the table state of its tables record, if it has one.
pub(super) fn offset(scene: &Scene) -> Value {
    let mut offsets = consumer::read(&scene.kafka.bootstrap(), &[&scene.offset_topic()]);
    offsets.retain(|record| record.value.is_some());
    let newest_first = || offsets.iter().rev().map(Record::json);
    let mut offset = newest_first()
        .find(|it| it[TABLE_STATE].is_null())
        .unwrap_or_default();
    if let Some(tables) = newest_first().find(|it| it[TABLE_STATE].is_string()) {
        let frame = BASE64_STANDARD
            .decode(tables[TABLE_STATE].as_str().unwrap())
            .unwrap();
        let mut state = vec![0_u8; 1 << 20];
        let length = zstd_safe::decompress(state.as_mut_slice(), &frame).unwrap();
        offset[TABLE_STATE] = serde_json::from_slice(&state[..length]).unwrap();
    }
    offset
}

#[track_caller]
pub(super) fn wait_stored(scene: &Scene, member: &str) {
    wait::until(&format!("the offset has {member}"), wait::SOON, || {
        offset(scene).to_string().contains(member)
    });
}

pub(super) fn record(release: &Path) {
    let name = random::name("release");
    let restricted = "filtered where (id > 0), listed (id)";
    let mut it = deployment(database(Postgres::at_least(15, &[]), &name, restricted));
    scenario::advance_wal(&mut it.scene, RECORDED_LSN);
    let mut walpost = it.start();
    wait_stored(&it.scene, "walpost_hidden_names");
    walpost.stop();
    it.scene.sql("update orders set note = 'skipped'");
    it.skip_backlog();

    // A snapshot waits for a writer that was open at the start.
    let mut writer = it.scene.connect();
    writer
        .batch_execute("begin; insert into orders values (9)")
        .unwrap();
    let mut walpost = it.start();
    let keys = json!({ "tables": ["public.orders"], "keys": [1, 5] }).to_string();
    let path = format!("/connectors/{name}/snapshots");
    let answer = request(&mut walpost, "POST", &path, &keys);
    assert_eq!(answer.status, 202, "{answer:?}");
    wait_stored(&it.scene, "max_deletes");
    walpost.stop();

    // A lost root is stored only until the offset passes the detach, which the oversized row prevents.
    for sql in [
        "insert into people values (1, 1)",
        "insert into orders select 3, string_agg(md5(n::text), '') from generate_series(1, 5000) n",
        "alter table parts detach partition parts_1",
    ] {
        it.scene.sql(sql);
    }
    it.spawn().wait_exit(wait::SOON);
    for member in ["walpost_lost_roots", "walpost_drift", "max_deletes"] {
        wait_stored(&it.scene, member);
    }
    Stored::collect(&mut it.scene, &[], false).write(&release.join(FILE));
}

#[test]
fn what_every_release_knew_of_its_tables_still_applies() {
    let mut releases = releases();
    releases.retain(|release| release.join(FILE).exists());
    assert!(!releases.is_empty());
    for release in releases {
        let stored = Stored::read(&release.join(FILE));
        let mut scene = stored.restore(|server, name| database(server, name, "filtered, listed"));
        scene.sql("select pg_create_logical_replication_slot(current_database(), 'pgoutput')");
        scenario::advance_wal(&mut scene, RECORDED_LSN + 0x100_0000);
        confirm_commits(&mut scene, &stored.offsets());
        scene.sql("insert into parts values (1, 7)");
        scene.sql(
            "alter table parts detach partition parts_1;
             alter table parts rename to pieces;
             create table parts_2 partition of pieces for values in (2);
             alter table people rename secret to shown;
             alter table excluded rename to included;
             alter table orders add filled int default 1",
        );
        expect_losses(&scene);
        resume(&deployment(scene));
    }
}

fn expect_losses(scene: &Scene) {
    // Releases before 0.10.0 did not store which columns a list leaves out.
    let unlisted = if offset(scene).to_string().contains("walpost_hidden_names") {
        "column public.listed.secret is no longer hidden"
    } else {
        "column public.listed.secret may have been outside a column list"
    };
    run_files(&["check"], &scene.worker(), &[&source(scene)]).says(&[
        "public.filtered has lost its row filter",
        unlisted,
        "column public.people.shown was hidden as secret",
        "column public.pieces.secret has the name of the hidden",
        "public.included has lost the exclusion",
    ]);
}

fn resume(it: &Outbox) {
    let scene = &it.scene;
    let mark = offset(scene)["walpost_drift"].take();
    let mark: Value = serde_json::from_str(mark.as_str().unwrap()).unwrap();
    let topics = ["orders", "parts_1"].map(|table| (changes::topic(scene, table), 1));
    scene.kafka.create_topics(&topics, &[]);
    let mut walpost = it.spawn();
    walpost.wait_log("column filled was added to public.orders");
    let path = format!("/connectors/{}", scene.name);
    wait_body(&mut walpost, &format!("{path}/snapshots"), "completed");
    let mut orders = changes::tail(scene, "orders");
    assert_eq!(changes::summary(orders.exactly(3)), "r1 d5 -5");
    let mut parts = changes::tail(scene, "parts_1");
    assert_eq!(parts.exactly(1)[0].json()["after"], json!({ "id": 1 }));

    // An unreadable mark would warn too, but lack the id.
    for (id, is_cleared) in [(&json!("other"), false), (&mark["id"], true)] {
        let body = json!({ "id": id }).to_string();
        let answer = request(&mut walpost, "POST", &format!("{path}/drift/clear"), &body);
        assert_eq!(answer.status == 200, is_cleared, "{answer:?}");
    }
    walpost.stop();
}
