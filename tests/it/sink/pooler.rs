//! Sinks behind PgBouncer in transaction mode.

use crate::sink::{EFFECT, Writer, expect_effects, scene, through};
use crate::support::command::run_files;
use crate::support::pgbouncer::PgBouncer;
use crate::support::postgres::{PASSWORD, USER};
use crate::support::{Walpost, wait};

#[test]
fn sinks_that_share_a_backend_keep_their_own_statements_and_settings() {
    let mut scene = scene("pooled");
    scene.sql("create schema other; create table other.effect (event_id text, zone text)");
    let pooler = PgBouncer::start(
        &scene.postgres,
        "pool_mode = transaction\ndefault_pool_size = 1",
    );
    let writer = Writer::new(&scene, 2);
    let first = through(&scene, pooler.port, EFFECT);
    let url = format!(
        "{}?currentSchema=other,public&options=-cTimeZone=Asia/Tokyo",
        first.get("connection.url")
    );
    let second = through(
        &scene,
        pooler.port,
        "insert into effect values (:id, current_setting('TimeZone'))",
    )
    .named(&format!("{}-other", scene.name))
    .set("connection.url", &url);
    let mut walpost = Walpost::start(&scene.worker(), &[&first, &second]).allowing("interrupted");
    for events in [1, 11, 300] {
        writer.events(1, events);
        expect_effects(&mut scene, events);
        wait::until("the second sink has them too", wait::SOON, || {
            scene.number("select count(*) from other.effect where zone = 'Asia/Tokyo'")
                == Some(events)
        });
    }
    walpost.stop();
    run_files(&["check"], &scene.worker(), &[&second])
        .expect(0)
        .says(&["pooler"]);
    let wrong = through(&scene, pooler.port, "insert into nothing values (:id)");
    run_files(&["check"], &scene.worker(), &[&wrong])
        .expect(2)
        .says(&["42P01"]);
    let upsert = "insert into effect (key) values (:key) on conflict (key) do nothing";
    let unplannable = through(&scene, pooler.port, upsert);
    run_files(&["check"], &scene.worker(), &[&unplannable])
        .expect(2)
        .says(&["42P10"]);
    let denied = first.set("connection.password", "wrong");
    Walpost::start(&scene.worker(), &[&denied]).expect_exit(2, &["authentication failed"]);

    let url = format!(
        "postgresql://{USER}:{PASSWORD}@127.0.0.1:{}/{}",
        pooler.port, scene.name
    );
    let mut neighbour = postgres::Client::connect(&url, postgres::NoTls).unwrap();
    let nothing_left = "do $$ begin
        assert pg_my_temp_schema() = 0 and not exists (select from pg_prepared_statements);
        assert not exists (select from pg_settings where source = 'session' and name <> 'application_name'
                           and setting <> reset_val);
        end $$";
    neighbour.batch_execute(nothing_left).unwrap();
}
