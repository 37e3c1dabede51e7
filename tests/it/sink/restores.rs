//! A sink's offsets are in its database, so they go back with a backup. Upgrades adopt the offsets in Kafka.

use crate::sink::{EFFECT, VIEW, Writer, expect_effects, scene, sink, through};
use crate::support::command::run_files;
use crate::support::group::Group;
use crate::support::manual::{run_sample, snippet};
use crate::support::postgres::PASSWORD;
use crate::support::relay::Weather;
use crate::support::{Connector, Kafka, Postgres, Relay, Scene, Walpost, wait};

const REWINDING: &str = "the database has lost its latest commits";

fn start(scene: &Scene, connector: &Connector) -> Walpost {
    Walpost::start(&scene.worker(), &[connector])
        .allowing("interrupted")
        .allowing(REWINDING)
}

/// The consumer group of the scene's sink.
pub(crate) fn group(scene: &Scene) -> Group {
    Group::new(&scene.kafka, &format!("connect-{}-view", scene.name))
}

#[test]
fn a_sink_that_restarts_while_its_database_is_restored_loses_nothing() {
    let mut scene = scene("down");
    let (writer, relay) = (Writer::new(&scene, 1), Relay::to(scene.postgres.port()));
    let connector = through(&scene, relay.port(), EFFECT);
    let mut walpost = start(&scene, &connector);
    writer.events(1, 10);
    expect_effects(&mut scene, 10);
    let dump = scene.postgres.dump(&scene.name);
    writer.events(11, 20);
    expect_effects(&mut scene, 20);
    walpost.stop();
    relay.set(Weather::Down);
    writer.events(21, 21);
    let mut walpost = start(&scene, &connector);
    walpost.wait_log(r#""partitions":1"#);
    scene.postgres.restore_dump(&scene.name, &dump);
    relay.set(Weather::Fair);
    expect_effects(&mut scene, 21);
    walpost.stop();
}

#[test]
fn pg_restore_under_a_running_sink_loses_nothing() {
    let mut scene = scene("clean");
    let writer = Writer::new(&scene, 2);
    let mut walpost = start(&scene, &sink(&scene, EFFECT));
    walpost.wait_streaming();
    let empty = scene.postgres.dump(&scene.name);
    writer.events(1, 10);
    expect_effects(&mut scene, 10);
    let dump = scene.postgres.dump(&scene.name);
    writer.events(11, 20);
    expect_effects(&mut scene, 20);
    scene.postgres.restore_dump(&scene.name, &dump);
    writer.events(21, 21);
    expect_effects(&mut scene, 21);
    // No event in this backup, and no new record to reveal the restore.
    scene.postgres.restore_dump(&scene.name, &empty);
    expect_effects(&mut scene, 21);
    walpost.stop();
}

#[test]
fn a_lost_commit_of_a_waiting_event_is_repeated() {
    let mut scene = scene("waiting");
    let writer = Writer::new(&scene, 1);
    let send = |version| {
        writer.send(&format!("A{version}"), "A", version, "{}");
        writer.flush();
    };
    let connector = sink(&scene, crate::sink::VERSIONED_EFFECT).set("apply.versions", "delta");
    let mut walpost = start(&scene, &connector);
    send(1);
    expect_effects(&mut scene, 1);
    let dump = scene.postgres.dump(&scene.name);
    send(3);
    group(&scene).wait_for(&scene.topic("loan"), 2);
    walpost.stop();
    scene.postgres.restore_dump(&scene.name, &dump);
    let mut walpost = start(&scene, &connector);
    send(2);
    expect_effects(&mut scene, 3);
    walpost.stop();
}

/// A database with the previous release's inbox.
pub(crate) fn released(stem: &str) -> Scene {
    let mut scene = Scene::bare(stem, Postgres::shared(), Kafka::shared());
    scene.sql(include_str!("../../releases/b6df2ad/sql/inbox.sql"));
    scene.sql(VIEW);
    scene
}

/// Imitates the transaction in which b6df2ad applies the events `from..=to` of one partition, whose ids
/// begin with `prefix`. Returns its entry in the commit metadata.
pub(crate) fn apply_as_released(scene: &mut Scene, prefix: &str, from: i64, to: i64) -> String {
    let began = scene.number(&format!(
        r#"with applied as (insert into effect (event_id)
               select event_id from inbox_accept_all('{}-view', (
                   select jsonb_agg(jsonb_build_object('id', '{prefix}' || n, 'event',
                       '{{"type":"LoanChanged","payload":{{"status": "ON_LOAN"}}}}'::jsonb))
                   from generate_series({from}, {to}) n)))
           select (extract(epoch from now()) * 1000000)::bigint"#,
        scene.name
    ));
    format!("{}:{to}", began.unwrap())
}

