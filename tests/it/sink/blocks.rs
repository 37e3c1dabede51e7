//! `errors.deadletterqueue.order=aggregate` for sinks, and the warnings without it.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::first_start::steps_after_exit;
use crate::sink::{EFFECT, VERSIONED_EFFECT, Writer, scene, sink};
use crate::support::advice::paste;
use crate::support::command::{Finished, run_files};
use crate::support::connector::write_files;
use crate::support::postgres::PASSWORD;
use crate::support::{Connector, Scene, Walpost, Worker, http, wait, weight};

const OK: &str = r#"{"status": "OK"}"#;
const BAD: &str = r#"{"status": "BAD"}"#;
const ORDER: &str = "errors.deadletterqueue.order";
const OVERWRITES: &str = "can overwrite newer state";
const OVERTAKEN: &str = "was applied after a later event of its key";
const BLOCKS: &str = "select count(*) from inbox where consumer ~ '^__walpost.blocks'";

/// A sink with ordering, whose read model rejects [`BAD`] until it is fixed.
struct Setup {
    scene: Scene,
    writer: Writer,
    worker: Worker,
    connector: Connector,
}

impl Setup {
    fn new(stem: &str) -> Self {
        let mut scene = scene(stem);
        scene.sql("alter table effect add constraint known check (status <> 'BAD')");
        Self {
            writer: Writer::new(&scene, 1),
            worker: scene.worker(),
            connector: (sink(&scene, EFFECT).set("errors.tolerance", "all"))
                .set("errors.deadletterqueue.topic.name", &scene.topic("dlq")),
            scene,
        }
    }

    fn set(&mut self, property: &str, value: &str) {
        self.connector = self.connector.clone().set(property, value);
    }

    fn start(&self) -> Walpost {
        Walpost::start(&self.worker, &[&self.connector]).allowing("dead-letter")
    }

    /// An id is its key and its version, such as `A1`.
    fn send(&self, events: &[(&str, &str)]) {
        for (id, value) in events {
            (self.writer).send(id, &id[..1], id[1..].parse().unwrap(), value);
        }
        self.writer.flush();
    }

    fn fix(&mut self) {
        self.scene.sql("alter table effect drop constraint known");
    }

    fn run(&self, words: &str) -> Finished {
        let words: Vec<_> = words.split(' ').collect();
        run_files(&words, &self.worker, &[&self.connector])
    }

    /// Waits until exactly these events of `key` have taken effect, in this order.
    #[track_caller]
    fn expect(&mut self, key: &str, ids: &str) {
        let sql = "select coalesce(string_agg(event_id, ' ' order by place), '') from effect \
                   where coalesce(key, '') = $1";
        let found = wait::value("the events take effect", wait::SOON, || {
            let found: String = self.scene.client().query_one(sql, &[&key]).unwrap().get(0);
            (found.len() >= ids.len()).then_some(found)
        });
        assert_eq!(found, ids);
    }

    #[track_caller]
    fn expect_blocks(&mut self, count: i64) {
        wait::until("the blocks are stored", wait::SOON, || {
            self.scene.number(BLOCKS) == Some(count)
        });
    }

    /// Makes this operation on a block wait until the returned session ends.
    fn stall(&mut self, operation: &str, row: &str) -> postgres::Client {
        self.scene.sql(&format!(
            "create function stall() returns trigger language plpgsql as
                 'begin perform pg_advisory_xact_lock_shared(1); return {row}; end';
             create trigger stall before {operation} on inbox for each row
                 when ({row}.consumer ~ '^__walpost.blocks') execute function stall()"
        ));
        let mut session = self.scene.connect();
        session.batch_execute("select pg_advisory_lock(1)").unwrap();
        session
    }
}

