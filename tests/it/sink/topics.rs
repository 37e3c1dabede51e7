//! What happens in Kafka under a sink: expired groups, retention, new and recreated topics, stalls.

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use crate::http::rest::send;
use crate::sink::first_start::steps_after_exit;
use crate::sink::restores::group;
use crate::sink::{EFFECT, Writer, expect_effects, scene, sink, with};
use crate::support::advice::paste;
use crate::support::command::run_files;
use crate::support::{Kafka, Postgres, Scene, Walpost, kafka, wait};

#[test]
fn an_expired_group_and_a_cleaned_inbox_repeat_nothing() {
    let mut scene = scene("expired");
    let writer = Writer::new(&scene, 2);
    writer.events(1, 200);
    let mut walpost = Walpost::start(&scene.worker(), &[&sink(&scene, EFFECT)]);
    expect_effects(&mut scene, 200);
    walpost.stop();
    scene
        .kafka
        .delete_group(&format!("connect-{}-view", scene.name));
    for prefix in ["", "__walpost.offsets:"] {
        scene.sql(&format!(
            "call inbox_delete_older_than('{prefix}{}-view', '0')",
            scene.name
        ));
    }
    writer.events(201, 210);
    let mut walpost = walpost.again();
    expect_effects(&mut scene, 210);
    walpost.stop();
}

#[test]
fn the_inbox_outlives_the_oldest_record() {
    let mut scene = scene("outlives");
    let writer = Writer::new(&scene, 1);
    scene
        .kafka
        .set_topic(&scene.topic("loan"), &[("retention.ms", "86400000")]);
    // The younger record keeps the segment alive.
    let now = scene
        .number("select extract(epoch from now())::bigint * 1000")
        .unwrap();
    writer.raw(&[], |record| record);
    writer.raw(&[], |record| record.timestamp(now - 20 * 86_400_000));
    writer.raw(&[], |record| record);
    scene.kafka.delete_records(&scene.topic("loan"), 0, 1);
    scene.sql(&format!(
        "insert into inbox (consumer, event_id, applied_at)
         select '{}-view', 'old' || days, now() - days * interval '1 day' from unnest(array[20, 40]) days",
        scene.name
    ));
    let mut walpost = Walpost::start(&scene.worker(), &[&sink(&scene, EFFECT)]);
    let mut rows = |id| {
        scene.number(&format!(
            "select count(*) from inbox where event_id = '{id}'"
        ))
    };
    wait::until("the inbox is cleaned", wait::SOON, || {
        rows("old40") == Some(0)
    });
    assert_eq!(rows("old20"), Some(1));
    walpost.stop();
}

/// One task gets only a partition that the old topic lacked, and must not apply it behind the other's gap.
#[test]
fn a_recreated_topic_is_a_gap_until_it_is_accepted() {
    const RECREATED: &str = "the topic was recreated";
    let mut scene = scene("unread");
    let (topic, worker) = (scene.topic("loan"), scene.worker());
    let connector = sink(&scene, EFFECT).set("tasks.max", "3");
    Writer::new(&scene, 2).events(1, 10);
    let mut walpost = Walpost::start(&worker, &[&connector]);
    expect_effects(&mut scene, 10);
    walpost.stop();
    scene.kafka.delete_topic(&topic);
    Writer::new(&scene, 3).events(21, 30);
    run_files(&["check"], &worker, &[&connector])
        .expect(3)
        .says(&[RECREATED]);
    let mut stopped = walpost.again();
    let steps = steps_after_exit(&mut stopped, 3, &[RECREATED, "offset.gap.strategy=skip"]);
    expect_effects(&mut scene, 10);
    wait::until("the consumer group is empty", wait::SOON, || {
        paste(&steps[0].text, 0).code == Some(0)
    });
    let mut walpost = walpost.again();
    expect_effects(&mut scene, 20);
    walpost.stop();
}

/// The records have no ids and equal payloads, and the new topic is longer than the old one.
#[test]
fn a_sink_that_skips_gaps_reads_a_recreated_topic_from_its_beginning() {
    let mut scene = scene("recreated");
    let fill = |scene: &Scene, count| {
        let writer = Writer::new(scene, 1);
        (0..count).for_each(|_| writer.raw(&[], |record| record));
    };
    fill(&scene, 3);
    let connector = sink(&scene, EFFECT).set("offset.gap.strategy", "skip");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector])
        .allowing("was recreated")
        .allowing("kafka: ");
    expect_effects(&mut scene, 3);
    send(
        &mut walpost,
        "PUT",
        &format!("/connectors/{}/pause", connector.name),
        "",
    );
    wait::until("it is paused", wait::SOON, || {
        walpost.get("/status").body.contains("paused")
    });
    scene.kafka.delete_topic(&scene.topic("loan"));
    fill(&scene, 5);
    send(
        &mut walpost,
        "PUT",
        &format!("/connectors/{}/resume", connector.name),
        "",
    );
    expect_effects(&mut scene, 8);
    scene.kafka.delete_topic(&scene.topic("loan"));
    fill(&scene, 7);
    expect_effects(&mut scene, 15);
    walpost.stop();
}