#[test]
fn an_upgrade_needs_only_the_inbox_and_survives_mixed_versions_and_old_backups() {
    let mut scene = released("upgrade");
    let (role, topic, group) = (scene.name.clone(), scene.topic("loan"), group(&scene));
    scene.sql(&format!(
        "create role {role} login password '{PASSWORD}'; revoke create on schema public from public;
         grant select, insert, update, delete on inbox, effect to {role};
         grant usage on effect_place_seq to {role}"
    ));
    let connector = sink(&scene, EFFECT).set("connection.username", &role);
    let run_until = |scene: &mut Scene, effects| {
        let mut walpost = start(scene, &connector);
        expect_effects(scene, effects);
        let duplicates = walpost.metrics().sum("walpost_duplicate_events_total", &[]);
        assert_eq!(duplicates, 0.0, "it resumed exactly");
        walpost.stop();
    };
    let writer = Writer::new(&scene, 1);
    writer.events(1, 20);
    let first = apply_as_released(&mut scene, "E", 1, 10);
    let before_upgrade = scene.postgres.dump(&scene.name);
    let second = apply_as_released(&mut scene, "E", 11, 15);
    group.commit(&topic, 15, &format!("{first} {second}"));
    run_until(&mut scene, 20);

    // The old version takes over, and the database loses its last commit.
    writer.events(21, 30);
    let third = apply_as_released(&mut scene, "E", 21, 25);
    group.commit(&topic, 28, &format!("{third} 4000000000000000:28"));
    run_until(&mut scene, 30);

    scene.postgres.restore_dump(&scene.name, &before_upgrade);
    run_until(&mut scene, 30);

    // The old version's digests still match.
    writer.events(1, 31);
    let mut walpost = start(&scene, &connector);
    expect_effects(&mut scene, 31);
    walpost.stop();
    run_files(&["offsets", "reset"], &scene.worker(), &[&connector])
        .expect(0)
        .says(&["31 inbox rows"]);
}

#[test]
fn a_deliberate_move_is_adopted_once() {
    let mut scene = scene("moved");
    let (writer, topic, group) = (Writer::new(&scene, 1), scene.topic("loan"), group(&scene));
    writer.events(1, 10);
    let mut walpost = start(&scene, &sink(&scene, EFFECT));
    expect_effects(&mut scene, 10);
    walpost.stop();
    writer.events(11, 20);
    for (offset, effects) in [(15, 15), (0, 20)] {
        group.commit(&topic, offset, "");
        let mut walpost = walpost.again();
        expect_effects(&mut scene, effects);
        let (_, metadata) = wait::value("a commit", wait::SOON, || group.committed(&topic));
        assert!(
            metadata.starts_with("walpost/1 "),
            "marked before the first effect: {metadata}"
        );
        walpost.stop();
    }
}

/// A session with its application name stands in for a `pg_restore` that has yet to create the triggers.
#[test]
fn a_sink_applies_nothing_while_pg_restore_is_connected() {
    let mut scene = scene("triggers");
    let writer = Writer::new(&scene, 1);
    let mut walpost = start(&scene, &sink(&scene, EFFECT));
    for (events, restarts) in [(10, true), (20, false)] {
        writer.events(events - 9, events - 5);
        expect_effects(&mut scene, events - 5);
        let mut restore = scene.connect();
        restore
            .batch_execute("set application_name = pg_restore")
            .unwrap();
        if restarts {
            walpost.stop();
            walpost = walpost.again();
        } else {
            let swap =
                "alter table inbox rename to old; create table inbox (like old including all);
                insert into inbox table old; drop table old";
            restore.batch_execute(swap).unwrap();
        }
        writer.events(events - 4, events);
        wait::until("the sink waits", wait::SOON, || {
            walpost
                .get("/status")
                .body
                .contains("waiting for pg_restore")
        });
        expect_effects(&mut scene, events - 5);
        drop(restore);
        expect_effects(&mut scene, events);
    }
    walpost.stop();
}

#[test]
fn a_replay_that_a_restore_has_lost_is_pending_again() {
    let mut scene = scene("replay");
    scene.sql("alter table effect add constraint closed check (event_id <> 'E2')");
    Writer::new(&scene, 1).events(1, 3);
    let connector = (sink(&scene, EFFECT).set("errors.tolerance", "all"))
        .set("errors.deadletterqueue.topic.name", &scene.topic("dlq"))
        .set("errors.deadletterqueue.order", "none");
    let mut walpost = start(&scene, &connector).allowing("dead-letter");
    expect_effects(&mut scene, 2);
    walpost.stop();
    scene.sql("alter table effect drop constraint closed");
    let (dump, worker) = (scene.postgres.dump(&scene.name), scene.worker());
    let list = snippet("docs/sink-offsets.md", "walpost dlq list");
    for _ in 0..2 {
        scene.postgres.restore_dump(&scene.name, &dump);
        run_sample(&list, &worker, &connector).says(&["id=E2"]);
        run_files(&["dlq", "replay", "--all"], &worker, &[&connector]).expect(0);
        expect_effects(&mut scene, 3);
        assert_eq!(
            run_files(&["dlq", "list"], &worker, &[&connector]).stdout,
            ""
        );
    }
    let unreachable = connector.set("connection.url", "postgresql://127.0.0.1:1/view");
    run_files(&["dlq", "list"], &worker, &[&unreachable])
        .expect(0)
        .says(&["not compared with the inbox"]);
}
