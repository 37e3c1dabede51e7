//! The oldest supported servers. `make test-matrix` runs all quick tests on them.

use crate::changes;
use crate::reconcile::{reconcile, reconciliation};
use crate::sink::{UNTYPED_EFFECT, VIEW, expect_effects, sink};
use crate::support::command::run_files;
use crate::support::outbox::{Outbox, counts};
use crate::support::scene::file;
use crate::support::{Kafka, Postgres, Scene, Walpost, kafka, verification, wait};

const NO_MESSAGES: &str = "Postgres 13 does not send logical messages";

#[test]
fn kafka_3_and_postgres_13_deliver_all_but_logical_messages() {
    let kafka = Kafka::start(&kafka::Options {
        version: Some(kafka::OLDEST_VERSION),
        ..kafka::Options::default()
    });
    let scene = Scene::bare("oldest", Postgres::at_most(13, &[]), kafka);
    let mut outbox = Outbox::in_scene(scene, "outbox.sql")
        .with_faults()
        .set("verify.interval.ms", "300");
    outbox.worker = outbox.scene.worker_for(true);
    logical_messages_are_rejected(&outbox);
    an_abandoned_slot_gets_its_snapshot(&mut outbox);
    a_gap_is_recovered(&mut outbox);
    a_sink_applies_the_events(&mut outbox);
    reconciliation_runs(&outbox.scene);
    a_cutoff_is_no_evidence(&mut outbox);
}

fn logical_messages_are_rejected(outbox: &Outbox) {
    const DECODE: &str = "DecodeLogicalDecodingMessageContent";
    const PREFIXES: &str = "message.prefix.include.list";
    let Outbox { scene, worker, .. } = outbox;
    let decoding = scene.connector().set("transforms", "decode,outbox").set(
        "transforms.decode.type",
        &format!("io.debezium.connector.postgresql.transforms.{DECODE}"),
    );
    let changes = changes::connector(scene).set("table.include.list", "public.outbox");
    let listing = changes.clone().set(PREFIXES, "audit");
    for (connector, setting) in [(decoding, DECODE), (listing, PREFIXES)] {
        for command in [&["check"][..], &["preview", "--follow"]] {
            let finished = run_files(command, worker, &[&connector]);
            finished.expect(2).says(&[NO_MESSAGES, setting]);
        }
        Walpost::start(worker, &[&connector]).expect_exit(2, &[NO_MESSAGES, setting]);
    }
    run_files(&["check"], worker, &[&changes])
        .expect(0)
        .warns(&[NO_MESSAGES]);
    let accepting = changes.set("message.prefix.exclude.list", ".*");
    let report = run_files(&["check"], worker, &[&accepting]).expect(0);
    assert!(!report.text().contains(NO_MESSAGES), "{}", report.text());
}

/// Postgres 13 does not notice that the client has gone while it waits, and may complete the slot.
fn an_abandoned_slot_gets_its_snapshot(outbox: &mut Outbox) {
    outbox.insert([1]);
    let mut blocker = outbox.scene.connect();
    blocker
        .batch_execute("begin; select txid_current()")
        .unwrap();
    let mut walpost = outbox.spawn();
    outbox.scene.wait_blocked(1);
    walpost.kill();
    blocker.batch_execute("commit").unwrap();
    wait::until("the walsender has ended", wait::SOON, || {
        outbox.scene.walsender().is_none()
    });

    let mut walpost = outbox.start();
    outbox.insert([2]);
    let found = verification::through_now(&mut walpost);
    assert_eq!(verification::summary(&found), "verified 2");
    walpost.stop();
}

/// The cleanup's cutoff is read in microseconds.
fn a_gap_is_recovered(outbox: &mut Outbox) {
    outbox.scene.sql(&file("cleanup.sql"));
    outbox.scene.sql("call outbox_delete_older_than('3 days')");
    outbox.scene.drop_slot();
    outbox.insert([3]);
    outbox.deliver(4..=4);
    outbox.assert_exactly(1..=4);
    assert_eq!(counts(&outbox.json(&["verify", "--all"], 0)), "published 4");
}

fn a_sink_applies_the_events(outbox: &mut Outbox) {
    outbox.scene.sql(&file("inbox.sql"));
    outbox.scene.sql(VIEW);
    let sink = sink(&outbox.scene, UNTYPED_EFFECT).set("topics", &outbox.topic());
    let mut walpost = Walpost::start(&outbox.worker, &[&sink]);
    expect_effects(&mut outbox.scene, 4);
    walpost.stop();
}

/// The default of `reconcile.keep.ms` does not fit into an interval literal before Postgres 15.
fn reconciliation_runs(scene: &Scene) {
    let query = "SELECT 'k' AS key, 1 AS version, 'A' AS state";
    let connector = reconciliation(scene, query).set("reconcile.log", query);
    reconcile(scene, &["--all"], &connector).expect(0);
}

/// The session stays idle after its deletes, so the statistics may never count them.
fn a_cutoff_is_no_evidence(outbox: &mut Outbox) {
    // The event is backdated, so that its cleanup's cutoff clearly precedes the gap.
    (outbox.scene).sql("alter table outbox alter created_at set default now() - interval '2 days'");
    outbox.deliver(5..=5);
    outbox.scene.drop_slot();
    (outbox.scene).sql("alter table outbox alter created_at set default now()");
    outbox.insert([6, 7]);
    outbox.scene.sql("call outbox_delete_older_than('1 day')");
    outbox.scene.sql("delete from outbox where version = 6");
    let refused = outbox.run(&["recover"]).expect(3);
    refused.says(&["before Postgres 15", "--force"]);
}
