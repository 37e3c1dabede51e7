//! What a file names must exist.

use super::{connector, scene, summary, tail};
use crate::support::command::run_files;
use crate::support::{Connector, Scene, Walpost};

const STRATEGY: &str = "column.rule.mismatch.strategy";

fn failing(scene: &Scene, rule: &str, columns: &str) -> Connector {
    connector(scene).set(rule, columns)
}

#[test]
fn a_rule_without_its_schema_stops_a_first_start_before_it_has_a_slot() {
    let mut scene = scene("unqualified");
    scene.sql("insert into orders values (1, 'marker')");
    let worker = scene.worker();
    for rule in [
        "column.exclude.list",
        "column.mask.with.3.chars",
        "column.truncate.to.2.chars",
    ] {
        let connector = failing(&scene, rule, "orders.note");
        let texts = [rule, "lacks the schema", "such as public.orders.note"];
        run_files(&["check"], &worker, &[&connector])
            .expect(2)
            .says(&texts);
        Walpost::start(&worker, &[&connector]).expect_exit(2, &texts);
        assert_eq!(scene.confirmed(), None);
    }
    let connector = failing(&scene, "column.exclude.list", r"orders\..*");
    run_files(
        &["check"],
        &worker,
        &[&connector.clone().set(STRATEGY, "warn")],
    )
    .expect(0)
    .warns(&["public.orders.note is not hidden"]);
    let accepted = connector.clone().set(
        "column.rule.mismatch.accept.list",
        "public.orders.(id|note)",
    );
    run_files(&["check"], &worker, &[&accepted]).expect(0);
    // The same rule is now one for a schema.
    scene.sql("create schema orders; create table orders.secrets (id int)");
    run_files(&["check"], &worker, &[&connector]).expect(0);
}

#[test]
fn a_rule_without_its_schema_stops_the_stream_and_both_snapshots_of_a_later_column() {
    for path in ["stream", "transaction", "incremental"] {
        let mut scene = scene("unqualified_later");
        let worker = scene.worker();
        let mut connector = failing(&scene, "column.exclude.list", "orders.ssn");
        let mut walpost =
            Walpost::start(&worker, &[&connector]).allowing_codes(&["name_unmatched"]);
        walpost.wait_streaming();
        if path == "stream" {
            scene.sql(
                "alter table orders add ssn text; insert into orders values (1, 'a', 'marker')",
            );
        } else {
            scene.sql("insert into orders values (1, 'a')");
            let position = scene.position();
            scene.wait_confirmed(position);
            walpost.stop();
            scene.sql("alter table orders add ssn text default 'marker'");
            connector = connector
                .set("snapshot.mode", "always")
                .set("snapshot.method", path);
            walpost = Walpost::start(&worker, &[&connector]);
        }
        walpost.expect_exit(2, &["stops before it publishes", "lacks the schema"]);

        let corrected = connector.set("column.exclude.list", "public.orders.ssn");
        let mut walpost =
            Walpost::start(&worker, &[&corrected]).allowing_codes(&["snapshot_repeated"]);
        walpost.wait_streaming();
        let mut tail = tail(&scene, "orders");
        tail.at_least(if path == "stream" { 1 } else { 2 });
        let records = tail.complete();
        assert!(records.iter().all(|it| !it.value_text().contains("marker")));
        walpost.stop();
    }
}

#[test]
fn check_and_a_start_name_the_entries_without_a_match_and_a_restart_accepts_old_columns() {
    const TABLE: &str = "matches no table (as schema.table); the nearest name is public.items";
    const COLUMN: &str =
        "matches no column (as schema.table.column); the nearest name is public.orders.note";
    let mut scene = scene("unmatched");
    scene.sql("create table items (id int primary key); create schema empty");
    let worker = scene.worker();
    let connector = failing(&scene, "column.exclude.list", "public.orders.ntoe")
        .set(STRATEGY, "warn")
        .set("table.include.list", r"public.orders,items,empty\..*");
    let checked = run_files(&["check"], &worker, &[&connector]);
    let warnings = checked.expect(0).warns(&[TABLE, COLUMN]).warnings();
    assert_eq!(warnings.matches("matches no").count(), 2, "{warnings}");
    let only_typo = connector.clone().set("table.include.list", "items");
    let report = run_files(&["check"], &worker, &[&only_typo])
        .expect(2)
        .unwrapped();
    assert_eq!(report.matches(TABLE).count(), 1, "{report}");
    Walpost::start(&worker, &[&only_typo]).expect_exit(2, &[TABLE]);

    for is_first in [true, false] {
        let mut walpost =
            Walpost::start(&worker, &[&connector]).allowing_codes(&["name_unmatched"]);
        walpost.wait_streaming();
        walpost.wait_complaint(&[TABLE]);
        assert_eq!(walpost.log().contains(COLUMN), is_first);
        walpost.stop();
    }
}

#[test]
fn check_warns_of_an_include_list_beside_a_wildcard_for_tables() {
    let scene = scene("include_list");
    let named = failing(&scene, "column.include.list", "public.orders.id");
    let open = named.clone().set("table.include.list", r"public\..*");
    for (connector, warns) in [(named, false), (open, true)] {
        let checked = run_files(&["check"], &scene.worker(), &[&connector]).expect(0);
        let found = checked.warnings().contains("the first row of a new table");
        assert_eq!(found, warns, "{checked:#?}");
    }
}

#[test]
fn skipping_unchanged_rows_warns_without_a_full_replica_identity() {
    const WARNING: &str = "skip.messages.without.change skips no update of public.orders";
    let mut scene = scene("unskipped");
    let worker = scene.worker();
    let connector = connector(&scene).set("skip.messages.without.change", "true");
    run_files(&["check"], &worker, &[&connector])
        .expect(0)
        .warns(&[WARNING, "REPLICA IDENTITY FULL"]);
    let mut walpost =
        Walpost::start(&worker, &[&connector]).allowing_codes(&["replica_identity_not_full"]);
    walpost.wait_streaming();
    walpost.wait_complaint(&[WARNING]);
    walpost.stop();

    let full = connector.set("replica.identity.autoset.values", "public.orders:FULL");
    let checked = run_files(&["check"], &worker, &[&full]).expect(0);
    assert!(!checked.warnings().contains(WARNING), "{checked:#?}");
    let mut walpost = Walpost::start(&worker, &[&full]);
    walpost.wait_streaming();
    scene.sql("insert into orders values (1, 'a'); update orders set note = 'a'");
    assert_eq!(summary(tail(&scene, "orders").complete()), "c1");
    walpost.stop();
}
