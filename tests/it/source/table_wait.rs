//! `table.wait.enabled`: a first start waits for its table, and then delivers all its rows.

use serde_json::{Value, json};

use crate::changes;
use crate::recovery::lasting::assert_lasts_until_dismissed;
use crate::support::command::run_files;
use crate::support::consumer::{self, numbers};
use crate::support::outbox::Outbox;
use crate::support::pause::Pauses;
use crate::support::scene::OUTBOX;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, Worker, connect, http, wait};

const WAITING: &str = "waiting for a table that can be published";
const IN_USE: &str = "was in use before it was published";
const DELETED: &str = "may have been deleted before it was published";

fn empty_scene(stem: &str) -> Scene {
    Scene::bare(stem, Postgres::shared(), Kafka::shared())
}

fn waiting_worker(scene: &Scene) -> Worker {
    scene.worker().set("table.wait.enabled", "true")
}

fn start(worker: &Worker, connector: &Connector) -> Walpost {
    Walpost::start(worker, &[connector]).allowing(WAITING)
}

#[track_caller]
fn wait_verdict(walpost: &mut Walpost, level: &str, text: &str) -> Value {
    wait::value(text, wait::SOON, || {
        let verdict = walpost.get("/status").json()["verdict"].take();
        (verdict["level"] == level && verdict.to_string().contains(text)).then_some(verdict)
    })
}

