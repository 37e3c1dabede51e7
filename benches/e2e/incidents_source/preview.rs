//! The statements of `preview` for many tables, of which only the last has rows.

use std::sync::Arc;

use serde_json::Value;

use super::seconds;
use crate::harness::backlog::Stage;
use crate::offsets::print_target;
use crate::support::command::run_files;
use crate::support::{Connector, Postgres, Scene};
use crate::tables::Tables;

const TARGET: f64 = 3.0;

/// `preview` of all tables, against one of every tenth table.
pub(super) fn count_statements(stage: &Stage, count: u64) {
    let postgres = Postgres::private(&[
        ("shared_preload_libraries", "pg_stat_statements"),
        ("pg_stat_statements.max", "50000"),
    ]);
    let tables = Tables::on(postgres, Arc::clone(&stage.scene.kafka), 0);
    let all = tables.connector();
    let tenth = all.clone().set("table.include.list", "public.t.*9");
    let mut scene = tables.scene;
    scene.sql("create extension pg_stat_statements");
    for number in 0..count {
        scene.sql(&format!("create table t{number:04} (id int primary key)"));
    }
    scene.sql(&format!("insert into t{:04} values (1), (2)", count - 1));
    let few = statements(&mut scene, &tenth, count / 10);
    let many = statements(&mut scene, &all, count);
    print_target("statements for ten times the tables", many / few, TARGET);
}

fn statements(scene: &mut Scene, connector: &Connector, tables: u64) -> f64 {
    scene.sql("select pg_stat_statements_reset()");
    let time = seconds(|| {
        let words = ["preview", "--format", "json"];
        let printed = run_files(&words, &scene.worker(), &[connector]).expect(0);
        assert_eq!(printed.stdout.lines().count(), 2, "{printed:?}");
        for line in printed.stdout.lines() {
            let record: Value = serde_json::from_str(line).unwrap();
            assert!(record["topic"].is_string(), "{record}");
        }
    });
    // The reset counts itself.
    let sql = "select sum(calls)::bigint - 1 from pg_stat_statements";
    let count = scene.number(sql).unwrap();
    println!("preview of {tables} tables: {count} statements, {time:.2} s");
    count as f64
}
