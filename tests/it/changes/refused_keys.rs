//! A key that is not the row is refused at the start, and stops a running connector before its first wrong record.

use super::{connector, scene, summary, tail, topic};
use crate::support::advice::{Follower, Kind, wait_for_disconnect};
use crate::support::command::run_files;
use crate::support::connector::write_files;
use crate::support::table_oracle::problems;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost};

const OUTSIDE: &str = "the key of public.orders has columns outside the replica identity";

fn spawn(scene: &Scene, connector: &Connector) -> (Walpost, Follower) {
    let files = write_files(&scene.worker(), &[connector]);
    let follower = Follower::new(files.last().unwrap());
    let walpost = Walpost::start_files(files, &[]);
    (walpost, follower)
}

#[track_caller]
fn follow_until_well(scene: &mut Scene, walpost: &mut Walpost, follower: &mut Follower) {
    let followed = follower.follow(walpost, scene.client());
    let status = followed.unwrap_or_else(|error| panic!("{error}\n{}", follower.transcript));
    assert!(
        problems(&status).is_empty(),
        "{}\n{}",
        status["verdict"],
        follower.transcript
    );
}

/// Creates the topic that the steps give `orders`.
fn create_new_topic(scene: &Scene) -> String {
    let name = format!("{}.v2", topic(scene, "orders"));
    scene.kafka.create_topic(&name, 1, &[]);
    name
}

#[test]
fn the_start_and_check_refuse_a_key_unless_the_file_makes_it_harmless_or_names_it() {
    let mut scene = scene("refused_keys");
    scene.sql(
        "create table ranks (id int primary key deferrable); alter table ranks replica identity full;
         create table loose (code int unique); alter table loose replica identity full",
    );
    let connector = connector(&scene)
        .set("table.include.list", "public.(orders|ranks|loose)")
        .set("message.key.columns", "public.orders:note,id");
    let refusals = [
        OUTSIDE,
        "the key of public.ranks is deferrable",
        "loose_code_key, which allows NULL",
    ];
    let check = |connector: &Connector| run_files(&["check"], &scene.worker(), &[connector]);
    check(&connector).expect(2).says(&refusals);
    spawn(&scene, &connector).0.expect_exit(2, &refusals);

    let keys = "public.orders:note,id;public.ranks:id;public.loose:code";
    let named = connector.set("message.key.columns", keys);
    check(&named.clone().set("skipped.operations", "d,t")).expect(2);
    check(&named.clone().set("skipped.operations", "u,d,t")).expect(0);
    assert_eq!(scene.confirmed(), None);

    let (mut walpost, mut follower) = spawn(&scene, &named);
    walpost.allow_codes(&["key_unreliable"]);
    follower.resume(&mut walpost, scene.client()).unwrap();
    assert_eq!(follower.taken.len(), 1, "{}", follower.transcript);
    assert_eq!(
        follower.taken[0].text,
        r#"ALTER TABLE ONLY "public"."orders" REPLICA IDENTITY FULL;"#
    );
    walpost.stop();
}

#[test]
fn beside_a_column_list_the_steps_keep_the_applications_updates_working() {
    let mut scene = Scene::bare("listed_key", Postgres::shared_at_least(15), Kafka::shared());
    scene.sql(
        "create table orders (id int primary key, note text not null, secret text);
         create table unlisted (id int primary key, note text not null); insert into orders values (1, 'a');
         create publication others for table orders (id, note), unlisted (id)",
    );
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    let connector =
        connector(&scene).set("message.key.columns", "public.(orders|unlisted):note,id");
    let unlisted = connector
        .clone()
        .set("table.include.list", "public.unlisted");
    run_files(&["check"], &scene.worker(), &[&unlisted])
        .expect(2)
        .says(&["name only columns of its present identity"]);

    let (mut walpost, mut follower) = spawn(&scene, &connector);
    walpost.allow_codes(&["key_unreliable"]);
    follower.resume(&mut walpost, scene.client()).unwrap();
    assert_eq!(follower.taken.len(), 2, "{}", follower.transcript);
    for step in &follower.taken {
        assert!(
            step.kind == Kind::Sql && !step.text.contains("FULL"),
            "{step:?}"
        );
    }
    scene.sql("update orders set note = 'new'; delete from orders");
    assert_eq!(
        summary(tail(&scene, "orders").exactly(6)),
        "r1 d1 -1 c1 d1 -1"
    );
    walpost.stop();
}

