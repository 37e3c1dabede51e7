//! A migration's locks on tables without new events do not delay delivery.

use std::time::{Duration, Instant};

use crate::support::{Kafka, Postgres, Scene, Walpost, wait};

/// Longer than the interval of the publication check.
const CHECK_HAS_RUN: Duration = Duration::from_secs(12);

/// An open transaction on the shared server would hold up every other test's new slot. Since Postgres 16,
/// listing a publication's tables locks them.
fn private_scene() -> Scene {
    Scene::on("locks", Postgres::at_least(17, &[]), Kafka::shared())
}

fn delivers_while_locked(mut scene: Scene, published: &str, locked: &str) {
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for table {published}"));
    let connector = scene
        .connector()
        .set("publication.autocreate.mode", "disabled");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();

    let mut migration = scene.connect();
    let lock = format!("begin; lock table {locked} in access exclusive mode");
    migration.batch_execute(&lock).unwrap();
    // A new member makes the publication check and the horizon's sampler read the whole catalog.
    scene.sql("create table added (id int primary key)");
    scene.sql(&format!("alter publication {name} add table added"));
    let began = Instant::now();
    wait::until("the check has run", wait::SOON, || {
        began.elapsed() > CHECK_HAS_RUN
    });

    // The first row of a table needs a catalog lookup.
    scene.event("k", 1);
    scene.tail("order").within(1, Duration::from_secs(20));
    let position = scene.position();
    scene.wait_confirmed(position);
    migration.batch_execute("rollback").unwrap();
}

#[test]
fn a_lock_on_another_published_table_does_not_delay_delivery() {
    delivers_while_locked(private_scene(), "outbox, other", "other");
}

#[test]
fn a_lock_on_an_idle_partition_does_not_delay_delivery() {
    let mut scene = private_scene();
    scene.sql(
        "drop table outbox;
         create table outbox (id uuid default gen_random_uuid(), aggregatetype text, aggregateid text,
           payload jsonb, day int default 2, primary key (id, day)) partition by list (day);
         create table outbox_1 partition of outbox for values in (1);
         create table outbox_2 partition of outbox for values in (2)",
    );
    delivers_while_locked(scene, "outbox", "outbox_1");
}

#[test]
fn a_lock_on_an_outbox_with_a_row_filter_does_not_delay_a_late_table() {
    let mut scene = private_scene();
    let name = scene.name.clone();
    scene.sql(&format!(
        "create publication {name} for table outbox where (aggregateid <> '') with (publish = 'insert')"
    ));
    let connector = scene
        .connector()
        .set("table.include.list", "public.outbox.*")
        .set("publication.autocreate.mode", "disabled");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("outbox_late");
    walpost.wait_streaming();
    scene.sql("create table outbox_late (like outbox including all)");

    let mut migration = scene.connect();
    migration.batch_execute("begin; lock table outbox").unwrap();
    scene.sql(&format!("alter publication {name} add table outbox_late"));
    scene.sql(
        "insert into outbox_late (aggregatetype, aggregateid, payload) values ('order', 'k', '{}')",
    );
    scene.tail("order").within(1, Duration::from_secs(20));
    migration.batch_execute("rollback").unwrap();
}
