//! This build resumes from everything that a release stored.

use std::path::Path;

use super::scenario::{self, RECORDED_LSN, other_source, request, wait_body};
use super::{fixtures, releases, root, surface};
use crate::reconcile::{expect, reconcile, reconciliation};
use crate::sink::{Writer, expect_effects};
use crate::support::command::run_files;
use crate::support::{Kafka, Postgres, Scene, Walpost, cleanup, wait};

/// The recorded event U1 has no version.
const UNVERSIONED: &str = "have no header version";

pub(crate) fn resume_every_release() {
    for release in releases() {
        let mut scene = fixtures::restore(&release);
        // One partition each, so that events of different aggregates have an order too.
        let topics = ["order", "file", "cluster"].map(|name| (scene.topic(name), 1));
        scene.kafka.create_topics(&topics, &[]);
        for store in ["", "_file", "_cluster"] {
            let slot = format!("{}{store}", scene.name);
            scene.sql(&format!(
                "select pg_create_logical_replication_slot('{slot}', 'pgoutput')"
            ));
        }
        // The slots hold event 10, but the stored offsets are past it.
        scene.event("c", 10);
        assert!(scene.position() < RECORDED_LSN);
        scenario::advance_wal(&mut scene, RECORDED_LSN + 0x100_0000);
        wal_evidence(&mut scene, &release);
        scene.event("a", 11);
        scene.event("b", 12);
        offsets_topic_and_dlq(&scene);
        offsets_file(&scene, &release);
        if scenario::has_sinks(&release) {
            config_and_status_topics(&scene);
            inbox_and_reports(&mut scene, &release);
        }
        if scenario::has_checkpoints(&release) {
            key_hashes(&mut scene);
            consumer_group_mark(&mut scene, &release);
            cleanup_cutoff(&scene, &release);
        }
        if release.join(scenario::RECOVERING).exists() {
            recovery_mark(&mut scene, &release);
        }
    }
}

#[track_caller]
fn expect_events(scene: &Scene, aggregate: &str, expected: &[i64]) {
    let mut tail = scene.tail(aggregate);
    let records = tail.exactly(expected.len());
    let numbers: Vec<_> = records
        .iter()
        .filter_map(|record| record.json()["n"].as_i64())
        .collect();
    assert_eq!(numbers, expected);
}

/// Only the commit in the offset reveals that this server has other WAL than the recorded one.
fn wal_evidence(scene: &mut Scene, release: &Path) {
    let offsets = fixtures::offsets(release);
    if offsets.iter().any(|it| fixtures::last_commit(it).is_some()) {
        let source = scenario::source(scene).stopping_at_gaps();
        run_files(&["run"], &scene.worker(), &[&source]).says(&["has other commits"]);
        fixtures::confirm_commits(scene, &offsets);
    }
}

fn offsets_topic_and_dlq(scene: &Scene) {
    let source = scenario::source(scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&source]).allowing("dead-letter");
    // Aggregate a is still blocked; b was released by the discard.
    expect_events(scene, "order", &[12]);
    walpost.stop();
    run_files(&["dlq", "replay", "--all"], &scene.worker(), &[&source]).expect(0);
    expect_events(scene, "order", &[12, 2, 3, 11]);
}

fn offsets_file(scene: &Scene, release: &Path) {
    let file = cleanup::folder("offsets").join("offsets");
    std::fs::copy(release.join("offsets"), &file).unwrap();
    let mut walpost = Walpost::start(
        &scene.worker().positions_in(&file),
        &[&other_source(scene, "file")],
    );
    expect_events(scene, "file", &[11, 12]);
    walpost.stop();
}

fn config_and_status_topics(scene: &Scene) {
    let mut walpost = scenario::cluster_worker(scene);
    let path = format!("/connectors/{}_cluster", scene.name);
    wait_body(&mut walpost, &format!("{path}/status"), "PAUSED");
    wait_body(
        &mut walpost,
        &format!("{path}/topics"),
        &scene.topic("cluster"),
    );
    assert!(scene.records("cluster").is_empty());
    request(&mut walpost, "PUT", &format!("{path}/resume"), "");
    expect_events(scene, "cluster", &[11, 12]);
    walpost.stop();
}

/// The consumer group has no offsets, so only the release's inbox rows prevent duplicates.
fn inbox_and_reports(scene: &mut Scene, release: &Path) {
    let sink = scenario::sink(scene);
    run_files(&["dlq", "replay", "--all"], &scene.worker(), &[&sink]).expect(0);
    assert_eq!(
        scene.number("select count(*) from effect where event_id = 'B1'"),
        Some(1)
    );
    // That ran on the release's SQL; the rest runs after an update.
    scenario::install(scene, root(), "outbox.sql");
    fixtures::produce_missing_version(scene);
    let changed_defaults = |scene: &Scene| {
        let checked = run_files(&["check"], &scene.worker(), &[&sink]);
        checked.stdout.matches(": changed default: ").count()
    };
    // One release is enough of those that do not store the hash of the statement.
    let lacks_statement = release.ends_with("bc0ea161");
    if lacks_statement {
        assert_eq!(changed_defaults(scene), 1, "only that of JSON's null");
    }
    let reports = "select count(*) from reconcile_report";
    let recorded = scene.number(reports);
    let mut walpost = Walpost::start(&scene.worker(), &[&sink, &scenario::reconciler(scene)])
        .allowing(UNVERSIONED);
    expect_effects(scene, 5);
    if lacks_statement {
        assert_eq!(changed_defaults(scene), 0);
    }
    if scenario::has_checkpoints(release) {
        let duplicates = walpost.metrics().sum("walpost_duplicate_events_total", &[]);
        assert_eq!(duplicates, 0.0, "the sink resumes at its checkpoint");
    }
    wait::until("a report is added", wait::SOON, || {
        scene.number(reports) > recorded
    });
    assert_eq!(
        scene.number(&format!("{reports} where since = '-infinity'")),
        Some(1)
    );
    walpost.stop();
}

