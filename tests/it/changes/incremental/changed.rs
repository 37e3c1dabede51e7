//! Tables that change while the initial snapshot reads another one.

use super::super::{ORDERS, json, scene, summary, tail};
use super::tables::{create_topics, settle};
use super::{assert_fold_is_table, connector, wait_cause, wait_completed};
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, verification, wait};

/// Creates tables with the rows 1 and 2, and their topics.
fn create_tables(scene: &mut Scene, keyed: &[&str], keyless: &[&str]) {
    for table in [keyed, keyless].concat() {
        scene.sql(&format!(
            "create table {table} (id int, note text, secret text);
             insert into {table} select generate_series(1, 2), 'a', 'marker'"
        ));
    }
    for table in keyed {
        scene.sql(&format!("alter table {table} add primary key (id)"));
    }
    for table in keyless {
        scene.sql(&format!("alter table {table} replica identity full"));
    }
    create_topics(scene, &[keyed, keyless].concat());
}

/// Starts a connector for all tables, and runs `migration` while its snapshot reads `orders`. Only a table
/// named `finished` is read earlier.
fn migrate_during_snapshot(
    scene: &mut Scene,
    connector: Connector,
    exactly_once: bool,
    migration: &str,
) -> Walpost {
    scene.sql("insert into orders values (1); select pg_advisory_lock(1)");
    let property = "snapshot.select.statement.overrides";
    let overridden = format!("public.orders,{}", connector.get(property));
    let connector = connector
        .set(
            "table.include.list",
            "public.finished,public.orders,public.*",
        )
        .set(property, overridden.trim_end_matches(','))
        .set(
            &format!("{property}.public.orders"),
            "select * from orders where pg_advisory_lock_shared(1) is not null",
        );
    let worker = scene.worker_for(exactly_once);
    // Most callers have no table `finished`.
    let walpost = Walpost::start(&worker, &[&connector]).allowing_codes(&["name_unmatched"]);
    let is_waiting = "select count(*) from pg_stat_activity
                      where datname = current_database() and wait_event = 'advisory'";
    wait::until("the snapshot waits", wait::SOON, || {
        scene.number(is_waiting) == Some(1)
    });
    scene.sql(migration);
    scene.sql("select pg_advisory_unlock(1)");
    walpost
}

fn records(scene: &Scene, table: &str) -> String {
    summary(tail(scene, table).complete())
}

#[test]
fn a_finished_table_is_released_and_its_migration_outdates_its_topic() {
    let mut scene = scene("finished");
    create_tables(&mut scene, &["finished"], &[]);
    let connector = connector(&scene).set("migration.strategy", "report");
    let migration = "set lock_timeout = '20s'; alter table finished alter note type int using 7";
    let mut walpost = migrate_during_snapshot(&mut scene, connector, false, migration)
        .allowing_codes(&["rows_changed_without_events"]);
    let status = verification::wait_for(&mut walpost, |status| {
        status["marked_tables"][0].is_object()
    });
    assert!(status["marked_tables"][0].to_string().contains("finished"));
    assert_eq!(tail(&scene, "finished").complete().len(), 2);
    walpost.stop();
}

#[test]
fn only_the_changed_tables_are_read_again_also_after_a_crash() {
    let mut scene = scene("changed");
    let keyed = ["truncated", "rewritten", "narrowed", "dropped", "same"];
    create_tables(&mut scene, &keyed, &["keyless", "custom"]);
    create_topics(&scene, &["parts"]);
    scene.sql(
        "create table parts (id int primary key) partition by list (id); create table p1 partition of parts default;
         create table p2 partition of parts for values in (2); insert into parts values (1), (2)",
    );
    let connector = connector(&scene)
        .set("publish.via.partition.root", "true")
        .set("snapshot.select.statement.overrides", "public.custom")
        .set(
            "snapshot.select.statement.overrides.public.custom",
            "select * from custom where id = 2 -- no others",
        );
    let migration = "truncate truncated, p2; insert into truncated values (3); drop table dropped;
        alter table rewritten alter note type int using 7; alter table narrowed drop note;
        alter table keyless drop note, alter id type bigint; alter table custom alter id type bigint";
    let mut walpost =
        migrate_during_snapshot(&mut scene, connector, true, migration).allowing_any_warning();
    walpost.wait_log("snapshot complete");
    walpost.kill();
    assert!(!walpost.log().contains("will start again"));

    let mut walpost = walpost.again();
    walpost.wait_streaming();
    settle(&scene, &mut walpost);
    for (table, expected) in [
        ("orders", "r1"),
        ("same", "r1 r2"),
        ("truncated", "c3 r3"),
        ("rewritten", "r1 r2"),
        ("narrowed", "r1 r2"),
        ("parts", "r1"),
    ] {
        let records = assert_fold_is_table(&mut scene, table);
        assert_eq!(summary(&records), expected, "{table}");
        let kind = json(&records.last().unwrap().value)["source"]["snapshot"].take();
        assert_eq!(
            kind == "incremental",
            keyed[..3].contains(&table),
            "{table}"
        );
    }
    assert_eq!(records(&scene, "dropped"), "");
    assert_eq!(records(&scene, "custom"), "r");
    assert_eq!(records(&scene, "keyless"), "r r");
    walpost.stop();
}

