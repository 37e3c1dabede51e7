//! The stored position, in a topic and in a file.

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use serde_json::Value;

use crate::support::command::{Finished, run_files};
use crate::support::{Scene, Walpost, cleanup, consumer, wait};

/// The newest stored value of the scene's connector, as a Connect worker would find it.
fn stored(scene: &Scene) -> Option<Value> {
    let key = format!("[\"{0}\",{{\"server\":\"{0}\"}}]", scene.name);
    let records = consumer::read(&scene.kafka.bootstrap(), &[&scene.offset_topic()]);
    let newest = records
        .iter()
        .rev()
        .find(|record| record.key_text() == key)?;
    newest.value.is_some().then(|| newest.json())
}

#[test]
fn the_topic_holds_what_debezium_would_read() {
    let mut scene = Scene::new("offsets");
    let mut walpost = scene.start();
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    let before = scene.position();
    scene.wait_confirmed(before);
    walpost.stop();
    let value = stored(&scene).expect("a stored position");
    let number = |name: &str| {
        value[name]
            .as_i64()
            .unwrap_or_else(|| panic!("{name} in {value}"))
    };
    let commit = number("lsn_commit");
    assert_eq!(
        (number("lsn"), number("lsn_proc")),
        (commit, commit),
        "{value}"
    );
    assert!(
        scene.confirmed().unwrap() <= commit,
        "never ahead of what is stored"
    );
    assert!(scene.kafka.topics().contains_key(&scene.offset_topic()));
}

/// Events arrive, and their position cannot be stored: whoever told the slot first is ahead for good.
#[test]
fn stored_is_never_behind_what_the_slot_was_told() {
    let mut scene = Scene::new("offsets");
    let mut walpost = scene.start();
    scene.event("k", 1);
    let position = scene.position();
    scene.wait_confirmed(position);
    let topic = scene.offset_topic();
    let compact = ("cleanup.policy", "compact");
    let tiny = ("max.message.bytes", "10");
    scene.kafka.set_topic(&topic, &[compact, tiny]);
    let mut events = 1;
    let walsenders = format!(
        "select count(active_pid) from pg_replication_slots where slot_name = '{}'",
        scene.name
    );
    wait::until("a position is refused", wait::SOON, || {
        events += 1;
        scene.event("k", events);
        // Checked first, so that the last comparison includes what walpost sent as it exited.
        let has_ended = !walpost.is_running() && scene.number(&walsenders) == Some(0);
        let told = scene.confirmed().unwrap();
        let stored = stored(&scene).unwrap()["lsn_commit"].as_i64().unwrap();
        assert!(
            told <= stored,
            "the slot was told {told}, {stored} is stored"
        );
        has_ended
    });
    walpost.expect_exit(2, &[&topic, "store the offset"]);

    // With room for it everything is stored, and told.
    scene.kafka.set_topic(&topic, &[compact]);
    let mut walpost = walpost.again();
    walpost.wait_streaming();
    let position = scene.position();
    scene.wait_confirmed(position);
    scene.tail("order").at_least(events as usize);
}

#[test]
fn a_position_can_be_shown_set_and_reset() {
    let mut scene = Scene::new("offsets");
    let command = |scene: &Scene, words: &[&str]| -> Finished {
        run_files(words, &scene.worker(), &[&scene.connector()])
    };
    let mut walpost = scene.start();
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();
    let commit = stored(&scene).unwrap()["lsn_commit"].as_i64().unwrap();
    let text = format!("{:X}/{:X}", commit >> 32, commit & 0xffff_ffff);
    let slot = scene.name.clone();
    command(&scene, &["offsets", "show"])
        .expect(0)
        .says(&[&text, &slot]);

    let position = scene.position();
    let text = format!("{:X}/{:X}", position >> 32, position & 0xffff_ffff);
    let files = crate::support::connector::write_files(&scene.worker(), &[&scene.connector()]);
    let mut arguments = vec!["offsets", "set"];
    arguments.extend(files.iter().map(String::as_str));
    arguments.push(&text);
    crate::support::command::run(&arguments).expect(0);
    assert_eq!(
        stored(&scene).unwrap()["lsn_commit"].as_i64(),
        Some(position)
    );

    command(&scene, &["offsets", "reset"]).expect(0);
    assert_eq!(stored(&scene), None, "a tombstone");
    // And on from the slot.
    scene.event("k", 2);
    Walpost::start(&scene.worker(), &[&scene.connector().stopping_at_gaps()])
        .expect_exit(3, &["walpost recover"]);
    command(&scene, &["recover"]).expect(0);
    let _walpost = scene.start();
    scene.tail("order").exactly(2);
}

/// Damage is a stop, never a first start.
#[test]
fn a_damaged_file_stops_and_is_not_taken_for_a_first_start() {
    let mut scene = Scene::new("offsets");
    let path = cleanup::folder("offsets").join("positions");
    let worker = scene.worker().positions_in(&path);
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]);
    walpost.wait_streaming();
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    walpost.stop();
    let good = std::fs::read(&path).unwrap();
    let flipped: Vec<u8> = good.iter().map(|byte| byte ^ 0x11).collect();
    let file = path.to_str().unwrap();
    for damage in [
        &b""[..],
        b"\xff\x00garbage",
        &good[..good.len() / 2],
        &flipped,
    ] {
        std::fs::write(&path, damage).unwrap();
        let mut walpost = Walpost::start(&worker, &[&scene.connector()]);
        let status = walpost.wait_exit(wait::SOON);
        walpost.allow("offset file");
        assert!(
            matches!(status.code(), Some(2 | 3)),
            "{:?} {}",
            status,
            walpost.log()
        );
        assert!(
            walpost.log().contains(file),
            "the file is named: {}",
            walpost.log()
        );
    }
    std::fs::write(&path, &good).unwrap();
    scene.event("k", 2);
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]);
    walpost.wait_streaming();
    scene.tail("order").exactly(2);
}

