//! What a release stores to notice migrations: the facts of present and former tables, what transforms hide, the
//! marks of outdated topics, the last comparison, and the names of its publications.
//!
//! Three schemas have the same tables. The release has marked those of `early`. Those of `late` are migrated after
//! the upgrade, and so need the stored facts. Those of `kept` never change, and must get no mark.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};

use super::change_events::{offset, wait_stored};
use super::fixtures::Stored;
use super::replay::{self, entry, list_tables, post, status, step};
use crate::changes;
use crate::support::command::run_files;
use crate::support::outbox::Outbox;
use crate::support::{Scene, Walpost};

pub(super) const FILE: &str = "marks.json";

const TABLES: &str = "
    create type mood as enum ('sad', 'glad');
    create table column_added (id int primary key, n int);
    create table column_renamed (id int primary key, n int);
    create table column_replaced (id int primary key, n int);
    create table column_retyped (id int primary key, n numeric(5, 2));
    create table key_changed (id int primary key, n int);
    create table label_renamed (id int primary key, mood mood);
    create table partition_removed (id int primary key) partition by list (id);
    create table part_1 partition of partition_removed for values in (1);
    create table part_2 partition of partition_removed for values in (2);
    create table recreated (id int primary key, n int);
    create table returned (id int primary key, n int);
    create table truncated (id int primary key, n int);
    create table secret_renamed (id int primary key, secret text);
    create table secret_copied (id int primary key, secret text)";

const MIGRATION: &str = "
    alter table column_added add filled int default 1;
    alter table column_renamed rename n to m;
    alter table column_replaced drop n, add n int;
    alter table column_retyped alter n type numeric(5, 1);
    alter table key_changed drop constraint key_changed_pkey, add primary key (id, n);
    alter type mood rename value 'sad' to 'blue';
    drop table part_1, recreated;
    create table recreated (id int primary key, n int);
    alter table returned rename to away;
    alter table away rename to returned;
    truncate truncated;
    alter table secret_renamed rename secret to shown;
    alter table secret_copied drop secret, add copied text default 'a'";

/// The tables that are named after the cause with which [`MIGRATION`] marks them.
const CAUSES: [&str; 10] = [
    "column_added",
    "column_renamed",
    "column_replaced",
    "column_retyped",
    "key_changed",
    "label_renamed",
    "partition_removed",
    "recreated",
    "returned",
    "truncated",
];

/// A column name and a table that only the stream shows.
const UNLISTED: &str = "
    alter table reverted rename n to m;
    insert into reverted values (1, 1);
    alter table reverted rename m to n;
    create table fleeting (id int primary key);
    insert into fleeting values (1);
    drop table fleeting";

/// Tables that take the names of former ones.
const SUCCESSORS: &str = "
    create table dismissed (id int primary key);
    create table dropped (code text primary key);
    create table fleeting (id int primary key);
    create table early.part_1 partition of early.partition_removed for values in (1)";

/// The causes of each marked table.
type Marks = BTreeMap<String, Value>;

fn in_schema(schema: &str, sql: &str) -> String {
    format!("set search_path = {schema}; {sql}; reset search_path;")
}

fn create_tables(scene: &mut Scene) {
    let name = &scene.name;
    let mut sql = format!(
        "create publication replaced for all tables;
         create publication {name} for all tables;
         create table compared (id int primary key);
         create table dismissed (id int primary key);
         create table dropped (id int primary key);
         create table reverted (id int primary key, n int);
         create schema early; create schema late; create schema kept;"
    );
    for schema in ["early", "late", "kept"] {
        sql.push_str(&in_schema(schema, TABLES));
    }
    step(scene, 1, &sql);
}

fn drop_dismissed(scene: &mut Scene) {
    step(scene, 2, "drop table dismissed");
}

fn migrate_early(scene: &mut Scene) {
    let sql = in_schema("early", MIGRATION) + "drop table dropped";
    step(scene, 3, &sql);
}

/// `snapshot.mode` and the row limit keep the marks from being cleared, and `migration.strategy` shows each one's obstacle.
fn deployment(scene: Scene) -> Outbox {
    let connector = changes::connector(&scene)
        .without("table.include.list")
        .set("publication.autocreate.mode", "disabled")
        .set("snapshot.mode", "no_data")
        .set("column.rule.mismatch.strategy", "warn")
        .set("migration.strategy", "snapshot")
        .set("migration.snapshot.max.rows", "0")
        .set("key.converter.schemas.enable", "true")
        .set("transforms", "unwrap,hide")
        .set(
            "transforms.unwrap.type",
            "io.debezium.transforms.ExtractNewRecordState",
        )
        .set(
            "transforms.hide.type",
            "org.apache.kafka.connect.transforms.ReplaceField$Value",
        )
        .set("transforms.hide.exclude", "secret");
    Outbox::with(connector, scene).with_faults()
}

fn start(it: &mut Outbox) -> Walpost {
    let mut walpost = it.start();
    it.catch_up();
    list_tables(&it.scene, &mut walpost);
    walpost
}

