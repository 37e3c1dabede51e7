//! `walpost dlq` for sinks.

use crate::sink::{EFFECT, VERSIONED_EFFECT, Writer, expect_effects, scene, sink};
use crate::support::command::{run_files, show_files};
use crate::support::{Walpost, wait};

#[test]
fn dead_letters_of_a_sink_are_applied_after_all_or_given_up() {
    let mut scene = scene("dlq");
    scene.sql("alter table effect add constraint known check (status <> 'LOST')");
    let writer = Writer::new(&scene, 1);
    for (version, status) in [(1, "OK"), (3, "LOST"), (2, "LOST"), (4, "OK"), (5, "LOST")] {
        let value = format!(r#"{{"status": "{status}", "note": "planted-payload"}}"#);
        writer.send(&format!("A{version}"), "A", version, &value);
    }
    writer.flush();
    let connector = sink(&scene, VERSIONED_EFFECT)
        .set("apply.versions", "delta")
        .set("errors.deadletterqueue.order", "none")
        .set("errors.tolerance", "all")
        .set(
            "errors.deadletterqueue.topic.name",
            &format!("{}-letters", scene.name),
        );
    let worker = scene.worker();
    let dlq = |words: &[&str]| {
        let (action, which) = words.split_first().unwrap();
        let mut command = vec!["dlq", action];
        command.extend(which);
        run_files(&command, &worker, &[&connector])
    };
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing("dead-letter topic");
    // 3 waits for 2, which is refused.
    wait::until("a letter is there", wait::SOON, || {
        dlq(&["list"]).stdout.contains("id=A2")
    });
    dlq(&["list"])
        .expect(0)
        .says(&["pending", "key=A", "23514"]);
    show_files(&["dlq", "show"], &worker, &[&connector])
        .expect(0)
        .says(&["planted-payload", "LOST"]);
    dlq(&["replay", "--id", "A2"])
        .expect(4)
        .says(&["A2", "23514"]);
    scene.sql("alter table effect drop constraint known");
    dlq(&["replay", "--all"])
        .expect(0)
        .says(&["replayed 1 dead letter"]);
    expect_effects(&mut scene, 5);
    let order =
        "select count(*) from (select version, row_number() over (order by place) n from effect) e
                 where version = n";
    assert_eq!(scene.number(order), Some(5));
    dlq(&["replay", "--all"])
        .expect(2)
        .says(&["no dead letter matches"]);
    dlq(&["list", "--all"]).expect(0).says(&["replayed"]);
    writer.send("B1", "B", 1, "no JSON");
    writer.flush();
    wait::until("another is there", wait::SOON, || {
        dlq(&["list"]).stdout.contains("id=B1")
    });
    dlq(&["discard", "--id", "B1"])
        .expect(0)
        .says(&["discarded 1 dead letter"]);
    assert_eq!(dlq(&["list"]).expect(0).stdout, "");
    walpost.stop();
}

#[test]
fn a_replay_shares_transactions_and_keeps_only_rejected_records() {
    let mut scene = scene("dlq");
    scene.sql(
        "alter table effect add constraint closed check (false), add check (event_id <> 'E203')",
    );
    Writer::new(&scene, 1).events(1, 205);
    let connector = sink(&scene, EFFECT)
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &scene.topic("dlq"))
        .set("errors.deadletterqueue.order", "none");
    let worker = scene.worker();
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing("dead-letter");
    // Each record takes several round trips, so the deadline is on progress.
    let mut letters = scene.tail("dlq");
    for count in 1..=205 {
        letters.at_least(count);
    }
    walpost.stop();
    scene.sql("alter table effect drop constraint closed");
    run_files(&["dlq", "replay", "--all"], &worker, &[&connector])
        .expect(4)
        .says(&["replayed 204", "E203"]);
    expect_effects(&mut scene, 204);
    assert!(scene.number("select count(distinct xmin::text) from effect") < Some(10));
    let left = run_files(&["dlq", "list"], &worker, &[&connector]).says(&["E203"]);
    assert_eq!(left.stdout.lines().count(), 1);
}
