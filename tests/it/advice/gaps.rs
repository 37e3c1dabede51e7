//! A stop at a gap names one step, which works.

use crate::support::advice::Step;
use crate::support::outbox::Outbox;
use crate::support::table_oracle::advice::{self, Shell};
use crate::support::{postgres, wait};

#[test]
fn the_first_step_of_a_stop_is_the_one_that_works() {
    let mut outbox = Outbox::new("advice")
        .with_faults()
        .set("offset.gap.strategy", "stop");
    outbox.deliver(1..=2);
    outbox.scene.drop_slot();
    outbox.scene.sql("truncate outbox");
    outbox.insert([3]);
    let risk = "accepts the loss";
    outbox
        .run(&["check"])
        .expect(3)
        .says(&["recover --force", risk]);
    let mut walpost = outbox.spawn();
    walpost.expect_exit(3, &["slot_missing", "last delivered event", risk]);
    let commands = advice::commands_in(&walpost.complaints().join("\n"));
    assert_eq!(commands.len(), 1, "{commands:?}");
    Shell::default().paste(&commands[0], 0).unwrap();
    outbox.deliver(4..=4);

    // The default recovery lacks a privilege, which the stream does not need.
    let role = outbox.scene.name.clone();
    outbox.scene.sql(&format!(
        "create role {role} login replication password '{}'",
        postgres::PASSWORD
    ));
    outbox = outbox
        .plain()
        .set("snapshot.mode", "no_data")
        .set("database.user", &role)
        .set("publication.autocreate.mode", "disabled");
    outbox.deliver(5..=5);
    outbox.scene.drop_slot();
    outbox.insert([6]);
    outbox
        .run(&["check"])
        .expect(3)
        .says(&["is gone", "GRANT SELECT"]);
    outbox
        .spawn()
        .expect_exit(3, &["slot_missing", "GRANT SELECT"]);
    outbox
        .scene
        .sql(&format!("grant select on outbox to {role}"));
    outbox.deliver(7..=7);
    outbox.assert_exactly(1..=7);
}

#[test]
fn a_recreated_slot_keeps_the_events_of_deleted_rows() {
    let mut outbox = Outbox::new("advice")
        .with_faults()
        .set("offset.gap.strategy", "stop");
    outbox.deliver(1..=1);
    // Another connector's slot keeps the catalog_xmin of the new slot before the gap.
    let mut other = Outbox::new("advice").with_faults();
    other.deliver(1..=1);
    outbox.scene.drop_slot();
    outbox.insert([2]);
    outbox
        .scene
        .sql("select pg_create_logical_replication_slot(current_database(), 'pgoutput')");
    outbox.insert([3]);
    outbox.scene.sql("delete from outbox where version <> 2");
    let mut walpost = outbox.spawn();
    walpost.expect_exit(3, &["slot_ahead"]);
    let commands = advice::commands_in(&walpost.complaints().join("\n"));
    assert_eq!(commands.len(), 2, "{commands:?}");
    let mut shell = Shell::default();
    for command in &commands {
        shell.paste(command, 0).unwrap();
    }
    outbox.deliver(4..=4);
    outbox.assert_exactly(1..=4);
}

/// Restores a dump from before the last delivered event, while the slot has the only copy of event 3.
fn restored_over(mut outbox: Outbox) -> Outbox {
    outbox.deliver(1..=1);
    let (postgres, name) = (outbox.scene.postgres.clone(), outbox.scene.name.clone());
    let dump = postgres.dump(&name);
    outbox.deliver(2..=2);
    outbox.insert([3]);
    postgres.restore_dump(&name, &dump);
    outbox.insert([4]);
    outbox
}

#[test]
fn after_a_restored_dump_the_slot_is_delivered_before_a_recovery_is_forced() {
    for exactly_once in [false, true] {
        let mut outbox = Outbox::new("advice").with_faults();
        outbox.worker = outbox.scene.worker_for(exactly_once);
        let mut outbox = restored_over(outbox);
        let refused = outbox.run(&["recover"]).expect(3).text();
        let commands = Vec::from_iter(refused.lines().filter_map(advice::command));
        assert!(
            matches!(&commands[..], [only] if only.starts_with("walpost run ")),
            "{refused}"
        );

        let mut walpost = outbox.spawn();
        walpost.expect_exit(3, &["recovery_rejected", "recover --force"]);
        outbox.assert_exactly(1..=3);

        outbox
            .run(&["recover"])
            .expect(3)
            .says(&["recover --force"]);
        outbox.run(&["recover", "--force"]).expect(0);
        outbox.deliver(5..=5);
        outbox.assert_exactly(1..=5);
    }
}

