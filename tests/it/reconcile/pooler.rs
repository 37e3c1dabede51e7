//! `walpost reconcile` through PgBouncer.

use crate::reconcile::hidden::{MISSING, shop, with_read_model};
use crate::reconcile::{expect, reconcile};
use crate::support::command::run_files;
use crate::support::pgbouncer::PgBouncer;
use crate::support::postgres::{PASSWORD, USER};

#[test]
fn transaction_mode_is_rejected_before_any_session_state_reaches_the_pool() {
    let (scene, direct) = shop("outbox.sql");
    for pool in [
        "default_pool_size = 1",
        "min_pool_size = 4\nserver_round_robin = 1",
    ] {
        let pooler = PgBouncer::start(&scene.postgres, &format!("pool_mode = transaction\n{pool}"));
        let port = pooler.port;
        for (file, property) in [
            (
                direct.clone().set("database.port", &port.to_string()),
                "database.hostname",
            ),
            (
                with_read_model(&scene, direct.clone(), port),
                "connection.url",
            ),
        ] {
            for command in ["reconcile", "check", "run"] {
                run_files(&[command], &scene.worker(), &[&file])
                    .expect(2)
                    .says(&["PgBouncer", property]);
            }
        }
        let url = format!(
            "postgresql://{USER}:{PASSWORD}@127.0.0.1:{port}/{}",
            scene.name
        );
        let mut application = postgres::Client::connect(&url, postgres::NoTls).unwrap();
        let leaked = "select from pg_settings where source = 'session' and name ~ 'timeout|read_only|commit'";
        assert!(application.query_typed(leaked, &[]).unwrap().is_empty());
    }
}

#[test]
fn session_mode_works() {
    let (scene, file) = shop("outbox.sql");
    let pooler = PgBouncer::start(&scene.postgres, "pool_mode = session");
    let file =
        with_read_model(&scene, file, pooler.port).set("database.port", &pooler.port.to_string());
    expect(
        reconcile(&scene, &["--all"], &file),
        3,
        &[MISSING, "21 keys, 1 difference, 0 in flight"],
    );
}
