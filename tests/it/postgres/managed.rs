//! Postgres as it is run in production. Managed services are imitated on a stock server.

use std::time::Duration;

use crate::support::cleanup::Signal;
use crate::support::command::{Finished, run_files};
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, wait};

/// The scene's connector with a role that can only replicate and read the outbox.
pub(crate) fn unprivileged(scene: &mut Scene) -> Connector {
    let name = scene.name.clone();
    scene.sql(&format!(
        "create role {name} login replication password 'planted-role';
         grant select on outbox, other to {name};
         create publication {name} for table outbox"
    ));
    scene
        .connector()
        .set("database.user", &name)
        .set("database.password", "planted-role")
        .set("publication.autocreate.mode", "disabled")
}

fn check(scene: &Scene, connector: &Connector) -> Finished {
    run_files(&["check"], &scene.worker(), &[connector])
}

#[test]
fn row_level_security_stops_a_snapshot_but_not_a_stream() {
    let mut scene = Scene::new("rls");
    let connector = unprivileged(&mut scene);
    scene.events("order", "k", 1, 5);
    let named = ["row-level security", "public.outbox", "BYPASSRLS"];
    for change in [
        "alter table outbox enable row level security",
        "create policy others on outbox to postgres using (true)",
        "create policy every on outbox using (true);
         create policy few on outbox as restrictive using (aggregateid = 'x')",
    ] {
        scene.sql(change);
        check(&scene, &connector).expect(2).says(&named);
    }
    Walpost::start(&scene.worker(), &[&connector]).expect_exit(2, &named);
    assert_eq!(scene.confirmed(), None, "no slot is left behind");

    scene.sql("drop policy few on outbox");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    walpost.stop();
    scene.sql("drop policy every on outbox");
    scene.event("k", 6);
    check(&scene, &connector).expect(0);
    let _walpost = walpost.again();
    scene.tail("order").exactly(6);
}

#[test]
fn row_level_security_on_a_table_of_an_overridden_statement_stops_the_snapshot() {
    let mut scene = Scene::new("rls");
    let connector = unprivileged(&mut scene)
        .set("snapshot.select.statement.overrides", "public.outbox")
        .set(
            "snapshot.select.statement.overrides.public.outbox",
            "select o.* from outbox o join other on note = aggregateid",
        );
    scene.sql("alter table other enable row level security");
    Walpost::start(&scene.worker(), &[&connector]).expect_exit(2, &["row-level security", "other"]);
}

#[test]
fn counting_as_a_synchronous_standby_is_reported() {
    let postgres = Postgres::private(&[("synchronous_commit", "local")]);
    let mut scene = Scene::on("sync", postgres, Kafka::shared());
    let connector = unprivileged(&mut scene);
    let mut walpost =
        Walpost::start(&scene.worker(), &[&connector]).allowing("synchronous standby");
    walpost.wait_streaming();
    for (names, matches) in [
        ("*", true),
        ("walpost, \"a*\"", false),
        ("FIRST 1 (a, \"Walpost Stream\")", true),
        ("", false),
        ("ANY 2 (a, *)", true),
    ] {
        scene.sql(&format!(
            "alter system set synchronous_standby_names = '{names}'"
        ));
        scene.sql("select pg_reload_conf()");
        let candidates = "select count(*) from pg_stat_replication where sync_priority > 0";
        wait::until("the server and the metric agree", wait::SOON, || {
            scene.number(candidates) == Some(matches.into())
                && walpost.metrics().get("walpost_synchronous_standby", &[]) == Some(matches.into())
        });
    }
    let said = ["synchronous_standby_names", "list the replicas"];
    walpost.wait_complaint(&said);
    check(&scene, &connector)
        .expect(0)
        .says(&said)
        .says(&["WARN"]);
}