#[test]
fn a_dump_with_the_last_delivered_row_loses_no_event_that_only_the_slot_has() {
    let mut outbox = Outbox::new("advice").with_faults();
    outbox.deliver(1..=1);
    let (postgres, name) = (outbox.scene.postgres.clone(), outbox.scene.name.clone());
    let dump = postgres.dump(&name);
    outbox.insert(2..=3);
    postgres.restore_dump(&name, &dump);
    outbox.insert([4]);
    outbox
        .run(&["recover"])
        .expect(3)
        .says(&["the slot has events whose rows are not in the outbox"]);
    outbox
        .run(&["check"])
        .expect(0)
        .warns(&["tries the recovery again"]);
    let mut walpost = outbox.spawn();
    walpost.wait_code("recovery_completed");
    walpost.stop();
    outbox.assert_exactly(1..=4);
}

#[test]
fn a_refused_recovery_without_an_offset_advises_a_start() {
    let mut outbox = Outbox::new("advice").allowing_codes(&["existing_rows_unverified"]);
    outbox.scene.create_slot();
    outbox.insert([1]);
    outbox.scene.sql("delete from outbox");
    let refused = wait::value("the delete is counted", wait::SOON, || {
        let finished = outbox.run(&["recover", "--dry-run"]).text();
        finished.contains("may lack rows").then_some(finished)
    });
    assert!(!refused.contains("--force"), "{refused}");
    let commands = Vec::from_iter(refused.lines().filter_map(advice::command));
    assert!(commands[0].starts_with("walpost run "), "{refused}");
    outbox.deliver(2..=2);
    outbox.assert_exactly(1..=2);
}

#[test]
fn another_slot_name_leads_back_to_the_slot_that_exists() {
    let mut outbox = Outbox::new("advice").with_faults();
    outbox.deliver(1..=1);
    let old = outbox.scene.name.clone();
    outbox = outbox.set("slot.name", &format!("{old}_2"));
    let mut walpost = outbox.spawn();
    walpost.expect_exit(3, &[&format!("`slot.name={old}`")]);
    assert!(!walpost.log().contains("walpost recover"));
    assert_eq!(
        outbox.json(&["recover", "--dry-run"], 0)["previous_slot"],
        old
    );
    outbox.run(&["recover"]).expect(0).says(&[
        "is left behind",
        &format!("pg_drop_replication_slot('{old}')"),
    ]);

    outbox = outbox.set("slot.name", &old);
    outbox
        .run(&["offsets", "reset"])
        .expect(0)
        .says(&[&format!("pg_drop_replication_slot('{old}_2')")]);
}

#[test]
fn a_previous_slot_that_another_connector_uses_is_not_advised() {
    let mut outbox = Outbox::new("advice").with_faults();
    let owner = outbox.connector.clone();
    let copy = owner.clone().named("copy");
    outbox.connector = copy.clone();
    outbox.deliver(1..=1);
    outbox.scene.drop_slot();
    outbox.connector = owner;
    outbox.deliver(2..=2);
    outbox.connector = copy.set("slot.name", &format!("{}_2", outbox.scene.name));
    outbox.spawn().expect_exit(3, &["walpost recover"]);
    assert!(outbox.json(&["recover"], 0)["previous_slot"].is_null());
}

#[test]
fn a_recovery_that_adds_the_table_to_the_publication_does_not_advise_itself() {
    // A start repeats the warning until the slot has passed the change of the publication.
    let mut outbox = Outbox::new("advice")
        .allowing_codes(&["table_published_late"])
        .set("offset.gap.strategy", "stop");
    outbox.deliver(1..=1);
    let publication = outbox.scene.name.clone();
    outbox.scene.sql(&format!(
        "alter publication {publication} drop table outbox"
    ));
    outbox.insert([2]);
    let recovered = outbox.run(&["recover"]).expect(0);
    assert!(
        Step::printed_in(&recovered.text()).is_empty(),
        "{recovered:#?}"
    );
    recovered.says(&["its earlier rows are part of this recovery"]);
    outbox.deliver(3..=3);
    outbox.assert_exactly(1..=3);
}
