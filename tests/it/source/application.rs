//! The application and other connectors keep working beside walpost.

use crate::source::tenants::{expect_keys, insert};
use crate::support::command::run_files;
use crate::support::postgres::PASSWORD;
use crate::support::sources::variant;
use crate::support::{Connector, Scene, Walpost, verification};

fn start(scene: &Scene, connector: &Connector, allowed: &str) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]).allowing(allowed);
    walpost.wait_streaming();
    walpost
}

#[test]
fn a_new_publication_makes_no_update_or_delete_fail() {
    const INSERTS: &str = "publish = 'insert'";
    let mut scene = Scene::new("application");
    let partitioned = "partition by list (aggregateid)";
    // Each table, and whether it has an identity that its future partitions have too.
    let tables = [
        ("keyed", ", primary key (id))".to_owned(), true),
        ("keyed_root", format!(", primary key (id, aggregateid)) {partitioned}"), true),
        ("keyless", ")".to_owned(), false),
        ("deferred", ", primary key (id) deferrable)".to_owned(), false),
        ("unset", ", primary key (id)); alter table unset replica identity nothing".to_owned(), false),
        ("computed", ", g int generated always as (1) stored)".to_owned(), false),
        (
            "computed_key",
            ", g int generated always as (1) stored, primary key (id, g))".to_owned(),
            scene.postgres.major() < 18,
        ),
        (
            "root",
            format!(
                ") {partitioned}; create table leaf partition of root (primary key (id)) for values in ('x');
                 alter table root replica identity full"
            ),
            false,
        ),
    ];
    for (table, rest, has_identity) in &tables {
        scene.sql(&format!(
            "create table {table} (like outbox including defaults {rest}"
        ));
        let connector = scene
            .connector()
            .set("table.include.list", &format!("public.{table}"));
        let text = run_files(&["check"], &scene.worker(), &[&connector])
            .expect(0)
            .text();
        assert_eq!(text.contains(INSERTS), !has_identity, "{table}: {text}");
        assert!(!text.contains("REPLICA IDENTITY FULL"), "{table}: {text}");
    }
    let names = tables.each_ref().map(|(table, ..)| *table);
    let list = format!("public.({})", names.join("|"));
    let connector = scene.connector().set("table.include.list", &list);
    let strict = connector
        .clone()
        .router("table.op.invalid.behavior", "fatal");
    run_files(&["check"], &scene.worker(), &[&strict])
        .expect(0)
        .says(&[INSERTS, "will not publish updates and deletes"]);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    scene.sql(
        "create table later partition of root default;
         create table keyed_later partition of keyed_root default",
    );
    for table in names {
        insert(&mut scene, table, table);
        scene.sql(&format!(
            "update {table} set type = 'U'; delete from {table}"
        ));
    }
    expect_keys(&mut scene.tail("order"), &names);
    walpost.stop();
    run_files(&["check"], &scene.worker(), &[&strict])
        .expect(0)
        .warns(&["table.op.invalid.behavior", "public.keyless"]);
    let name = scene.name.clone();
    scene.sql(&format!(
        "alter publication {name} set (publish = 'insert, update')"
    ));
    run_files(&["check"], &scene.worker(), &[&connector])
        .expect(0)
        .warns(&["public.keyless or its new partitions"]);
}

#[test]
fn a_connector_that_stops_at_updates_sees_those_of_a_table_without_a_key() {
    let mut scene = Scene::new("application");
    scene.sql("alter table outbox drop constraint outbox_pkey");
    let connector = scene
        .connector()
        .router("table.op.invalid.behavior", "fatal");
    let mut walpost = start(&scene, &connector, "UPDATE");
    scene.event("k", 1);
    scene.sql("update outbox set type = 'U'");
    walpost.wait_complaint(&["an UPDATE of an outbox row"]);

    walpost.kill();
}

#[test]
fn a_second_connector_leaves_the_first_ones_table_in_their_publication() {
    const KEPT: &str = "keeps public.outbox";
    let mut scene = Scene::new("application");
    scene.sql("create table second (like outbox including all)");
    let mut first = start(&scene, &scene.connector(), "public.second");
    let connector = variant(&scene, "second")
        .set("publication.name", &scene.name)
        .set("table.include.list", "public.second");
    run_files(&["check"], &scene.worker(), &[&connector])
        .expect(0)
        .warns(&[KEPT, "publication.name"]);
    let mut second = start(&scene, &connector, KEPT);
    second.wait_complaint(&[KEPT, "DROP TABLE"]);
    insert(&mut scene, "outbox", "kept");
    expect_keys(&mut scene.tail("order"), &["kept"]);
    second.stop();
    first.stop();
}

#[test]
fn a_connector_that_has_no_slot_yet_keeps_its_table_too() {
    const KEPT: &str = "a connector that is creating its slot may need it";
    let mut scene = Scene::new("application");
    let name = scene.name.clone();
    // What a first start has done just before it creates its slot.
    scene.sql(&format!(
        "select pg_advisory_lock(hashtext('walpost'), hashtext('starting'));
         create publication {name} for table other"
    ));
    let mut walpost = start(&scene, &scene.connector(), KEPT);
    walpost.wait_complaint(&[KEPT, "public.other"]);
    let tables = "select count(*) from pg_publication_tables";
    assert_eq!(scene.number(tables), Some(2));
    walpost.stop();
}

#[test]
fn a_stalled_snapshot_names_the_session_that_it_blocks() {
    let mut scene = Scene::new("application");
    let name = scene.name.clone();
    scene.event("k", 1);
    scene.sql(&format!(
        "create publication {name} for table outbox;
         create role {name} login replication password '{PASSWORD}';
         grant select on outbox to {name}; select pg_advisory_lock(1)"
    ));
    let connector = scene
        .connector()
        .set("database.user", &name)
        .set("snapshot.select.statement.overrides", "public.outbox")
        .set(
            "snapshot.select.statement.overrides.public.outbox",
            "select * from outbox where pg_advisory_xact_lock_shared(1)::text = ''",
        );
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("blocks the session");
    scene.wait_blocked(1);
    let mut client = scene.connect();
    let pid: i32 = client
        .query_one("select pg_backend_pid()", &[])
        .unwrap()
        .get(0);
    let migration = std::thread::spawn(move || {
        client.batch_execute("alter table outbox add unlogged_name text")
    });
    walpost.wait_complaint(&[&format!("pg_cancel_backend({pid})"), "outbox"]);
    verification::wait_for(&mut walpost, |status| {
        status["concerns"][0]["kind"] == "blocked_session"
    });
    scene.sql("select pg_advisory_unlock(1)");
    walpost.wait_streaming();
    verification::wait_for(&mut walpost, |status| status["concerns"].is_null());
    migration.join().unwrap().unwrap();
    expect_keys(&mut scene.tail("order"), &["k"]);
    walpost.stop();
    assert_eq!(walpost.log().matches("blocks the session").count(), 1);
    assert!(!walpost.log().contains("unlogged_name"));
}
