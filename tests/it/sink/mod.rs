//! A sink: from Kafka to a read model, each event's effect once.

mod blocks;
pub(crate) mod change_events;
mod dlq;
mod events;
mod first_start;
mod foreign_keys;
mod formats;
mod growth;
mod headers;
mod offsets;
mod poison_messages;
mod pooler;
mod positions;
mod races;
mod refusals;
pub(crate) mod restores;
mod row_security;
mod topics;
mod trial;
mod versions;
mod warnings;

use std::sync::Arc;

use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use crate::sql::file;
use crate::sql::resend::PLACEMENT;
use crate::support::command::run_files;
use crate::support::manual::code_blocks;
use crate::support::postgres::{PASSWORD, USER};
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, wait};

/// Keeps the newest state of each loan, and every effect that an event has had.
pub(crate) const VIEW: &str = "
    create table loan (loan_id text primary key, status text, version bigint, last_event_id text);
    create table effect (place bigserial, event_id text, key text, version bigint, type text,
                         status text, topic text, at timestamptz default clock_timestamp());";

/// An effect for each time that an event is applied.
pub(crate) const EFFECT: &str = "insert into effect (event_id, key, type, status, topic)
    values (:id, :key, :type, :payload->>'status', :topic)";

/// The same for events that have a version.
pub(crate) const VERSIONED_EFFECT: &str =
    "insert into effect (event_id, key, version, type, status, topic)
    values (:id, :key, :version, :type, :payload->>'status', :topic)";

/// The same for a source that sends no type.
pub(crate) const UNTYPED_EFFECT: &str = "insert into effect (event_id, key) values (:id, :key)";

const UPSERT: &str = "INSERT INTO loan (loan_id, status, version, last_event_id)
    VALUES (:key, :payload->>'status', :version, :id)
    ON CONFLICT (loan_id) DO UPDATE SET status = excluded.status, version = excluded.version,
        last_event_id = excluded.last_event_id
    WHERE loan.version < excluded.version";

/// Counts the inbox's events, without the rows for offsets.
pub(crate) const INBOX_EVENTS: &str = "select count(*) from inbox where consumer !~ '^__walpost'";

/// A database with an inbox and [`VIEW`].
pub(crate) fn scene(stem: &str) -> Scene {
    on(stem, Postgres::shared())
}

pub(crate) fn on(stem: &str, postgres: Arc<Postgres>) -> Scene {
    with(stem, postgres, Kafka::shared())
}

pub(crate) fn with(stem: &str, postgres: Arc<Postgres>, kafka: Arc<Kafka>) -> Scene {
    let mut scene = Scene::bare(stem, postgres, kafka);
    scene.sql(&file("inbox.sql"));
    scene.sql(VIEW);
    scene
}

/// A sink of this scene's topic for loans into its database.
pub(crate) fn sink(scene: &Scene, statement: &str) -> Connector {
    through(scene, scene.postgres.port(), statement)
}

/// The same by way of another port.
pub(crate) fn through(scene: &Scene, port: u16, statement: &str) -> Connector {
    let url = format!("jdbc:postgresql://127.0.0.1:{port}/{}", scene.name);
    Connector::new(
        &format!("{}-view", scene.name),
        &[
            ("topics", &scene.topic("loan")),
            ("connection.url", &url),
            ("connection.username", USER),
            ("connection.password", PASSWORD),
            ("apply.statement", statement),
        ],
    )
}

/// Writes events as the router would.
pub(crate) struct Writer {
    producer: BaseProducer,
    topic: String,
}

impl Writer {
    /// To the scene's topic for loans, which is created.
    pub(crate) fn new(scene: &Scene, partitions: i32) -> Self {
        scene
            .kafka
            .create_topic(&scene.topic("loan"), partitions, &[]);
        Self::to(scene, "loan")
    }

    /// To an existing topic of the scene.
    pub(crate) fn to(scene: &Scene, aggregate: &str) -> Self {
        let topic = scene.topic(aggregate);
        let producer = ClientConfig::new()
            .set("bootstrap.servers", scene.kafka.bootstrap())
            .set("partitioner", "murmur2_random")
            .set("enable.idempotence", "true")
            // A new partition may reject the first request and accept the second.
            .set("max.in.flight.requests.per.connection", "1")
            .create()
            .unwrap();
        Self { producer, topic }
    }

