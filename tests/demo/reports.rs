//! The other end: a read model in a database of its own, and the comparison of all three.

use std::time::{Duration, Instant};

use postgres::Client;

use super::shop::{ENVIRONMENT, Shop};
use super::support::scene::file;
use super::support::{Walpost, command, wait};
use super::{TOPIC, headline, seconds, thousands};

const VIEW: &str = "tests/demo/order-view.json";
const COMPARISON: &str = "tests/demo/orders.json";
pub(super) const DATABASE: &str = "reports";

/// Shown, then run: in the shop's database, and in this one.
const FORGOTTEN: &str = "INSERT INTO orders (customer, item) VALUES ('berta', 'a tandem')";
const DAMAGED: &str = "UPDATE order_view SET item = 'a spoon' WHERE id = 1";

pub(super) struct Reports {
    client: Client,
    pub(super) sink: Walpost,
    /// The file for `walpost reconcile`.
    pub(super) comparison: String,
}

impl Reports {
    /// Starts a sink over the orders so far.
    pub(super) fn follow(shop: &mut Shop) -> Self {
        headline("the sink: a read model in which each event takes effect once");
        let mut client = shop.create_database(DATABASE);
        client.batch_execute(&file("inbox.sql")).unwrap();
        client
            .batch_execute(
                "create table order_view (id bigint primary key, item text not null);
                 grant select, insert, update, delete on all tables in schema public to walpost",
            )
            .unwrap();
        println!("  {VIEW}: topic {TOPIC} into table order_view, by a plain INSERT");
        let started = Instant::now();
        let mut reports = Self {
            client,
            sink: shop.run(shop.configure(VIEW)),
            comparison: shop.configure(COMPARISON),
        };
        reports.wait_for(shop.orders());
        let repeated = reports
            .sink
            .metrics()
            .sum("walpost_duplicate_events_total", &[]);
        println!(
            "  {} orders applied after {}; {} duplicates skipped",
            thousands(shop.orders() as usize),
            seconds(started),
            thousands(repeated as usize)
        );
        reports
    }

    fn wait_for(&mut self, orders: i64) {
        let count = "select count(*) from order_view";
        wait::until(
            "the read model has all orders",
            Duration::from_secs(120),
            || self.client.query_one(count, &[]).unwrap().get::<_, i64>(0) == orders,
        );
    }

    /// Does damage at both ends, and has it found and repaired.
    pub(super) fn compare(&mut self, shop: &mut Shop) {
        headline("an order without its event, and a damaged row");
        println!("  {FORGOTTEN};     -- and no event");
        println!("  {DAMAGED};                  -- by hand");
        shop.sql(FORGOTTEN);
        self.client.batch_execute(DAMAGED).unwrap();
        self.reconcile(&[], 3);
        self.reconcile(&["--repair", "log", "--repair", "read"], 0);
        self.reconcile(&[], 0);
        self.wait_for(shop.orders());
    }

    fn reconcile(&self, options: &[&str], code: i32) {
        let words: Vec<&str> = ["reconcile"].iter().chain(options).copied().collect();
        println!("\n  walpost {} {COMPARISON}", words.join(" "));
        let arguments: Vec<&str> = words.into_iter().chain([&*self.comparison]).collect();
        let finished = command::run_with(&arguments, &ENVIRONMENT);
        for line in finished.stdout.lines() {
            println!("    {line}");
        }
        finished.expect(code);
    }
}
