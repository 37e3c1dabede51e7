//! An offset with so many tables that they have a record of their own.

use serde_json::Value;

use crate::changes::{self, summary, tail};
use crate::support::command::{Finished, run, run_files};
use crate::support::connect::{self, Connect};
use crate::support::connector::write_files;
use crate::support::pause::Pauses;
use crate::support::{Connector, Record, Scene, Transport, Walpost, Worker, consumer, http, wait};

const COMPACT: (&str, &str) = ("cleanup.policy", "compact");
const LOST_RULE: &str = "column public.renamed.secret is no longer hidden";

struct Large {
    scene: Scene,
    worker: Worker,
    connector: Connector,
}

impl Large {
    fn new(exactly_once: bool, partitions: i32) -> Self {
        let mut scene = changes::scene("large_offset");
        scene.sql(
            "do $$ begin for n in 1..100 loop
                 execute format('create table table_%s (id int primary key, secret int)', n);
             end loop; end $$",
        );
        scene
            .kafka
            .create_topic(&scene.offset_topic(), partitions, &[COMPACT]);
        Self {
            worker: scene.worker_for(exactly_once),
            connector: changes::connector(&scene)
                .without("table.include.list")
                .set("snapshot.mode", "no_data")
                .set("column.exclude.list", "public.table_1.secret")
                .set("column.rule.mismatch.strategy", "warn"),
            scene,
        }
    }

    fn spawn(&self) -> Walpost {
        Walpost::start(&self.worker, &[&self.connector])
    }

    fn start(&self) -> Walpost {
        let mut walpost = self.spawn();
        walpost.wait_streaming();
        walpost
    }

    fn deliver(&mut self, id: i32) {
        let before = self.scene.position();
        self.scene.sql(&format!("insert into orders values ({id})"));
        tail(&self.scene, "orders").at_least(id as usize);
        self.scene.wait_confirmed(before + 1);
    }

    fn run_and_deliver(&mut self, id: i32) {
        let mut walpost = self.start();
        self.deliver(id);
        walpost.stop();
    }

    fn offsets(&self, verb: &str, arguments: &[&str]) -> Finished {
        self.command(&["offsets", verb], arguments)
    }

    fn command(&self, command: &[&str], arguments: &[&str]) -> Finished {
        let files = write_files(&self.worker, &[&self.connector]);
        let mut words = command.to_vec();
        words.extend(files.iter().map(String::as_str));
        words.extend(arguments);
        run(&words)
    }

    /// The offset records and the tables records.
    fn records(&self) -> (Vec<Record>, Vec<Record>) {
        let topic = self.worker.get("offset.storage.topic");
        let records = consumer::read(&self.scene.kafka.bootstrap(), &[topic]);
        records
            .into_iter()
            .partition(|it| !it.key_text().contains("walpost_tables_of"))
    }

    fn newest(&self) -> (Record, Record) {
        let (mut offsets, mut tables) = self.records();
        (offsets.pop().unwrap(), tables.pop().unwrap())
    }

    /// Continues with an offsets topic that has only these records.
    fn keep_only(&mut self, records: &[Record]) {
        let topic = format!("{}-copy", self.worker.get("offset.storage.topic"));
        self.scene.kafka.create_topic(&topic, 1, &[COMPACT]);
        self.scene.kafka.copy_records(&topic, records);
        self.worker = self.worker.clone().set("offset.storage.topic", &topic);
    }

    fn assert_delivered(&self, expected: &str) {
        assert_eq!(summary(tail(&self.scene, "orders").complete()), expected);
    }

    /// Only the stored tables show that a renamed table had a rule.
    fn start_and_expect_lost_rule(&mut self) -> Walpost {
        self.scene.sql("alter table table_1 rename to renamed");
        let mut walpost = self.start().allowing_codes(&[
            "name_unmatched",
            "rows_changed_without_events",
            "table_renamed",
            "table_withheld",
        ]);
        walpost.wait_complaint(&[LOST_RULE]);
        walpost
    }
}

fn lsn_of(record: &Record) -> String {
    let lsn = record.json()["lsn_commit"].as_i64().unwrap();
    format!("{:X}/{:X}", lsn >> 32, lsn & 0xffff_ffff)
}