#[test]
fn the_wait_outlasts_a_restart_and_an_interrupted_snapshot() {
    let mut scene = empty_scene("wait_restart");
    let connector = scene.connector().set("snapshot.mode", "no_data");
    Walpost::start(&scene.worker(), &[&connector]).expect_exit(2, &["table.wait.enabled=true"]);
    let worker = waiting_worker(&scene);
    run_files(&["check"], &worker, &[&connector])
        .expect(0)
        .says(&["would wait for a table"]);

    let mut walpost = start(&worker, &connector);
    let verdict = wait_verdict(&mut walpost, "attention", "matches table.include.list");
    let problems = verdict["connectors"][0]["problems"].as_array().unwrap();
    assert_eq!(problems.len(), 1, "{verdict}");
    let status = walpost.get(&format!("/connectors/{}/status", scene.name));
    assert_eq!(status.json()["tasks"][0]["state"], "RUNNING");
    walpost.wait_readiness(503);
    assert_eq!(scene.confirmed(), None);
    walpost.kill();

    scene.sql(OUTBOX);
    scene.events("order", "a", 1, 2);
    // The snapshot blocks on this lock, once its slot exists.
    scene.sql("select pg_advisory_lock(1)");
    let blocked = (connector.clone())
        .set("snapshot.select.statement.overrides", "public.outbox")
        .set(
            "snapshot.select.statement.overrides.public.outbox",
            "select * from outbox where pg_advisory_xact_lock_shared(1)::text = ''",
        );
    let mut walpost = start(&worker, &blocked).allowing(IN_USE);
    walpost.wait_log(IN_USE);
    walpost.kill();
    scene.sql("select pg_advisory_unlock(1)");

    let mut walpost = (start(&worker, &connector).allowing(IN_USE))
        .allowing("written during the wait for the table");
    walpost.wait_streaming();
    // The end of the watch for deleted rows does not concern the stream.
    scene.sql(
        "select pg_terminate_backend(pid) from pg_stat_activity
         where application_name = 'walpost statistics'",
    );
    scene.event("a", 3);
    assert_eq!(numbers(scene.tail("order").exactly(3)), [1, 2, 3]);
    wait_verdict(&mut walpost, "well", "All is well");
    walpost.stop();

    // A connector that has lost its slot too does not wait.
    scene.drop_slot();
    scene.sql("drop table outbox");
    Walpost::start(&worker, &[&connector]).expect_exit(2, &["matches table.include.list"]);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn migrations_may_build_the_tables_in_steps() {
    let mut scene = empty_scene("wait_steps");
    let connector = changes::connector(&scene)
        .set("snapshot.mode", "no_data")
        .set("table.include.list", "public.orders,public.items");
    let worker = waiting_worker(&scene).set("exactly.once.source.support", "enabled");
    let mut walpost = start(&worker, &connector);
    walpost.wait_log(WAITING);
    scene.sql("create table orders (id int); insert into orders values (1)");
    wait_verdict(&mut walpost, "attention", "no usable replica identity");
    walpost.stop();

    // A start reads the stored wait only after the lock of a registration, which may still be storing it.
    let lock = format!("(hashtext('walpost'), hashtext('{}'))", scene.name);
    scene.sql(&format!("select pg_advisory_lock{lock}"));
    let pauses = Pauses::new();
    let busy = pauses.at("table_wait_lock_busy");
    let mut walpost = pauses.start(&worker, &[&connector]);
    walpost.allow_codes(&["table_missing", "table_used_during_wait", "name_unmatched"]);
    busy.release();
    scene.sql(&format!("select pg_advisory_unlock{lock}"));
    wait_verdict(&mut walpost, "attention", "no usable replica identity");
    scene.sql("update orders set id = 2; alter table orders add primary key (id)");
    walpost.wait_streaming();
    scene.sql("create table items (id int primary key); insert into items values (3)");
    walpost.check_catalog();
    for (table, expected) in [("orders", "r2"), ("items", "r3")] {
        let mut tail = changes::tail(&scene, table);
        assert_eq!(changes::summary(tail.exactly(1)), expected);
    }
    wait_verdict(&mut walpost, "well", "All is well");
    walpost.stop();
}

#[test]
fn rows_that_were_deleted_before_the_slot_are_reported() {
    let scene = empty_scene("wait_deleted");
    let connector = (scene.connector()).set(
        "table.include.list",
        "public.(outbox|emptied|unused|rewritten)",
    );
    let mut walpost = start(&waiting_worker(&scene), &connector)
        .allowing(IN_USE)
        .allowing(DELETED);
    walpost.wait_log(WAITING);
    let migration = format!(
        r#"{OUTBOX}
        create table emptied (like outbox including all);
        create table unused (like outbox including all);
        insert into outbox (aggregatetype, aggregateid, payload)
            values ('order', 'kept', '{{"n": 1}}'), ('order', 'deleted', '{{"n": 2}}');
        create table rewritten (like outbox including all);
        insert into rewritten (aggregatetype) values ('other');
        alter table rewritten alter payload type json;
        insert into emptied select * from outbox;
        delete from emptied;
        delete from outbox where aggregateid = 'deleted'"#
    );
    let mut application = scene.connect();
    application.batch_execute(&migration).unwrap();
    wait_verdict(&mut walpost, "attention", &format!("emptied {DELETED}"));
    // A session reports its statistics when it ends, if not before.
    drop(application);
    wait_verdict(&mut walpost, "attention", &format!("outbox {DELETED}"));
    assert_eq!(numbers(scene.tail("order").exactly(1)), [1]);
    let complaints = walpost.complaints().join("\n");
    assert!(
        !complaints.contains("rows of public.rewritten"),
        "{complaints}"
    );
    assert!(!complaints.contains("public.unused"), "{complaints}");
    assert_lasts_until_dismissed(&mut walpost, &scene.name, DELETED);
    walpost.stop();
}

#[test]
fn rows_that_are_deleted_at_once_are_delivered_by_a_slot_that_precedes_the_table() {
    for restarts in [false, true] {
        let mut scene = empty_scene("wait_early");
        scene.sql("create table keyless (n int); insert into keyless values (1)");
        let connector = scene.connector().without("publication.autocreate.mode");
        let mut walpost = start(&waiting_worker(&scene), &connector);
        walpost.wait_log(WAITING);
        scene.sql("update keyless set n = 2; delete from keyless");
        if restarts {
            walpost.stop();
        }
        scene.sql(&format!(
            r#"{OUTBOX}
            insert into outbox (aggregatetype, aggregateid, payload) values
                ('order', 'a', '{{"n": 1}}'), ('order', 'a', '{{"n": 2}}'), ('order', 'a', '{{"n": 3}}');
            delete from outbox where payload->>'n' = '2'"#
        ));
        if restarts {
            walpost = walpost.again();
        }
        walpost.wait_streaming();
        scene.event("a", 4);
        assert_eq!(numbers(scene.tail("order").exactly(4)), [1, 2, 3, 4]);
        let published = "select count(*) from pg_publication_tables";
        assert_eq!(scene.number(published), Some(1));
        wait_verdict(&mut walpost, "well", "All is well");
        walpost.stop();
    }
}

#[test]
fn a_mistake_in_the_file_neither_waits_for_ever_nor_publishes_old_rows() {
    let mut scene = Scene::new("wait_mistake");
    scene.event("a", 1);
    let worker = waiting_worker(&scene);
    let connector = scene.connector().set("snapshot.mode", "no_data");
    let unfit = connector.clone().set("table.include.list", "public.other");
    Walpost::start(&worker, &[&unfit]).expect_exit(2, &["public.other"]);

    let misspelt = connector.clone().set("table.include.list", "public.outbx");
    let role = scene.name.clone();
    let password = connector.get("database.password");
    scene.sql(&format!("create role {role} login password '{password}'"));
    let unprivileged = misspelt.clone().set("database.user", &role);
    Walpost::start(&worker, &[&unprivileged]).expect_exit(2, &["REPLICATION"]);

    let mut walpost = start(&worker, &misspelt.set("slot.name", "misspelt"));
    wait_verdict(
        &mut walpost,
        "attention",
        "look like an outbox: public.outbox",
    );
    walpost.stop();
    let mut walpost = Walpost::start(&worker, &[&connector]);
    walpost.wait_streaming();
    scene.event("a", 2);
    assert_eq!(numbers(scene.tail("order").exactly(1)), [2]);
    walpost.stop();
}

#[test]
fn connectors_that_are_registered_before_a_migration_share_the_default_publication() {
    let mut scene = empty_scene("wait_registered");
    let worker = connect::worker_topics(&scene).set("table.wait.enabled", "true");
    let unrecorded = "could not record whether the table exists";
    let mut walpost =
        Walpost::start(&worker, &[]).allowing_codes(&["table_used_during_wait", "check_not_run"]);
    walpost.wait_ready();
    let port = walpost.port();
    let with_defaults = |connector: Connector, suffix: &str| {
        let name = format!("{}_{suffix}", connector.get("topic.prefix"));
        (connector.named(&name))
            .without("publication.name")
            .without("publication.autocreate.mode")
            .set("slot.name", &name)
            .set("snapshot.mode", "no_data")
    };
    let [first, second, third, fourth] = ["outbox", "second", "third", "fourth"].map(|table| {
        with_defaults(scene.connector(), table)
            .set("table.include.list", &format!("public.{table}"))
    });
    let every_table =
        with_defaults(changes::connector(&scene), "all").without("table.include.list");
    let resume = |name: &str| {
        http::send(port, "PUT", &format!("/connectors/{name}/resume"), &[], "").unwrap();
    };
    // A stopped connector makes no attempt, so only its registration sees that the table is missing.
    let register = |connector: &Connector, status: u16| {
        let mut request: Value = serde_json::from_str(&connector.json()).unwrap();
        request["initial_state"] = "STOPPED".into();
        let post = http::agent(wait::SOON).post(format!("http://127.0.0.1:{port}/connectors"));
        assert_eq!(post.send_json(&request).unwrap().status().as_u16(), status);
        connector.get("slot.name").to_owned()
    };
    let names = [first, second].map(|connector| register(&connector, 201));
    let every_table = register(&every_table, 201);
    scene.sql(OUTBOX);
    scene.event("a", 1);
    scene.sql("create table second (like outbox including all); insert into second table outbox");
    let mut tail = scene.tail("order");
    for (index, name) in names.iter().enumerate() {
        resume(name);
        tail.at_least(index + 1);
    }
    assert_eq!(
        scene.number("select count(*) from pg_publication_rel"),
        Some(2)
    );
    scene.sql("insert into other default values");
    resume(&every_table);
    assert_eq!(
        changes::summary(changes::tail(&scene, "other").at_least(1)),
        "r1"
    );

    // One of this connector's tables precedes it, so it does not wait.
    let two_tables = with_defaults(changes::connector(&scene), "two")
        .set("topic.prefix", &format!("{}_two", scene.name))
        .set("table.include.list", "public.other,public.younger");
    let two_tables = register(&two_tables, 201);
    scene.sql("create table younger (id int primary key); insert into younger values (7)");
    resume(&two_tables);
    let [mut older, mut younger] =
        ["other", "younger"].map(|table| scene.follow(&[&format!("{two_tables}.public.{table}")]));
    assert_eq!(changes::summary(younger.at_least(1)), "r7");
    scene.sql("insert into other default values");
    assert_eq!(changes::summary(older.at_least(1)), "c2");
    wait_verdict(&mut walpost, "well", "All is well");
    assert!(!walpost.log().contains(unrecorded));

    let slot = format!("{}_third", scene.name);
    scene.sql(&format!(
        "select pg_advisory_lock(hashtext('walpost'), hashtext('{slot}'))"
    ));
    register(&third, 500);
    assert_eq!(walpost.get(&format!("/connectors/{slot}")).status, 404);

    // A wait that cannot be stored rejects only a connector whose rows depend on it.
    let key = json!([format!("{}_fourth", scene.name), { "server": scene.name }]).to_string();
    consumer::write(
        &scene.kafka.bootstrap(),
        &scene.offset_topic(),
        &key,
        "no offset",
    );
    register(&fourth, 500);
    register(&fourth.without("snapshot.mode"), 201);
    walpost.wait_log(unrecorded);
    walpost.stop();
}

#[test]
fn no_slot_is_created_for_a_publication_that_another_process_has_created_without_the_table() {
    let mut scene = empty_scene("wait_raced");
    // A superuser's connector would create the publication before the wait.
    let role = scene.name.clone();
    let connector = (scene.connector().without("publication.name"))
        .without("publication.autocreate.mode")
        .set("database.user", &role);
    let password = connector.get("database.password");
    scene.sql(&format!(
        "create role {role} login replication password '{password}';
         grant create on database {role} to {role}"
    ));
    let lacks = "does not contain public.outbox";
    let mut walpost = start(&waiting_worker(&scene), &connector).allowing(lacks);
    walpost.wait_log(WAITING);
    let mut other = scene.connect();
    other
        .batch_execute("begin; create publication dbz_publication")
        .unwrap();
    scene.sql(&format!("{OUTBOX} alter table outbox owner to {role}"));
    scene.wait_blocked(1);
    other.batch_execute("commit").unwrap();
    wait_verdict(&mut walpost, "attention", lacks);
    assert_eq!(scene.confirmed(), None);
    walpost.stop();
}

#[test]
fn a_slot_that_was_created_in_advance_does_not_end_the_wait() {
    let mut scene = empty_scene("wait_slot");
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for all tables"));
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));
    let connector = scene.connector().without("publication.autocreate.mode");
    let mut walpost = start(&waiting_worker(&scene), &connector)
        .allowing("written during the wait for the table");
    walpost.wait_log(WAITING);
    scene.sql(OUTBOX);
    walpost.wait_streaming();
    scene.event("a", 1);
    assert_eq!(numbers(scene.tail("order").exactly(1)), [1]);
    walpost.stop();
}

