//! A connector follows `ALTER DATABASE … RENAME`, and takes no other database for its own.

use crate::changes;
use crate::publish::inheritance::adopt_as_advised;
use crate::support::command::{run, run_files};
use crate::support::connector::write_files;
use crate::support::outbox::Outbox;
use crate::support::{Kafka, Postgres, Scene, Walpost, consumer, wait};

/// Runs `statement` once no session uses the scene's database, and then connects to `database`.
fn from_outside(scene: &mut Scene, statement: &str, database: &str) {
    scene.reconnect_to("postgres");
    wait::until("the database is unused", wait::SOON, || {
        scene.client().batch_execute(statement).is_ok()
    });
    scene.reconnect_to(database);
}

pub(crate) fn rename(scene: &mut Scene, from: &str, to: &str) {
    from_outside(scene, &format!("alter database {from} rename to {to}"), to);
}

#[test]
fn an_outbox_resumes_in_its_renamed_database_but_not_in_a_copy() {
    let mut outbox = Outbox::on("renamed", Postgres::private(&[]), "outbox.sql").with_faults();
    outbox.deliver(1..=2);
    // Only the slot has these events.
    outbox.insert(3..=4);
    outbox.scene.sql("delete from outbox");
    let name = outbox.scene.name.clone();
    rename(&mut outbox.scene, &name, "store");
    from_outside(
        &mut outbox.scene,
        "create database copy template store",
        "store",
    );

    outbox = outbox.set("database.dbname", "copy");
    outbox
        .run(&["check"])
        .expect(2)
        .says(&["belongs to database"]);
    outbox = outbox.set("database.dbname", "store");
    outbox
        .run(&["check"])
        .expect(0)
        .says(&["would resume from"]);
    assert_eq!(outbox.json(&["recover", "--dry-run"], 0)["cause"], "none");
    outbox.deliver(5..=5);
    outbox.assert_exactly(1..=5);
    outbox.run(&["verify"]).expect(0);

    // The copy has the same tables, and now a slot with the same name.
    outbox.scene.drop_slot();
    outbox.scene.reconnect_to("copy");
    outbox.scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));
    outbox = outbox.set("database.dbname", "copy");
    outbox
        .spawn()
        .expect_exit(3, &["belongs to database store, but this is copy"]);
}

#[test]
fn a_lost_mask_and_an_outdated_topic_outlast_each_rename() {
    let mut scene = Scene::bare("renamed", Postgres::private(&[]), Kafka::shared());
    scene.sql(changes::ORDERS);
    scene.sql(
        "create table person (id int primary key, ssn text);
         insert into person values (1, 'marker'); insert into orders values (1)",
    );
    let topics = ["orders", "person", "people"].map(|table| (changes::topic(&scene, table), 1));
    scene.kafka.create_topics(&topics, &[]);
    let worker = scene.worker();
    let mut connector = changes::connector(&scene)
        .without("table.include.list")
        .set("column.exclude.list", "public.person.ssn")
        .set("column.rule.mismatch.strategy", "warn");
    let mut walpost = Walpost::start(&worker, &[&connector]);
    walpost.wait_streaming();
    walpost.stop();
    scene.sql("alter table person rename to people; truncate orders");

    let name = scene.name.clone();
    for change in [
        "nothing",
        "database",
        "database and connector",
        "database and offset",
    ] {
        match change {
            "database" => {
                rename(&mut scene, &name, "store");
                connector = connector.set("database.dbname", "store");
            }
            "database and connector" => {
                rename(&mut scene, "store", "shop");
                connector = connector.set("database.dbname", "shop").named("renamed");
                adopt_as_advised(&worker, &connector);
            }
            "database and offset" => {
                rename(&mut scene, "shop", "market");
                connector = connector.set("database.dbname", "market");
                let offsets = consumer::read(&scene.kafka.bootstrap(), &[&scene.offset_topic()]);
                let lsn = offsets.last().unwrap().json()["lsn"].as_u64().unwrap();
                let lsn = format!("{:X}/{:X}", lsn >> 32, lsn & 0xFFFF_FFFF);
                let files = write_files(&worker, &[&connector]);
                run(&["offsets", "set", &files[0], &files[1], &files[2], &lsn]).expect(0);
            }
            _ => {}
        }
        let mut walpost = Walpost::start(&worker, &[&connector]).allowing_codes(&[
            "name_unmatched",
            "rows_changed_without_events",
            "table_withheld",
        ]);
        walpost.wait_streaming();
        let end = scene.position();
        scene.wait_confirmed(end);
        wait::until(change, wait::SOON, || {
            let status = walpost.get("/status").body;
            status.contains("column public.people.ssn is no longer hidden")
                && status.contains("truncated")
        });
        let status = walpost.get("/status").body;
        assert!(!status.contains("after a gap"), "{change}: {status}");
        walpost.stop();
    }
    // The topic's only record has the database's first name.
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_codes(&[
        "name_unmatched",
        "rows_changed_without_events",
        "table_withheld",
    ]);
    walpost.wait_streaming();
    let url = format!("127.0.0.1:{}", walpost.port());
    let repair = [
        "verify",
        "--repair",
        "--table",
        "public.orders",
        "--url",
        &url,
    ];
    run_files(&repair, &worker, &[&connector])
        .expect(0)
        .says(&["1 delete"]);
    assert!(!walpost.get("/status").body.contains("truncated"));
    walpost.stop();
    let people = changes::topic(&scene, "people");
    assert!(consumer::read(&scene.kafka.bootstrap(), &[&people]).is_empty());
}