#[test]
fn a_commit_is_small_and_a_restart_knows_the_tables() {
    for (exactly_once, transport) in [
        (false, Transport::Librdkafka),
        (true, Transport::Librdkafka),
        (true, Transport::Batching),
    ] {
        let mut large = Large::new(exactly_once, 25);
        large.connector = large.connector.transport(transport);
        let mut walpost = large.start();
        (1..=5).for_each(|id| large.deliver(id));
        let (offsets, tables) = large.records();
        walpost.stop();
        assert!(
            large.records().1.len() > tables.len(),
            "a clean stop repeats the record"
        );
        assert!(offsets.len() >= 5);
        assert!(offsets.iter().all(|it| it.value_text().len() < 1_000));
        // One of them adds the id of the topic.
        assert!((1..=4).contains(&tables.len()), "{}", tables.len());

        let _walpost = large.start_and_expect_lost_rule();
        large.deliver(6);
        large.assert_delivered("c1 c2 c3 c4 c5 c6");
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_crash_between_the_writes_survives_compaction_and_an_outdated_record_skips_nothing() {
    let mut large = Large::new(false, 1);
    large.run_and_deliver(1);
    let (_, outdated) = large.newest();
    large.scene.sql("drop table table_100");
    large.scene.sql("insert into orders values (2)");
    let pauses = Pauses::new();
    let pause = pauses.at("tables_record_stored");
    let mut walpost = pauses
        .start(&large.worker, &[&large.connector])
        .allowing_any_warning();
    let hash = |record: &Record| record.json()["walpost_tables_sha256"].take();
    pause.wait();
    while hash(&large.newest().1) == hash(&outdated) {
        pause.step();
        pause.wait();
    }
    walpost.kill();
    let (offset, tables) = large.newest();
    assert!(
        !offset
            .value_text()
            .contains(hash(&tables).as_str().unwrap())
    );
    large.keep_only(&[offset, tables]);
    let mut walpost = large.start_and_expect_lost_rule().allowing_any_warning();
    large.deliver(3);
    let delivered = summary(tail(&large.scene, "orders").complete());
    assert!(
        ["c1 c2 c3", "c1 c2 c2 c3"].contains(&&*delivered),
        "{delivered}"
    );
    large.scene.kafka.copy_records(
        large.worker.get("offset.storage.topic"),
        std::slice::from_ref(&outdated),
    );
    walpost.stop();
    assert_ne!(
        hash(&large.newest().1),
        hash(&outdated),
        "a clean stop repeats the record"
    );

    // A frozen process writes its tables record, and compaction then removes the right one.
    let (offset, tables) = large.newest();
    large.keep_only(&[tables, offset.clone(), outdated.clone()]);
    let mut walpost = large.start().allowing_any_warning();
    walpost.wait_complaint(&[LOST_RULE]);
    walpost.stop();
    large.keep_only(&[offset, outdated]);
    large.spawn().expect_exit(3, &["was confirmed up to"]);
}

#[test]
fn a_missing_tables_record_stops_until_the_offset_is_replaced() {
    let mut large = Large::new(false, 1);
    large.run_and_deliver(1);
    let narrower = (large.connector.clone())
        .named(&format!("{}_other", large.scene.name))
        .without("column.exclude.list")
        .set("table.include.list", "public.orders");
    Walpost::start(&large.worker, &[&narrower]).expect_exit(2, &["belongs to connector"]);

    let (mut offset, _) = large.newest();
    large.keep_only(std::slice::from_ref(&offset));
    let adopt = ["offsets", "adopt", "--from", &large.connector.name];
    run_files(&adopt, &large.worker, &[&narrower])
        .expect(3)
        .says(&["missing or damaged"]);
    let advice = [
        "missing or damaged",
        "offsets set -w ",
        &format!(" {}", lsn_of(&offset)),
    ];
    large.spawn().expect_exit(3, &advice);
    large.offsets("show", &[]).expect(3).says(&advice);
    large.scene.sql("insert into orders values (2)");
    large
        .offsets("set", &[&lsn_of(&offset)])
        .expect(0)
        .says(&["lost masks"]);
    let mut walpost = large.start().allowing_any_warning();
    large.assert_delivered("c1 c2");
    wait::until("the status asks for a comparison", wait::SOON, || {
        let verdict = walpost.get("/status").json()["verdict"].to_string();
        verdict.contains("deletes may be missing") && verdict.contains("--dismiss --table '.*' ")
    });
    walpost.stop();

    let mut in_snapshot = offset.json();
    in_snapshot["snapshot"] = "INITIAL".into();
    offset.value = Some(in_snapshot.to_string().into_bytes());
    large.keep_only(&[offset]);
    large
        .spawn()
        .expect_exit(3, &["offsets reset -w ", "snapshot.mode=always"]);
    large.offsets("reset", &[]).expect(0);
    assert_eq!(large.records().0.pop().unwrap().value, None);
}

#[test]
fn without_the_former_rules_no_rows_are_read_until_the_present_ones_are_confirmed() {
    let mut large = Large::new(false, 1);
    large.scene.sql("insert into table_1 values (1, 42)");
    large.run_and_deliver(1);
    let (offset, _) = large.newest();
    large.keep_only(std::slice::from_ref(&offset));
    large.scene.sql("alter table table_1 rename to renamed");
    large.offsets("set", &[&lsn_of(&offset)]).expect(0);
    large.connector = large.connector.set("snapshot.mode", "initial");
    let verify = |large: &Large, walpost: &mut Walpost, arguments: &[&str]| {
        let url = format!("--url=http://127.0.0.1:{}", walpost.port());
        large.command(&["verify", &url], arguments)
    };
    let repair = ["--repair", "--table", "public.renamed"];
    let mut walpost = large.start().allowing_any_warning();
    large.deliver(2);
    verify(&large, &mut walpost, &["--dismiss"]).expect(0);
    verify(
        &large,
        &mut walpost,
        &["--dismiss", "--table", "public.renamed"],
    )
    .expect(0);
    verify(&large, &mut walpost, &repair)
        .expect(2)
        .says(&["a mask or filter no longer applies"]);
    walpost.stop();

    large.connector = large
        .connector
        .set("column.exclude.list", "public.renamed.secret");
    let mut walpost = large.start().allowing_any_warning();
    walpost.wait_complaint(&["walpost verify --dismiss --table '.*'"]);
    verify(&large, &mut walpost, &["--dismiss", "--table", ".*"]).expect(0);
    let mut renamed = tail(&large.scene, "renamed");
    assert!(!renamed.at_least(1)[0].value_text().contains("secret"));
    let repaired = wait::value("the automatic snapshots have ended", wait::SOON, || {
        let finished = verify(&large, &mut walpost, &repair);
        (!finished.text().contains("is taking a snapshot")).then_some(finished)
    });
    repaired.expect(0);
}

#[test]
fn the_commands_replace_an_invalid_offset() {
    let mut large = Large::new(false, 1);
    large.run_and_deliver(1);
    let (offset, _) = large.newest();
    let bootstrap = large.scene.kafka.bootstrap();
    for invalid in [r#"{"lsn":"0/16B3748"}"#, "[1]"] {
        consumer::write(&bootstrap, &offset.topic, offset.key_text(), invalid);
        large.offsets("reset", &[]).expect(0);
        assert_eq!(large.newest().0.value, None);
        consumer::write(&bootstrap, &offset.topic, offset.key_text(), invalid);
        large.offsets("set", &[&lsn_of(&offset)]).expect(0);
        assert!(large.newest().0.value_text().contains("has_lost_tables"));
    }
}

#[test]
fn a_damaged_tables_record_hides_no_intact_one() {
    let mut large = Large::new(false, 1);
    large.run_and_deliver(1);
    let (offset, intact) = large.newest();
    let mut value = intact.json();
    value["walpost_tables_zstd"] = "AAAA".into();
    let damaged = Record {
        value: Some(value.to_string().into_bytes()),
        ..intact.clone()
    };
    large.keep_only(&[damaged.clone(), intact, damaged, offset]);
    large.start_and_expect_lost_rule();
}

#[test]
fn the_commands_and_the_rest_api_see_one_whole_offset() {
    let mut large = Large::new(false, 1);
    let mut walpost = large.start();
    large.deliver(1);
    let port = walpost.port();
    let send = |method, path: &str, body: &str| {
        let path = format!("/connectors/{}/{path}", large.scene.name);
        let headers = [("Content-Type", "application/json")];
        http::send(port, method, &path, &headers, body).unwrap()
    };
    send("PUT", "stop", "");
    wait::until("the connector has stopped", wait::SOON, || {
        send("GET", "status", "").json()["connector"]["state"] == "STOPPED"
    });
    let (offset, _) = large.newest();
    let lsn = lsn_of(&offset);
    large.offsets("show", &[]).expect(0).says(&[&lsn]);
    let listed = send("GET", "offsets", "").json();
    assert_eq!(listed["offsets"].as_array().unwrap().len(), 1);
    let whole = &listed["offsets"][0]["offset"];
    assert_eq!(whole["walpost_tables_ms"], Value::Null);

    large.offsets("set", &[&lsn]).expect(0);
    let after_set = send("GET", "offsets", "").json();
    for member in ["walpost_tables", "walpost_snapshot_tables"] {
        assert!(whole[member].as_str().unwrap().contains("table_1"));
        assert_eq!(after_set["offsets"][0]["offset"][member], whole[member]);
    }
    let padded = format!("{listed}{}", " ".repeat(2 << 20));
    assert_eq!(send("PATCH", "offsets", &padded).status, 200);
    assert_eq!(send("GET", "offsets", "").json(), listed);

    assert_eq!(send("DELETE", "offsets", "").status, 200);
    let (deleted, tables) = large.newest();
    assert_eq!(deleted.value, None);
    let kept = tables.json();
    let names: Vec<&String> = kept.as_object().unwrap().keys().collect();
    assert_eq!(
        names,
        [
            "walpost_topics",
            "walpost_hidden_names_zstd",
            "walpost_hidden_names_database"
        ]
    );
    assert_eq!(
        send("GET", "offsets", "").json()["offsets"].to_string(),
        "[]"
    );

    let mut orphan = offset.json();
    orphan["walpost_tables"] = "sha256:00".into();
    let bootstrap = large.scene.kafka.bootstrap();
    consumer::write(
        &bootstrap,
        &offset.topic,
        offset.key_text(),
        &*orphan.to_string(),
    );
    let rejected = send("GET", "offsets", "").json().to_string();
    assert!(rejected.contains("missing or damaged"), "{rejected}");
    assert!(
        rejected.contains("PATCH the connector's offsets"),
        "{rejected}"
    );
    assert_eq!(send("PATCH", "offsets", &listed.to_string()).status, 200);
    assert!(!large.newest().0.value_text().contains("has_lost_tables"));
}

#[test]
fn a_warning_precedes_the_size_limit() {
    for exactly_once in [false, true] {
        let mut large = Large::new(exactly_once, 25);
        large.connector = large
            .connector
            .set("producer.override.compression.type", "none");
        large.run_and_deliver(1);
        let bytes = large.newest().1.value_text().len();
        let set_limit = |large: &Large, limit: usize| {
            let settings = [COMPACT, ("max.message.bytes", &limit.to_string())];
            large
                .scene
                .kafka
                .set_topic(&large.scene.offset_topic(), &settings);
        };
        set_limit(&large, bytes / 2);
        large.scene.sql("insert into orders values (2)");
        large
            .spawn()
            .expect_exit(2, &["store the offset", "raise its max.message.bytes"]);

        set_limit(&large, bytes * 4 / 3);
        let mut walpost = large.start().allowing_codes(&["offset_large"]);
        walpost.wait_code("offset_large");
        let verdict = walpost.get("/status").json()["verdict"].to_string();
        assert!(
            verdict.contains("close to its limit on tables"),
            "{verdict}"
        );
        let delivered = summary(tail(&large.scene, "orders").complete());
        let is_repeated = !exactly_once && delivered == "c1 c2 c2";
        assert!(delivered == "c1 c2" || is_repeated, "{delivered}");
        walpost.stop();
        large
            .offsets("set", &[&lsn_of(&large.newest().0)])
            .expect(0);
    }
}

#[test]
fn debezium_resumes_from_the_offset_record() {
    let mut large = Large::new(false, 25);
    large.run_and_deliver(1);
    large.scene.sql("insert into orders values (2)");
    // Without an offset, Debezium would take this snapshot.
    let connector = (large.connector.clone())
        .without("change.events")
        .set("plugin.name", "pgoutput")
        .set("snapshot.mode", "initial");
    let mut java = Connect::start(&connect::worker(&large.scene));
    java.create(&connector);
    java.wait_running(&connector.name);
    let mut tail = tail(&large.scene, "orders");
    let records = tail.within(2, std::time::Duration::from_secs(180));
    assert_eq!(summary(records), "c1 c2");
    java.kill();
}

/// Each record with an invalid key that a search reads causes a warning.
#[test]
fn a_takeover_and_a_command_read_only_the_end_of_the_topic() {
    let mut large = Large::new(true, 1);
    let mut active = large.start();
    large.deliver(1);
    let (mut filler, _) = large.newest();
    filler.key = Some(br#"["other",{"server":"other"}]"#.to_vec());
    let mut records = vec![filler; 200];
    records[0].key = Some(b"invalid".to_vec());
    large
        .scene
        .kafka
        .copy_records(&large.scene.offset_topic(), &records);
    large.deliver(2);
    let mut standby = large.spawn();
    standby.wait_ready();
    active.stop();
    standby.wait_streaming();
    large.deliver(3);
    large.assert_delivered("c1 c2 c3");
    standby.stop();
    let complaints = standby.complaints();
    assert!(complaints.is_empty(), "{complaints:#?}");
    let is_read = |finished: Finished| finished.expect(0).text().contains("key is not Connect's");
    assert!(!is_read(large.offsets("show", &[])));
    assert!(is_read(large.offsets("reset", &[])));
}
