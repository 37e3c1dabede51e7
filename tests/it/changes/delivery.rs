//! The guarantees of delivery, for rows with several records.

use std::io::Write as _;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use super::status::spawn_snapshot_wait;
use super::{ORDERS, connector, json, scene, summary, tail, topic};
use crate::support::codes::POSTGRES_OUTAGE;
use crate::support::relay::Weather;
use crate::support::{Kafka, Postgres, Relay, Scene, Tail, Walpost, wait};

/// Random, so that compression does not make it fit.
const LARGE: &str = "(select string_agg(md5(random()::text), '') from generate_series(1, 2000))";

fn scene_with_small_topic() -> Scene {
    let scene = scene("changes");
    let settings = [("max.message.bytes", "20000")];
    scene.kafka.set_topic(&topic(&scene, "orders"), &settings);
    scene
}

#[test]
fn no_offset_passes_a_key_change_whose_last_record_is_rejected() {
    for exactly_once in [false, true] {
        let mut scene = scene_with_small_topic();
        let (worker, connector) = (scene.worker_for(exactly_once), connector(&scene));
        let mut walpost = Walpost::start(&worker, &[&connector]).allowing("max.message.bytes");
        walpost.wait_streaming();
        scene.sql(&format!(
            "insert into orders values (1); update orders set id = 2, note = {LARGE};
             insert into orders values (3)"
        ));
        walpost.expect_exit(4, &["public.orders"]);
        let before = scene.follow(&[&topic(&scene, "orders")]).so_far().len();
        let mut again = walpost.again().allowing("max.message.bytes");
        again.expect_exit(4, &["public.orders"]);

        let settings = [("max.message.bytes", "1000000")];
        scene.kafka.set_topic(&topic(&scene, "orders"), &settings);
        let mut walpost = walpost.again();
        walpost.wait_streaming();
        let mut tail = tail(&scene, "orders");
        let records = tail.complete();
        if exactly_once {
            assert_eq!(summary(records), "c1 d1 -1 c2 c3");
        } else {
            let last = summary(&records[before..]);
            assert!(last.ends_with("d1 -1 c2 c3"), "{last}");
            assert_eq!(summary(&records[..1]), "c1");
        }
        walpost.stop();
    }
}

#[test]
fn a_tolerated_row_is_skipped_whole_and_alone() {
    let mut scene = scene_with_small_topic();
    scene.sql("alter table orders add amount numeric");
    let connector = connector(&scene).set("errors.tolerance", "all");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("errors.tolerance");
    walpost.wait_streaming();
    // The rows of a COPY share an LSN.
    let large = "x".repeat(30_000);
    let mut copy = scene.client().copy_in("copy orders from stdin").unwrap();
    write!(copy, "1\ta\t1\n2\t{large}\t1\n3\tb\tNaN\n4\tc\t1\n").unwrap();
    copy.finish().unwrap();
    scene.sql(&format!(
        "update orders set id = 5, note = {LARGE} where id = 1;
         update orders set id = 6, amount = 'NaN' where id = 4; insert into orders values (7)"
    ));
    let mut tail = tail(&scene, "orders");
    assert_eq!(summary(tail.exactly(3)), "c1 c4 c7");
    let skipped = walpost.metrics().sum("walpost_dropped_events_total", &[]);
    assert_eq!(skipped.to_string(), "4");
    let script = spawn_snapshot_wait(&scene, &mut walpost).join().unwrap();
    script.expect(3).says(&["Kafka may lack rows"]);
    walpost.stop();
}

#[test]
fn a_key_column_that_was_renamed_since_stays_in_the_key() {
    let mut scene = scene("changes");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector(&scene)]);
    walpost.wait_streaming();
    walpost.stop();
    scene.sql(
        "insert into orders values (1); alter table orders replica identity full;
         update orders set id = 2; alter table orders rename id to number; delete from orders",
    );
    let mut walpost = walpost
        .again()
        .allowing_codes(&["key_changed", "rows_changed_without_events"]);
    walpost.wait_streaming();
    let mut tail = tail(&scene, "orders");
    let records = tail.exactly(6);
    assert_eq!(summary(&records[..4]), "c1 d1 -1 c2");
    assert_eq!(json(&records[5].key), json!({"number": 2}));
    walpost.stop();
}