    /// Event `id` of loan `key`; version 0 is none.
    pub(crate) fn send(&self, id: &str, key: &str, version: i64, value: &str) {
        let mut headers = OwnedHeaders::new();
        let version = version.to_string();
        for (name, value) in [
            ("id", id),
            ("eventType", "LoanChanged"),
            ("version", &version),
        ] {
            if value != "0" {
                headers = headers.insert(Header {
                    key: name,
                    value: Some(value),
                });
            }
        }
        let record = BaseRecord::to(&self.topic)
            .key(key)
            .payload(value)
            .headers(headers);
        self.producer
            .send(record)
            .map_err(|(error, _)| error)
            .unwrap();
    }

    /// Writes a record with these headers, after `edit`, and waits for Kafka.
    pub(crate) fn raw<'w>(
        &'w self,
        headers: &[(&str, &[u8])],
        edit: impl FnOnce(BaseRecord<'w, str, str>) -> BaseRecord<'w, str, str>,
    ) {
        let all = [("eventType", &b"LoanChanged"[..])]
            .into_iter()
            .chain(headers.iter().copied());
        let headers = all.fold(OwnedHeaders::new(), |all, (key, value)| {
            all.insert(Header {
                key,
                value: Some(value),
            })
        });
        let record = BaseRecord::to(&self.topic)
            .key("L")
            .payload(r#"{"status": "ON_LOAN"}"#);
        self.producer.send(edit(record.headers(headers))).unwrap();
        self.flush();
    }

    /// Writes a record without an id, and waits for Kafka.
    pub(crate) fn raw_value(&self, partition: i32, value: &str) {
        self.raw(&[], |record| record.partition(partition).payload(value));
    }

    /// The events `from..=to`, without versions, for ten loans.
    pub(crate) fn events(&self, from: i64, to: i64) {
        for n in from..=to {
            self.send(
                &format!("E{n}"),
                &format!("L{}", n % 10),
                0,
                r#"{"status": "ON_LOAN"}"#,
            );
        }
        self.flush();
    }

    pub(crate) fn flush(&self) {
        self.producer.flush(wait::SOON).unwrap();
    }
}

/// Waits until so many effects are there, and holds that each event had one.
#[track_caller]
pub(crate) fn expect_effects(scene: &mut Scene, count: i64) {
    wait::until("events take effect", wait::SOON, || {
        scene.number("select count(*) from effect") >= Some(count)
    });
    let counts = "select (count(*) = count(distinct event_id))::int::bigint from effect";
    assert_eq!(scene.number(counts), Some(1), "each event once");
    assert_eq!(scene.number("select count(*) from effect"), Some(count));
}

#[test]
fn check_says_what_of_the_statement_does_not_fit_the_database() {
    let scene = scene("check");
    let check =
        |statement: &str| run_files(&["check"], &scene.worker(), &[&sink(&scene, statement)]);
    check("insert into effect (status) values (:payload->>'status' || :version)").expect(0);
    check("insert into nothing values (:key)")
        .expect(2)
        .says(&["relation \"nothing\" does not exist at character 13"]);
    check("insert into effect (key) values (:key); select 1")
        .expect(2)
        .says(&["apply.statement"]);
}

#[test]
fn check_plans_the_statement_without_values() {
    let mut scene = scene("plan");
    scene.sql("create domain required as text not null");
    scene.sql("create procedure store(text) language sql as 'select 1'");
    let name = sink(&scene, EFFECT).name;
    let check =
        |statement: &str| run_files(&["check"], &scene.worker(), &[&sink(&scene, statement)]);
    check("insert into effect (key) values (:key) on conflict (key) do nothing")
        .expect(2)
        .says(&[&format!("FAIL {name}: apply.statement"), "42P10"]);
    check("insert into effect (key) values (cast(:key as required))")
        .expect(0)
        .says(&[&format!("ok   {name}: apply.statement: valid")]);
    check("call store(:key)")
        .expect(0)
        .says(&[&format!("SKIP {name}: apply.statement: not checked")]);
}

#[test]
fn check_says_which_rights_a_sink_lacks() {
    let mut scene = scene("rights");
    let role = format!("{}_sink", scene.name);
    scene.sql(&format!("create role {role} login password '{PASSWORD}'"));
    let connector = sink(&scene, EFFECT).set("connection.username", &role);
    let check = || run_files(&["check"], &scene.worker(), &[&connector]);
    let mut owner = scene.connect();
    for (table, told) in [
        ("effect", "permission denied for table effect"),
        ("inbox", "GRANT SELECT, INSERT, UPDATE, DELETE ON inbox"),
    ] {
        check().expect(2).says(&[told]);
        let grant = format!("grant all on {table} to {role}");
        owner.batch_execute(&grant).unwrap();
    }
    check().expect(0);
}

#[test]
fn check_warns_that_a_read_only_default_is_no_fence_and_names_one() {
    const WARNING: &str = "default_transaction_read_only is on";
    let mut scene = scene("fence");
    let (database, role) = (scene.name.clone(), format!("{}_sink", scene.name));
    scene.sql(&format!(
        "create role {role} login password '{PASSWORD}';
         grant all on all tables in schema public to {role};
         grant all on all sequences in schema public to {role}"
    ));
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    let connector = sink(&scene, EFFECT).set("connection.username", &role);
    let check = || run_files(&["check"], &worker, &[&connector]).expect(0);
    assert!(!check().text().contains(WARNING));
    scene.sql(&format!(
        "alter database {database} set default_transaction_read_only = on"
    ));
    check().warns(&[WARNING, "revoke"]);
    scene.sql(&format!(
        "alter database {database} reset default_transaction_read_only;
         alter role {role} set default_transaction_read_only = on"
    ));
    check().warns(&[WARNING]);
    writer.events(1, 1);
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing("permission denied");
    expect_effects(&mut scene, 1);
    scene.sql(&format!("revoke all on inbox from {role}"));
    writer.events(2, 2);
    walpost.wait_log("permission denied");
    walpost.stop();
    expect_effects(&mut scene, 1);
}

/// Outbox, topic and read model, all by one process.
#[test]
fn loans_reach_the_read_model_of_the_same_process() {
    let mut scene = scene("whole");
    scene.sql(&file("outbox.sql"));
    let source = scene
        .connector()
        .router("table.fields.additional.placement", PLACEMENT);
    let mut walpost = Walpost::start(&scene.worker(), &[&source, &sink(&scene, UPSERT)]);
    walpost.wait_ready();
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, type, payload, version)
         select 'loan', 'L-' || loan, 'LoanChanged', jsonb_build_object('status', status), version
         from generate_series(1, 50) loan,
              (values (1, 'CREATED'), (2, 'ON_LOAN'), (3, 'RETURNED')) states (version, status)
         order by version",
    );
    let returned = "select count(*) from loan where status = 'RETURNED' and version = 3";
    wait::until("loans are returned", wait::SOON, || {
        scene.number(returned) == Some(50)
    });
    scene.sql("select outbox_resend(id) from outbox where version = 1");
    let metric = "walpost_duplicate_events_total";
    wait::until("repetitions are counted", wait::SOON, || {
        walpost
            .metrics()
            .text()
            .lines()
            .any(|line| line.starts_with(metric) && line.ends_with(" 50"))
    });
    assert_eq!(scene.number(returned), Some(50));
    walpost.stop();
}

