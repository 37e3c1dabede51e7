//! `decommission.sql` after `init` has named the slot.

use std::sync::mpsc;

use super::{initialized, read_file};
use crate::commands::init::start;
use crate::support::manual::{run_psql_sample, snippet};
use crate::support::scene::file;
use crate::support::{Scene, postgres as server, wait};

/// Runs the file after `settings`, in a new session. Returns its warnings, or its error.
fn decommission(scene: &Scene, settings: &str) -> String {
    let (sender, notices) = mpsc::channel();
    let mut client = postgres::Config::new()
        .host("127.0.0.1")
        .port(scene.postgres.port())
        .user(server::USER)
        .password(server::PASSWORD)
        .dbname(&scene.name)
        .notice_callback(move |notice| drop(sender.send(notice.to_string())))
        .connect(postgres::NoTls)
        .unwrap();
    client.batch_execute(settings).unwrap();
    if let Err(error) = client.batch_execute(&file("decommission.sql")) {
        return error.as_db_error().unwrap().to_string();
    }
    let warnings = notices.try_iter().filter(|it| it.starts_with("WARNING"));
    warnings.collect()
}

fn slots_and_publications(scene: &mut Scene) -> [i64; 2] {
    ["pg_replication_slots", "pg_publication"].map(|catalog| {
        scene
            .number(&format!("select count(*) from {catalog}"))
            .unwrap()
    })
}

#[test]
fn only_the_named_slot_is_dropped_and_the_others_are_listed() {
    let mut scene = initialized();
    let slot = read_file(&scene)["config"]["slot.name"].clone();
    let slot = slot.as_str().unwrap();
    let named = format!("SET walpost.slot = '{slot}'");
    let mut walpost = start(&scene);
    assert!(decommission(&scene, &named).contains("is in use"));
    walpost.stop();
    wait::until("the slot is released", wait::SOON, || {
        scene.number("select count(*) from pg_replication_slots where active") == Some(0)
    });

    let warned = decommission(&scene, "");
    assert!(
        warned.contains(slot) && warned.contains("SET walpost.slot"),
        "{warned}"
    );
    assert_eq!(slots_and_publications(&mut scene), [1, 1]);

    // The default publication may be that of the other slot.
    scene.sql("select pg_create_logical_replication_slot('other', 'pgoutput')");
    let warned = decommission(&scene, &named);
    assert!(
        warned.contains("WAL: other") && warned.contains("is kept"),
        "{warned}"
    );
    assert_eq!(slots_and_publications(&mut scene), [1, 1]);

    // So may a named one.
    scene.sql("create publication \"Own\"");
    scene.sql("select pg_create_logical_replication_slot('own', 'pgoutput')");
    let own = "SET walpost.slot = 'own'; SET walpost.publication = 'Own'";
    assert!(decommission(&scene, own).contains("is kept"));
    assert_eq!(slots_and_publications(&mut scene), [1, 2]);

    let warned = decommission(&scene, "SET walpost.slot = 'other'");
    assert!(warned.contains("walpost.publication is not"), "{warned}");
    assert_eq!(slots_and_publications(&mut scene), [0, 2]);

    assert_eq!(decommission(&scene, own), "");
    assert_eq!(decommission(&scene, ""), "");
    assert_eq!(slots_and_publications(&mut scene), [0, 0]);

    scene.sql("select pg_create_physical_replication_slot('debezium')");
    assert!(decommission(&scene, "").contains("physical slot"));
    assert_eq!(slots_and_publications(&mut scene), [1, 0]);

    scene.sql("create publication dbz_publication");
    scene.sql("select pg_create_logical_replication_slot('shop_outbox', 'pgoutput')");
    let uninstall = snippet("docs/install.md", "walpost sql decommission");
    run_psql_sample(&uninstall.replace("psql shop", "psql"), &scene);
    assert_eq!(slots_and_publications(&mut scene), [1, 0]);
}
