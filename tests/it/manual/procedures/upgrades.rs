//! `docs/upgrade-postgres.md`.

use std::path::Path;

use super::{Procedure, create_role, shop, shop_on, write_to};
use crate::support::Postgres;
use crate::support::postgres::{upgradable_bin, upgrade_bin};

const PAGE: &str = "docs/upgrade-postgres.md";

fn upgrade_from(old_bin: &Path) {
    let mut page = Procedure::open(PAGE, "Major Postgres upgrades");
    let old = Postgres::stopped(old_bin);
    let new = Postgres::new_cluster(upgrade_bin());
    for (age, server) in [("OLD", &old), ("NEW", &new)] {
        server.hand_over();
        page.replace(&format!("${age}_BIN"), server.bin().display());
        page.replace(&format!("${age}_DATA"), server.folder().display());
    }
    old.start();
    let mut outbox = shop_on(&old).with_faults();
    let mut walpost = outbox.start();
    outbox.insert(1..=6);
    outbox.catch_up();
    // Changes of the catalog that the slot has yet to decode.
    outbox.scene.sql("analyze");
    page.run(1, &outbox);
    walpost.stop();
    page.run(3, &outbox);
    page.run(4, &outbox);
    write_to(&mut outbox, &new);
    outbox = outbox.set("database.port", &new.port().to_string());
    outbox.insert(7..=9);
    page.run(5, &outbox);
    let _walpost = page.start(6, &outbox);
    page.run(7, &outbox);
    outbox.insert([10]);
    outbox.catch_up();
    outbox.assert_exactly(1..=10);
}

#[test]
fn pg_upgrade_loses_the_slot() {
    upgrade_from(&upgradable_bin());
}

/// From Postgres 17 on, `pg_upgrade` checks and copies slots, also into the same version.
#[test]
fn pg_upgrade_keeps_the_slot() {
    upgrade_from(upgrade_bin());
}

#[test]
fn another_postgres_server() {
    let mut page = Procedure::open(PAGE, "Move to another Postgres server");
    let mut outbox = shop().with_faults();
    let old = outbox.scene.postgres.clone();
    let new = Postgres::new_cluster(old.bin());
    new.start();
    create_role(&new);
    new.create_database(&outbox.scene.name);
    page.name_slot("shop_outbox", &outbox);
    page.name_server("$OLD", &old, &outbox);
    page.name_server("$NEW", &new, &outbox);
    page.replace("pg_dump", old.bin().join("pg_dump").display());
    page.replace("pg_restore", old.bin().join("pg_restore").display());
    outbox.deliver(1..=6);
    outbox.insert([7]);
    page.run(2, &outbox);
    write_to(&mut outbox, &new);
    outbox = outbox.set("database.port", &new.port().to_string());
    outbox.insert(8..=9);
    page.run(4, &outbox);
    let _walpost = page.start(5, &outbox);
    page.run(6, &outbox);
    page.run(7, &outbox);
    outbox.assert_exactly(1..=9);
}