/// The first transaction of a session applies its events one by one, the next ones together where the
/// role may create a temporary function.
#[test]
fn events_take_the_same_effect_together_as_one_by_one() {
    let mut scene = scene("together");
    scene.sql(
        "alter table effect add payload jsonb,
         add together boolean default (current_query() like '%pg_temp%')",
    );
    let writer = Writer::new(&scene, 1);
    let values = [
        r#"{"status": "it's \\ \"so\" $1 \u00fc", "n": 12345678901234567890.10}"#,
        r#"{"status": null}"#,
        r#"[1, {"a": "x"}]"#,
        r#""text""#,
    ];
    let round = |scene: &mut Scene, version: i64| {
        for (n, value) in values.iter().enumerate() {
            writer.send(
                &format!("E{version}-{n}"),
                &format!("L'{n}"),
                n as i64,
                value,
            );
        }
        writer.flush();
        expect_effects(scene, version * values.len() as i64);
    };
    let statement = "insert into effect (event_id, key, version, type, topic, payload, status)
        values (:id, :key, :version, :type, :topic, :payload, :payload->>'status') -- all";
    let mut walpost = Walpost::start(&scene.worker(), &[&sink(&scene, statement)]);
    (1..=3).for_each(|version| round(&mut scene, version));
    walpost.stop();
    let role = scene.name.clone();
    scene.sql(&format!(
        "create role \"{role}\" login password '{PASSWORD}';
         grant all on all tables in schema public to \"{role}\";
         grant all on all sequences in schema public to \"{role}\";
         revoke temporary on database \"{role}\" from public"
    ));
    let connector = sink(&scene, statement).set("connection.username", &role);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    (4..=5).for_each(|version| round(&mut scene, version));
    walpost.stop();
    assert!(walpost.log().contains("one by one"));
    let kinds = "select count(distinct (key, version, type, topic, payload, status)) from effect";
    assert_eq!(scene.number(kinds), Some(values.len() as i64));
    let together = "select count(*) from effect where together and event_id < 'E4'";
    assert!(scene.number(together) >= Some(4));
    assert_eq!(
        scene.number("select count(*) from effect where together and event_id > 'E4'"),
        Some(0)
    );
}

