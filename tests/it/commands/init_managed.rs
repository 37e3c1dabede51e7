//! `walpost init` on managed services, which a stock server imitates with their roles.

use std::fs;

use super::init::{file, fresh, init, start};
use super::init_for::prepare;
use crate::support::command::run_files;
use crate::support::{Kafka, Postgres, Scene};

#[test]
fn alloydb_is_told_its_flag_by_init_check_and_a_start() {
    const FLAG: &str = "alloydb.logical_decoding=on";
    let postgres = Postgres::at_most(18, &[("wal_level", "replica")]);
    let mut scene = Scene::on("alloydb", postgres, Kafka::shared());
    scene.sql("create role alloydbsuperuser; create role cloudsqlsuperuser");
    let (worker, connector) = (scene.worker(), scene.connector());
    for finished in [
        init(&scene, &["--install"]),
        run_files(&["check"], &worker, &[&connector]),
        run_files(&["run"], &worker, &[&connector]),
    ] {
        let finished = finished.expect(2).says(&[FLAG]);
        assert!(!finished.text().contains("ALTER SYSTEM"), "{finished:#?}");
    }
}

/// Neon rejects the hashed password that a new role would get.
#[test]
fn on_neon_the_file_has_the_users_own_role() {
    let mut scene = fresh();
    // The second role is left from a migration.
    scene.sql("create role neon_superuser; create role rds_superuser; create table orders (id int primary key)");
    for mode in [&["--change-events", "--table", "orders"][..], &[]] {
        if file(&scene).exists() {
            fs::remove_file(file(&scene)).unwrap();
        }
        let done = init(&scene, &[&["--install", "--force"], mode].concat()).expect(0);
        let roles = "select count(*) from pg_roles where rolname ~ '^walpost'";
        assert_eq!(scene.number(roles), Some(0), "{done:#?}");
        done.says(&["your own credentials", "Neon's console"]);
        let written = fs::read_to_string(file(&scene)).unwrap();
        assert!(written.contains("${env:PGPASSWORD}"), "{written}");
    }

    let with_own_role = scene
        .connector()
        .set("database.user", "walpost")
        .set("database.password", "of-the-file");
    prepare(&scene, &with_own_role, &[])
        .expect(2)
        .says(&["nothing was changed", "Neon's console"]);
    let roles = "select count(*) from pg_roles where rolname = 'walpost'";
    assert_eq!(scene.number(roles), Some(0));
    scene.sql("create role walpost login replication password 'of-the-file'");
    prepare(&scene, &with_own_role, &[]).expect(0);
    start(&scene).stop();
}

#[test]
fn a_setting_of_a_service_outweighs_the_roles_that_a_migration_has_left() {
    let mut scene = Scene::on("migrated", Postgres::private(&[]), Kafka::shared());
    scene.sql("create role neon_superuser; create role rds_superuser");
    let check = |scene: &Scene| run_files(&["check"], &scene.worker(), &[&scene.connector()]);
    check(&scene).says(&["service: Amazon RDS"]);
    let name = scene.name.clone();
    scene.sql(&format!("alter database {name} set neon.timeline_id = 'a'"));
    check(&scene).says(&["service: Neon"]);
}
