//! The losses of `docs/known-limits.md` that `verify --all` reports as missing. Under the file of `init`,
//! `walpost status` names each within three runs.

use std::sync::Arc;

use serde_json::Value;

use super::continuous::unsent;
use crate::commands::init::{file, init};
use crate::support::command::run;
use crate::support::kafka::Options;
use crate::support::outbox::{Outbox, insert};
use crate::support::postgres::Shutdown;
use crate::support::verification::{Runs, through_now, wait_for};
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, wait};

/// The connector of `init`, with a shorter interval and the scene's own topics.
pub(super) fn initialized(postgres: Arc<Postgres>, kafka: Arc<Kafka>) -> Outbox {
    let scene = Scene::bare("limits", postgres, kafka);
    init(&scene, &["--install"]).expect(0);
    let written: Value = serde_json::from_slice(&std::fs::read(file(&scene)).unwrap()).unwrap();
    let properties = written["config"].as_object().unwrap().iter();
    let properties = properties.map(|(name, value)| (name.as_str(), value.as_str().unwrap()));
    let topic = format!("{}.${{routedByValue}}", scene.name);
    let connector = Connector::new(&scene.name, &Vec::from_iter(properties))
        .without("bootstrap.servers")
        .set("slot.name", &scene.name)
        .router("route.topic.replacement", &topic)
        .set("verify.interval.ms", "1000");
    Outbox::with(connector, scene)
}

fn publication(outbox: &mut Outbox) -> String {
    let name = outbox
        .scene
        .client()
        .query_one("select pubname::text from pg_publication", &[]);
    name.unwrap().get(0)
}

/// Starts the connector, and waits until it has verified some events.
fn verified(outbox: &mut Outbox, events: std::ops::RangeInclusive<i64>) -> Walpost {
    let mut walpost = outbox.start();
    outbox.insert(events);
    assert_eq!(through_now(&mut walpost)["missing_events"], 0);
    walpost
}

#[track_caller]
pub(crate) fn assert_named(outbox: &Outbox, walpost: &mut Walpost, missing: u64) {
    let plural = if missing == 1 { "" } else { "s" };
    let text = format!("{missing} event{plural} missing from Kafka");
    let (url, mut runs) = (
        format!("127.0.0.1:{}", walpost.port()),
        Runs::from_now(walpost),
    );
    wait::until(&text, wait::SOON, || {
        let finished = runs.count(walpost);
        let status = run(&["status", &url]);
        let is_named = status.stdout.contains(&text);
        assert!(is_named || finished < 3, "{text}: {status:#?}");
        is_named && status.code != Some(0)
    });
    assert_eq!(outbox.json(&["verify", "--all"], 3)["missing"], missing);
}

#[test]
fn rows_that_postgres_does_not_send() {
    let mut outbox = initialized(Postgres::private(&[]), Kafka::shared())
        .allowing_codes(&[
            "events_missing",
            "publication_mismatch",
            "recovery_completed",
            "recovery_order_unknown",
            "recovery_rejected",
            "rows_deleted_before_publication",
            "table_not_published",
            "table_partition_unsent",
            "table_published_late",
        ])
        .set("table.include.list", "public.outbox.*");
    let name = publication(&mut outbox);
    outbox.scene.sql(&format!(
        "alter default privileges grant select on tables to walpost;
         create table outbox_p (like outbox including defaults including identity) partition by list (version);
         create table outbox_p0 partition of outbox_p default;
         create table filled (like outbox including defaults); alter table filled alter seq set default 0; {};
         alter publication {name} add table outbox_p",
        insert("filled", [20])
    ));
    let mut walpost = verified(&mut outbox, 1..=3);
    let backdated = "insert into outbox (aggregatetype, aggregateid, type, created_at)
                     values ('order', 'k', 'T', now() - interval '2 days')";
    let losses = [
        unsent(&name, &insert("outbox", [4])),
        unsent(&name, backdated),
        format!(
            "create table outbox_new (like outbox including all); {};
             alter publication {name} add table outbox_new",
            insert("outbox_new", [5])
        ),
        "alter table outbox_p attach partition filled for values in (20)".to_owned(),
        format!(
            "alter table outbox_p0 set unlogged; {}; alter table outbox_p0 set logged",
            insert("outbox_p", [6])
        ),
    ];
    for (missing, sql) in (1..).zip(losses) {
        outbox.scene.sql(&sql);
        assert_named(&outbox, &mut walpost, missing);
    }
}

#[test]
fn a_table_that_a_publication_for_all_tables_excepts() {
    let mut outbox = initialized(Postgres::at_least(19, &[]), Kafka::shared())
        .allowing_codes(&["events_missing", "table_not_published"])
        .set("table.include.list", "public.outbox.*");
    let name = publication(&mut outbox);
    outbox.scene.sql(&format!(
        "drop publication {name}; create publication {name} for all tables"
    ));
    verified(&mut outbox, 1..=3).stop();
    outbox.scene.sql(&format!(
        "create table outbox2 (like outbox including all); grant select on outbox2 to walpost;
         alter publication {name} set all tables except (table outbox2)"
    ));
    let mut walpost = outbox.spawn();
    wait_for(&mut walpost, |it| it["state"] == "streaming");
    outbox.scene.sql(&insert("outbox2", [4]));
    assert_named(&outbox, &mut walpost, 1);
}

