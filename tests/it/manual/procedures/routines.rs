//! A file of `walpost init` goes to the next environment, gets a table, starts over, and gets a neighbor, in both
//! modes. Its password is rotated while it runs.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::{Value, json};

use super::steps::Procedure;
use crate::commands::init::{PASSWORD, fresh, url};
use crate::manual::samples::sample;
use crate::support::codes::POSTGRES_OUTAGE;
use crate::support::command::run_with;
use crate::support::manual::code_blocks;
use crate::support::outbox::Outbox;
use crate::support::postgres::USER;
use crate::support::{Postgres, Scene, Walpost, ports, scene, wait};

const PAGE: &str = "docs/routine-changes.md";

/// What differs between the modes.
struct Mode {
    /// Creates the table `first`.
    schema: String,
    first: &'static str,
    options: &'static [&'static str],
    /// The statement that inserts the row with this number into a table.
    insert: fn(&Scene, &str, u32) -> String,
    topic: fn(&Scene, &str) -> String,
}

struct Routines {
    mode: Mode,
    shop: Outbox,
    /// The first procedure, whose directory has the files.
    first_page: Procedure,
}

impl Routines {
    /// Runs `init` in staging, and takes its file to another server.
    fn in_production(mode: Mode) -> Self {
        let mut scene = fresh();
        scene.sql(&mode.schema);
        let staging = Arc::clone(&scene.postgres);
        let production = Postgres::private(&[]);
        let staging_url = url(&scene, USER);
        production.create_database(&scene.name);
        scene.postgres = production;
        scene.reconnect();
        scene.sql(&mode.schema);
        let shop = Outbox::with(scene.connector(), scene);
        let first_page = open("Set up the next environment", &shop);
        let mut routines = Self {
            mode,
            shop,
            first_page,
        };

        let file = routines.file();
        let kafka = routines.shop.scene.kafka.bootstrap();
        let init = [
            "init",
            "--url",
            &staging_url,
            "--bootstrap-servers",
            &kafka,
            "--install",
        ];
        let output = ["--output", file.to_str().unwrap()];
        run_with(
            &[&init[..], &output, routines.mode.options].concat(),
            &[PASSWORD],
        )
        .expect(0);
        drop(staging);
        routines.edit(
            "database.port",
            &routines.shop.scene.postgres.port().to_string(),
        );
        routines.edit("offset.storage.topic", &routines.shop.scene.offset_topic());
        routines.edit("offset.storage.partitions", "1");

        routines.first_page.run(2, &routines.shop);
        let publications = "select count(*) from pg_publication";
        assert_eq!(routines.shop.scene.number(publications), Some(0));
        routines.first_page.run(3, &routines.shop);
        routines
    }

    fn file(&self) -> PathBuf {
        self.first_page.file("shop.json", &self.shop)
    }

    fn edit(&self, property: &str, value: &str) {
        let mut connector: Value = serde_json::from_slice(&fs::read(self.file()).unwrap()).unwrap();
        connector["config"][property] = json!(value);
        fs::write(self.file(), connector.to_string()).unwrap();
    }

    fn page(&self, heading: &str) -> Procedure {
        let mut page = open(heading, &self.shop);
        page.share_directory(&self.first_page);
        page
    }

    fn insert(&mut self, table: &str, number: u32) {
        let statement = (self.mode.insert)(&self.shop.scene, table, number);
        self.shop.scene.sql(&statement);
    }

    /// Waits until the table's topic has the rows with these numbers, each once.
    #[track_caller]
    fn expect_rows(&self, table: &str, numbers: &[u32]) {
        self.expect_topic(&(self.mode.topic)(&self.shop.scene, table), numbers);
    }

    #[track_caller]
    fn expect_topic(&self, topic: &str, numbers: &[u32]) {
        let mut tail = self.shop.scene.follow(&[topic]);
        let keys = tail.exactly(numbers.len()).iter().map(|record| {
            let digits = record
                .key_text()
                .trim_matches(|character: char| !character.is_ascii_digit());
            digits.parse::<u32>().unwrap()
        });
        let mut keys = Vec::from_iter(keys);
        keys.sort_unstable();
        assert_eq!(keys, numbers, "{topic}");
    }

    fn stop(&mut self, mut walpost: Walpost) {
        walpost.stop();
        wait::until("walpost's sessions have ended", wait::SOON, || {
            let sessions = "select count(*) from pg_stat_activity where usename = 'walpost'";
            self.shop.scene.number(sessions) == Some(0)
        });
    }

