//! Harmless maintenance raises no alarm, and what only looks like it does.

use serde_json::Value;

use super::Site;
use super::marks::marks;
use crate::changes::{ORDERS, connector, scene_on, summary, tail, topic};
use crate::support::kafka::Options;
use crate::support::manual::snippet;
use crate::support::postgres::{PASSWORD, Shutdown, USER};
use crate::support::scene::REPORT_STATISTICS;
use crate::support::sources::stream;
use crate::support::{Kafka, Postgres, Scene, Walpost, wait};

const CHECK_BEGAN: &str = "checking that it had no others in between";
const CHECK_ENDED: &str = "the check of the altered publication has ended";
const CHANGED_LIST: &str = "the likely cause is a changed column list";
const OPERATIONS: &str = "insert, update, delete";

fn start(mut scene: Scene) -> Site {
    let name = scene.name.clone();
    scene.sql(&format!(
        "insert into orders values (1, 'a');
         create publication {name} for table orders with (publish = '{OPERATIONS}')"
    ));
    let connector = connector(&scene);
    let worker = scene.worker();
    let mut site = Site::start(scene, worker, connector);
    assert!(marks(&mut site).is_empty());
    site
}

fn publish(publication: &str, operations: &str) -> String {
    format!("alter publication {publication} set (publish = '{operations}')")
}

fn verdict(walpost: &mut Walpost) -> Value {
    walpost.get("/status").json()["verdict"].take()
}

#[track_caller]
fn wait_well(walpost: &mut Walpost, after: &str) {
    wait::until(&format!("all is well after {after}"), wait::SOON, || {
        verdict(walpost)["level"] == "well"
    });
}

#[test]
fn harmless_maintenance_leaves_both_modes_well() {
    let kafka = Kafka::start(&Options::default());
    let mut outbox = Scene::on("upkeep", Postgres::at_least(15, &[]), kafka);
    let mut changes = Scene::bare("upkeep", outbox.postgres.clone(), outbox.kafka.clone());
    changes.sql(ORDERS);
    for topic in [outbox.topic("order"), topic(&changes, "orders")] {
        outbox.kafka.create_topic(&topic, 1, &[]);
    }
    let mut relay = outbox.spawn().allowing_any_warning();
    relay.wait_streaming();
    let mut site = start(changes);
    site.walpost.allow_any_warning();
    outbox.event("k", 1);
    outbox.sql("create role heir superuser");

    let new_owner = "alter publication $publication owner to heir";
    let same_options = "do $$ begin execute (
        select format('alter publication %I set (publish = %L)', pubname, concat_ws(', ', 'insert',
            case when pubupdate then 'update' end, case when pubdelete then 'delete' end,
            case when pubtruncate then 'truncate' end)) from pg_publication); end $$";
    // The password gets a new salt, so the files stay valid.
    let new_password = format!("alter role {USER} password '{PASSWORD}'");
    for statement in [
        "select pg_stat_reset()",
        same_options,
        new_owner,
        "vacuum full $table",
        "create index concurrently on $table (id)",
        new_password.as_str(),
    ] {
        for (scene, table) in [(&mut outbox, "outbox"), (&mut site.scene, "orders")] {
            let statement = statement.replace("$publication", &scene.name);
            scene.sql(&statement.replace("$table", table));
        }
        relay.check_catalog();
        assert!(marks(&mut site).is_empty(), "{statement}");
    }
    site.walpost.wait_log(CHECK_ENDED);
    assert!(marks(&mut site).is_empty());
    for walpost in [&mut relay, &mut site.walpost] {
        wait_well(walpost, "the statements");
        assert_eq!(walpost.complaints(), Vec::<String>::new());
    }

    outbox.postgres.restart(Shutdown::Fast);
    outbox.reconnect();
    site.scene.reconnect();
    outbox.kafka.stop_node(0);
    outbox.kafka.start_node(0);
    outbox.event("k", 2);
    site.deliver("insert into orders values (2, 'b')");
    outbox.tail("order").exactly(2);
    assert_eq!(summary(tail(&site.scene, "orders").complete()), "r1 c2");
    assert!(marks(&mut site).is_empty());
    for walpost in [&mut relay, &mut site.walpost] {
        wait_well(walpost, "the restarts");
    }
}

#[test]
fn the_same_options_during_a_stop_outdate_no_topic() {
    let mut site = start(scene_on("same", Postgres::shared_at_least(15)));
    site.walpost.stop();
    let statement = publish(&site.scene.name, OPERATIONS);
    site.scene.sql(&statement);
    site.walpost = stream(&site.scene, &site.connector);
    site.walpost.wait_log(CHECK_ENDED);
    assert!(marks(&mut site).is_empty());
    wait_well(&mut site.walpost, "the start");
}

#[test]
fn an_alteration_that_its_session_has_not_reported_outdates_the_topic_after_a_crash() {
    let mut site = start(scene_on("unreported", Postgres::shared_at_least(15)));
    let name = site.scene.name.clone();
    // No listing may see the publication without its deletes.
    site.walpost.stop();
    let mut silent = site.scene.connect();
    let off = publish(&name, "insert");
    silent
        .batch_execute(&format!("begin; {off}; commit and chain"))
        .unwrap();
    site.scene.sql("delete from orders");
    let on = publish(&name, OPERATIONS);
    site.scene.sql(&format!("{on}; {REPORT_STATISTICS}"));

    site.walpost = stream(&site.scene, &site.connector);
    site.walpost.wait_log(CHECK_BEGAN);
    assert!(marks(&mut site).is_empty());
    site.deliver("insert into orders values (2, 'b')");
    site.walpost.kill();

    site.walpost = site.walpost.again().allowing_any_warning();
    site.walpost.wait_streaming();
    site.walpost.wait_log("sessions stay in a transaction");
    site.walpost.wait_code("rows_changed_without_events");
    assert_eq!(marks(&mut site), ["orders changes_unpublished"]);
}

#[test]
fn the_alarm_after_a_longer_column_list_names_that_list() {
    let mut scene = scene_on("listed", Postgres::shared_at_least(15));
    let name = scene.name.clone();
    scene.sql(&format!(
        "alter table orders add state text, add total int; create table customers (id int primary key);
         create publication {name} for table orders (id), customers with (publish = '{OPERATIONS}')"
    ));
    let customers = topic(&scene, "customers");
    scene.kafka.create_topic(&customers, 1, &[]);
    let connector = connector(&scene)
        .set("table.include.list", "public.orders,public.customers")
        .set("publication.autocreate.mode", "disabled")
        .set(
            "column.rule.mismatch.accept.list",
            "public.orders.state,public.orders.total",
        );
    let worker = scene.worker();
    let mut site =
        Site::start(scene, worker, connector).allowing_codes(&["rows_changed_without_events"]);
    assert!(marks(&mut site).is_empty());
    let alter = snippet("docs/table-changes.md", "ALTER PUBLICATION shop");
    site.scene.sql(&alter.replace("shop", &name));
    site.walpost.check_catalog();
    site.walpost.wait_complaint(&[CHANGED_LIST]);
    wait::until("the status names the list", wait::SOON, || {
        verdict(&mut site.walpost)
            .to_string()
            .contains(CHANGED_LIST)
    });
}