#[test]
fn latest_holds_for_the_very_first_start_only() {
    let mut scene = scene("latest");
    let writer = Writer::new(&scene, 3);
    for partition in [0, 2] {
        writer.raw(&[("id", b"skipped")], |record| record.partition(partition));
    }
    let connector = sink(&scene, EFFECT)
        .set("consumer.override.auto.offset.reset", "latest")
        .set("tasks.max", "2");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_ready();
    walpost.stop();
    scene.kafka.grow_topic(&scene.topic("loan"), 4);
    wait::until("the partition exists", wait::SOON, || {
        scene.kafka.topics()[&scene.topic("loan")] == 4
    });
    let writer = Writer::to(&scene, "loan");
    for (partition, key) in (0..).zip(["A", "B", "C", "D"]) {
        writer.raw(&[], |record| record.partition(partition).key(key));
    }
    let mut walpost = walpost.again();
    expect_effects(&mut scene, 4);
    assert_eq!(
        scene.number("select count(*) from effect where event_id = 'skipped'"),
        Some(0)
    );
    walpost.stop();
}

#[test]
fn deleted_unread_records_are_a_gap_until_it_is_accepted() {
    let mut scene = scene("gap");
    let (writer, topic) = (Writer::new(&scene, 1), scene.topic("loan"));
    let connector = sink(&scene, EFFECT);
    writer.events(1, 10);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    expect_effects(&mut scene, 10);
    walpost.stop();
    let lose_five = |scene: &Scene, from: i64| {
        writer.events(from + 1, from + 10);
        scene.kafka.delete_records(&topic, 0, from + 5);
    };
    let run_until = |scene: &mut Scene, mut walpost: Walpost, effects| {
        expect_effects(scene, effects);
        walpost.stop();
    };
    lose_five(&scene, 10);
    walpost.again().expect_exit(
        3,
        &[
            "offsets 10 to 14",
            "offset.gap.strategy=skip",
            ":0=earliest`",
            "walpost offsets set",
        ],
    );
    group(&scene).commit(&topic, 15, "");
    run_until(&mut scene, walpost.again(), 15);

    lose_five(&scene, 20);
    let skipping = Walpost::start(
        &scene.worker(),
        &[&connector.set("offset.gap.strategy", "skip")],
    );
    run_until(&mut scene, skipping.allowing("offsets 20 to 24"), 20);

    // Imitates a broker whose compaction advances the log start offset.
    lose_five(&scene, 30);
    scene
        .kafka
        .set_topic(&topic, &[("cleanup.policy", "compact")]);
    run_until(&mut scene, walpost.again(), 25);
}

#[test]
fn records_deleted_from_an_added_partition_are_a_gap_but_not_those_before_the_first_start() {
    let mut scene = scene("added");
    let topic = scene.topic("loan");
    Writer::new(&scene, 1).events(1, 5);
    scene.kafka.delete_records(&topic, 0, 2);
    let mut walpost = Walpost::start(&scene.worker(), &[&sink(&scene, EFFECT)]);
    expect_effects(&mut scene, 3);
    walpost.stop();
    scene.kafka.grow_topic(&topic, 2);
    wait::until("the partition exists", wait::SOON, || {
        scene.kafka.topics()[&topic] == 2
    });
    Writer::to(&scene, "loan").raw(&[], |record| record.partition(1));
    scene.kafka.delete_records(&topic, 1, 1);
    walpost
        .again()
        .expect_exit(3, &["partition 1, offsets 0 to 0"]);
}

#[test]
fn a_partition_behind_an_open_transaction_is_stalled_while_others_advance() {
    let mut scene = scene("unstable");
    let (writer, topic) = (Writer::new(&scene, 2), scene.topic("loan"));
    let other: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", scene.kafka.bootstrap())
        .set("transactional.id", &scene.name)
        .set("transaction.timeout.ms", "300000")
        .create()
        .unwrap();
    other.init_transactions(wait::SOON).unwrap();
    other.begin_transaction().unwrap();
    other
        .send(
            BaseRecord::<str, str>::to(&topic)
                .partition(0)
                .payload("{}"),
        )
        .unwrap();
    other.flush(wait::SOON).unwrap();
    writer.raw(&[], |record| record.partition(0));
    let mut walpost = Walpost::start(&scene.worker(), &[&sink(&scene, EFFECT)]);
    let mut written = 1;
    let reasons = wait::value("the stall shows", wait::SOON * 2, || {
        writer.raw(&[], |record| record.partition(1).key("free"));
        written += 1;
        std::thread::sleep(wait::POLL * 30);
        Some(walpost.get("/health/ready").body)
            .filter(|body| body.contains("partition 0 is stalled"))
    });
    assert!(
        reasons.contains("open transaction") && !reasons.contains("partition 1"),
        "{reasons}"
    );
    assert!(walpost.metrics().sum("walpost_lag_records", &[]) >= 2.0);
    assert!(walpost.metrics().sum("walpost_stalled_seconds", &[]) >= 30.0);
    other.abort_transaction(wait::SOON).unwrap();
    expect_effects(&mut scene, written);
    walpost.wait_ready();

    // Deleting the transaction's marker is no gap.
    group(&scene).wait_for(&topic, 3);
    walpost.stop();
    scene.kafka.delete_records(&topic, 0, 3);
    writer.raw(&[], |record| record.partition(0));
    let mut walpost = walpost.again();
    expect_effects(&mut scene, written + 1);
    walpost.stop();
}