#[test]
fn large_transactions_have_the_same_source_block_as_small_ones() {
    let postgres = Postgres::private(&[("logical_decoding_work_mem", "64kB")]);
    let mut scene = Scene::bare("changes", postgres, Kafka::shared());
    scene.sql(ORDERS);
    scene.sql("create table other (note text); select pg_replication_origin_create('east')");
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector(&scene)]);
    walpost.wait_streaming();
    let bulk = "insert into other select repeat('x', 200) from generate_series(1, 1500)";
    scene.sql(&format!(
        "begin; insert into orders values (8); rollback;
         begin; insert into orders values (9); {bulk}; rollback"
    ));
    scene.sql(&format!(
        "insert into orders values (1); {bulk}; update orders set id = 2"
    ));
    scene.sql(&format!(
        "select pg_replication_origin_session_setup('east');
         select pg_replication_origin_xact_setup('0/AB', now()); {bulk}; delete from orders"
    ));
    scene.sql("select pg_replication_origin_session_reset(); insert into orders values (3)");
    let mut tail = tail(&scene, "orders");
    let records = tail.exactly(7);
    assert_eq!(summary(records), "c1 d1 -1 c2 d2 -2 c3");
    let sources = [0, 1, 3, 4, 6].map(|at| records[at].json()["source"].clone());
    let origins = sources
        .each_ref()
        .map(|it| json!([it["origin"], it["origin_lsn"]]));
    assert_eq!(origins[3], json!(["east", 0xAB]));
    assert_eq!([&origins[2], &origins[4]], [&json!([null, null]); 2]);
    let sequences = sources.map(|source| {
        let pair: [String; 2] = serde_json::from_str(source["sequence"].as_str().unwrap()).unwrap();
        pair.map(|lsn| lsn.parse::<u64>().unwrap())
    });
    assert!(sequences.is_sorted(), "{sequences:?}");
    assert!(sequences[2][0] < sequences[3][0] && sequences[3][0] < sequences[4][0]);
    walpost.stop();
}

/// An active process that reaches Postgres through a relay, and its standby.
struct Takeover {
    active: Walpost,
    standby: Walpost,
    relay: Relay,
    tail: Tail,
    scene: Scene,
}

impl Takeover {
    /// Returns once the active process has published `first`, and is frozen.
    fn start() -> Self {
        let mut scene = scene("takeover");
        scene.sql("create table notes (id int primary key)");
        scene.kafka.create_topic(&topic(&scene, "notes"), 1, &[]);
        let relay = Relay::to(scene.postgres.port());
        let direct = connector(&scene).set("table.include.list", "public.orders,public.notes");
        let relayed = (direct.clone()).set("database.port", &relay.port().to_string());
        let mut active = Walpost::start(&scene.worker(), &[&relayed]).allowing_any_warning();
        active.wait_streaming();
        let mut standby = Walpost::start(&scene.worker(), &[&direct]).allowing(FENCING);
        standby.wait_log("waiting as standby");
        scene.sql("insert into orders values (1, 'first')");
        let position = scene.position();
        scene.wait_confirmed(position);
        active.signal(Signal::STOP);
        Self {
            active,
            standby,
            relay,
            tail: tail(&scene, "orders"),
            scene,
        }
    }

    /// Commits `sql`, and waits until the walsender has sent it.
    fn send(&mut self, sql: &str) {
        self.scene.sql(sql);
        let (position, pid) = (self.scene.position(), self.scene.walsender().unwrap());
        let sent =
            format!("select (sent_lsn - '0/0')::bigint from pg_stat_replication where pid = {pid}");
        wait::until("the change is sent", wait::SOON, || {
            self.scene.number(&sent) >= Some(position)
        });
    }

    /// The standby takes the slot from the frozen process, and publishes `new`.
    fn take_over(&mut self) {
        let pid = self.scene.walsender().unwrap();
        (self.scene).sql(&format!("select pg_terminate_backend({pid})"));
        self.scene.sql("update orders set note = 'new'");
        self.tail.at_least(3);
    }

    fn assert_nothing_follows(mut self) {
        self.active.wait_log("waiting as standby");
        let notes = self.tail.so_far().iter();
        let notes = Vec::from_iter(notes.map(|record| record.json()["after"]["note"].clone()));
        assert_eq!(notes, ["first", "old", "new"]);
        self.active.stop();
        self.standby.stop();
    }
}