#[test]
fn a_restart_delivers_the_backlog_of_a_dropped_table_and_waits_for_the_new_one() {
    let mut scene = Scene::new("wait_dropped");
    let (worker, connector) = (waiting_worker(&scene), scene.connector());
    let mut tail = scene.tail("order");
    let mut walpost = start(&worker, &connector);
    walpost.wait_streaming();
    walpost.stop();
    scene.event("a", 1);
    scene.sql("drop table outbox, other");
    run_files(&["check"], &worker, &[&connector])
        .expect(0)
        .says(&["would wait for a table"]);

    let mut walpost =
        start(&worker, &connector).allowing_codes(&["table_published_late", "name_unmatched"]);
    wait_verdict(&mut walpost, "attention", "the slot is kept");
    assert_eq!(numbers(tail.at_least(1)), [1]);
    let status = walpost.get(&format!("/connectors/{}/status", scene.name));
    assert_eq!(status.json()["tasks"][0]["state"], "RUNNING");
    assert_eq!(walpost.get("/health/ready").status, 503);

    scene.sql("create table outbox (id uuid primary key)");
    wait_verdict(&mut walpost, "attention", "aggregatetype");
    scene.sql(&format!("drop table outbox; {OUTBOX}"));
    walpost.wait_ready();
    scene.event("a", 2);
    assert_eq!(numbers(tail.exactly(2)), [1, 2]);
    assert!(!walpost.log().contains("created the slot"));
    walpost.stop();
}

