//! Renames, inheritance, and what changes a table without a change event.

use super::{connector, scene, summary, tail, topic};
use crate::support::command::{Finished, run, run_files};
use crate::support::{Connector, Scene, Walpost};

const ROUTER: &str = "io.debezium.transforms.outbox.EventRouter";
const RENAMED: &str = "public.orders was renamed to public.old, which is not selected";

fn check(scene: &Scene, connector: &Connector) -> Finished {
    run_files(&["check"], &scene.worker(), &[connector])
}

fn start(scene: &Scene, connector: &Connector) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]);
    walpost.wait_streaming();
    walpost
}

/// The connector for a new publication of all tables.
fn publish_all(scene: &mut Scene) -> Connector {
    let sql = format!("create publication \"{}\" for all tables", scene.name);
    scene.sql(&sql);
    connector(scene).set("publication.autocreate.mode", "disabled")
}

#[test]
fn after_a_swap_only_the_new_table_writes_to_the_topic() {
    let mut scene = scene("swap");
    let connector = publish_all(&mut scene);
    scene.sql("insert into orders values (1), (2)");
    let mut walpost = start(&scene, &connector).allowing_codes(&[
        "key_changed",
        "publication_mismatch",
        "rows_changed_without_events",
        "snapshot_repeated",
        "table_not_published",
        "table_published_late",
        "table_renamed",
    ]);
    scene.sql(
        "create table copy (like orders including all); insert into copy table orders;
         insert into orders values (3); insert into copy values (3);
         alter table orders rename to old; alter table copy rename to orders;
         delete from old where id = 1; insert into orders values (4)",
    );
    let mut tail = tail(&scene, "orders");
    // The new table gets an incremental snapshot.
    assert_eq!(summary(tail.exactly(8)), "r1 r2 c3 c4 r1 r2 r3 r4");
    walpost.stop();
    check(&scene, &connector).expect(0).warns(&[RENAMED]);

    scene.sql("update old set id = 9 where id = 2");
    let mut walpost = start(&scene, &connector.set("snapshot.mode", "always")).allowing_codes(&[
        "key_changed",
        "publication_mismatch",
        "rows_changed_without_events",
        "snapshot_repeated",
        "table_not_published",
        "table_published_late",
        "table_renamed",
    ]);
    walpost.wait_complaint(&[RENAMED, "continues its topic"]);
    scene.sql("delete from old; insert into orders values (5)");
    assert_eq!(summary(&tail.exactly(13)[8..]), "r1 r2 r3 r4 c5");
    walpost.stop();
}

#[test]
fn a_rename_out_of_the_list_fails_readiness_until_the_list_follows() {
    let mut scene = scene("renamed");
    scene.sql("create table other (id int primary key)");
    for table in ["other", "old"] {
        scene.kafka.create_topic(&topic(&scene, table), 1, &[]);
    }
    let listing = |list: &str| connector(&scene).set("table.include.list", list);
    let before = listing("public.orders,public.other");
    let after = listing("public.old,public.other");
    let mut walpost =
        start(&scene, &before).allowing_codes(&["table_not_published", "table_renamed"]);
    scene.sql(
        "insert into orders values (1); alter table orders rename to old;
         insert into old values (2); insert into other values (3)",
    );
    assert_eq!(summary(tail(&scene, "other").exactly(1)), "c3");
    assert_eq!(summary(tail(&scene, "orders").so_far()), "c1");
    walpost.check_catalog();
    walpost.wait_complaint(&[RENAMED, "table.include.list"]);
    walpost.wait_readiness(503);
    walpost.stop();

    let mut walpost = walpost.again().allowing_codes(&["name_unmatched"]);
    walpost.wait_complaint(&[RENAMED]);
    walpost.wait_log("streaming");
    walpost.wait_readiness(503);
    walpost.stop();
    // That start has removed the table from the publication.
    check(&scene, &before).expect(2).says(&[RENAMED]);
    let wide = before.set("table.include.list", "public.o[rt].*");
    check(&scene, &wide).expect(0).warns(&[RENAMED]);

    let mut walpost = start(&scene, &after).allowing_codes(&["rows_changed_without_events"]);
    scene.sql("insert into old values (4)");
    let records = summary(tail(&scene, "old").complete());
    assert!(records.contains("c4"), "{records}");
    walpost.stop();
}

#[test]
fn a_renamed_outbox_is_followed_beside_change_events() {
    let mut scene = scene("mixed");
    scene.sql(
        "create table outbox (id int primary key, aggregatetype text, aggregateid text, payload text)",
    );
    let events = topic(&scene, "events");
    scene.kafka.create_topic(&events, 1, &[]);
    let connector = connector(&scene)
        .set("table.include.list", "public.orders,public.outbox")
        .set("transforms", "outbox")
        .set("transforms.outbox.type", ROUTER)
        .set("transforms.outbox.route.topic.replacement", &events)
        .set("transforms.outbox.predicate", "routed")
        .set("predicates", "routed")
        .set(
            "predicates.routed.type",
            "org.apache.kafka.connect.transforms.predicates.TopicNameMatches",
        )
        .set("predicates.routed.pattern", ".*outbox");
    let mut walpost = start(&scene, &connector).allowing_codes(&[
        "table_not_published",
        "table_published_late",
        "table_renamed",
    ]);
    scene.sql(
        "alter table outbox rename to moved; alter table orders rename to old;
         insert into old values (1); insert into moved values (1, 'a', 'b', 'c')",
    );
    tail(&scene, "events").exactly(1);
    assert_eq!(summary(tail(&scene, "orders").so_far()), "");
    walpost.stop();
}

