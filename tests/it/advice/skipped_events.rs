//! Events that an operator skips by setting an outbox's offset are reported until a dismissal.

use serde_json::{Value, json};

use crate::support::advice::{Step, paste};
use crate::support::command::{Finished, run};
use crate::support::connector::write_files;
use crate::support::outbox::{Outbox, counts, insert};
use crate::support::table_oracle::advice::{self, Shell};
use crate::support::{Walpost, http, wait};

const WARNING: &str = "the offset was set past events";

fn set_offset(outbox: &Outbox, position: i64) -> Finished {
    let lsn = format!("{:X}/{:X}", position >> 32, position & 0xffff_ffff);
    let files = write_files(&outbox.worker, &[&outbox.connector]);
    let mut words = vec!["offsets", "set"];
    words.extend(files.iter().map(String::as_str));
    words.push(&lsn);
    run(&words).expect(0)
}

fn is_warned(walpost: &mut Walpost) -> bool {
    walpost.get("/status").body.contains(WARNING)
}

#[track_caller]
fn dismiss_as_only_step(walpost: &mut Walpost) {
    let status = walpost.get("/status").json();
    let problem = &status["verdict"]["connectors"][0]["problems"][0];
    let advice = problem["next_step"].as_str().unwrap();
    assert!(
        advice.contains("Every row that still exists is in Kafka"),
        "{status}"
    );
    let steps = Step::listed_in(problem);
    assert!(steps.len() == 1 && steps[0].is_manual, "{problem}");
    paste(&steps[0].text, walpost.port()).expect(0);
    assert!(!is_warned(walpost));
}

fn send(walpost: &mut Walpost, method: &str, path: &str, body: &str) {
    let json = [("Content-Type", "application/json")];
    let answer = http::send(walpost.port(), method, path, &json, body).unwrap();
    assert!(answer.status < 300, "{answer:?}");
}

#[test]
fn the_advised_recovery_publishes_a_skipped_transaction_and_leaves_the_rest_to_the_slot() {
    for exactly_once in [false, true] {
        let mut outbox = Outbox::new("skipped")
            .with_faults()
            .set("offset.gap.strategy", "stop");
        outbox.worker = outbox.scene.worker_for(exactly_once);
        let limit = [("max.message.bytes", "2000")];
        outbox.scene.kafka.create_topic(&outbox.topic(), 1, &limit);
        outbox.deliver(1..=1);
        outbox.scene.sql(&format!(
            "begin;
             insert into outbox (aggregatetype, aggregateid, type, payload, version)
             values ('order', 'k2', 'T', jsonb_build_object('n', 2, 'text', repeat('x', 5000)), 2);
             {};
             commit",
            insert("outbox", [3])
        ));
        outbox.spawn().expect_exit(4, &["poison_event"]);
        let after_poison = outbox.scene.position();
        outbox.insert([5]);

        let output = set_offset(&outbox, after_poison).text();
        // The update gives the row a transaction id that follows the offset.
        outbox
            .scene
            .sql("update outbox set payload = payload - 'text' where version = 2");
        let preview = outbox.json(&["recover", "--dry-run"], 0);
        assert_eq!(counts(&preview), "published 1, pending 1, missing 2");
        assert_eq!(
            counts(&outbox.json(&["verify", "--all"], 3)),
            counts(&preview)
        );
        let commands = Vec::from_iter(output.lines().filter_map(advice::command));
        assert_eq!(commands.len(), 1, "{output}");
        let printed = Shell::default().paste(&commands[0], 0).unwrap();
        assert!(printed.contains("published 2 rows"), "{printed}");

        let mut walpost = outbox.start();
        outbox.catch_up();
        dismiss_as_only_step(&mut walpost);
        walpost.stop();
        outbox.assert_exactly([1, 2, 3, 5]);
    }
}