const RECREATE: &str = "create table outbox (like template including all)";

/// An outbox that was dropped with event 1 delivered, and event 2 in the slot.
fn dropped_outbox() -> Outbox {
    let mut outbox = Outbox::new("wait_recreated").set("table.wait.enabled", "true");
    outbox.deliver(1..=1);
    outbox.insert([2]);
    outbox
        .scene
        .sql("create table template (like outbox including all); drop table outbox cascade");
    outbox
}

fn start_waiting(outbox: &Outbox) -> Walpost {
    let mut walpost = outbox.spawn();
    wait_verdict(&mut walpost, "attention", "the slot is kept");
    walpost
}

#[test]
fn a_recreated_outbox_is_recovered_unless_there_is_also_a_gap() {
    // Verification would see delivered rows vanish with their table. A recovery then continues with a warning.
    let mut outbox = dropped_outbox()
        .with_faults()
        .set("verify.interval.ms", "0");
    let mut walpost = start_waiting(&outbox);
    outbox.scene.sql(RECREATE);
    walpost.wait_ready();
    outbox.insert([3]);
    outbox.catch_up();
    walpost.stop();

    outbox.scene.sql("drop table outbox");
    start_waiting(&outbox).stop();
    outbox.scene.sql(RECREATE);
    // Only the slot knows of this table, so the recovery of the next one must not skip its event.
    let publish = format!("alter publication {} add table outbox", outbox.scene.name);
    outbox.scene.sql(&publish);
    outbox.insert([4]);
    outbox.scene.sql(&format!("drop table outbox; {RECREATE}"));
    outbox.insert([5]);
    // The recovery then precedes the stream, which would stop at the dropped table's backlog.
    outbox.scene.sql(&publish);
    outbox.deliver(6..=6);
    outbox.assert_exactly(1..=6);

    outbox.scene.sql("drop table outbox");
    start_waiting(&outbox).stop();
    outbox.scene.drop_slot();
    outbox.scene.sql(RECREATE);
    outbox.insert([7]);
    outbox.spawn().expect_exit(3, &["last delivered event"]);
}

