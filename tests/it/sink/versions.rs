//! `apply.versions`: events take effect in the order of their versions.

use crate::sink::{VERSIONED_EFFECT, Writer, expect_effects, scene, sink};
use crate::support::command::run_files;
use crate::support::{Scene, Walpost, consumer, wait};

const OK: &str = r#"{"status": "OK"}"#;

/// The versions that a loan's events were applied with, in order.
fn versions(scene: &mut Scene, key: &str) -> Vec<i64> {
    let rows = "select version from effect where key = $1 order by place";
    let rows = scene.client().query(rows, &[&key]).unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[track_caller]
fn expect(scene: &mut Scene, key: &str, expected: &[i64]) {
    let mut seen = Vec::new();
    let began = std::time::Instant::now();
    while seen != expected {
        assert!(
            began.elapsed() < wait::SOON,
            "{key}: {seen:?}, not {expected:?}"
        );
        seen = versions(scene, key);
        std::thread::sleep(wait::POLL);
    }
}

#[test]
fn deltas_wait_for_the_ones_before_them() {
    let mut scene = scene("delta");
    let writer = Writer::new(&scene, 2);
    for version in [3, 1, 2, 5, 3, 2] {
        writer.send(&format!("A{version}"), "A", version, OK);
    }
    for version in 1..=300 {
        writer.send(&format!("B{version}"), "B", version, OK);
    }
    writer.flush();
    let connector = sink(&scene, VERSIONED_EFFECT).set("apply.versions", "delta");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    expect(&mut scene, "A", &[1, 2, 3]);
    expect(&mut scene, "B", &(1..=300).collect::<Vec<_>>());
    let metrics = |walpost: &mut Walpost| walpost.metrics().text().to_owned();
    wait::until("one event waits, two came again", wait::SOON, || {
        let text = metrics(&mut walpost);
        let has = |metric: &str, value: &str| {
            let mut lines = text.lines().filter(|line| line.starts_with(metric));
            lines.any(|line| line.ends_with(value))
        };
        has("walpost_waiting_events{", " 1")
            && has("walpost_duplicate_events_total{", " 2")
            && has("walpost_lag_records{", " 0")
    });
    writer.send("A4", "A", 4, OK);
    writer.flush();
    expect(&mut scene, "A", &[1, 2, 3, 4, 5]);
    let whole =
        "select count(*) from effect where key = 'A' and type = 'LoanChanged' and status = 'OK'";
    assert_eq!(scene.number(whole), Some(5), "what waited lost nothing");
    walpost.stop();
}

/// The event that released it takes effect, those behind it wait on.
#[test]
fn a_refused_event_that_had_waited_is_a_dead_letter_by_itself() {
    let mut scene = scene("waited");
    scene.sql("alter table effect add constraint known check (status <> 'LOST')");
    let writer = Writer::new(&scene, 1);
    writer.send("A2", "A", 2, r#"{"status": "LOST"}"#);
    for version in [3, 1] {
        writer.send(&format!("A{version}"), "A", version, OK);
    }
    writer.flush();
    let letters = format!("{}-letters", scene.name);
    let connector = sink(&scene, VERSIONED_EFFECT)
        .set("apply.versions", "delta")
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &letters)
        .set("errors.deadletterqueue.order", "none");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("dead-letter topic");
    expect(&mut scene, "A", &[1]);
    let found = consumer::read(&scene.kafka.bootstrap(), &[&letters]);
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].header("id"), Some("A2"));
    assert_eq!(found[0].header("version"), Some("2"));
    assert_eq!(found[0].key_text(), "A");
    assert_eq!(found[0].json()["status"], "LOST");
    assert_eq!(
        scene.number("select count(*) from inbox_waiting where event_id = 'A3'"),
        Some(1)
    );
    // Mended at the source and sent again.
    writer.send("A2b", "A", 2, OK);
    writer.flush();
    expect(&mut scene, "A", &[1, 2, 3]);
    walpost.stop();
}