/// A function that the planner takes apart would read the total as it was before the transaction.
#[test]
fn an_event_sees_what_those_before_it_have_done() {
    let mut scene = scene("stable");
    scene.sql(
        "create table total (key text primary key, n bigint);
         create function current_total(its text) returns bigint language sql stable
             as 'select coalesce((select n from total where key = its), 0)';
         create function set_total(its text, now bigint) returns void language sql
             as 'insert into total values (its, now) on conflict (key) do update set n = now'",
    );
    let writer = Writer::new(&scene, 1);
    writer.events(1, 10);
    let add = "select set_total(:topic, current_total(:topic) + 1)";
    let mut walpost = Walpost::start(&scene.worker(), &[&sink(&scene, add)]);
    let mut expect = |total| {
        wait::until("all are counted", wait::SOON, || {
            scene.number(INBOX_EVENTS) == Some(total)
        });
        assert_eq!(scene.number("select n from total"), Some(total));
    };
    expect(10);
    // No JSON could hold these keys, and nothing asks for them.
    for n in 11..=500 {
        writer.send(&format!("E{n}"), "\0\0\x07", 0, "{}");
    }
    writer.flush();
    expect(500);
    walpost.stop();
}

#[test]
fn a_restart_goes_on_where_it_was() {
    let mut scene = scene("again");
    let writer = Writer::new(&scene, 3);
    writer.events(1, 1000);
    let mut first = Walpost::start(&scene.worker(), &[&sink(&scene, EFFECT)]);
    expect_effects(&mut scene, 1000);
    first.stop();
    scene.sql("delete from inbox where event_id like 'E%'");
    writer.events(1001, 1200);
    let mut second = first.again();
    expect_effects(&mut scene, 1200);
    second.stop();
}

/// The files of `connector-configs`, with other addresses.
#[test]
fn the_examples_keep_their_read_models() {
    let mut scene = scene("examples");
    let [tables] = code_blocks::<1>("docs/sink.md", "More examples");
    scene.sql(&tables);
    let writer = Writer::new(&scene, 1);
    for (version, status) in [
        (1, "ON_LOAN"),
        (3, "RETURNED"),
        (2, "ON_LOAN"),
        (3, "RETURNED"),
    ] {
        let value = format!(r#"{{"status": "{status}", "days": {version}}}"#);
        writer.send(&format!("E{version}"), "L1", version, &value);
    }
    writer.flush();
    let example = |name: &str| {
        let path = format!("{}/connector-configs/{name}", env!("CARGO_MANIFEST_DIR"));
        let file: serde_json::Value =
            serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
        let text = |property: &str| file["config"][property].as_str().map(str::to_owned);
        let mut connector = sink(&scene, &text("apply.statement").unwrap())
            .named(&format!("{}-{name}", scene.name));
        for property in ["apply.versions", "errors.tolerance"] {
            if let Some(value) = text(property) {
                connector = connector.set(property, &value);
            }
        }
        connector
    };
    let (view, days) = (example("read-model.json"), example("read-model-delta.json"));
    let mut walpost = Walpost::start(&scene.worker(), &[&view, &days]);
    wait::until("both have seen all", wait::SOON, || {
        scene.number("select version from read_model_loan where status = 'RETURNED'") == Some(3)
            && scene.number("select days::bigint from loan_days") == Some(6)
    });
    walpost.stop();
}
