//! A sink finds its position by evidence: in a mirror, in a truncated log, and in a shared consumer group.
//!
//! A mirror is imitated by copying a topic's records into a new topic of the same name.

use std::ops::RangeInclusive;
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use crate::sink::first_start::steps_after_exit;
use crate::sink::restores::group;
use crate::sink::{EFFECT, Writer, expect_effects, scene, sink, with};
use crate::support::advice::paste;
use crate::support::command::{run, run_files};
use crate::support::connector::write_files;
use crate::support::kafka::Options;
use crate::support::manual::{run_sample, snippet};
use crate::support::{Connector, Kafka, Postgres, Record, Scene, Walpost, wait};

const PAGE: &str = "docs/sink-offsets.md";

fn start(scene: &Scene, connector: &Connector) -> Walpost {
    Walpost::start(&scene.worker(), &[connector])
}

fn run_until(scene: &mut Scene, connector: &Connector, effects: i64) -> String {
    let mut walpost = start(scene, connector).allowing_any_warning();
    expect_effects(scene, effects);
    walpost.stop();
    expect_effects(scene, effects);
    walpost.log()
}

fn set_offsets(
    scene: &Scene,
    connector: &Connector,
    offsets: &str,
) -> crate::support::command::Finished {
    let files = write_files(&scene.worker(), &[connector]);
    let files = files.iter().map(String::as_str);
    run(&Vec::from_iter(
        ["offsets", "set"].into_iter().chain(files).chain([offsets]),
    ))
}