#[test]
fn a_repair_of_many_keys_is_applied_in_batches_that_isolate_rejected_events() {
    let mut scene = scene("batches");
    scene.sql("alter table effect add constraint known check (status <> 'LOST')");
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    for number in 1..=400 {
        let key = format!("K{number:03}");
        for version in [3, 2] {
            let value = match (number, version) {
                (350, 2) | (360, 3) => r#"{"status": "LOST"}"#,
                _ => OK,
            };
            writer.send(&format!("{key}v{version}"), &key, version, value);
        }
    }
    writer.flush();
    let letters = format!("{}-letters", scene.name);
    let connector = sink(&scene, VERSIONED_EFFECT)
        .set("apply.versions", "delta")
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &letters)
        .set("errors.deadletterqueue.order", "none");
    let mut walpost = Walpost::start(&worker, &[&connector]);
    let waiting = "select count(*) from inbox_waiting";
    wait::until("all wait", wait::SOON, || {
        scene.number(waiting) == Some(800)
    });
    walpost.stop();
    scene.sql("select inbox_repair(consumer, aggregate, 0, 1) from inbox_aggregate");

    // Like another task, this session has one aggregate, and then needs waiting events and later aggregates.
    let mut other = scene.connect();
    other
        .batch_execute("begin; select from inbox_aggregate where aggregate = 'K050' for update")
        .unwrap();
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing("dead-letter topic");
    scene.wait_blocked(1);
    other
        .batch_execute(
            "select from inbox_waiting where aggregate >= 'K050' for update nowait;
             select from inbox_aggregate where aggregate > 'K050' for update nowait;
             commit",
        )
        .unwrap();

    expect_effects(&mut scene, 797);
    let transactions = "select count(distinct xmin::text) from effect where key <= 'K300'";
    assert_eq!(scene.number(transactions), Some(3), "200 events in each");
    let reordered = "select count(*) from effect a join effect b using (key)
                     where a.version < b.version and a.place > b.place";
    assert_eq!(scene.number(reordered), Some(0));
    assert!(versions(&mut scene, "K350").is_empty());
    assert_eq!(versions(&mut scene, "K360"), [2]);
    assert_eq!(scene.number(waiting), Some(1), "version 3 of K350");
    let found = consumer::read(&scene.kafka.bootstrap(), &[&letters]);
    let mut ids: Vec<_> = found.iter().map(|letter| letter.header("id")).collect();
    ids.sort_unstable();
    assert_eq!(ids, [Some("K350v2"), Some("K360v3")]);
    walpost.stop();
}

#[test]
fn a_snapshot_passes_over_older_ones() {
    let mut scene = scene("snapshots");
    let writer = Writer::new(&scene, 1);
    for version in [2, 5, 4, 5, 7] {
        writer.send(&format!("A{version}"), "A", version, OK);
    }
    writer.flush();
    let connector = sink(&scene, VERSIONED_EFFECT).set("apply.versions", "snapshot");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    // Version 7 is the last record, so it is the sentinel for the older ones.
    expect(&mut scene, "A", &[2, 5, 7]);
    walpost.stop();
}

#[test]
fn leaving_delta_while_events_wait_needs_a_repair_and_then_applies_them() {
    let mut scene = scene("leftovers");
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    for (key, version) in [("A", 1), ("A", 3), ("A", 4), ("A", 7), ("B", 5)] {
        writer.send(&format!("{key}{version}"), key, version, OK);
    }
    writer.flush();
    let with = |versions: &str| sink(&scene, VERSIONED_EFFECT).set("apply.versions", versions);
    let [delta, none, snapshot] = ["delta", "none", "snapshot"].map(with);
    let mut walpost = Walpost::start(&worker, &[&delta]);
    let waiting = "select count(*) from inbox_waiting";
    wait::until("they wait", wait::SOON, || scene.number(waiting) == Some(4));
    scene.sql("update inbox_waiting set since = since - interval '1 hour'");
    wait::until("the alarm names the repair", wait::SOON, || {
        walpost.get("/status").body.contains("inbox_repair")
    });
    walpost.stop();

    writer.send("A8", "A", 8, OK);
    writer.flush();
    let refusal = ["4 events still wait", "inbox_repair"];
    Walpost::start(&worker, &[&none]).expect_exit(2, &refusal);
    let refused = run_files(&["check"], &worker, &[&snapshot])
        .expect(2)
        .says(&refusal);
    expect(&mut scene, "A", &[1]);

    scene.sql(&refused.scripts(": inbox: ")[0]);
    run_files(&["check"], &worker, &[&none]).expect(0);
    let mut walpost = Walpost::start(&worker, &[&none]);
    expect(&mut scene, "A", &[1, 3, 4, 7, 8]);
    expect(&mut scene, "B", &[5]);
    assert_eq!(scene.number(waiting), Some(0));
    walpost.stop();
}
