//! `walpost shadow` with a file that omits a table of the live connector.

use std::time::Duration;

use crate::dry_run::shadow::{counts, shadow};
use crate::dry_run::shadow_switch::expect_cause;
use crate::support::kafka::Options;
use crate::support::relay::{Relay, Weather};
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost};

/// Adds the table `second`, with a router of its own that takes the id from `event_id`.
fn with_second_router(connector: Connector) -> Connector {
    let mut connector = connector
        .set("table.include.list", "public.outbox,public.second")
        .set("transforms", "outbox,second")
        .set(
            "transforms.second.type",
            "io.debezium.transforms.outbox.EventRouter",
        )
        .set("transforms.second.table.field.event.id", "event_id")
        .set("predicates", "outbox,second");
    for name in ["outbox", "second"] {
        connector = connector
            .set(&format!("transforms.{name}.predicate"), name)
            .set(
                &format!("predicates.{name}.type"),
                "org.apache.kafka.connect.transforms.predicates.TopicNameMatches",
            )
            .set(
                &format!("predicates.{name}.pattern"),
                &format!(".*public.{name}"),
            );
    }
    connector
}

const SECOND: &str = "create table second (id serial primary key, event_id bytea default uuid_send(gen_random_uuid()),
                      aggregatetype text, aggregateid text, payload jsonb)";

#[test]
fn a_stored_table_is_a_difference_without_any_row_and_a_renamed_one_is_compared() {
    let mut scene = Scene::new("shadow");
    scene.sql(SECOND);
    let live = with_second_router(scene.connector());
    let mut walpost = Walpost::start(&scene.worker(), &[&live]).allowing("was renamed");
    walpost.wait_streaming();
    scene.sql("alter table outbox rename to renamed");
    let [omitting, same] =
        [scene.connector(), live].map(|file| shadow(&scene, &file, "--events 1"));
    crate::source::tenants::insert(&mut scene, "renamed", "k");
    expect_cause(
        &omitting.report(3),
        [1, 0, 0, 0],
        "reads public.second, which the file omits",
    );
    assert_eq!(counts(&same.report(0)), [1, 0, 0, 0]);
}

/// The stored offset has only the youngest 250 tables. A Kafka of its own, since the runs search all topics.
#[test]
fn without_a_complete_stored_list_rows_are_found_by_any_of_their_values() {
    let mut scene = Scene::on(
        "shadow",
        Postgres::shared(),
        Kafka::start(&Options::default()),
    );
    scene.sql(SECOND);
    scene.sql(
        "do $$ begin for n in 1..250 loop
         execute format('create table t%s (id int, aggregatetype char(5), aggregateid char(5), payload int)', n);
         end loop; end $$;
         create table orders (number int, item text) partition by hash (number);
         create table orders_0 partition of orders for values with (modulus 1, remainder 0);
         create publication everything for all tables with (publish = 'insert', publish_via_partition_root)",
    );
    let tables = r"public.outbox,public.t\d+";
    let base = scene
        .connector()
        .set("publication.name", "everything")
        .set("publication.autocreate.mode", "disabled");
    let live = with_second_router(base.clone())
        .set("table.include.list", &format!("{tables},public.second"))
        .set("predicates.outbox.pattern", r".*public.(outbox|t\d+)");
    let mut walpost = Walpost::start(&scene.worker(), &[&live]);
    walpost.wait_streaming();
    let omitting = shadow(
        &scene,
        &base.set("table.include.list", tables),
        "--events 1",
    );
    let same = shadow(&scene, &live, "--events 2");
    scene.sql("insert into orders select n, 'book ' || n from generate_series(1000000, 1240000) n");
    crate::source::tenants::insert(&mut scene, "second", "k");
    scene.event("k", 1);
    let report = omitting.report(5);
    assert_eq!(report["not_compared"], 1, "{report}");
    let unchecked = report["unchecked"].to_string();
    assert!(
        unchecked.contains("public.second") && unchecked.contains("outbox.event.order"),
        "{report}"
    );
    let report = same.report(0);
    assert_eq!(counts(&report), [2, 0, 0, 0]);
    assert!(
        report["unchecked"].to_string().contains("public.orders"),
        "{report}"
    );
}

/// Creates a publication for all tables, and returns a connector that reads it.
fn publish_all_tables(scene: &mut Scene) -> Connector {
    scene.sql("create publication everything for all tables");
    scene
        .connector()
        .set("publication.name", "everything")
        .set("publication.autocreate.mode", "disabled")
}

#[test]
fn a_slow_catalog_query_for_another_table_is_completed() {
    let mut scene = Scene::new("shadow");
    let live = publish_all_tables(&mut scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&live]);
    walpost.wait_streaming();
    let relay = Relay::to(scene.postgres.port());
    relay.set(Weather::Delay(Duration::from_millis(5)));
    let distant = live.set("database.port", &relay.port().to_string());
    let run = shadow(&scene, &distant, "--events 1");
    scene.sql("create table orders (n int); insert into orders values (1)");
    scene.event("k", 1);
    assert_eq!(counts(&run.report(0)), [1, 0, 0, 0]);
}

#[test]
fn a_table_that_the_live_connector_gains_during_the_window_is_a_difference() {
    let mut scene = Scene::new("shadow");
    let file = publish_all_tables(&mut scene);
    let live = file.clone().set("table.include.list", "public.outbox.*");
    let mut walpost = Walpost::start(&scene.worker(), &[&live]);
    walpost.wait_streaming();
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    let run = shadow(&scene, &file, "--events 1");
    scene.sql("create table outbox_2 (like outbox including all)");
    crate::source::tenants::insert(&mut scene, "outbox_2", "k");
    scene.event("k", 2);
    let report = run.report(3).to_string();
    assert!(report.contains("reads public.outbox_2"), "{report}");
}
