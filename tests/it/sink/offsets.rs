//! `walpost offsets` for sinks, and how long the inbox remembers.

use serde_json::{Value, json};

use crate::http::rest::send;
use crate::sink::{EFFECT, Writer, expect_effects, scene, sink};
use crate::support::advice::{Step, paste};
use crate::support::command::{run, run_files};
use crate::support::connector::write_files;
use crate::support::manual::{run_sample, snippet};
use crate::support::{Walpost, wait};

const PAGE: &str = "docs/sink-offsets.md";
const SKIPPED: &str = "known events are skipped";

#[test]
fn a_read_model_is_built_again_from_the_log() {
    let mut scene = scene("rebuild");
    let writer = Writer::new(&scene, 2);
    writer.events(1, 100);
    let connector = sink(&scene, EFFECT);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    expect_effects(&mut scene, 100);
    let worker = scene.worker();
    run_files(&["offsets", "reset"], &worker, &[&connector])
        .expect(2)
        .says(&["it has 1 member;", "stop the sink first"]);
    walpost.stop();
    writer.events(101, 103);
    let words = ["offsets", "show", "--format", "json"];
    let report = run_files(&words, &worker, &[&connector]).expect(0).json();
    let shown = run_sample(&snippet(PAGE, "walpost offsets show"), &worker, &connector).expect(0);
    let partitions = report["partitions"].as_array().unwrap();
    assert_eq!(partitions.len() + 1, shown.stdout.lines().count());
    for at in partitions {
        let stored = at["stored"].to_string().replace("null", "none");
        let line = format!(
            "{}: stored {stored}, end {}, lag {}",
            at["partition"], at["end"], at["lag"]
        );
        assert!(shown.stdout.contains(&line), "{line}: {shown:?}");
    }
    let topic = scene.topic("loan");
    let number = |line: &str, name: &str| -> u64 {
        let rest = line.split(&format!("{name} ")).nth(1).unwrap_or_default();
        rest.split(',').next().unwrap().trim().parse().unwrap()
    };
    let lines: Vec<&str> = shown
        .stdout
        .lines()
        .filter(|line| line.starts_with(&topic))
        .collect();
    assert_eq!(lines.len(), 2, "{shown:?}");
    let sum = |name: &str| lines.iter().map(|line| number(line, name)).sum::<u64>();
    assert_eq!(
        (sum("stored"), sum("end"), sum("lag")),
        (100, 103, 3),
        "{shown:?}"
    );
    run_files(&["offsets", "set"], &worker, &[&connector]).expect(2);
    let files = write_files(&worker, &[&connector]);
    let set = |offset: &str| {
        let operand = format!("{topic}={offset}");
        let mut arguments = vec!["offsets", "set"];
        arguments.extend(files.iter().map(String::as_str));
        arguments.push(&operand);
        run(&arguments).expect(0)
    };
    assert!(!set("latest").text().contains(SKIPPED));
    let rewound = set("earliest").says(&[SKIPPED, "--dry-run", "offsets reset"]);
    paste(&Step::printed_in(&rewound.stdout)[0].text, 0).expect(0);
    assert_eq!(scene.number("select count(*) from inbox"), Some(1));
    let count = "select count(*) from inbox where event_id like '%:partitions' and digest = '2'";
    assert_eq!(scene.number(count), Some(1));
    scene.sql("truncate effect");
    let mut next = walpost.again();
    expect_effects(&mut scene, 103);
    next.stop();
}

#[test]
fn a_reset_warns_first_if_the_topic_cannot_rebuild_the_read_model() {
    let mut scene = scene("incomplete");
    let (topic, connector, worker) = (scene.topic("loan"), sink(&scene, EFFECT), scene.worker());
    let dry_run = snippet(PAGE, "walpost offsets reset --dry-run");
    let preview = || run_sample(&dry_run, &worker, &connector).expect(0);
    Writer::new(&scene, 1).events(1, 10);
    assert!(!preview().stdout.contains("warning"));
    scene.kafka.delete_records(&topic, 0, 1);
    let mut walpost = Walpost::start(&worker, &[&connector]);
    expect_effects(&mut scene, 9);
    let warnings = ["oldest records", "reconcile --all --repair read"];
    preview().says(&warnings);
    walpost.stop();
    assert_eq!(scene.number(crate::sink::INBOX_EVENTS), Some(9));
    scene.kafka.delete_topic(&topic);
    preview().says(&["was deleted"]);
    scene
        .kafka
        .create_topic(&topic, 1, &[("cleanup.policy", "compact,delete")]);
    let latest = connector
        .clone()
        .set("consumer.override.auto.offset.reset", "latest");
    let reset = snippet(PAGE, "walpost offsets reset view.json");
    run_sample(&reset, &worker, &latest).expect(0).says(&[
        "was recreated",
        "is compacted",
        "skips every existing record",
    ]);
    assert_eq!(scene.number(crate::sink::INBOX_EVENTS), Some(0));
}