const FENCING: &str = "exactly.once.source.support=enabled";

#[test]
fn a_process_that_loses_the_slot_during_a_lookup_discards_its_queue() {
    let mut it = Takeover::start();
    let oid = it.scene.number("select 'notes'::regclass::oid::bigint");
    (it.relay).go_silent_at(&[format!("c.oid = {}", oid.unwrap()).leak()]);
    it.send("update orders set note = 'old'; insert into notes values (1)");
    it.active.signal(Signal::CONT);
    wait::until("the lookup begins", wait::SOON, || {
        it.relay.unseen_texts().is_empty()
    });
    it.active.signal(Signal::STOP);
    it.take_over();
    it.relay.cut();
    it.active.signal(Signal::CONT);
    it.assert_nothing_follows();
}

#[test]
fn a_process_that_has_lost_the_slot_publishes_nothing_from_its_read_buffer() {
    for shuts_down in [false, true] {
        let mut it = Takeover::start();
        it.send("update orders set note = 'old'");
        it.take_over();
        // Longer than the process trusts its last check of the slot.
        wait::throughout("it is frozen", Duration::from_secs(1), || {
            it.active.is_running()
        });
        if shuts_down {
            it.active.signal(Signal::TERM);
        }
        it.active.signal(Signal::CONT);
        if shuts_down {
            it.active.wait_exit(wait::SOON);
            assert_eq!(summary(it.tail.so_far()), "c1 u1 u1");
        } else {
            it.assert_nothing_follows();
        }
    }
}

#[test]
fn a_large_transaction_is_completed_over_a_connection_that_keeps_breaking() {
    let mut scene = scene("changes");
    let relay = Relay::to(scene.postgres.port());
    let connector = connector(&scene).set("database.port", &relay.port().to_string());
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing_any_warning();
    walpost.wait_streaming();
    relay.set(Weather::Throttle(100_000));
    scene.sql("insert into orders select n, repeat('x', 1000) from generate_series(1, 500) n");
    let (mut tail, mut cut_at) = (tail(&scene, "orders"), 0);
    wait::until("the last row arrives", 2 * wait::SOON, || {
        let records = tail.now();
        if records.len() >= cut_at + 350 {
            cut_at = records.len();
            relay.cut();
        }
        records.iter().any(|it| json(&it.key)["id"] == 500)
    });
    let ids = tail.now().iter().map(|it| json(&it.key)["id"].as_i64());
    assert_eq!(std::collections::BTreeSet::from_iter(ids).len(), 500);
    assert!(
        !walpost.log().contains(FENCING),
        "it is not its own standby"
    );
}

#[test]
fn only_a_lasting_standby_warns_that_kafka_does_not_fence_it() {
    let scene = scene("unfenced");
    let mut active = Walpost::start(&scene.worker(), &[&connector(&scene)]);
    active.wait_streaming();
    let mut standby = Walpost::start(&scene.worker(), &[&connector(&scene)]).allowing(FENCING);
    standby.wait_log(FENCING);
    standby.stop();
    let log = standby.log();
    assert_eq!(log.matches(FENCING).count(), 1);
    assert!(log.find("waiting as standby").unwrap() < log.find(FENCING).unwrap());
}

#[test]
fn a_conversion_that_outlasts_the_sender_timeout_makes_progress() {
    let mut scene = scene("long_conversion");
    scene.sql("alter table orders add numbers numeric(30, 10)[]");
    let connector = connector(&scene)
        .set("slot.wal.sender.timeout.ms", "1000")
        .set("transforms", "unwrap,slim")
        .set("transforms.unwrap.type", "ExtractNewRecordState")
        .set("transforms.slim.type", "ReplaceField$Value")
        .set("transforms.slim.exclude", "numbers");
    let mut walpost =
        Walpost::start(&scene.worker(), &[&connector]).allowing_codes(POSTGRES_OUTAGE);
    walpost.wait_streaming();
    scene.sql("insert into orders select 1, 'a', array_agg(n) from generate_series(1, 600000) n");
    walpost.wait_log("until it is restarted");
    let log = walpost.log();
    assert!(
        log.contains("slot_timed_out") && !log.contains("slot_in_use"),
        "{log}"
    );
    tail(&scene, "orders").at_least(1);
    walpost.stop();
}