#[test]
fn the_advised_recovery_publishes_old_skipped_events_but_no_expired_ones() {
    let mut outbox = Outbox::new("skipped").with_faults();
    // One transaction, which the offset knows as delivered even if no sample follows it.
    outbox.deliver(1..=3);
    outbox.expire();
    outbox
        .scene
        .sql("alter table outbox alter created_at set default now() - interval '30 days'");
    outbox.insert(4..=5);
    outbox.skip_backlog();
    assert_eq!(
        counts(&outbox.json(&["recover"], 0)),
        "unknown 3, missing 2"
    );
    outbox.assert_exactly(4..=5);
}

#[test]
fn the_warning_outlasts_restarts_until_a_recovery_has_compared_all_rows() {
    let mut outbox = Outbox::new("skipped")
        .with_faults()
        .set("snapshot.mode", "no_data");
    // As in Debezium's table, no column dates a row.
    outbox.scene.sql("alter table outbox drop created_at");
    outbox.deliver(1..=1);
    let mut walpost = outbox.start();
    outbox.catch_up();
    let name = outbox.scene.name.clone();
    let path = format!("/connectors/{name}/offsets");
    let stop = |walpost: &mut Walpost| {
        send(walpost, "PUT", &format!("/connectors/{name}/stop"), "");
        wait::until("the connector has stopped", wait::SOON, || {
            let status = walpost.get(&format!("/connectors/{name}/status")).json();
            status["connector"]["state"] == "STOPPED"
        });
    };
    let patch_and_resume = |walpost: &mut Walpost, offsets: &Value| {
        send(walpost, "PATCH", &path, &offsets.to_string());
        send(walpost, "PUT", &format!("/connectors/{name}/resume"), "");
        walpost.wait_streaming();
    };
    stop(&mut walpost);
    let unchanged = walpost.get(&path).json();
    patch_and_resume(&mut walpost, &unchanged);
    assert!(!is_warned(&mut walpost));

    stop(&mut walpost);
    outbox.insert([2]);
    let mut moved = walpost.get(&path).json();
    moved["offsets"][0]["offset"] = json!({"lsn": outbox.scene.position()});
    patch_and_resume(&mut walpost, &moved);
    assert!(is_warned(&mut walpost));
    // The offset now records these rows as delivered, and so seems to cover the skipped one.
    outbox.insert([3]);
    outbox.catch_up();
    walpost.stop();
    let mut walpost = outbox.start();
    assert!(is_warned(&mut walpost));
    let verified = outbox.json(&["verify", "--all"], 3);
    assert_eq!(counts(&verified), "published 2, missing 1");
    walpost.stop();

    outbox
        .run(&["recover", "--since", "2100-01-01T00:00:00Z"])
        .expect(0)
        .says(&["will still warn", "verify --all --repair"]);
    assert_eq!(
        counts(&outbox.json(&["recover"], 0)),
        "published 2, missing 1"
    );
    let mut walpost = outbox.start();
    dismiss_as_only_step(&mut walpost);
    walpost.stop();
    outbox.assert_exactly(1..=3);
}

#[test]
fn only_a_dismissal_clears_the_warning_if_the_skipped_rows_are_gone() {
    let mut outbox = Outbox::new("skipped").with_faults();
    outbox.deliver(1..=1);
    outbox.lose(2..=3);
    outbox.scene.sql("delete from outbox where version < 3");
    outbox
        .run(&["recover"])
        .expect(0)
        .says(&["still exists", "verify --dismiss"]);
    let always = outbox.connector.clone().set("snapshot.mode", "always");
    let mut walpost = Walpost::start(&outbox.worker, &[&always]).allowing_any_warning();
    walpost.wait_streaming();
    assert!(is_warned(&mut walpost));
    walpost.stop();
    let mut walpost = outbox.start();
    let mut shell = Shell::default();
    let files = write_files(&outbox.worker, &[&outbox.connector]).join(" ");
    let repair = format!("walpost verify --all --repair {files}");
    let printed = shell.paste(&repair, walpost.port()).unwrap();
    assert!(is_warned(&mut walpost));
    let dismissal = printed.lines().find(|line| line.contains("--dismiss"));
    shell.paste(dismissal.unwrap(), walpost.port()).unwrap();
    assert!(!is_warned(&mut walpost));
    walpost.stop();
}