#[test]
fn settings_and_commands_that_discard_events() {
    let mut outbox = initialized(Postgres::private(&[]), Kafka::shared())
        .with_faults()
        .set("table.include.list", "public.outbox.*")
        .set("offset.mismatch.strategy", "trust_slot");
    outbox.connector = outbox.connector.without("offset.gap.strategy");
    let name = publication(&mut outbox);
    verified(&mut outbox, 1..=3).stop();
    outbox.lose(4..=4);
    let mut walpost = outbox.start();
    assert_named(&outbox, &mut walpost, 1);

    walpost.stop();
    outbox.insert([5]);
    let advance = "select pg_replication_slot_advance(slot_name, pg_current_wal_lsn())
                   from pg_replication_slots";
    wait::until("the slot is advanced", wait::SOON, || {
        outbox.scene.client().batch_execute(advance).is_ok()
    });
    let mut walpost = outbox.start();
    assert_named(&outbox, &mut walpost, 2);

    walpost.stop();
    assert_eq!(
        outbox.json(&["verify", "--all", "--repair"], 0)["repaired"],
        2
    );
    outbox = outbox
        .set("slot.drop.on.stop", "true")
        .set("snapshot.mode", "no_data");
    outbox.start().stop();
    outbox.insert([7]);
    outbox.run(&["offsets", "reset"]).expect(0);
    let mut walpost = outbox.start();
    // The proof begins again with the offset, and says so.
    assert!(through_now(&mut walpost)["verified_from_timestamp_seconds"].is_f64());
    assert_eq!(
        outbox.json(&["verify", "--all", "--repair"], 0)["repaired"],
        1
    );

    // A table enters the publication after its first row.
    let create =
        "create table outbox2 (like outbox including all); grant select on outbox2 to walpost";
    outbox.scene.sql(create);
    outbox.scene.sql(&insert("outbox2", [6]));
    (outbox.scene).sql(&format!("alter publication {name} add table outbox2"));
    assert_named(&outbox, &mut walpost, 1);
}

#[test]
fn a_restore_from_a_disk_snapshot() {
    let mut outbox = initialized(Postgres::private(&[]), Kafka::shared()).with_faults();
    outbox.connector = outbox.connector.stopping_at_gaps();
    let postgres = Arc::clone(&outbox.scene.postgres);
    let write_much =
        "do $$ begin for i in 1..200 loop perform txid_current(); commit; end loop; end $$";
    verified(&mut outbox, 1..=3).stop();
    postgres.stop(Shutdown::Fast);
    let backup = postgres.backup();
    postgres.start();
    outbox.scene.reconnect();
    outbox.scene.sql(write_much);
    verified(&mut outbox, 101..=200).stop();
    postgres.stop(Shutdown::Fast);
    postgres.restore(&backup);
    postgres.start();
    outbox.scene.reconnect();
    // Its transaction id is below the verified ones, and the server has passed those again.
    outbox.insert([4]);
    (0..2).for_each(|_| outbox.scene.sql(write_much));
    (outbox.scene).sql("create table filler as select generate_series(1, 20000)");
    outbox.spawn().expect_exit(3, &["restored from a backup"]);
    outbox.skip_backlog();
    let mut walpost = outbox.start();
    assert_named(&outbox, &mut walpost, 1);
}

#[test]
fn kafka_loses_acknowledged_records() {
    let mut outbox =
        initialized(Postgres::private(&[]), Kafka::start(&Options::default())).with_faults();
    let (kafka, topic) = (Arc::clone(&outbox.scene.kafka), outbox.topic());
    kafka.create_topic(&topic, 1, &[]);
    verified(&mut outbox, 1..=3).stop();
    verified(&mut outbox, 4..=5).stop();
    // The log has its old length again before a run sees it.
    assert_eq!(kafka.truncate_logs(&topic, &[3]), [3]);
    outbox = outbox.set("verify.interval.ms", "3600000");
    outbox.deliver(6..=7);
    outbox = outbox.set("verify.interval.ms", "1000");
    let mut walpost = outbox.start();
    assert_named(&outbox, &mut walpost, 2);

    assert_eq!(kafka.truncate_logs(&topic, &[3]), [3]);
    assert_named(&outbox, &mut walpost, 4);

    // Without Postgres, the connector cannot store its offset in the new cluster before it reads from there.
    outbox.scene.postgres.stop(Shutdown::Fast);
    wait::until("the stream has ended", wait::SOON, || {
        walpost.get("/status").json()["connectors"][0]["state"] != "streaming"
    });
    kafka.wipe();
    outbox.scene.postgres.start();
    walpost.wait_code("offset_lost");
    walpost.wait_ready();
    outbox.scene.reconnect();
    outbox.catch_up();
    outbox.assert_exactly(1..=7);
    let status = run(&["status", &format!("127.0.0.1:{}", walpost.port())]);
    let status = status.says(&["offset was lost", "snapshot.mode=always"]);
    assert_ne!(status.code, Some(0));
    walpost.stop();
    let mut walpost = outbox.start();
    assert!(walpost.get("/status").body.contains("offset was lost"));
    walpost.stop();

    outbox = outbox.set("snapshot.mode", "always");
    let mut walpost = outbox.start();
    outbox.assert_exactly((1..=7).chain(1..=7));
    assert!(!walpost.get("/status").body.contains("offset was lost"));
    assert!(!walpost.log().contains("offset_lost"));
}
