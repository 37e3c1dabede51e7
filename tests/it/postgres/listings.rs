//! How often a running connector, or `preview`, reads the catalog.

use std::sync::Arc;

use crate::changes::{ORDERS, connector};
use crate::support::command::run_files;
use crate::support::pause::Pauses;
use crate::support::{Kafka, Postgres, Scene, Walpost, wait};

/// The application names of the sessions that list the catalog.
const CHECK: &str = "walpost publication";
const KNOWN_TABLES: &str = "walpost snapshot catalog";
const VERIFY: &str = "walpost verify";

fn logging_postgres() -> Arc<Postgres> {
    Postgres::private(&[("log_statement", "all"), ("log_line_prefix", "%a: ")])
}

/// How many statements of the `sessions` have contained `text`.
fn count(scene: &Scene, sessions: &[&str], text: &str) -> usize {
    let log = scene.postgres.log();
    let lines = log.lines().filter(|line| line.contains(text));
    lines
        .filter(|line| sessions.iter().any(|name| line.starts_with(name)))
        .count()
}

/// How often the `sessions` have listed all tables, and how often they have described some.
fn listings(scene: &Scene, sessions: &[&str]) -> [usize; 2] {
    ["'information_schema') AND true) t", "WITH wanted AS"].map(|text| count(scene, sessions, text))
}

/// Returns once a periodic check has begun and ended. Each reads the catalog's version on a shared session first.
fn check_catalog(scene: &Scene, walpost: &Walpost) {
    const VERSION: &str = "hashtext(xmin::text)";
    let begun = || count(scene, &[""], VERSION) - count(scene, &[CHECK, KNOWN_TABLES], VERSION);
    for _ in 0..2 {
        let before = begun();
        walpost.check_catalog();
        wait::until("a check begins", wait::SOON, || begun() > before);
    }
}

/// Waits until the known tables have been listed `times` times while streaming.
fn wait_for_known_tables(scene: &Scene, times: usize) {
    wait::until("the tables are listed", wait::SOON, || {
        count(scene, &[KNOWN_TABLES], "txid_snapshot_xmax") >= times
    });
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs the trigger of the check")]
fn a_migration_costs_one_listing_and_work_on_other_tables_none() {
    let mut scene = Scene::bare("listings", logging_postgres(), Kafka::shared());
    scene.sql(&format!("{ORDERS}; create table other (id int)"));
    let connector = connector(&scene)
        .set("skip.messages.without.change", "true")
        .set("replica.identity.autoset.values", "public.orders:FULL");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    wait_for_known_tables(&scene, 1);
    check_catalog(&scene, &walpost);
    wait_for_known_tables(&scene, 2);
    let before = listings(&scene, &[CHECK, KNOWN_TABLES]);

    scene.sql("truncate other; create index on other (id); create temp table brief ()");
    check_catalog(&scene, &walpost);
    assert_eq!(listings(&scene, &[CHECK, KNOWN_TABLES]), before);

    scene.sql("alter table orders add remark text");
    check_catalog(&scene, &walpost);
    wait_for_known_tables(&scene, 3);
    let after = listings(&scene, &[CHECK, KNOWN_TABLES]);
    assert_eq!(after, before.map(|count| count + 1));
    walpost.stop();
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_verification_run_lists_the_catalog_once_unless_it_changes_meanwhile() {
    let mut scene = Scene::on("listings", logging_postgres(), Kafka::shared());
    let connector = scene.connector().set("verify.interval.ms", "1000");
    let pauses = Pauses::new();
    let run = pauses.at("verification_begins");
    let mut walpost = pauses.start(&scene.worker(), &[&connector]);
    run.step();
    run.wait();
    // The second run has its listing too.
    assert_eq!(listings(&scene, &[VERIFY]), [2, 2]);

    scene.sql("create table unrelated ()");
    run.step();
    run.wait();
    assert_eq!(listings(&scene, &[VERIFY]), [4, 4]);
    run.release();
    walpost.stop();
}

#[test]
fn preview_does_not_look_up_the_empty_tables_before_its_rows() {
    let mut scene = Scene::bare("listings", logging_postgres(), Kafka::shared());
    scene.sql(&format!(
        "{ORDERS}; insert into orders values (1, 'a'), (2, 'b')"
    ));
    for number in 1..=5 {
        scene.sql(&format!("create table empty{number} (id int primary key)"));
    }
    let connector = connector(&scene).set("table.include.list", "public.empty.,public.orders");
    run_files(&["preview"], &scene.worker(), &[&connector])
        .expect(0)
        .says(&["first_in_data_collection"]);
    // The first table, and the one with rows.
    let lookups = count(
        &scene,
        &["walpost preview"],
        "AS partitioned, c.relreplident",
    );
    assert_eq!(lookups, 2);
}

#[test]
fn preview_searches_empty_tables_together_and_waits_for_no_table_after_its_rows() {
    let mut scene = Scene::bare("listings", logging_postgres(), Kafka::shared());
    for number in 100..350 {
        scene.sql(&format!("create table t{number} (id int primary key)"));
    }
    scene.sql("insert into t320 values (1); insert into t330 values (2), (3)");
    let connector = connector(&scene).set("table.include.list", "public.t.*");
    let words = ["preview", "--rows", "2"];
    let rows = ["public.t320", "public.t330"];
    run_files(&words, &scene.worker(), &[&connector])
        .expect(0)
        .says(&rows);
    // The first two tables, those with rows, and the one between them that begins a search.
    assert_eq!(count(&scene, &[""], "SET LOCAL row_security = false"), 5);

    let mut migration = scene.connect();
    migration.batch_execute("begin; lock t340").unwrap();
    run_files(&words, &scene.worker(), &[&connector])
        .expect(0)
        .says(&rows);
}