#[test]
fn a_sink_whose_join_is_rejected_is_not_ready() {
    let scene = scene("join");
    Writer::new(&scene, 1).events(1, 1);
    let connector = sink(&scene, EFFECT)
        .set("consumer.override.session.timeout.ms", "3000000")
        .set("consumer.override.max.poll.interval.ms", "3000000");
    let mut walpost =
        Walpost::start(&scene.worker(), &[&connector]).allowing("Invalid session timeout");
    wait::until("the cause shows", wait::SOON, || {
        let ready = walpost.get("/health/ready");
        ready.status == 503 && ready.body.contains("Invalid session timeout")
    });
    walpost.stop();
}

#[test]
fn a_wiped_cluster_at_the_same_address_is_a_gap() {
    let mut scene = with(
        "wiped",
        Postgres::shared(),
        Kafka::start(&kafka::Options::default()),
    );
    Writer::new(&scene, 1).events(1, 10);
    let connector = sink(&scene, EFFECT);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing_any_warning();
    expect_effects(&mut scene, 10);
    scene.kafka.wipe();
    Writer::new(&scene, 1).events(11, 30);
    walpost.expect_exit(3, &["the topic was recreated"]);
    let skipping = connector.set("offset.gap.strategy", "skip");
    let mut walpost = Walpost::start(&scene.worker(), &[&skipping]).allowing_any_warning();
    expect_effects(&mut scene, 30);
    // This time the new log ends before the old offset.
    scene.kafka.wipe();
    Writer::new(&scene, 1).events(31, 33);
    expect_effects(&mut scene, 33);
    walpost.stop();
}

#[test]
fn missing_acls_on_the_group_the_configuration_or_one_topic_are_reported() {
    let authority = crate::support::tls::Authority::new();
    let kafka = Kafka::start(&kafka::Options {
        secure: Some(kafka::Secure {
            protocol: "SASL_PLAINTEXT",
            authority: &authority,
            client_certificates: false,
        }),
        acls: true,
        ..kafka::Options::default()
    });
    kafka.allow(&["--consumer", "--topic", "*", "--group", "granted"]);
    let mut scene = with("acl", Postgres::shared(), kafka);
    Writer::new(&scene, 1).events(1, 10);
    let jaas = format!(
        "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"{}\" password=\"{}\";",
        kafka::USER,
        kafka::PASSWORD
    );
    let worker = scene
        .worker()
        .set("bootstrap.servers", &scene.kafka.secure_bootstrap())
        .set("security.protocol", "SASL_PLAINTEXT")
        .set("sasl.mechanism", "PLAIN")
        .set("sasl.jaas.config", &jaas);
    let connector = sink(&scene, EFFECT);
    run_files(&["check"], &worker, &[&connector])
        .expect(2)
        .says(&["READ on its consumer group"]);
    let connector = connector.set("consumer.override.group.id", "granted");
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_any_warning();
    expect_effects(&mut scene, 10);
    walpost.wait_log("DescribeConfigs");
    walpost.stop();
    run_files(&["check"], &worker, &[&connector])
        .expect(0)
        .says(&["DescribeConfigs"]);

    let member = scene.topic("member");
    scene.kafka.create_topic(&member, 1, &[]);
    let members = Writer::to(&scene, "member");
    members.events(11, 11);
    let pattern = format!("{}|{member}", scene.topic("loan"));
    let connector = connector.without("topics").set("topics.regex", &pattern);
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_any_warning();
    expect_effects(&mut scene, 11);
    let all = ["--operation", "All", "--topic", &member];
    scene.kafka.deny(&all);
    wait::until("the topic shows", wait::SOON, || {
        let ready = walpost.get("/health/ready");
        ready.status == 503 && ready.body.contains(&format!("topic {member} is stalled"))
    });
    members.events(12, 21);
    run_files(&["check"], &worker, &[&connector])
        .expect(2)
        .says(&[&member, "Read ACL"]);
    scene.kafka.undeny(&all);
    expect_effects(&mut scene, 21);
    walpost.wait_ready();
    walpost.stop();

    // A denied topic hides the checkpoint that tells an emptied inbox from a new one.
    scene.sql("truncate inbox");
    scene.kafka.deny(&all);
    let connector = connector.without("topics.regex").set("topics", &member);
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_any_warning();
    walpost.wait_log(r#""streaming""#);
    assert_eq!(scene.number("select count(*) from inbox"), Some(0));
    scene.kafka.undeny(&all);
    walpost.expect_exit(2, &["the inbox has no offsets of sink"]);
    expect_effects(&mut scene, 21);
}