#[test]
fn a_recreated_outbox_does_not_overtake_the_backlog_of_the_old_one() {
    let mut outbox = dropped_outbox().allowing_codes(&[
        "events_missing",
        "name_unmatched",
        "recovery_rejected",
        "table_published_late",
    ]);
    outbox.scene.sql(RECREATE);
    outbox.insert([5]);
    let mut walpost = outbox.start();
    walpost.wait_complaint(&["last delivered event", "verify --all --repair"]);
    outbox.catch_up();
    outbox.assert_exactly([1, 2]);
    wait_verdict(&mut walpost, "attention", "entered the publication late");
    outbox.run(&["verify", "--all", "--repair"]).expect(0);
    walpost.stop();
    outbox.assert_exactly([1, 2, 5]);
}

#[test]
fn a_restart_waits_for_a_recreated_outbox_to_be_published() {
    let mut outbox = dropped_outbox()
        .allowing_codes(&[
            "name_unmatched",
            "recovery_completed",
            "table_missing",
            "table_not_published",
            "table_published_late",
        ])
        .set("publication.autocreate.mode", "disabled");
    let alter = format!("alter publication {}", outbox.scene.name);
    start_waiting(&outbox).stop();
    outbox.scene.sql(RECREATE);
    outbox.insert([3]);
    outbox
        .run(&["check"])
        .expect(0)
        .says(&["would wait for a table"]);
    let mut walpost = start_waiting(&outbox);
    outbox.scene.sql(&format!("{alter} add table outbox"));
    walpost.wait_ready();
    outbox.catch_up();
    walpost.stop();
    outbox.assert_exactly(1..=3);

    // A table that has only left the publication is an error.
    outbox.scene.sql(&format!("{alter} drop table outbox"));
    outbox.spawn().expect_exit(2, &["does not contain"]);
}