    fn add_a_table(&mut self) {
        let first = self.mode.first;
        self.insert(first, 1);
        let mut walpost = self.first_page.start_with_own_file(4, &self.shop);
        // The page edits the file before it stops the process, which may notice that meanwhile.
        walpost.allow_codes(&["config_edited"]);
        self.expect_rows(first, &[1]);

        let mut page = self.page("Add a table");
        self.shop.scene.sql(&format!(
            "create table refunds (like {first} including all)"
        ));
        self.insert("refunds", 2);
        self.edit(
            "table.include.list",
            &format!("public.{first},public.refunds"),
        );
        let edited = fs::read(self.file()).unwrap();
        page.run(3, &self.shop);
        assert_eq!(fs::read(self.file()).unwrap(), edited);
        // The process with the old file reads past this row, and sees the changed publication.
        self.insert("refunds", 3);
        walpost.check_catalog();
        self.insert(first, 4);
        self.expect_rows(first, &[1, 4]);
        self.stop(walpost);

        let mut walpost = page
            .start_with_own_file(4, &self.shop)
            .allowing_codes(&["recovery_completed", "table_published_late"]);
        self.expect_rows("refunds", &[2, 3]);
        walpost.wait_ready();
        self.insert("refunds", 5);
        self.expect_rows("refunds", &[2, 3, 5]);
        self.expect_rows(first, &[1, 4]);
        let slots = "select count(*) from pg_replication_slots where not temporary";
        assert_eq!(self.shop.scene.number(slots), Some(1));
        self.stop(walpost);
    }

    /// Runs a copy of the file for another database of the same server, whose topic ends with `suffix`.
    fn run_staging_beside_it(&mut self, suffix: &str) {
        const HEADING: &str = "Run several services and environments";
        const ROUTE: &str = "transforms.outbox.route.topic.replacement";
        let first = self.mode.first;
        self.insert(first, 1);
        let production = self.first_page.start_with_own_file(4, &self.shop);
        self.expect_rows(first, &[1]);

        let mut page = self.page(HEADING);
        let name = self.shop.scene.name.clone();
        let database = format!("{name}_staging");
        self.shop.scene.postgres.create_database(&database);
        let mut client = self.shop.scene.postgres.connect(&database);
        client.batch_execute(&self.mode.schema).unwrap();
        let secret = page.file("staging.secret", &self.shop);
        fs::write(&secret, "password=planted-staging\n").unwrap();

        let [edits, ..] = code_blocks::<4>(PAGE, HEADING);
        let port = ports::free();
        let edits = edits
            .replace("8084", &port.to_string())
            .replace("shop", &name)
            .replace("/etc/walpost/staging.secret", secret.to_str().unwrap());
        let mut edits: Value = serde_json::from_str(&edits).unwrap();
        let mut file: Value = serde_json::from_slice(&fs::read(self.file()).unwrap()).unwrap();
        file["name"] = edits["name"].take();
        let config = file["config"].as_object_mut().unwrap();
        config.append(edits["config"].as_object_mut().unwrap());
        if config.contains_key("change.events") {
            config.remove(ROUTE).unwrap();
            config["topic.prefix"] = json!(format!("{name}-staging"));
        }
        fs::write(page.file("staging.json", &self.shop), file.to_string()).unwrap();

        let [two, three] = [2, 3].map(|number| (self.mode.insert)(&self.shop.scene, first, number));
        let topic = format!("{name}-staging.{suffix}");
        client.batch_execute(&two).unwrap();
        page.run(2, &self.shop);
        let mut staging = page.start_with_own_file(3, &self.shop);
        assert_eq!(staging.port(), port);
        page.run(4, &self.shop);
        self.expect_topic(&topic, &[2]);

        client.batch_execute(&three).unwrap();
        self.insert(first, 4);
        self.expect_topic(&topic, &[2, 3]);
        self.expect_rows(first, &[1, 4]);
        let slots = "select count(*) from pg_replication_slots where not temporary";
        assert_eq!(self.shop.scene.number(slots), Some(2));
        staging.stop();
        self.stop(production);
    }

    /// Stops before the start, which is the page's last step.
    fn reset_the_database(&mut self) -> Procedure {
        let first = self.mode.first;
        let mut page = self.page("Start over");
        let schema = format!(
            "{};\ncreate table refunds (like {first} including all);",
            self.mode.schema
        );
        fs::write(page.file("schema.sql", &self.shop), schema).unwrap();
        self.shop.scene.reconnect_to("postgres");
        page.run(2, &self.shop);
        self.shop.scene.reconnect();
        self.insert(first, 6);
        page.run(3, &self.shop);
        page
    }

    /// Any warning fails the test.
    fn start_again(&mut self, mut page: Procedure) {
        let first = self.mode.first;
        let mut walpost = page.start_with_own_file(4, &self.shop);
        self.insert(first, 7);
        self.expect_rows(first, &[1, 4, 6, 7]);
        walpost.wait_ready();
        let status = walpost.get("/status").body;
        assert!(!status.contains("may be lost"), "{status}");
        self.stop(walpost);
    }
}

fn open(heading: &str, shop: &Outbox) -> Procedure {
    let mut page = Procedure::open(PAGE, heading).in_a_terminal();
    let port = shop.scene.postgres.port();
    page.replace(
        "postgres@db/",
        format!("{USER}:{}@127.0.0.1:{port}/", PASSWORD.1),
    );
    page
}