#[test]
fn later_events_follow_a_dead_letter_and_are_replayed_in_order() {
    let mut it = Setup::new("follow");
    let role = it.scene.name.clone();
    it.scene.sql(&format!(
        "create role {role} login password '{PASSWORD}';
         grant select, insert, update, delete on inbox to {role};
         grant insert on effect to {role}; grant usage on effect_place_seq to {role};
         alter table effect add constraint second check (event_id <> 'A4')"
    ));
    it.set("connection.username", &role);
    // With `:key`, a record without a key would be poison.
    it.set(
        "apply.statement",
        "insert into effect (event_id, key, status) values (:id, left(:id, 1), :payload->>'status')",
    );
    it.set(
        "topics",
        &format!("{},{}", it.scene.topic("loan"), it.scene.topic("fee")),
    );
    it.set("tasks.max", "2");
    it.scene.kafka.create_topic(&it.scene.topic("fee"), 1, &[]);
    for (id, value) in [("N1", "no JSON"), ("N2", OK)] {
        it.writer.raw(&[("id", id.as_bytes())], |mut record| {
            record.key = None;
            record.payload(value)
        });
    }
    // The duplicate of A1 does not follow.
    it.send(&[
        ("A1", OK),
        ("A2", BAD),
        ("B1", OK),
        ("A3", OK),
        ("A1", OK),
        ("B2", OK),
    ]);
    let mut walpost = it.start();
    it.expect("B", "B1 B2");
    it.expect("N", "N2");
    it.expect_blocks(2);
    walpost.stop();
    let mut walpost = it.start();
    let fees = Writer::to(&it.scene, "fee");
    for (id, key) in [("A4", "A"), ("A5", "A"), ("C1", "C")] {
        fees.send(id, key, 0, OK);
    }
    fees.flush();
    it.expect("C", "C1");
    it.expect("A", "A1");
    wait::until("the blocks are counted", wait::SOON, || {
        let metrics = walpost.metrics();
        [
            "walpost_blocked_aggregates",
            "walpost_blocking_dead_letters",
        ]
        .map(|it| metrics.sum(it, &[]))
            == [1.0, 4.0]
    });
    let page = format!("/page/connectors/{}", it.connector.name);
    wait::until("the page shows them", wait::SOON, || {
        walpost.get(&page).body.contains("1 aggregate blocked")
    });
    assert!(!walpost.get(&page).body.contains(OVERWRITES));
    it.run("dlq list")
        .says(&["poison key=A id=A2", "order key=A id=A3"]);
    it.fix();
    (it.run("dlq replay --id A3").expect(2)).says(&["blocked behind an earlier one"]);
    let replay = it.run("dlq replay --all").expect(4);
    let replay = replay.says(&["replayed 2", "left 1 dead letter", "A4"]);
    assert!(!replay.text().contains("\\u000a"), "{replay:?}");
    it.expect("A", "A1 A2 A3");
    it.run("dlq discard --id A4").expect(0);
    it.expect_blocks(1);
    let replay = it.run("dlq replay --key A").expect(0);
    assert_eq!(replay.stdout, "replayed 1 dead letter\n");
    it.send(&[("A6", OK)]);
    it.expect("A", "A1 A2 A3 A5 A6");
    it.expect_blocks(0);
    walpost.stop();
}

#[test]
fn versioned_events_follow_too() {
    let mut it = Setup::new("versions");
    it.set("apply.versions", "delta");
    // A3 is rejected when A1 releases it, and B2 when the replay of B1 does.
    it.send(&[("A2", OK), ("A3", BAD), ("A1", OK), ("A4", OK)]);
    it.scene
        .sql("alter table effect add constraint second check (event_id <> 'B2')");
    it.send(&[("B2", OK), ("B1", BAD), ("B3", OK)]);
    let mut walpost = it.start();
    it.expect_blocks(4);
    it.expect("A", "A1 A2");
    it.fix();
    let replay = it.run("dlq replay --all").expect(4).says(&["B2"]);
    assert!(!replay.text().contains(OVERTAKEN), "{replay:?}");
    it.expect("A", "A1 A2 A3 A4");
    it.expect("B", "B1");
    it.expect_blocks(1);
    it.scene.sql("alter table effect drop constraint second");
    it.run("dlq replay --all").expect(0);
    it.send(&[("B4", OK)]);
    it.expect("B", "B1 B2 B3 B4");
    walpost.stop();
}

#[test]
fn a_kill_between_the_dead_letter_and_its_commit_keeps_the_order() {
    let mut it = Setup::new("killed");
    it.set("consumer.override.session.timeout.ms", "6000");
    it.set("consumer.override.heartbeat.interval.ms", "300");
    it.send(&[("A1", BAD)]);
    // A stall may outlast the short session.
    let mut walpost = it.start().allowing_any_warning();
    it.expect_blocks(1);
    let stall = it.stall("insert", "new");
    it.send(&[("A2", OK)]);
    it.scene.wait_blocked(1);
    walpost.kill();
    drop(stall);
    it.send(&[("A3", OK)]);
    let replay = it.run("dlq replay --id A2").expect(2);
    replay.says(&["yet to read again"]);
    let mut walpost = it.start().allowing_any_warning();
    it.expect_blocks(3);
    walpost.stop();
    it.fix();
    let replay = it.run("dlq replay --all").expect(0);
    assert_eq!(replay.stdout, "replayed 4 dead letters\n");
    it.expect("A", "A1 A2 A3");
    it.expect_blocks(0);
}

