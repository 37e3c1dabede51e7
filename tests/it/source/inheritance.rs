//! Outboxes that are partitioned by `INHERITS` and a routing trigger.

use crate::source::tenants::{expect_keys, insert};
use crate::source::unpublished::{IGNORED, wait_counted};
use crate::support::command::run_files;
use crate::support::{Connector, Scene, Walpost};

/// Inserts into `outbox` go to `child`; `grandchild` has a column of its own.
fn scene() -> Scene {
    let mut scene = Scene::new("inheritance");
    scene.sql(
        "create table child () inherits (outbox);
         create table grandchild (extra int) inherits (child);
         create function route() returns trigger language plpgsql
           as 'begin insert into child select new.*; return null; end';
         create trigger route before insert on outbox for each row execute function route()",
    );
    insert(&mut scene, "outbox", "old child");
    insert(&mut scene, "grandchild", "old grandchild");
    scene
}

fn start(scene: &Scene, connector: &Connector) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]);
    walpost.wait_streaming();
    walpost
}

#[test]
fn children_are_published_by_snapshot_and_stream_under_their_parents_rules() {
    for mode in ["all_tables", "filtered"] {
        let mut scene = scene();
        let connector = scene
            .connector()
            .set("publication.autocreate.mode", mode)
            .set("column.mask.with.3.chars", "public.outbox.type")
            .router("table.fields.additional.placement", "type:header")
            .router("predicate", "p")
            .set("predicates", "p")
            .set("predicates.p.type", "TopicNameMatches")
            .set("predicates.p.pattern", r".*\.public\.outbox");
        let mut walpost = start(&scene, &connector);
        insert(&mut scene, "outbox", "child");
        let mut tail = scene.tail("order");
        let mut keys = vec!["old child", "old grandchild", "child"];
        expect_keys(&mut tail, &keys);
        walpost.stop();

        insert(&mut scene, "grandchild", "dropped");
        scene.sql("drop table grandchild; create table later () inherits (outbox)");
        let mut walpost = walpost.again().allowing("added public.later");
        walpost.wait_streaming();
        walpost.wait_complaint(&["added public.later"]);
        insert(&mut scene, "later", "later");
        insert(&mut scene, "outbox", "restarted");
        keys.extend(["dropped", "later", "restarted"]);
        expect_keys(&mut tail, &keys);
        for record in tail.now() {
            assert_eq!(record.header("type"), Some("***"), "{}", record.key_text());
        }
        // No child has a primary key.
        scene.sql("delete from outbox");
        walpost.stop();
    }
}

#[test]
fn new_children_arrive_at_once_if_all_tables_are_published() {
    let mut scene = scene();
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for all tables"));
    let connector = scene
        .connector()
        .set("publication.autocreate.mode", "disabled")
        .set("snapshot.select.statement.overrides", "public.outbox")
        .set(
            "snapshot.select.statement.overrides.public.outbox",
            "select * from outbox",
        );
    let mut walpost = start(&scene, &connector);
    scene.sql("create table later () inherits (grandchild)");
    insert(&mut scene, "later", "later");
    // The stream cannot look this one up any more.
    scene.sql("begin; create table brief () inherits (outbox)");
    insert(&mut scene, "brief", "brief");
    scene.sql("drop table brief; commit");
    let keys = ["old child", "old grandchild", "later", "brief"];
    expect_keys(&mut scene.tail("order"), &keys);
    walpost.stop();
    run_files(&["preview"], &scene.worker(), &[&connector])
        .expect(0)
        .says(&["old grandchild", "later"]);
}

#[test]
fn excluded_children_are_counted() {
    for (property, value) in [
        ("include.partitions", "false"),
        ("table.exclude.list", "public.(other|.*child)"),
    ] {
        let mut scene = scene();
        let name = scene.name.clone();
        scene.sql(&format!(
            "create publication {name} for table outbox; drop trigger route on outbox"
        ));
        let mut connector = scene
            .connector()
            .set("publication.autocreate.mode", "disabled")
            .set(property, value);
        if property == "table.exclude.list" {
            connector = connector.without("table.include.list");
        }
        let mut walpost = start(&scene, &connector);
        insert(&mut scene, "child", "child");
        insert(&mut scene, "outbox", "parent");
        wait_counted(&mut walpost, IGNORED, "other_table", 1);
        expect_keys(&mut scene.tail("order"), &["parent"]);
        walpost.stop();
    }
}
