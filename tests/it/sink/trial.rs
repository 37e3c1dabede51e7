//! `walpost check` fails where the sink would stop, and only there.

use super::{EFFECT, Writer, expect_effects, scene, sink};
use crate::support::command::run_files;
use crate::support::{Connector, Walpost};

#[test]
fn check_fails_at_a_record_that_the_sink_has_yet_to_pass() {
    const RESET: &str = "consumer.override.auto.offset.reset";
    let mut scene = scene("trial");
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    let connector = sink(&scene, EFFECT);
    let check = |connector: &Connector| run_files(&["check"], &worker, &[connector]);
    let with = |name: &str, value: &str| connector.clone().set(name, value);
    writer.send("first", "L", 0, "PRIVATE");
    writer.events(1, 30);
    let failed = check(&connector)
        .expect(4)
        .says(&["FAIL", "offset 0: the record is not valid JSON"]);
    assert!(!failed.text().contains("PRIVATE"));
    check(&with("errors.tolerance", "all")).expect(0);
    check(&with(RESET, "latest")).expect(0);
    check(&with(RESET, "none"))
        .expect(2)
        .says(&["has no stored offset"]);

    let raw = with("apply.statement", "select length(:value)");
    writer.events(31, 5100);
    check(&raw)
        .expect(0)
        .says(&["not checked: a part of the backlog"]);
    writer.send("last", "L", 0, "{}");
    writer.raw(&[("eventType", b"\xff")], |record| record);
    check(&raw).expect(4).says(&["offset 5102"]);
    assert_eq!(scene.number("select count(*) from inbox"), Some(0));
}

#[test]
fn check_fails_at_a_record_that_the_inbox_rejects() {
    let scene = scene("trial");
    let writer = Writer::new(&scene, 1);
    writer.events(1, 5);
    writer.send("E2", "L2", 0, "{}");
    writer.events(6, 9);
    let check = || run_files(&["check"], &scene.worker(), &[&sink(&scene, EFFECT)]);
    check().expect(4).says(&["offset 5: id collision"]);

    let mut running = scene.connect();
    let name = sink(&scene, EFFECT).name;
    let applying = format!("begin; select inbox_accept('{name}', 'E1')");
    running.batch_execute(&applying).unwrap();
    check().expect(0).says(&["not checked: the backlog"]);
}

#[test]
fn check_fails_at_a_cast_or_a_gap_without_running_the_statement() {
    let mut scene = scene("trial");
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    let check = |connector: &Connector| run_files(&["check"], &worker, &[connector]);
    scene
        .sql("create procedure apply(text) language sql as 'insert into effect (key) values ($1)'");
    let [fitting, call, cast] = [
        EFFECT,
        "call apply(:key)",
        "insert into effect (version) values ((:payload->>'status')::bigint)",
    ]
    .map(|statement| sink(&scene, statement));
    writer.events(1, 3);
    let failed = check(&cast).expect(4).says(&["offset 0", "22P02"]);
    assert!(!failed.text().contains("ON_LOAN"));
    check(&fitting).expect(0);
    check(&call).expect(0);
    let drawn = "select count(*) from effect_place_seq where is_called";
    assert_eq!(scene.number(drawn), Some(0));

    let mut walpost = Walpost::start(&worker, &[&fitting]);
    expect_effects(&mut scene, 3);
    walpost.stop();
    // The statement never sees a duplicate.
    writer.events(1, 3);
    check(&cast).expect(0);
    scene.kafka.delete_records(&writer.topic, 0, 5);
    check(&fitting).expect(3).says(&["the sink would stop"]);
}