#[test]
fn blocks_are_restored_with_the_read_model() {
    let mut it = Setup::new("restored");
    let start = |it: &Setup| it.start().allowing("lost its latest commits");
    it.send(&[("A1", BAD), ("C1", BAD)]);
    let mut walpost = start(&it);
    it.expect_blocks(2);
    let dump = it.scene.postgres.dump(&it.scene.name);
    it.send(&[("A2", OK), ("B1", OK), ("B2", BAD), ("B3", OK)]);
    it.expect_blocks(5);
    walpost.stop();
    it.fix();
    it.run("dlq discard --id C1").expect(0);
    it.run("dlq replay --all").expect(0);
    it.scene.postgres.restore_dump(&it.scene.name, &dump);
    // B2 is pending again, but B1 must come first. Now it is poison, and the last in the topic.
    it.scene
        .sql("alter table effect add constraint second check (event_id <> 'B1')");
    (it.run("dlq replay --key B").expect(2)).says(&["left 2 dead letters"]);
    it.send(&[("C2", OK)]);
    let mut walpost = start(&it);
    it.expect("C", "C2");
    it.expect_blocks(5);
    it.scene
        .sql("alter table effect drop constraint known, drop constraint second");
    let replay = it.run("dlq replay --all").expect(0);
    assert!(!replay.stdout.contains("warning"), "{}", replay.stdout);
    it.expect("A", "A1 A2");
    it.expect("B", "B1 B2 B3");
    it.expect_blocks(0);
    walpost.stop();
}

#[test]
fn a_replay_releases_a_busy_key() {
    let mut it = Setup::new("busy");
    it.send(&[("A1", BAD)]);
    let mut walpost = it.start();
    it.expect_blocks(1);
    it.fix();
    let (writer, is_done) = (Writer::to(&it.scene, "loan"), AtomicBool::new(false));
    let (replay, last) = thread::scope(|scope| {
        let load = scope.spawn(|| {
            let mut last = 1;
            while last < 6000 && !is_done.load(Ordering::Relaxed) {
                last += 1;
                writer.send(&format!("A{last}"), "A", last, OK);
                writer.flush();
                thread::sleep(Duration::from_millis(10));
            }
            last
        });
        it.scene.tail("dlq").at_least(5);
        let replay = it.run("dlq replay --all");
        is_done.store(true, Ordering::Relaxed);
        (replay, load.join().unwrap())
    });
    assert!(!replay.expect(0).stdout.contains("warning"));
    let all: Vec<_> = (1..=last).map(|number| format!("A{number}")).collect();
    // A stalled sink may have committed one more block after the replay had ended.
    wait::until("all events take effect", wait::SOON, || {
        if it.scene.number(BLOCKS) > Some(0) {
            it.run("dlq replay --all");
        }
        it.scene.number("select count(*) from effect") == Some(last)
    });
    it.expect("A", &all.join(" "));
    it.expect_blocks(0);
    walpost.stop();
}