fn outbox() -> Mode {
    Mode {
        schema: scene::file("outbox.sql"),
        first: "outbox",
        options: &[],
        insert: |scene, table, number| {
            format!(
                "insert into {table} (aggregatetype, aggregateid, type, payload)
                 values ('{}.{table}', '{number}', 'T', '{{\"state\": \"paid\"}}')",
                scene.name
            )
        },
        topic: |scene, table| format!("outbox.event.{}.{table}", scene.name),
    }
}

fn change_events() -> Mode {
    let schema = "create table orders (id int primary key) partition by range (id);
                  create table orders_rest partition of orders default";
    Mode {
        schema: schema.to_owned(),
        first: "orders",
        options: &["--change-events", "--table", "orders"],
        insert: |_, table, number| format!("insert into {table} values ({number})"),
        topic: |scene, table| format!("{}.changes.public.{table}", scene.name),
    }
}

#[test]
fn with_an_outbox_and_a_sink() {
    let mut routines = Routines::in_production(outbox());
    routines.add_a_table();

    const READ_MODEL: &str = "create table order_view (id text primary key, state text not null)";
    const ROWS: &str = "select sum(id::int) from order_view";
    let mut sink_page = routines.page("Reset a sink");
    let scene = &routines.shop.scene;
    let topic = (routines.mode.topic)(scene, "outbox");
    sink_page.replace("outbox.event.order", &topic);
    let secret = sink_page.file("shop.secret", &routines.shop);
    let view = sample("docs/sink.md", "json")
        .replace("kafka:9092", &scene.kafka.bootstrap())
        .replace("order-view", &format!("{}-view", scene.name))
        .replace("outbox.event.order", &topic)
        .replace(
            "localhost/shop",
            &format!("127.0.0.1:{}/{}", scene.postgres.port(), scene.name),
        )
        .replace("shop.secret", secret.to_str().unwrap());
    fs::write(sink_page.file("view.json", &routines.shop), view).unwrap();
    // The sink runs before the reset too, so that its consumer group has offsets.
    routines.shop.scene.sql(READ_MODEL);
    sink_page.run(2, &routines.shop);
    let sink = sink_page.start_with_own_file(5, &routines.shop);
    wait::until("the sink has applied the old events", wait::SOON, || {
        routines.shop.scene.number(ROWS) == Some(1 + 4)
    });
    routines.stop(sink);

    let page = routines.reset_the_database();
    routines.shop.scene.sql(READ_MODEL);
    for step in 2..=4 {
        sink_page.run(step, &routines.shop);
    }
    routines.start_again(page);
    let mut sink = sink_page.start_with_own_file(5, &routines.shop);
    wait::until(
        "the sink has applied only the new events",
        wait::SOON,
        || routines.shop.scene.number(ROWS) == Some(6 + 7),
    );
    sink.stop();
}

/// The table is partitioned, and keeps its one topic under a publication that was created from the file.
#[test]
fn with_change_events() {
    let mut routines = Routines::in_production(change_events());
    routines.add_a_table();
    let page = routines.reset_the_database();
    routines.start_again(page);
}

#[test]
fn a_password_is_rotated_without_a_restart() {
    let mut routines = Routines::in_production(outbox());
    let mut walpost = routines
        .first_page
        .start_with_own_file(4, &routines.shop)
        .allowing_codes(POSTGRES_OUTAGE)
        .allowing_codes(&["postgres_authentication_failed", "credentials_unavailable"]);
    let slot = "pg_replication_slots where not temporary";
    let reader = format!("select active_pid::bigint from {slot}");
    let old_reader = routines.shop.scene.number(&reader).unwrap();
    let secret = routines.first_page.file("shop.secret", &routines.shop);

    let mut page = routines.page("Rotate a password");
    page.replace("$NEW_PASSWORD", "planted-rotated");
    for step in 1..=3 {
        page.run(step, &routines.shop);
    }
    assert_eq!(
        fs::read_to_string(secret).unwrap(),
        "password=planted-rotated\n"
    );
    assert_eq!(routines.shop.scene.number(&reader), Some(old_reader));

    // Only a new connection shows that the process has read the file again.
    let scene = &mut routines.shop.scene;
    scene.sql("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'walpost'");
    let new_readers = format!("select count(*) from {slot} and active_pid <> {old_reader}");
    wait::until("walpost has connected again", wait::SOON, || {
        scene.number(&new_readers) == Some(1)
    });
    routines.insert("outbox", 1);
    routines.expect_rows("outbox", &[1]);
    walpost.wait_ready();
    routines.stop(walpost);
}

#[test]
fn two_environments_of_an_outbox_share_the_servers() {
    let mut routines = Routines::in_production(outbox());
    let aggregate_type = format!("{}.outbox", routines.shop.scene.name);
    routines.run_staging_beside_it(&aggregate_type);
}

#[test]
fn two_environments_of_change_events_share_the_servers() {
    Routines::in_production(change_events()).run_staging_beside_it("public.orders");
}
