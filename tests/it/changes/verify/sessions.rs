//! How many sessions a comparison opens, and how often it reads the catalog.

use super::{Site, counts, every_table};
use crate::changes::scene_on;
use crate::support::Postgres;

/// The application names of the sessions that read rows, and of those that read the catalog.
const READING: &str = "walpost snapshot";
const PLANNING: &str = "walpost verify";

/// How many sessions with this application name the server's `log` shows.
fn sessions(log: &str, name: &str) -> usize {
    let end = format!("application_name={name}");
    log.lines().filter(|line| line.ends_with(&end)).count()
}

/// Compares all tables, and returns what the server has logged meanwhile.
fn log_of_comparison(site: &mut Site, verdict: &str, keys: &str) -> String {
    let start = site.scene.postgres.log().len();
    assert_eq!(counts(&site.result(&[], verdict)), keys);
    site.scene.postgres.log()[start..].to_owned()
}

#[test]
fn tables_share_a_session_unless_they_need_other_settings() {
    let mut scene = scene_on("sessions", Postgres::private(&[("log_connections", "on")]));
    scene.sql("create schema types; create extension citext schema types");
    for n in 1..=9 {
        // The operators of this key need another search path.
        let key = if n == 5 { "types.citext" } else { "int" };
        scene.sql(&format!(
            "create table t{n} (id {key} primary key, note text); insert into t{n} values ('1')"
        ));
    }
    let worker = scene.worker();
    let connector = every_table(&scene);
    let mut site =
        Site::start(scene, worker, connector).allowing_codes(&["rows_changed_without_events"]);

    let equal = log_of_comparison(&mut site, "verified", "9 equal");
    // One for the tables before t5, one for t5, and one for the rest.
    assert_eq!(sessions(&equal, READING), 3, "{equal}");

    site.hide(
        "update t1 set note = 'x'; update t2 set note = 'x'; update t3 set note = 'x'; update t4 set note = 'x'",
    );
    let stale = log_of_comparison(&mut site, "different", "5 equal, 4 stale");
    // One more reads the four tables again, and each of them has one that spells its keys.
    assert_eq!(sessions(&stale, READING), 3 + 1 + 4, "{stale}");
    // One more waits for the connector, and one plans all repairs.
    assert!(
        sessions(&stale, PLANNING) <= sessions(&equal, PLANNING) + 2,
        "{stale}"
    );
}

#[test]
fn tables_share_the_queries_for_their_definitions() {
    let postgres = Postgres::private(&[("log_statement", "all"), ("log_line_prefix", "%a: ")]);
    let mut scene = scene_on("definitions", postgres);
    // Each table has other columns, so that the definition of another one would cause a difference.
    for (n, kind) in ["int", "text", "numeric(8, 2)", "boolean"]
        .iter()
        .enumerate()
    {
        scene.sql(&format!(
            "create table t{n} (id{n} int primary key, note {kind}); insert into t{n} values (1, '1')"
        ));
    }
    let worker = scene.worker();
    let connector = every_table(&scene);
    let mut site = Site::start(scene, worker, connector);

    let log = log_of_comparison(&mut site, "verified", "4 equal");
    let queries_for_columns = log
        .lines()
        .filter(|line| line.starts_with(PLANNING) && line.contains("AS missing_value"))
        .count();
    // One lists the tables, and one serves all their plans.
    assert_eq!(queries_for_columns, 2);
}