/// Records without an id, in one partition. Each has its number as its status.
fn anonymous(writer: &Writer, partition: i32, numbers: RangeInclusive<i64>) {
    for number in numbers {
        let value = format!(r#"{{"status": "{partition}-{number}"}}"#);
        writer.raw_value(partition, &value);
    }
}

fn expect_distinct_statuses(scene: &mut Scene, count: i64) {
    expect_effects(scene, count);
    assert_eq!(
        scene.number("select count(distinct status) from effect"),
        Some(count)
    );
}

/// Replaces the topic, and commits `translated` with the old metadata, as MirrorMaker 2 does.
fn fail_over(scene: &Scene, records: &[Record], translated: i64) {
    let (topic, group) = (scene.topic("loan"), group(scene));
    let (_, metadata) = wait::value("a commit", wait::SOON, || group.committed(&topic));
    scene.kafka.replace_topic(&topic, 1, records);
    group.commit(&topic, translated, &metadata);
}

#[test]
fn a_mirror_and_a_restore_together_skip_nothing() {
    let mut scene = scene("mirror");
    let (writer, connector) = (Writer::new(&scene, 1), sink(&scene, EFFECT));
    let empty = scene.postgres.dump(&scene.name);
    writer.events(1, 7);
    std::thread::sleep(wait::POLL);
    writer.events(8, 10);
    run_until(&mut scene, &connector, 10);
    let dump = scene.postgres.dump(&scene.name);
    writer.events(11, 20);
    run_until(&mut scene, &connector, 20);
    let mut records = scene.records("loan");
    // The last record of the backup is resent behind events that the backup lacks.
    records.push(records[9].clone());
    fail_over(&scene, &records[3..], 17);
    Writer::to(&scene, "loan").events(21, 21);
    for _ in 0..2 {
        scene.postgres.restore_dump(&scene.name, &dump);
        let log = run_until(&mut scene, &connector, 21);
        assert!(
            log.contains("replaced by a copy") && log.contains(r#""offset":7"#),
            "{log}"
        );
    }
    // A backup from before the first start looks like an inbox that was emptied.
    scene.postgres.restore_dump(&scene.name, &empty);
    let steps = steps_after_exit(&mut start(&scene, &connector), 2, &["has no offsets"]);
    paste(&steps[0].text, 0).expect(0);
    run_until(&mut scene, &connector, 18);
}

#[test]
fn an_open_transaction_in_a_mirror_delays_only_its_own_partition() {
    let mut scene = scene("open");
    let (topic, connector) = (scene.topic("loan"), sink(&scene, EFFECT));
    anonymous(&Writer::new(&scene, 2), 0, 1..=10);
    run_until(&mut scene, &connector, 10);
    let records = scene.records("loan");
    scene.kafka.replace_topic(&topic, 2, &records[..7]);
    let begin = |id: &str, time_ms: Option<i64>| {
        let open: BaseProducer = ClientConfig::new()
            .set("bootstrap.servers", scene.kafka.bootstrap())
            .set("transactional.id", format!("{topic}-{id}"))
            .set("transaction.timeout.ms", "300000")
            .create()
            .unwrap();
        open.init_transactions(wait::SOON).unwrap();
        open.begin_transaction().unwrap();
        let mut record = BaseRecord::<str, str>::to(&topic)
            .partition(0)
            .payload("{}");
        record.timestamp = time_ms;
        open.send(record).unwrap();
        open.flush(wait::SOON).unwrap();
        open
    };
    let first = begin("first", None);
    let writer = Writer::to(&scene, "loan");
    anonymous(&writer, 1, 11..=11);
    let mut walpost = start(&scene, &connector).allowing_any_warning();
    wait::until("the stall shows", wait::SOON, || {
        walpost.get("/status").body.contains("open transaction")
    });
    // A transaction that begins later counts only if it hides records from the applied time.
    let second = begin("second", records[7].timestamp);
    scene.kafka.copy_records(&topic, &records[7..]);
    anonymous(&writer, 0, 11..=11);
    first.abort_transaction(wait::SOON).unwrap();
    wait::throughout("it keeps waiting", Duration::from_secs(3), || {
        walpost.is_running()
    });
    expect_effects(&mut scene, 11);
    second.abort_transaction(wait::SOON).unwrap();
    expect_distinct_statuses(&mut scene, 12);
    assert_eq!(walpost.log().matches("partitions assigned").count(), 1);
    walpost.stop();
}

#[test]
fn a_lagging_mirror_repeats_no_event_that_was_skipped_deliberately() {
    let mut scene = scene("lagging");
    let (writer, connector) = (Writer::new(&scene, 1), sink(&scene, EFFECT));
    writer.events(1, 5);
    set_offsets(
        &scene,
        &connector,
        &format!("{}=latest", scene.topic("loan")),
    )
    .expect(0)
    .says(&["resumes at 5"]);
    for number in 6..=15 {
        std::thread::sleep(wait::POLL);
        writer.events(number, number);
    }
    run_until(&mut scene, &connector, 10);
    let records = scene.records("loan");
    scene
        .kafka
        .replace_topic(&scene.topic("loan"), 1, &records[..8]);
    Writer::to(&scene, "loan").events(16, 17);
    group(&scene).commit(&scene.topic("loan"), 10, "");
    run_until(&mut scene, &connector, 12);
}

#[test]
fn records_without_ids_need_one_match_or_an_operator() {
    let mut scene = scene("anonymous");
    let (topic, connector) = (scene.topic("loan"), sink(&scene, EFFECT));
    anonymous(&Writer::new(&scene, 1), 0, 1..=20);
    run_until(&mut scene, &connector, 20);
    fail_over(&scene, &scene.records("loan"), 20);
    anonymous(&Writer::to(&scene, "loan"), 0, 21..=21);
    run_until(&mut scene, &connector, 21);

    let records = scene.records("loan");
    fail_over(&scene, &[&records[..], &records[10..]].concat(), 21);
    anonymous(&Writer::to(&scene, "loan"), 0, 22..=22);
    let advice = format!(" {topic}:0=OFFSET`");
    start(&scene, &connector).expect_exit(3, &["ambiguous", "walpost offsets set ", &advice]);
    for (offsets, error) in [
        (format!("{topic}:0=34"), "the log ends at 33"),
        (format!("{topic}:1=0"), "partition 1 does not exist"),
        ("0/1".to_owned(), "TOPIC:PARTITION=OFFSET"),
    ] {
        set_offsets(&scene, &connector, &offsets)
            .expect(2)
            .says(&[error]);
    }
    set_offsets(&scene, &scene.connector(), &format!("{topic}=0"))
        .expect(2)
        .says(&["one LSN"]);
    let set = snippet(PAGE, "walpost offsets set")
        .replace("=42", "=32")
        .replace("outbox.event.order", &topic);
    run_sample(&set, &scene.worker(), &connector).expect(0);
    run_until(&mut scene, &connector, 22);
    expect_distinct_statuses(&mut scene, 22);
    let (_, mark) = group(&scene).committed(&topic).unwrap();
    assert!(
        mark.ends_with(" 0 true"),
        "an older backup starts at 0: {mark}"
    );
}

#[test]
fn a_copy_with_new_timestamps_and_the_groups_offsets_needs_an_operator() {
    let mut scene = scene("restamped");
    let (topic, connector) = (scene.topic("loan"), sink(&scene, EFFECT));
    anonymous(&Writer::new(&scene, 1), 0, 1..=7);
    run_until(&mut scene, &connector, 7);
    let mut records = scene.records("loan");
    for record in &mut records {
        record.timestamp = None;
    }
    fail_over(&scene, &records, 7);
    anonymous(&Writer::to(&scene, "loan"), 0, 8..=11);
    let advice = format!(" {topic}:0=OFFSET`");
    start(&scene, &connector).expect_exit(3, &["ambiguous", "walpost offsets set ", &advice]);
    // Some tools drop the metadata.
    group(&scene).commit(&topic, 7, "");
    start(&scene, &connector).expect_exit(3, &["ambiguous", "walpost offsets set ", &advice]);
    expect_effects(&mut scene, 7);
    set_offsets(&scene, &connector, &format!("{topic}:0=7")).expect(0);
    run_until(&mut scene, &connector, 11);
    expect_distinct_statuses(&mut scene, 11);
}

/// Another process's late commit to a recreated topic looks the same.
#[test]
fn with_ids_a_foreign_offset_on_a_replaced_topic_is_a_gap_and_not_ambiguous() {
    let mut scene = scene("restamped");
    let connector = sink(&scene, EFFECT);
    Writer::new(&scene, 1).events(1, 7);
    run_until(&mut scene, &connector, 7);
    let mut records = scene.records("loan");
    for record in &mut records {
        record.timestamp = None;
    }
    fail_over(&scene, &records, 7);
    Writer::to(&scene, "loan").events(8, 11);
    let texts = ["the topic was recreated"];
    let steps = steps_after_exit(&mut start(&scene, &connector), 3, &texts);
    paste(&steps[0].text, 0).expect(0);
    run_until(&mut scene, &connector, 11);
}

/// Cutting a broker's segments imitates an unclean election. Records without ids are the harder case,
/// because the new ones reuse the offsets that serve as their ids.
#[test]
fn truncated_logs_and_rejected_commits_are_noticed() {
    let mut scene = with(
        "truncated",
        Postgres::shared(),
        Kafka::start(&Options::default()),
    );
    let (topic, connector) = (scene.topic("loan"), sink(&scene, EFFECT));
    let write = |scene: &Scene, numbers: RangeInclusive<i64>| {
        let writer = Writer::to(scene, "loan");
        (0..4).for_each(|partition| anonymous(&writer, partition, numbers.clone()));
    };
    scene.kafka.create_topic(&topic, 4, &[]);
    write(&scene, 1..=20);
    let mut walpost = start(&scene, &connector).allowing_any_warning();
    expect_effects(&mut scene, 80);
    scene.kafka.truncate_logs(&topic, &[17, 15, 3, 0]);
    write(&scene, 21..=40);
    expect_distinct_statuses(&mut scene, 160);
    walpost.stop();

    scene.kafka.truncate_logs(&topic, &[30, 30, 22, 1]);
    write(&scene, 41..=60);
    let mut walpost = walpost.again();
    expect_distinct_statuses(&mut scene, 240);
    group(&scene).wait_for(&topic, 50);

    scene
        .kafka
        .set_topic("__consumer_offsets", &[("max.message.bytes", "100")]);
    anonymous(&Writer::to(&scene, "loan"), 0, 61..=61);
    walpost.wait_log("offset commit failed");
    scene
        .kafka
        .set_topic("__consumer_offsets", &[("max.message.bytes", "1000000")]);
    group(&scene).wait_for(&topic, 51);
    walpost.stop();
    expect_distinct_statuses(&mut scene, 241);
}

#[test]
fn a_renamed_sink_starts_only_with_its_predecessors_inbox() {
    let mut scene = scene("renamed");
    scene.sql("alter table effect add check (event_id <> 'E0')");
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    let old = (sink(&scene, EFFECT).set("consumer.override.group.id", &scene.name))
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &scene.topic("dlq"))
        .set("errors.deadletterqueue.order", "none");
    let new = old.clone().named(&format!("{}-new", scene.name));
    let command = snippet(PAGE, "walpost offsets adopt");
    let adopt = |from: &str| run_sample(&command.replace("OLD_NAME", from), &worker, &new);
    writer.events(0, 10);
    let mut walpost = start(&scene, &old).allowing_codes(&["event_dead_lettered"]);
    expect_effects(&mut scene, 10);
    adopt(&old.name).expect(2).says(&["stop the sink first"]);
    walpost.stop();
    writer.events(1, 11);
    let advice = format!("offsets adopt --from={} ", old.name);
    start(&scene, &new).expect_exit(2, &[&advice]);
    // An older version stored no group.
    scene.sql("delete from inbox where event_id = 'group'");
    run_files(&["check"], &worker, &[&new])
        .expect(2)
        .says(&[&advice]);
    let regrouped = new.clone().without("consumer.override.group.id");
    run_files(
        &["offsets", "adopt", "--from", &old.name],
        &worker,
        &[&regrouped],
    )
    .expect(2)
    .says(&["must keep its consumer group"]);
    adopt("it's").expect(2).says(&["no offsets of that name"]);
    adopt(&old.name)
        .expect(2)
        .says(&["pending dead-letter records"]);
    run_files(&["dlq", "discard", "--all"], &worker, &[&old]).expect(0);
    wait::until("the consumer group is empty", wait::SOON, || {
        adopt(&old.name).code == Some(0)
    });
    let mut walpost = start(&scene, &new);
    expect_effects(&mut scene, 11);
    walpost.stop();
    expect_effects(&mut scene, 11);
    adopt(&new.name).expect(2).says(&["has its own offsets"]);
    run_files(
        &["offsets", "adopt", "--from", "x"],
        &worker,
        &[&scene.connector()],
    )
    .expect(2)
    .says(&["has no offset of another connector"]);
}

#[test]
fn two_databases_in_one_consumer_group_are_not_ready() {
    let (mut scene, mut copy) = (scene("production"), scene("copy"));
    let (writer, connector) = (Writer::new(&scene, 2), sink(&scene, EFFECT));
    // A sink that gets a partition back finds the group's offset ahead of its own database.
    let codes = ["consumer_group_conflict", "sink_database_restored"];
    let mut production = start(&scene, &connector).allowing_codes(&codes);
    writer.events(1, 10);
    expect_effects(&mut scene, 10);
    copy.postgres
        .restore_dump(&copy.name, &scene.postgres.dump(&scene.name));
    let url = sink(&copy, EFFECT).get("connection.url").to_owned();
    let mut staging = start(&scene, &connector.set("connection.url", &url)).allowing_codes(&codes);
    staging.wait_log(r#""partitions":1"#);
    writer.events(11, 20);
    for walpost in [&mut production, &mut staging] {
        wait::until("the other database shows", wait::SOON, || {
            let ready = walpost.get("/health/ready");
            ready.status == 503 && ready.body.contains("each database needs its own group")
        });
    }
    assert!(copy.number("select count(*) from effect") < Some(20));
    assert!(production.metrics().sum("walpost_lag_records", &[]) > 0.0);
    staging.stop();
    expect_effects(&mut scene, 20);
    production.wait_ready();
    production.stop();
}
