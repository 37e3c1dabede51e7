//! `walpost reconcile` judges a sink's progress by the offsets in its database.

use crate::reconcile::{expect, reconcile, reconciliation};
use crate::sql::file;
use crate::support::command::run_files;
use crate::support::postgres::PASSWORD;
use crate::support::{Connector, Scene, Walpost, wait};

const ACCOUNTS: &str = "
    create table account (id text primary key, balance bigint, opened timestamptz default '2020-01-01 00:00+00');
    create function deposit(amount bigint) returns void language sql as $$
        insert into account values ('A', amount) on conflict (id) do update set balance = account.balance + amount;
        insert into outbox (aggregatetype, aggregateid, payload) values ('loan', 'A', to_jsonb(amount))
    $$";

/// A balance in a source database, and a sink that adds up its deposits in another.
struct Bank {
    source: Scene,
    view: Scene,
    sink: Connector,
    file: Connector,
}

impl Bank {
    fn new() -> Self {
        let (mut source, mut view) = (Scene::new("bank"), crate::sink::scene("view"));
        source.sql(ACCOUNTS);
        source.sql(&file("reconcile.sql"));
        source.kafka.create_topic(&source.topic("loan"), 1, &[]);
        view.sql(ACCOUNTS.split_once(';').unwrap().0);
        let add = "insert into account values (:key, (:payload #>> '{}')::bigint)
            on conflict (id) do update set balance = account.balance + excluded.balance";
        let sink = crate::sink::sink(&view, add).set("topics", &source.topic("loan"));
        let url = format!(
            "{}?options=-c%20TimeZone=Asia/Tokyo",
            sink.get("connection.url")
        );
        let query = "select id as key, to_jsonb(account) as state from account";
        let file = (reconciliation(&source, query).set("reconcile.read", query))
            .set(
                "reconcile.repair.read",
                "insert into account values (:key, (:state::jsonb ->> 'balance')::bigint)
                 on conflict (id) do update set balance = excluded.balance",
            )
            .set("slot.name", &source.name)
            .set("topics", sink.get("topics"))
            .set(
                "consumer.override.group.id",
                &format!("connect-{}", sink.name),
            )
            .set("connection.url", &url)
            .set("connection.username", sink.get("connection.username"))
            .set("connection.password", PASSWORD);
        Self {
            source,
            view,
            sink,
            file,
        }
    }

    fn deposit(&mut self, amount: i64) {
        self.source.sql(&format!("select deposit({amount})"));
    }

    fn run_sink_until(&mut self, balance: i64) {
        let mut sink = Walpost::start(&self.view.worker(), &[&self.sink]).allowing("rewinding");
        wait::until("the balance is right", wait::SOON, || {
            self.view.number("select sum(balance)::bigint from account") == Some(balance)
        });
        expect(
            reconcile(&self.source, &[], &self.file),
            0,
            &["1 key, 0 differences, 0 in flight"],
        );
        sink.stop();
    }
}

#[test]
fn a_restored_read_model_is_not_repaired_before_its_sink_has_caught_up() {
    let mut bank = Bank::new();
    let mut source = bank.source.start();
    bank.deposit(20);
    bank.run_sink_until(20);
    let dump = bank.view.postgres.dump(&bank.view.name);
    bank.deposit(20);
    bank.run_sink_until(40);
    bank.view.postgres.restore_dump(&bank.view.name, &dump);
    let soon = bank.file.clone().set("reconcile.wait.ms", "3000");
    reconcile(&bank.source, &["--repair", "read"], &soon)
        .expect(0)
        .says(&["IN_FLIGHT"]);
    bank.run_sink_until(40);

    // The manual's rebuild keeps the sink's offsets and inbox.
    bank.view.sql("truncate account");
    reconcile(&bank.source, &["--all", "--repair", "read"], &bank.file)
        .expect(0)
        .says(&["(repaired)"]);
    bank.deposit(5);
    bank.run_sink_until(45);

    let role = bank.view.name.clone();
    bank.view.sql(&format!("truncate account; create role {role} login password '{PASSWORD}'; grant all on account to {role}"));
    let limited = bank.file.clone().set("connection.username", &role);
    reconcile(&bank.source, &[], &limited)
        .expect(3)
        .says(&["grant SELECT on its inbox"]);
    reconcile(&bank.source, &["--repair", "read"], &limited)
        .expect(2)
        .says(&["grant SELECT on its inbox"]);
    source.stop();
}

#[test]
fn a_consumer_group_that_does_not_exist_is_an_error() {
    let mut bank = Bank::new();
    let mut source = bank.source.start();
    bank.deposit(20);
    let file = bank.file.clone().set("reconcile.wait.ms", "3000");
    // A run that gives up on the slot does not ask for the group.
    let failed = wait::value("the slot confirms in time", wait::SOON, || {
        Some(reconcile(&bank.source, &[], &file)).filter(|run| run.code != Some(0))
    });
    failed.expect(2).says(&["has no members and no offsets"]);
    run_files(&["check"], &bank.source.worker(), &[&file])
        .expect(0)
        .says(&[&format!("WARN {}: events: consumer group", file.name)]);
    let scheduled = file.set("reconcile.interval.ms", "100");
    let mut scheduled = Walpost::start(&bank.source.worker(), &[&scheduled]).allowing("retrying");
    scheduled.wait_log("has no members and no offsets");
    scheduled.stop();
    source.stop();
}