#[test]
fn a_file_survives_kills_under_load() {
    let scene = Scene::new("offsets");
    let path = cleanup::folder("offsets").join("positions");
    let mut walpost = Walpost::start(&scene.worker().positions_in(&path), &[&scene.connector()]);
    walpost.wait_streaming();
    let load = crate::publish::restart::Load::start(&scene, 2);
    for _ in 0..6 {
        walpost.allow("snapshot");
        walpost.wait_streaming();
        walpost.kill();
        walpost = walpost.again();
    }
    let committed = load.finish();
    crate::publish::restart::wait_delivered(&scene, &committed);
    crate::publish::restart::check(&scene.records("order"), &committed);
}

/// A position that Debezium left behind is taken up: what it has delivered does not come again.
#[test]
fn a_position_in_debezium_s_words_is_resumed_from() {
    let mut scene = Scene::new("offsets");
    scene.create_slot();
    scene.events("order", "k", 1, 3);
    let after_first = scene.position();
    scene.events("order", "k", 4, 5);
    let topic = scene.offset_topic();
    scene
        .kafka
        .create_topic(&topic, 1, &[("cleanup.policy", "compact")]);
    let key = format!("[\"{0}\",{{\"server\":\"{0}\"}}]", scene.name);
    let value = format!(
        "{{\"transaction_id\":null,\"lsn_proc\":{after_first},\"messageType\":\"COMMIT\",\
         \"lsn_commit\":{after_first},\"lsn\":{after_first},\"txId\":565,\"ts_usec\":1700000000123456}}"
    );
    consumer::write(&scene.kafka.bootstrap(), &topic, &key, value.as_str());
    let _walpost = scene.start();
    let mut tail = scene.tail("order");
    let records = tail.exactly(2);
    assert_eq!(
        (&records[0].json()["n"], &records[1].json()["n"]),
        (&4.into(), &5.into())
    );
}

/// A reader of committed records sees nothing behind the first transaction that is open, and took that
/// for a topic without a position.
#[test]
fn a_position_behind_somebody_else_s_open_transaction_is_waited_for() {
    let mut scene = Scene::new("offsets");
    let mut walpost = scene.start();
    scene.event("k", 1);
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();
    let bootstrap = scene.kafka.bootstrap();
    let stored = consumer::read(&bootstrap, &[&scene.offset_topic()]);
    let stored = stored.last().unwrap();

    let topic = format!("{}-shared", scene.name);
    scene
        .kafka
        .create_topic(&topic, 1, &[("cleanup.policy", "compact")]);
    let other: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", &bootstrap)
        .set("transactional.id", &topic)
        .create()
        .unwrap();
    other.init_transactions(wait::SOON).unwrap();
    other.begin_transaction().unwrap();
    let record = BaseRecord::to(&topic).key("[\"other\",{}]").payload("{}");
    other.send(record).map_err(|(error, _)| error).unwrap();
    other.flush(wait::SOON).unwrap();
    consumer::write(&bootstrap, &topic, stored.key_text(), stored.value_text());
    scene.drop_slot();

    let worker = scene.worker().set("offset.storage.topic", &topic);
    let mut walpost = Walpost::start(&worker, &[&scene.connector().stopping_at_gaps()]);
    walpost.wait_log("open transaction hides");
    other.abort_transaction(wait::SOON).unwrap();
    walpost.expect_exit(3, &["slot"]);
}

#[test]
fn a_registration_passes_an_open_transaction_and_a_first_start_reads_the_topic_once() {
    const MALFORMED: &str = "whose key is not Connect's";
    let mut scene = Scene::new("offsets");
    let (bootstrap, topic) = (scene.kafka.bootstrap(), scene.offset_topic());
    scene
        .kafka
        .create_topic(&topic, 2, &[("cleanup.policy", "compact")]);
    let other: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", &bootstrap)
        .set("transactional.id", &topic)
        .create()
        .unwrap();
    other.init_transactions(wait::SOON).unwrap();
    other.begin_transaction().unwrap();
    // Each read of a partition logs a warning about this record.
    for partition in 0..2 {
        let record = BaseRecord::to(&topic).key("malformed").payload("{}");
        other
            .send(record.partition(partition))
            .map_err(|(error, _)| error)
            .unwrap();
    }
    other.flush(wait::SOON).unwrap();

    let worker = crate::support::connect::worker_topics(&scene).set("table.wait.enabled", "true");
    let mut walpost = Walpost::start(&worker, &[]).allowing_codes(&[
        "kafka_transaction_open",
        "storage_record_invalid",
        "table_missing",
        "table_used_during_wait",
    ]);
    walpost.wait_ready();
    let file = (scene.connector())
        .set("table.include.list", "public.later")
        .set("snapshot.mode", "no_data");
    let url = format!("http://127.0.0.1:{}/connectors", walpost.port());
    let request: serde_json::Value = serde_json::from_str(&file.json()).unwrap();
    let response = crate::support::http::agent(wait::SOON)
        .post(url)
        .send_json(&request);
    assert_eq!(response.unwrap().status().as_u16(), 201);
    other.commit_transaction(wait::SOON).unwrap();
    scene.sql("create table later (like outbox including all)");
    walpost.wait_streaming();
    let log = walpost.log();
    let reads = ["\"partition\":0", "\"partition\":1"].map(|partition| {
        let is_read = |line: &&str| line.contains(MALFORMED) && line.contains(partition);
        log.lines().filter(is_read).count()
    });
    assert_eq!(reads.iter().min(), Some(&1), "{log}");
}