#[test]
fn a_changed_table_is_not_read_again_without_what_hid_its_values() {
    let mut scene = Scene::bare("unhidden", Postgres::at_least(15, &[]), Kafka::shared());
    let name = scene.name.clone();
    scene.sql(ORDERS);
    let keyed = ["moved", "relabeled", "swapped", "kept"];
    let keyless = ["unfiltered", "loose", "filtered"];
    create_tables(&mut scene, &keyed, &keyless);
    create_topics(&scene, &["orders", "arrived"]);
    scene.sql(&format!(
        "create publication {name} for table orders, moved, relabeled, swapped, kept, loose,
         unfiltered where (id = 0), filtered where (id = 2)"
    ));
    let connector = (connector(&scene).set("publication.autocreate.mode", "disabled"))
        .set("publication.mismatch.strategy", "warn")
        .set(
            "column.exclude.list",
            "public.(moved|relabeled|swapped|kept|loose|filtered).secret",
        )
        .set("column.rule.mismatch.strategy", "warn");
    let migration = format!(
        "alter table moved rename to arrived; alter table relabeled rename secret to open;
         alter table loose rename secret to open; alter table kept drop note; alter table filtered drop note;
         alter publication {name} drop table unfiltered; alter publication {name} add table unfiltered;
         alter table unfiltered drop note; alter table swapped rename secret to old;
         alter table swapped rename note to secret; alter table swapped rename old to note"
    );
    let mut walpost = migrate_during_snapshot(&mut scene, connector, false, &migration)
        .allowing_codes(&[
            "column_undecided",
            "incremental_snapshot_failed",
            "name_unmatched",
            "publication_mismatch",
            "rows_changed_without_events",
            "snapshot_table_changed",
            "table_published_late",
            "table_renamed",
            "table_withheld",
        ]);
    wait_completed(&scene, &mut walpost, "kept");
    let verdict = walpost.get("/status").json()["verdict"].to_string();
    for loss in [
        "arrived.secret is no longer hidden",
        "unfiltered has lost its row filter",
        "relabeled.open was hidden",
        "swapped.note was hidden",
        "loose.open was hidden",
    ] {
        assert!(verdict.contains(loss), "{verdict}");
    }
    for table in [
        "moved",
        "arrived",
        "relabeled",
        "swapped",
        "loose",
        "unfiltered",
    ] {
        assert_eq!(records(&scene, table), "", "{table}");
    }
    for (table, count) in [("kept", 2), ("filtered", 1)] {
        for record in tail(&scene, table).exactly(count) {
            assert!(!record.value_text().contains("marker"), "{table}");
        }
    }
    walpost.stop();
}

#[test]
fn a_snapshot_without_a_stream_reads_a_changed_table_last() {
    let mut scene = scene("only_initial");
    create_tables(&mut scene, &["rewritten", "same"], &[]);
    let connector = connector(&scene).set("snapshot.mode", "initial_only");
    let migration = "alter table rewritten alter id type bigint";
    let mut walpost = migrate_during_snapshot(&mut scene, connector, false, migration)
        .allowing_codes(&["snapshot_table_changed"]);
    walpost.wait_log("the snapshot is complete; stopping");
    assert_eq!(summary(tail(&scene, "orders").so_far()), "r1");
    let rewritten = tail(&scene, "rewritten").exactly_so_far(2).to_vec();
    assert_eq!(json(&rewritten[1].value)["source"]["snapshot"], "last");
}

#[test]
fn a_policy_that_is_narrowed_during_the_snapshot_makes_its_table_wait() {
    let mut scene = scene("policy");
    let name = scene.name.clone();
    create_tables(&mut scene, &["guarded"], &[]);
    scene.sql(&format!(
        "create publication {name} for table orders, guarded;
         create role {name} login replication password 'secret-{name}'; grant select on orders, guarded to {name};
         alter table guarded enable row level security; create policy shown on guarded using (true)"
    ));
    let connector = (connector(&scene).set("database.user", &name))
        .set("database.password", &format!("secret-{name}"))
        .set("publication.autocreate.mode", "disabled");
    let migration = "alter policy shown on guarded using (id = 1)";
    let mut walpost = migrate_during_snapshot(&mut scene, connector, false, migration)
        .allowing_codes(&["row_security_hides_rows", "snapshot_table_changed"]);
    let hidden = ("waiting", "row-level security");
    wait_cause(&scene, &mut walpost, "guarded", hidden);
    scene.sql("alter policy shown on guarded using (true)");
    wait_completed(&scene, &mut walpost, "guarded");
    assert_eq!(records(&scene, "guarded"), "r1 r2");
    walpost.stop();
}