/// The dead letters have 200 MB. The list and the replay use the REST API, so that one process has all peaks.
#[test]
fn a_start_a_list_and_a_replay_do_not_hold_all_payloads() {
    weight::heavy();
    const LETTERS: i64 = 800;
    let mut it = Setup::new("bulky");
    let ids: Vec<String> = (1..=LETTERS).map(|number| format!("A{number}")).collect();
    let bulky = format!(r#"{{"status": "OK", "text": "{}"}}"#, "x".repeat(250_000));
    let mut events: Vec<(&str, &str)> =
        ids.iter().map(|id| (id.as_str(), bulky.as_str())).collect();
    events[0].1 = BAD;
    it.send(&events);
    let mut walpost = it.start();
    wait::until("all are dead letters", 5 * wait::SOON, || {
        it.scene.number(BLOCKS) == Some(LETTERS)
    });
    walpost.stop();
    it.fix();

    it.send(&[("B1", OK)]);
    let mut walpost = it.start();
    it.expect("B", "B1");
    let path = format!("/connectors/{}/dead-letters", it.connector.name);
    wait::until("all are listed", wait::SOON, || {
        walpost.get(&path).json()["waiting"] == LETTERS
    });
    let json = [("content-type", "application/json")];
    let replay = http::send(walpost.port(), "POST", &format!("{path}/replay"), &json, "").unwrap();
    assert!(matches!(replay.status, 200 | 202), "{}", replay.body);
    wait::until("all are replayed", 5 * wait::SOON, || {
        it.scene.number(BLOCKS) == Some(0)
    });
    walpost.wait_log(&format!("replayed {LETTERS} dead letters"));
    it.expect("A", &ids.join(" "));
    let peak = walpost.peak_memory();
    assert!(peak < 150_000_000, "{peak} bytes");
    walpost.stop();
}

#[test]
fn of_two_concurrent_replays_one_settles_the_records() {
    let mut it = Setup::new("twice");
    it.send(&[("A1", BAD), ("A2", OK)]);
    let mut walpost = it.start();
    it.expect_blocks(2);
    walpost.stop();
    it.fix();
    let stall = it.stall("delete", "old");
    let (worker, connector) = (&it.worker, &it.connector);
    let mut replays = thread::scope(|scope| {
        let replay = || run_files(&["dlq", "replay", "--all"], worker, &[connector]);
        let replays = [scope.spawn(replay), scope.spawn(replay)];
        it.scene.wait_blocked(2);
        drop(stall);
        replays.map(|replay| replay.join().unwrap())
    });
    replays.sort_by_key(|replay| replay.code);
    let [first, second] = replays;
    first.expect(0).says(&["replayed 2"]);
    second.expect(2).says(&["another replay or discard"]);
    it.expect("A", "A1 A2");
}

#[test]
fn a_lost_record_and_a_reset_release_their_keys() {
    let mut it = Setup::new("lost");
    it.send(&[("A1", BAD), ("B1", BAD)]);
    let mut walpost = it.start();
    it.expect_blocks(2);
    walpost.stop();
    it.scene.kafka.delete_records(&it.scene.topic("dlq"), 0, 1);
    it.send(&[("A2", OK), ("B2", OK)]);
    let mut walpost = it.start();
    walpost.wait_log("has lost event");
    it.expect("A", "A2");
    it.expect_blocks(2);
    walpost.stop();
    it.fix();
    it.run("offsets reset").expect(0);
    it.expect_blocks(0);
    it.scene.sql("truncate effect");
    let mut walpost = it.start();
    it.expect("B", "B1 B2");
    it.run("dlq replay --all").expect(0);
    it.expect("B", "B1 B2");
    walpost.stop();
    it.scene.sql(&format!(
        "insert into inbox (consumer, event_id) values ('__walpost.blocks:{}', 'x')",
        it.connector.name
    ));
    it.run("dlq replay --all")
        .expect(2)
        .says(&["\"x\" is invalid"]);
}

#[test]
fn without_apply_versions_a_replay_keeps_the_order_of_the_topic() {
    let mut it = Setup::new("restarted");
    it.set(ORDER, "none");
    it.set("apply.statement", VERSIONED_EFFECT);
    it.send(&[("A5", BAD), ("A1", BAD), ("B1", OK)]);
    let mut walpost = it.start();
    it.expect("B", "B1");
    walpost.stop();
    it.fix();
    it.run("dlq replay --all").expect(0);
    it.expect("A", "A5 A1");
}

#[test]
fn a_sink_gives_up_its_queue_only_without_blocked_keys_or_without_ordering() {
    const BLOCKED: &str = "1 dead letter still blocks its key";
    const TOPIC: &str = "errors.deadletterqueue.topic.name";
    let mut it = Setup::new("intolerant");
    let tolerant = it.connector.clone();
    it.send(&[("A1", BAD)]);
    let mut walpost = it.start();
    it.expect_blocks(1);
    walpost.stop();
    it.fix();
    it.send(&[("A2", OK)]);
    it.connector = tolerant.clone().without(TOPIC);
    it.run("check").expect(2).says(&[BLOCKED, TOPIC]);
    it.set(ORDER, "none");
    it.run("check").expect(0);

    let strict = tolerant.clone().set("errors.tolerance", "none");
    let files = write_files(&it.worker, &[&strict]);
    let mut refused = Walpost::start_files(files.clone(), &[]).allowing("errors.tolerance");
    let steps = steps_after_exit(&mut refused, 2, &[BLOCKED]);
    it.expect("A", "");
    it.connector = strict.clone().set_lines(&steps[0].text);
    it.connector
        .write(Path::new(files.last().unwrap()).parent().unwrap());
    let mut walpost = it.start();
    it.expect_blocks(2);
    paste(&steps[1].text, 0).expect(0);
    it.expect("A", "A1 A2");

    // A discard without ordering leaves its block behind, which stops nothing.
    it.scene
        .sql("alter table effect add check (event_id <> 'B1')");
    it.send(&[("B1", OK)]);
    it.expect_blocks(1);
    walpost.stop();
    it.set(ORDER, "none");
    it.run("dlq discard --id B1").expect(0);
    it.expect_blocks(1);
    it.connector = strict;
    assert!(!it.run("check").expect(0).stdout.contains(OVERWRITES));
}

#[test]
fn without_ordering_every_advice_warns_and_a_replay_names_overtaken_events() {
    let mut it = Setup::new("unordered");
    assert!(!it.run("check").expect(0).stdout.contains(OVERWRITES));
    it.set(ORDER, "none");
    it.run("check").expect(0).says(&["WARN", OVERWRITES, ORDER]);
    it.send(&[
        ("A1", BAD),
        ("A2", OK),
        ("B1", OK),
        ("B2", BAD),
        ("B3", BAD),
    ]);
    it.send(&[("C1", BAD), ("C2", BAD), ("D1", BAD), ("D2", OK)]);
    let mut walpost = it.start();
    it.expect("D", "D2");
    let page = format!("/page/connectors/{}", it.connector.name);
    wait::until("the verdict has the caveat", wait::SOON, || {
        walpost.get(&page).body.contains(OVERWRITES)
    });
    let list = walpost.get(&format!("{page}/dead-letters")).body;
    assert!(list.contains(OVERWRITES), "{list}");
    walpost.stop();
    it.fix();
    let replay = it.run("dlq replay --id B2 --id C2").expect(0);
    assert_eq!(replay.stdout, "replayed 2 dead letters\n");

    // The remaining dead letters block their keys from the next start.
    it.set(ORDER, "aggregate");
    it.send(&[("D3", OK), ("E1", OK)]);
    let mut walpost = it.start();
    it.expect("E", "E1");
    it.expect("D", "D2");
    walpost.stop();
    it.set(ORDER, "none");
    let replay = it.run("dlq replay --all").expect(0).stdout;
    let named: Vec<_> = replay.split('"').skip(1).step_by(2).collect();
    assert_eq!(named, ["A1", "C1", "D1"], "{replay}");
    it.expect("D", "D2 D1 D3");
    it.expect_blocks(0);
}

#[test]
fn versions_that_are_turned_on_later_do_not_hide_an_overtaken_event() {
    let mut it = Setup::new("later");
    it.set(ORDER, "none");
    it.send(&[("A1", OK), ("A2", BAD), ("A3", OK)]);
    let mut walpost = it.start();
    it.expect("A", "A1 A3");
    walpost.stop();
    it.fix();
    it.set("apply.versions", "snapshot");
    it.run("check").expect(0).warns(&[OVERWRITES]);
    it.run("dlq replay --all")
        .expect(0)
        .says(&["A2", OVERTAKEN]);
}

#[test]
fn an_emptied_inbox_rejects_a_replay() {
    let mut it = Setup::new("emptied");
    it.send(&[("A1", BAD), ("B1", OK)]);
    let mut walpost = it.start();
    it.expect_blocks(1);
    it.expect("B", "B1");
    walpost.stop();
    it.fix();
    it.scene.sql("truncate inbox");
    it.run("dlq replay --all")
        .expect(2)
        .says(&["the inbox has no offsets of sink"]);
    assert_eq!(it.scene.number("select count(*) from effect"), Some(1));
}

#[test]
fn the_first_released_inbox_holds_blocks() {
    let mut it = Setup::new("older");
    it.scene
        .sql("drop table inbox, inbox_aggregate, inbox_waiting");
    it.scene
        .sql(include_str!("../../releases/b6df2ad/sql/inbox.sql"));
    it.set("apply.versions", "snapshot");
    it.writer.send("A0", "A", 0, BAD);
    it.send(&[("A1", OK), ("A2", OK)]);
    let mut walpost = it.start().allowing("have no header version");
    it.expect_blocks(3);
    it.fix();
    let replay = it.run("dlq replay --all").expect(0);
    replay.says(&["replayed 3", "an older inbox.sql is installed"]);
    it.expect("A", "A0 A1 A2");
    walpost.stop();
}
