//! The manual's recipe keeps a ClickHouse table equal to its source.

use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdout, Command, Stdio};

use super::Site;
use super::marks::wait_snapshots;
use crate::manual::samples::sample;
use crate::support::cleanup::{self, Service};
use crate::support::{services, wait};

const SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/services/clickhouse_session.py"
);

struct ClickHouse {
    process: Service,
    results: BufReader<ChildStdout>,
}

impl ClickHouse {
    fn start() -> Self {
        let mut command = Command::new("python3");
        command
            .arg(SCRIPT)
            .arg(cleanup::folder("clickhouse"))
            .env("PYTHONPATH", services::drivers("clickhouse"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = Service::start(&mut command, "KILL");
        let results = BufReader::new(process.child().stdout.take().unwrap());
        Self { process, results }
    }

    /// Returns the rows as CSV, separated by spaces.
    fn query(&mut self, sql: &str) -> String {
        let input = self.process.child().stdin.as_mut().unwrap();
        writeln!(input, "{}", sql.replace('\n', " ")).unwrap();
        let mut result = String::new();
        let length = self.results.read_line(&mut result).unwrap();
        assert!(length > 0, "ClickHouse has rejected {sql}");
        result.trim_end().to_owned()
    }

    /// Runs the recipe, and returns a statement that does the work of its materialized view. chdb reads Kafka only
    /// for a query, not in the background.
    fn install_recipe(&mut self, site: &Site) -> String {
        let recipe = sample("docs/change-events-records.md", "sql")
            .replace("kafka:9092", &site.scene.kafka.bootstrap())
            .replace("shop.changes.public.orders", &site.topic("orders"))
            .replace("clickhouse-orders", &site.scene.name);
        for statement in recipe.trim().split_terminator(';') {
            self.query(statement);
        }
        self.query("DROP VIEW orders_feed");
        self.query("SET stream_like_engine_allow_direct_select = 1");
        let (_, select) = recipe.split_once("TO orders AS ").unwrap();
        format!("INSERT INTO orders {select}")
    }

    fn wait_rows(&mut self, feed: &str, expected: &str) {
        wait::until(&format!("ClickHouse has {expected}"), wait::SOON, || {
            self.query(feed);
            self.query("SELECT id, note, amount FROM orders FINAL ORDER BY id") == expected
        });
    }
}

#[test]
fn the_recipe_follows_a_first_load_a_migration_and_a_repair() {
    let rows = "insert into orders values (1, 'a'), (2, 'b'), (3, 'c'), (4, 'd')";
    let mut site = Site::new("clickhouse", rows, |connector| {
        connector
            .set("migration.strategy", "snapshot")
            .without("migration.snapshot.max.rows")
            .set("value.converter.replace.null.with.default", "false")
    })
    .allowing_codes(&["rows_changed_without_events"]);
    let mut clickhouse = ClickHouse::start();
    let feed = clickhouse.install_recipe(&site);
    site.deliver("update orders set note = 'x' where id = 1; delete from orders where id = 4");
    clickhouse.wait_rows(&feed, r#"1,"x",\N 2,"b",\N 3,"c",\N"#);

    site.deliver(
        "alter table orders add amount int not null default 5; update orders set amount = 6 where id = 3",
    );
    clickhouse.wait_rows(&feed, r#"1,"x",5 2,"b",5 3,"c",6"#);
    wait_snapshots(&mut site);

    site.hide(
        "update orders set note = 'y' where id = 1; delete from orders where id = 3;
         insert into orders values (5, 'e', 7)",
    );
    site.verify(&["--repair"])
        .expect(0)
        .says(&["2 rows and 1 delete"]);
    clickhouse.wait_rows(&feed, r#"1,"y",5 2,"b",5 5,"e",7"#);
    clickhouse.process.kill();
}