fn marks(walpost: &mut Walpost) -> Marks {
    let tables = status(walpost, "marked_tables");
    let mut marks = Marks::new();
    for table in tables.as_array().into_iter().flatten() {
        let name = table["table"].as_str().unwrap();
        marks.insert(name.to_owned(), table["causes"].clone());
    }
    marks
}

fn marks_of_migration(schema: &str) -> Marks {
    let mut tables = CAUSES.map(|cause| (cause, cause)).to_vec();
    tables.push(("secret_renamed", "column_renamed"));
    tables.push(("secret_copied", "column_added"));
    tables
        .into_iter()
        .map(|(table, cause)| (format!("{schema}.{table}"), json!([cause])))
        .collect()
}

fn recorded_marks() -> Marks {
    let mut marks = marks_of_migration("early");
    let causes = json!(["rows_differ", "orphans_found"]);
    marks.insert("public.compared".to_owned(), causes);
    marks
}

fn last_comparison() -> Value {
    json!({ "timestamp_seconds": 1_700_000_000, "verdict": "different", "tables": 1, "all_tables": true })
}

/// Sends a result as `walpost verify` does.
fn report_differences(scene: &mut Scene, walpost: &mut Walpost) {
    let oid = scene.number("select 'compared'::regclass::oid::bigint");
    let lsn = scene.position();
    let table = json!({
        "version": { "oid": oid, "checksum": 0, "lsn": lsn },
        "stale_values": "found", "leftover_rows": "found", "old_keys": "absent",
    });
    let result = json!({ "summary": last_comparison(), "is_repair": false, "tables": [table] });
    post(scene, walpost, "drift/comparison", &result, 200);
}

pub(super) fn record(release: &Path) {
    let mut it = deployment(replay::begin()).set("publication.name", "replaced");
    create_tables(&mut it.scene);
    start(&mut it).stop();

    let mut it = deployment(it.scene);
    drop_dismissed(&mut it.scene);
    let mut walpost = start(&mut it);
    post(&it.scene, &mut walpost, "drift/clear", &json!({}), 200);
    walpost.stop();

    migrate_early(&mut it.scene);
    let mut walpost = start(&mut it);
    report_differences(&mut it.scene, &mut walpost);
    walpost.stop();

    // A new start leaves ten seconds until the next listing, which would mark `reverted`.
    let mut walpost = start(&mut it);
    it.scene.sql(UNLISTED);
    it.catch_up();
    wait_stored(&it.scene, "fleeting");
    assert_eq!(marks(&mut walpost), recorded_marks());
    walpost.stop();
    Stored::collect(&mut it.scene, &[], false).write(&release.join(FILE));
}

#[test]
fn the_marks_and_table_facts_of_every_release_still_apply() {
    for file in replay::recordings(FILE) {
        let mut it = deployment(replay::restore(&file, |scene| {
            create_tables(scene);
            drop_dismissed(scene);
            migrate_early(scene);
            scene.sql(UNLISTED);
        }));
        step(&mut it.scene, 4, &in_schema("late", MIGRATION));
        it.scene.sql(SUCCESSORS);
        expect_publication(&mut it);
        it.run(&["check"]).says(&[
            "early.secret_renamed.shown was hidden as secret",
            "late.secret_renamed.shown was hidden as secret",
        ]);
        // The second start reads what this build has made of the release's offset.
        for _ in 0..2 {
            let mut walpost = start(&mut it);
            expect_marks(&mut walpost);
            walpost.stop();
        }
        assert_eq!(
            offset(&it.scene)["walpost_previous_publication"],
            "replaced"
        );
    }
}

/// Only the offset knows from which of the older publications the slot was read.
fn expect_publication(it: &mut Outbox) {
    it.scene.sql("insert into compared values (1)");
    it.scene.sql("create publication premature for all tables");
    let switched = it.connector.clone().set("publication.name", "premature");
    let advice = format!("back to {:?}, which loses nothing", it.scene.name);
    run_files(&["check"], &it.worker, &[&switched]).says(&[advice.as_str()]);
}

fn expect_marks(walpost: &mut Walpost) {
    let mut expected = recorded_marks();
    expected.extend(marks_of_migration("late"));
    for (table, causes) in [
        ("early.part_1", json!(["recreated"])),
        ("public.dismissed", json!(["recreated"])),
        ("public.dropped", json!(["recreated", "key_changed"])),
        ("public.fleeting", json!(["recreated"])),
        ("public.reverted", json!(["column_renamed"])),
    ] {
        expected.insert(table.to_owned(), causes);
    }
    assert_eq!(marks(walpost), expected);
    let count = walpost.metrics().sum("walpost_marked_tables", &[]);
    assert_eq!(count, expected.len() as f64);
    assert_eq!(status(walpost, "last_comparison"), last_comparison());
    for schema in ["early", "late"] {
        let renamed = entry(
            walpost,
            "marked_tables",
            &format!("{schema}.secret_renamed"),
        );
        assert_eq!(renamed["no_repair"], "lost_rule", "{renamed}");
        // Only the offset knows that this table has had a hidden column.
        let copied = entry(walpost, "marked_tables", &format!("{schema}.secret_copied"));
        let obstacle = copied["no_snapshot"].to_string();
        assert!(obstacle.contains("hides a column"), "{copied}");
    }
}