/// The recorded event U1 is a duplicate with its own key, and an id collision with another.
fn key_hashes(scene: &mut Scene) {
    let writer = Writer::to(scene, "loan");
    let sink = scenario::sink(scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&sink]).allowing(UNVERSIONED);
    let mut send = |key: &str, metric: &str| {
        writer.send("U1", key, 0, r#"{"status": "OK"}"#);
        writer.flush();
        walpost.allow("dead-letter");
        wait::until(metric, wait::SOON, || {
            walpost.metrics().sum(metric, &[]) == 1.0
        });
    };
    send("U", "walpost_duplicate_events_total");
    send("other", "walpost_dead_letters_total");
    walpost.stop();
    expect_effects(scene, 5);
}

/// Only the mark reveals that the sink has run with another inbox. Without it, the sink would skip to the offset.
fn consumer_group_mark(scene: &mut Scene, release: &Path) {
    scene.sql("truncate inbox, inbox_aggregate, inbox_waiting, effect");
    fixtures::restore_sink_commit(scene, release);
    let (worker, sink) = (scene.worker(), scenario::sink(scene));
    Walpost::start(&worker, &[&sink]).expect_exit(2, &["has a checkpoint", "offsets reset"]);
    run_files(&["offsets", "reset"], &worker, &[&sink]).expect(0);
    let mut walpost = Walpost::start(&worker, &[&sink])
        .allowing("dead-letter")
        .allowing(UNVERSIONED);
    expect_effects(scene, 5);
    walpost.stop();
}

/// Of two rows without events, only the one that changed after the recorded cutoff is a difference.
fn cleanup_cutoff(scene: &Scene, release: &Path) {
    let cutoff = fixtures::cleanup_cutoff(release);
    let business = format!(
        "SELECT key, 1 AS version, 'A' AS state FROM (VALUES ('old', -1), ('new', 1)) AS t (key, hours)
         WHERE timestamptz '{cutoff}' + hours * interval '1 hour' >= :since"
    );
    let log = "SELECT aggregateid AS key, version, type AS state FROM outbox WHERE aggregatetype = 'none'";
    let file = reconciliation(scene, &business).set("reconcile.log", log);
    expect(
        reconcile(scene, &["--all"], &file),
        3,
        &[
            "MISSING_EVENT   new  business v1 A, log none",
            "2 keys, 1 difference, 0 in flight, 1 unknown (older than the outbox cleanup)",
        ],
    );
}

/// The slot is ahead of the offset. Only the mark reveals that a recovery created it in place of a lost one.
fn recovery_mark(scene: &mut Scene, release: &Path) {
    let file = cleanup::folder("offsets").join("offsets");
    std::fs::copy(release.join(scenario::RECOVERING), &file).unwrap();
    let source = scenario::recovering_source(scene);
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{}', 'pgoutput')",
        source.name
    ));
    let words = ["recover", "--force", "--format", "json"];
    let finished = run_files(&words, &scene.worker().positions_in(&file), &[&source]).expect(0);
    let result: serde_json::Value = serde_json::from_str(&finished.stdout).unwrap();
    assert_eq!(result["cause"], "slot_missing", "{result}");
}

#[test]
fn the_sql_of_every_release_is_updated_in_place() {
    // The partitioned outbox of the releases up to 0.5.0 needs Postgres 14.
    let postgres = Postgres::shared_at_least(14);
    let empty_database = || Scene::bare("upgrade", postgres.clone(), Kafka::shared());
    for outbox in ["outbox.sql", "outbox_partitioned.sql"] {
        let mut fresh = empty_database();
        scenario::install(&mut fresh, root(), outbox);
        let fresh = surface::sql(&mut fresh);
        for release in releases() {
            let mut scene = empty_database();
            scenario::install(&mut scene, &release, outbox);
            let before = surface::sql(&mut scene);
            assert!(before.is_subset(&fresh), "{:?}", before.difference(&fresh));
            scene.sql(
                "insert into outbox (aggregatetype, aggregateid, type, created_at)
                 values ('order', 'old', 'T', now() - interval '9 days'), ('order', 'new', 'T', now())",
            );
            scenario::install(&mut scene, root(), outbox);
            // Only new tables get `seq`, and the function that draws it for their partitions.
            let mut expected = fresh.clone();
            let is_for_seq =
                |line: &str| line.contains("outbox.seq ") || line.contains("next_seq(");
            expected.retain(|line| before.contains(line) || !is_for_seq(line));
            assert_eq!(surface::sql(&mut scene), expected);
            assert_eq!(scene.number("select count(*) from outbox"), Some(2));
            scene.sql("call outbox_delete_older_than('3 days')");
            assert_eq!(
                scene.number("select count(outbox_resend(id)) from outbox"),
                Some(1)
            );
        }
    }
}