#[test]
fn a_longer_wal_sender_timeout_survives_a_freeze() {
    let mut scene = Scene::new("freeze");
    let connector = scene
        .connector()
        .set("slot.wal.sender.timeout.ms", "600000");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    walpost.signal(Signal::STOP);
    wait::throughout("the walsender stays", Duration::from_secs(17), || {
        scene.walsender().is_some()
    });
}

/// Makes built-in functions fail for new sessions, by shadowing them in the search path.
fn break_functions(scene: &mut Scene, functions: &[&str], sqlstate: &str) {
    let name = scene.name.clone();
    scene.sql(&format!(
        "create schema if not exists vendor; grant usage on schema vendor to public;
         alter database {name} set search_path = vendor, pg_catalog, public"
    ));
    for function in functions {
        scene.sql(&format!(
            "create or replace function vendor.{function} language plpgsql
             as $$ begin raise sqlstate '{sqlstate}'; end $$"
        ));
    }
}

#[test]
fn the_server_is_identified_without_control_functions() {
    let mut scene = Scene::new("identity");
    let connector = unprivileged(&mut scene);
    scene.sql("revoke all on function pg_control_system, pg_control_checkpoint from public");
    break_functions(
        &mut scene,
        &["pg_walfile_name(pg_lsn) returns text"],
        "0A000",
    );
    check(&scene, &connector).expect(0);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    walpost.stop();
    run_files(&["offsets", "show"], &scene.worker(), &[&connector]).expect(0);
    scene.event("k", 1);
    let _walpost = walpost.again();
    scene.tail("order").exactly(1);
}

#[test]
fn aurora_without_logical_replication_is_an_error_and_its_reader_is_retried() {
    let mut scene = Scene::new("aurora");
    let position = ["pg_current_wal_lsn() returns pg_lsn"];
    break_functions(&mut scene, &position, "55000");
    scene.spawn().expect_exit(2, &["rds.logical_replication"]);
    break_functions(&mut scene, &position, "0A000");
    let mut walpost = scene.spawn().allowing("Aurora reader");
    walpost.wait_complaint(&["Aurora reader"]);
    scene.sql("drop schema vendor cascade");
    walpost.wait_streaming();
}

#[test]
fn check_gives_the_remedies_of_the_service() {
    let postgres = Postgres::at_most(18, &[("wal_level", "replica")]);
    let mut scene = Scene::on("service", postgres, Kafka::shared());
    let connector = unprivileged(&mut scene);
    scene.sql(&format!("alter role {} noreplication", scene.name));
    // Each sign takes precedence over those before it.
    for (sign, said) in [
        (
            "set application_name = 'Patroni heartbeat'",
            ["Patroni", "ignore_slots"],
        ),
        ("create role neon_superuser", ["Neon", "console"]),
        (
            "create role supabase_admin",
            ["Supabase", "direct connection"],
        ),
        ("create role azure_pg_admin", ["Azure", "pg_failover_slots"]),
        (
            "create role cloudsqlsuperuser",
            ["Cloud SQL", "cloudsql.logical_decoding"],
        ),
        (
            "create role rds_superuser",
            ["Amazon RDS", "GRANT rds_replication"],
        ),
        (
            "create function aurora_version() returns int return 1",
            ["Aurora", "cluster parameter group"],
        ),
    ] {
        scene.sql(sign);
        let report = check(&scene, &connector).expect(2).says(&said);
        assert!(!report.stdout.contains("ALTER SYSTEM"), "{report:?}");
    }
}

#[test]
fn check_warns_about_a_failover_slot_without_native_synchronization() {
    let scene = Scene::on("failover", Postgres::at_least(17, &[]), Kafka::shared());
    let warns = |failover: &str| {
        let report = check(&scene, &scene.connector().set("slot.failover", failover));
        report
            .expect(0)
            .text()
            .contains("keeps Patroni from copying")
    };
    assert!(warns("true"));
    assert!(!warns("false"));
    scene.postgres.set("sync_replication_slots", "on");
    scene
        .postgres
        .restart(crate::support::postgres::Shutdown::Fast);
    assert!(!warns("true"));
}
