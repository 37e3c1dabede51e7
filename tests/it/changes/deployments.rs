//! Migrations at the scale of whole applications.

use std::time::Duration;

use crate::support::plain::plain;
use crate::support::table_oracle::{self, TableOracle};
use crate::support::{
    Connector, Kafka, Postgres, Scene, Walpost, consumer, postgres, services, verification, wait,
    weight,
};

const DEPLOYMENTS: u32 = 4;

/// It has its own server, because each walsender of the shared one would decode all the DDL.
fn database(stem: &str) -> Scene {
    let mut scene = Scene::bare(stem, Postgres::private(&[]), Kafka::shared());
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for all tables"));
    scene
}

fn connector(scene: &Scene) -> Connector {
    table_oracle::configure(scene.connector())
        .set("topic.creation.default.partitions", "1")
        .set("topic.creation.default.replication.factor", "1")
}

fn start(scene: &Scene, connector: &Connector) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[connector])
        .allowing_codes(&["rows_changed_without_events", "key_changed"]);
    walpost.wait_streaming();
    walpost
}

fn deploy_wagtail(scene: &Scene, number: u32) {
    let output = plain("python3")
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/services/deploy_wagtail.py"
        ))
        .args([number.to_string(), DEPLOYMENTS.to_string()])
        .env("PYTHONPATH", services::drivers("wagtail"))
        .env("PGHOST", "127.0.0.1")
        .env("PGPORT", scene.postgres.port().to_string())
        .env("PGUSER", postgres::USER)
        .env("PGPASSWORD", postgres::PASSWORD)
        .env("PGDATABASE", &scene.name)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// Applies the oracle to all tables, and returns how many have needed a command.
fn check(oracle: &mut TableOracle, scene: &mut Scene, walpost: &mut Walpost) -> usize {
    let position = scene.position();
    scene.wait_confirmed(position);
    let query = "select array_agg(tablename::text) from pg_tables where schemaname = 'public'";
    let tables: Vec<String> = scene.client().query_one(query, &[]).unwrap().get(0);
    oracle
        .check(scene, walpost, &tables)
        .unwrap_or_else(|failure| panic!("{failure}"))
}

#[test]
fn topics_follow_the_migrations_of_wagtail() {
    weight::heavy();
    let mut scene = database("wagtail");
    let mut oracle = TableOracle::new(&scene);
    let reporting = connector(&scene).set("migration.strategy", "report");
    deploy_wagtail(&scene, 1);
    let mut walpost = start(&scene, &reporting);
    assert_eq!(check(&mut oracle, &mut scene, &mut walpost), 0);

    deploy_wagtail(&scene, 2);
    // The oracle would prompt the connector, and this shows that it notices by itself.
    verification::wait_for(&mut walpost, |status| {
        status["marked_tables"][0].is_object()
    });
    assert_ne!(check(&mut oracle, &mut scene, &mut walpost), 0);

    walpost.stop();
    deploy_wagtail(&scene, 3);
    let mut walpost = start(&scene, &reporting);
    assert_ne!(check(&mut oracle, &mut scene, &mut walpost), 0);

    walpost.stop();
    let mut walpost = start(&scene, &reporting.without("migration.strategy"));
    deploy_wagtail(&scene, 4);
    assert_eq!(check(&mut oracle, &mut scene, &mut walpost), 0);
    walpost.stop();
}

/// Runs `statement` with each table's number for `#`. One transaction would need too many locks.
fn for_each_table(scene: &mut Scene, statement: &str) {
    scene.sql(&format!(
        "do $$ begin for n in 1..1000 loop execute replace('{statement}', '#', n::text); commit; end loop; end $$"
    ));
}

/// The size in bytes of the largest offset so far.
fn largest_offset(scene: &Scene) -> usize {
    let records = consumer::read(&scene.kafka.bootstrap(), &[&scene.offset_topic()]);
    records
        .iter()
        .map(|it| it.value_text().len())
        .max()
        .unwrap()
}

#[test]
fn the_offset_of_a_thousand_marked_tables_is_below_200_kb() {
    weight::heavy();
    let mut scene = database("thousand");
    // Equal columns are stored once, so most of these have names of their own.
    for_each_table(
        &mut scene,
        "create table application_table_# (
             id bigint primary key, created_at timestamptz, updated_at timestamptz, owner_# bigint,
             title_# varchar(80), code_# varchar(8), amount_# numeric(10, 2), rank_# int,
             is_active_# boolean, token_# uuid, due_# date)",
    );
    // A comparison would clear the marks of these empty tables.
    let connector = connector(&scene)
        .set("snapshot.mode", "no_data")
        .set("migration.snapshot.max.rows", "0");
    let mut walpost = start(&scene, &connector);
    table_oracle::settle(&scene, &mut walpost).unwrap();
    walpost.stop();
    let unmarked = largest_offset(&scene);

    for_each_table(
        &mut scene,
        "alter table application_table_# add added_# int not null default 1",
    );
    let mut walpost = walpost.again();
    let status = table_oracle::settle(&scene, &mut walpost).unwrap();
    let marks = &status["connectors"][0]["marked_tables"];
    assert_eq!(marks.as_array().map(Vec::len), Some(1_000));
    walpost.stop();
    let marked = largest_offset(&scene);
    assert!(marked > unmarked + 1_000, "the marks are not stored");
    assert!(
        marked < 200_000,
        "{marked} bytes, and {unmarked} without marks"
    );
}

#[test]
fn the_automatic_snapshots_of_many_tables_share_their_tables_records() {
    const TABLES: usize = 110;
    let mut scene = database("many_migrated");
    for number in 0..TABLES {
        scene.sql(&format!("create table t{number} (id int primary key)"));
    }
    scene.sql("insert into t99 values (1)");
    let connector = connector(&scene)
        .set("snapshot.mode", "initial")
        .set("migration.strategy", "snapshot");
    let mut walpost = start(&scene, &connector);
    walpost.stop();
    for number in 0..TABLES {
        scene.sql(&format!(
            "alter table t{number} add added int not null default 1"
        ));
    }
    let mut walpost = walpost.again();
    wait::until(
        "all snapshots are complete",
        Duration::from_secs(120),
        || {
            walpost
                .log()
                .matches("incremental snapshot completed")
                .count()
                == TABLES
        },
    );
    walpost.stop();
    let offsets = consumer::read(&scene.kafka.bootstrap(), &[&scene.offset_topic()]);
    let rewrites = offsets
        .iter()
        .filter(|it| it.key_text().contains("walpost_tables_of"))
        .count();
    assert!(
        (1..TABLES / 2).contains(&rewrites),
        "{rewrites} tables records"
    );

    // The last group of results was stored too, so a restart repeats no snapshot.
    let mut walpost = walpost.again();
    let status = table_oracle::settle(&scene, &mut walpost).unwrap();
    assert!(
        status["connectors"][0]["marked_tables"].is_null(),
        "{status}"
    );
    walpost.stop();
    assert!(!walpost.log().contains("queued an incremental snapshot"));
    assert_eq!(scene.records("public.t99").len(), 2);
}