#[test]
fn the_inbox_remembers_for_longer_than_the_topic_keeps() {
    let mut scene = scene("memory");
    let writer = Writer::new(&scene, 1);
    scene
        .kafka
        .set_topic(&scene.topic("loan"), &[("retention.ms", "86400000")]);
    writer.events(1, 2);
    scene.sql(&format!(
        "insert into inbox (consumer, event_id, applied_at)
         select '{}-view', 'old' || days, now() - days * interval '1 day' - interval '1 hour'
         from generate_series(0, 3) days",
        scene.name
    ));
    let connector = sink(&scene, EFFECT);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    wait::until("what cannot come again is forgotten", wait::SOON, || {
        scene.number("select count(*) from inbox where event_id like 'old%'") == Some(2)
    });
    walpost.stop();
    let short = connector.set("apply.inbox.keep.ms", "3600000");
    let says = ["apply.inbox.keep.ms", "retention.ms=86400000"];
    run_files(&["check"], &scene.worker(), &[&short])
        .expect(2)
        .says(&says);
    Walpost::start(&scene.worker(), &[&short]).expect_exit(2, &says);
}

#[test]
fn offsets_are_read_set_and_forgotten_over_http() {
    let mut scene = scene("places");
    let writer = Writer::new(&scene, 2);
    writer.events(1, 10);
    let connector = sink(&scene, EFFECT);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    expect_effects(&mut scene, 10);
    let path = format!("/connectors/{}", connector.name);
    let places = format!("{path}/offsets");
    let read = |walpost: &mut Walpost| -> Vec<i64> {
        let answer = walpost.get(&places).json();
        let offsets = answer["offsets"].as_array().unwrap().iter();
        let offsets = offsets.map(|at| {
            assert_eq!(at["partition"]["kafka_topic"], scene.topic("loan"));
            at["offset"]["kafka_offset"].as_i64().unwrap()
        });
        offsets.collect()
    };
    wait::until("the offsets are stored", wait::SOON, || {
        read(&mut walpost).iter().sum::<i64>() == 10
    });
    assert_eq!(send(&mut walpost, "DELETE", &places, "").status, 400);
    assert_eq!(
        send(&mut walpost, "PUT", &format!("{path}/stop"), "").status,
        204
    );
    wait::until("it is stopped", wait::SOON, || {
        let status = walpost.get(&format!("{path}/status")).json();
        status["connector"]["state"] == "STOPPED"
    });
    let at = |partition: i32, offset: Value| {
        let partition = json!({ "kafka_topic": scene.topic("loan"), "kafka_partition": partition });
        json!({ "offsets": [{ "partition": partition, "offset": offset }] }).to_string()
    };
    for wrong in [
        at(2, json!({ "kafka_offset": 0 })),
        at(0, json!({ "kafka_offset": 1000 })),
        at(0, json!({ "lsn": 1 })),
    ] {
        let refused = send(&mut walpost, "PATCH", &places, &wrong);
        assert_eq!(refused.status, 400, "{wrong}: {}", refused.body);
    }
    let before = read(&mut walpost);
    let changed = send(
        &mut walpost,
        "PATCH",
        &places,
        &at(0, json!({ "kafka_offset": 1 })),
    );
    assert_eq!(changed.status, 200, "{}", changed.body);
    assert!(
        changed.body.contains(SKIPPED) && changed.body.contains("offsets reset"),
        "{}",
        changed.body
    );
    assert_eq!(read(&mut walpost), [1, before[1]]);
    assert_eq!(
        send(&mut walpost, "PATCH", &places, &at(1, Value::Null)).status,
        200
    );
    assert_eq!(read(&mut walpost), [1, 0]);
    assert_eq!(send(&mut walpost, "DELETE", &places, "").status, 200);
    assert_eq!(read(&mut walpost), [0; 0]);
    scene.sql("truncate effect");
    assert_eq!(
        send(&mut walpost, "PUT", &format!("{path}/resume"), "").status,
        202
    );
    expect_effects(&mut scene, 10);
    walpost.stop();
}