#[test]
fn a_key_that_leaves_the_identity_stops_the_stream_and_the_steps_fill_a_new_topic() {
    let mut scene = scene("left_identity");
    scene.sql(
        "alter table orders alter note set not null; create unique index notes on orders (note);
         insert into orders values (0, 'a'), (1, 'b'), (2, 'c'); create table other (id int primary key)",
    );
    scene.kafka.create_topic(&topic(&scene, "other"), 1, &[]);
    let new_topic = create_new_topic(&scene);
    let connector = connector(&scene).set("table.include.list", "public.(orders|other)");
    let (mut walpost, mut follower) = spawn(&scene, &connector);
    follow_until_well(&mut scene, &mut walpost, &mut follower);

    scene.sql("alter table orders replica identity using index notes");
    scene.sql("delete from orders where id = 1");
    scene.sql("insert into other values (7); insert into orders values (3, 'd')");
    scene.sql("delete from orders where id = 3");
    walpost.expect_exit(2, &[OUTSIDE]);
    follow_until_well(&mut scene, &mut walpost, &mut follower);
    assert_eq!(summary(tail(&scene, "orders").complete()), "r0 r1 r2");
    assert_eq!(summary(tail(&scene, "other").complete()), "c7");

    scene.sql("delete from orders where id = 2");
    follow_until_well(&mut scene, &mut walpost, &mut follower);
    // The new topic may get a snapshot by itself too.
    let records = summary(scene.follow(&[&new_topic]).complete());
    assert_eq!(records.replace("r0 r2 ", ""), "d2 -2");
    assert!(records.starts_with("r0 r2 "), "{records}");
    walpost.stop();
}

#[test]
fn a_key_that_becomes_deferrable_stops_the_stream() {
    let mut scene = scene("deferred_later");
    scene.sql("insert into orders values (1, 'a'), (2, 'b')");
    let new_topic = create_new_topic(&scene);
    let (mut walpost, mut follower) = spawn(&scene, &connector(&scene));
    follow_until_well(&mut scene, &mut walpost, &mut follower);

    scene.sql(
        "alter table orders replica identity full, drop constraint orders_pkey, add primary key (id) deferrable",
    );
    scene.sql("update orders set id = id + 1");
    walpost.expect_exit(2, &["the key of public.orders is deferrable"]);
    follow_until_well(&mut scene, &mut walpost, &mut follower);
    assert_eq!(summary(tail(&scene, "orders").complete()), "r1 r2");
    let records = summary(scene.follow(&[&new_topic]).complete());
    assert!(records.ends_with("r2 r3"), "{records}");
    walpost.stop();
}

#[test]
fn a_key_that_was_deferrable_unseen_gets_its_live_rows_back_by_a_snapshot() {
    let mut scene = scene("deferred_unseen");
    scene.sql("insert into orders values (1, 'a'), (2, 'b')");
    let (mut walpost, mut follower) = spawn(&scene, &connector(&scene));
    walpost.allow_codes(&[
        "key_changed",
        "key_unreliable",
        "rows_changed_without_events",
    ]);
    follow_until_well(&mut scene, &mut walpost, &mut follower);

    scene.sql(
        "alter table orders replica identity full, drop constraint orders_pkey, add primary key (id) deferrable;
         update orders set id = id + 1;
         alter table orders drop constraint orders_pkey, add primary key (id)",
    );
    let records = summary(tail(&scene, "orders").at_least(10));
    assert_eq!(records, "r1 r2 d1 -1 c2 d2 -2 c3 r2 r3");
    follow_until_well(&mut scene, &mut walpost, &mut follower);
    walpost.stop();
}

#[test]
fn a_new_table_with_the_topic_of_another_stops_the_stream_until_it_is_renamed() {
    let mut scene = scene("same_topic");
    let name = scene.name.clone();
    scene.sql(&format!(
        "create table \"a b\" (id int primary key); insert into \"a b\" values (1);
         create publication {name} for all tables"
    ));
    scene.kafka.create_topic(&topic(&scene, "a_b"), 1, &[]);
    let connector = connector(&scene).without("table.include.list");
    let (mut walpost, mut follower) = spawn(&scene, &connector);
    walpost.allow_codes(&["publication_mismatch"]);
    follower.resume(&mut walpost, scene.client()).unwrap();

    scene.sql("create table a_b (id int primary key); insert into a_b values (1), (2)");
    scene.sql("delete from a_b where id = 1");
    walpost.expect_exit(2, &["public.a b and public.a_b share the topic"]);
    let oid = scene.number("select 'a_b'::regclass::oid::bigint").unwrap();
    let renamed = format!("t{oid}_a_b");
    scene.kafka.create_topic(&topic(&scene, &renamed), 1, &[]);
    follower.follow(&mut walpost, scene.client()).unwrap();
    assert_eq!(summary(tail(&scene, "a_b").complete()), "r1");
    assert_eq!(summary(&tail(&scene, &renamed).at_least(1)[..1]), "r2");
    walpost.stop();
}

#[test]
fn check_finds_a_key_that_only_the_waiting_changes_have_outside_the_identity() {
    let mut scene = scene("waiting_key");
    scene.sql(
        "alter table orders alter note set not null; create unique index notes on orders (note);
         insert into orders values (1, 'a')",
    );
    let connector = connector(&scene).set("message.key.columns", "public.orders:id");
    let (mut walpost, _) = spawn(&scene, &connector);
    walpost.wait_streaming();
    walpost.stop();
    wait_for_disconnect(scene.client());
    scene.sql(
        "alter table orders replica identity using index notes; delete from orders;
         alter table orders replica identity default",
    );
    run_files(&["check"], &scene.worker(), &[&connector])
        .expect(2)
        .says(&["would stop at an event", OUTSIDE]);
    spawn(&scene, &connector).0.expect_exit(2, &[OUTSIDE]);
}