#[test]
fn a_child_never_writes_to_the_topic_of_its_parent() {
    let mut scene = scene("child");
    let connector = publish_all(&mut scene);
    let mut walpost = start(&scene, &connector).allowing_codes(&[
        "publication_mismatch",
        "table_not_published",
        "table_published_late",
    ]);
    scene.sql(
        "create table archive (primary key (id)) inherits (orders); insert into orders values (1);
         insert into archive values (1); delete from archive",
    );
    scene.sql("insert into archive values (2)");
    let (name, url) = (&scene.name, format!("127.0.0.1:{}", walpost.port()));
    run(&["snapshot", name, "--url", &url, "--table", ".*", "--wait"]).expect(0);
    assert_eq!(summary(tail(&scene, "orders").exactly(2)), "c1 r1");
    walpost.stop();
    let mut walpost = walpost.again();
    walpost.expect_exit(2, &["INHERITS", "public.archive"]);
    check(
        &scene,
        &connector.clone().set("include.partitions", "false"),
    )
    .expect(0);
    let both = connector.set("table.include.list", "public.orders,public.archive");
    check(&scene, &both)
        .expect(0)
        .says(&[&topic(&scene, "archive")]);
}

#[test]
fn what_leaves_stale_rows_in_the_topic_is_logged() {
    let mut scene = scene("stale");
    let connector = publish_all(&mut scene);
    scene.sql(
        "create table parts (id int primary key) partition by range (id);
         create table part partition of parts default",
    );
    let connector = connector.set("table.include.list", "public.orders,public.parts");
    let mut walpost =
        start(&scene, &connector).allowing_codes(&["key_changed", "rows_changed_without_events"]);
    scene.sql("insert into orders values (1, 'a'); truncate orders; truncate orders");
    scene.sql(
        "alter table orders drop constraint orders_pkey, add primary key (id, note);
         insert into orders values (2, 'b')",
    );
    walpost.wait_complaint(&["key columns of public.orders", "from (id) to (id, note)"]);
    let truncates = walpost.log().matches("a TRUNCATE of public.orders").count();
    assert_eq!(truncates, 1);
    walpost.stop();
    scene.sql("drop table part");
    let mut walpost =
        start(&scene, &connector).allowing_codes(&["key_changed", "rows_changed_without_events"]);
    walpost.wait_complaint(&["a partition of public.parts was dropped or detached"]);
    walpost.stop();
}

#[test]
fn a_truncate_in_a_compacted_topic_names_its_remedy() {
    let mut scene = scene("compacted");
    let settings = [("cleanup.policy", "compact")];
    scene.kafka.set_topic(&topic(&scene, "orders"), &settings);
    let connector = connector(&scene).set("skipped.operations", "none");
    let mut walpost = start(&scene, &connector);
    check(&scene, &connector).warns(&["poison in the compacted", "skipped.operations=t"]);
    scene.sql("truncate orders; insert into orders values (1)");
    walpost.expect_exit(4, &["a truncate has no key", "skipped.operations=t"]);
    check(&scene, &connector).says(&["skip it with skipped.operations=t"]);
    let mut walpost = start(&scene, &connector.set("skipped.operations", "t"))
        .allowing_codes(&["rows_changed_without_events"]);
    assert_eq!(summary(&tail(&scene, "orders").at_least(1)[..1]), "c1");
    walpost.stop();
}

#[test]
fn check_refuses_a_deferrable_key_and_warns_of_generated_columns_and_partitions() {
    let mut scene = scene("warnings");
    scene.sql(
        "create table ranks (id int primary key deferrable, code int not null unique);
         alter table ranks replica identity full;
         create table sums (id int primary key, twice int generated always as (id * 2) stored);
         create table parts (id int primary key, body text) partition by range (id);
         create table part partition of parts default; alter table parts replica identity full",
    );
    let connector = connector(&scene).set("table.include.list", "public.(ranks|sums|parts)");
    check(&scene, &connector)
        .expect(2)
        .says(&["the key of public.ranks is deferrable"]);
    let connector = connector.set("message.key.columns", "public.ranks:code");
    check(&scene, &connector)
        .expect(0)
        .warns(&["on each partition: public.part)"]);
    check(&scene, &connector).says(&["public.sums (twice) lack those generated columns"]);
    scene.sql("alter table part replica identity full");
    let connector = connector
        .set("column.exclude.list", "public.sums.twice")
        .set("column.rule.mismatch.strategy", "fail");
    let warnings = check(&scene, &connector).expect(0).warnings();
    assert!(!warnings.contains("records:"), "{warnings}");
}
