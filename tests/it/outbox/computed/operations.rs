//! The operations that need a row's key or topic, when no stored column has them.

use super::{PAYLOAD, json_lines};
use crate::support::command::PAYLOAD_MARKER;
use crate::support::outbox::{Outbox, counts};
use crate::support::{verification, wait};

fn outbox() -> Outbox {
    let mut outbox = Outbox::new("computed");
    outbox.scene.sql(
        "drop table outbox cascade;
         create table outbox (id uuid primary key default gen_random_uuid(), meta json, body text,
             version int, kind text default 'order', created_at timestamptz default now(), sent bool)",
    );
    outbox.connector = outbox
        .connector
        .router("computed.text.aggregateid", "k${meta.key}")
        .router("computed.text.aggregatetype", "${meta.topic}")
        .router(
            "computed.json.v",
            r#"{"n":${meta.n},"at":${created_at},"data":${body|json}}"#,
        )
        .router(PAYLOAD, "v");
    outbox
}

/// Inserts the events in one statement. Event `n` has the key `k{n % 3}` and the version `n / 3`, so keys
/// share their versions. Postgres cannot extract any member of `meta`.
fn insert(outbox: &mut Outbox, topic: &str, events: &[i64], body: &str) {
    outbox.scene.sql(&format!(
        r#"insert into outbox (meta, body, version)
           select format('{{"nul":"\u0000","key":%s,"topic":"{topic}","n":%s}}', n % 3, n)::json, '{body}', n / 3
           from unnest(array{events:?}) n"#
    ));
}

fn states_of_key(outbox: &Outbox, key: &str) -> String {
    let events = json_lines(outbox.run(&["locate", "--key", key, "--format", "json"]));
    Vec::from_iter(events.iter().map(|event| event["state"].as_str().unwrap())).join(" ")
}

#[test]
fn recovery_repair_locate_and_check_use_the_computed_key_and_topic() {
    let mut outbox = outbox().with_faults();
    let mut walpost = outbox.start();
    insert(&mut outbox, "order", &[1, 2], "1");
    outbox.catch_up();
    walpost.stop();
    outbox.scene.drop_slot();
    insert(&mut outbox, "order", &[7, 8, 5, 4], "1");
    insert(&mut outbox, "refund", &[5], "1");
    let log = outbox.run(&["recover"]).expect(0).stderr;
    assert!(!log.contains("not guaranteed"), "{log}");
    outbox.assert_exactly([1, 2, 4, 5, 7, 8]);

    insert(&mut outbox, "order", &[13, 14, 11, 10], "1");
    outbox.skip_backlog();
    outbox.start().stop();
    assert_eq!(
        states_of_key(&outbox, "k1"),
        "published published published missing missing"
    );
    outbox
        .run(&["verify", "--all", "--repair"])
        .says(&["repaired 4 events"]);
    outbox.assert_exactly([1, 2, 4, 5, 7, 8, 10, 11, 13, 14]);

    const REORDERS: &str = "repeated within a key";
    let check = outbox
        .run(&["check"])
        .says(&["the outbox and 2 topics"])
        .text();
    assert!(!check.contains(REORDERS), "{check}");
    insert(&mut outbox, "fresh", &[1, 1], "1");
    outbox
        .run(&["check"])
        .says(&[REORDERS, &outbox.scene.topic("fresh")]);
}

#[test]
fn a_poison_value_blocks_its_computed_key_and_stays_unsent_until_its_replay() {
    const KEYLESS: &str = "7b1c0e52-3a41-4c6e-9d10-5f2a8e4b6c01";
    // Routing by a stored column leaves the computed `aggregatetype` without effect.
    let outbox = outbox().allowing_codes(&["config_warning", "event_dead_lettered"]);
    let letters = outbox.scene.topic("dead");
    let mut outbox = outbox
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &letters)
        .set(
            "mark.sent.statement",
            "UPDATE outbox SET sent = true WHERE id = ANY (:ids)",
        )
        .set("mark.unsent.condition", "sent IS NULL")
        .set("verify.interval.ms", "1000")
        .set("transforms.outbox.route.by.field", "kind");
    let wait_unsent = |outbox: &mut Outbox, count: i64| {
        wait::until("the delivered rows are marked", wait::SOON, || {
            outbox
                .scene
                .number("select count(*) from outbox where sent is null")
                == Some(count)
        });
    };
    let mut walpost = outbox.start();
    outbox
        .scene
        .sql(&format!("insert into outbox (id) values ('{KEYLESS}')"));
    insert(&mut outbox, "order", &[1], PAYLOAD_MARKER);
    insert(&mut outbox, "order", &[4, 2], "1");
    wait_unsent(&mut outbox, 3);
    let verified = verification::through_now(&mut walpost);
    assert_eq!(verified["missing_events"], 0, "{verified}");
    walpost.stop();
    let log = walpost.log();
    assert!(!log.contains(PAYLOAD_MARKER));
    for consequence in ["blocks no later event", "its aggregate follow it"] {
        assert_eq!(log.matches(consequence).count(), 1, "{log}");
    }
    outbox.assert_exactly([2]);
    assert_eq!(states_of_key(&outbox, "k1"), "dead_lettered dead_lettered");
    // The first row with the routing value is poison.
    outbox.run(&["check"]).says(&["the outbox and 1 topic"]);

    let mut outbox = outbox.set("transforms.outbox.computed.json.v", r#"{"n":${meta.n}}"#);
    outbox.scene.sql("delete from outbox where body is null");
    outbox.run(&["dlq", "discard", "--id", KEYLESS]).expect(0);
    outbox.run(&["dlq", "replay", "--all"]).expect(0);
    outbox.assert_exactly([1, 4, 2]);
    wait_unsent(&mut outbox, 0);
    assert_eq!(counts(&outbox.json(&["verify", "--all"], 0)), "published 3");
}
