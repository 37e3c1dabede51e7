//! Events that the read model's database refuses, by the class of the refusal.

use crate::sink::{EFFECT, INBOX_EVENTS, Writer, expect_effects, scene, sink};
use crate::support::command::{PAYLOAD_MARKER, run_files};
use crate::support::{Connector, Scene, Walpost, consumer, wait};

/// Refuses some events: for a value, a constraint, by a word of its own.
const RULES: &str = "
    alter table effect add constraint known check (status <> 'LOST');
    create function judge() returns trigger language plpgsql as $$ begin
        if new.status = 'NEVER' then raise exception 'not %', new.status; end if;
        if new.status = 'WRONG' then raise exception 'not %', new.status using errcode = 'WP002'; end if;
        return new; end $$;
    create trigger judge before insert on effect for each row execute function judge();";

const STRICT: &str = "insert into effect (event_id, key, status, version)
    values (:id, :key, :payload->>'status', (:payload->>'n')::bigint)";

fn tolerant(connector: Connector, scene: &Scene) -> Connector {
    connector
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &letters(scene))
        .set("errors.deadletterqueue.topic.replication.factor", "1")
        .set("errors.deadletterqueue.context.headers.enable", "true")
}

fn letters(scene: &Scene) -> String {
    format!("{}-letters", scene.name)
}

/// Fifty good events with some bad ones between them.
fn write_mixed(writer: &Writer) -> [&'static str; 5] {
    let bad = [
        ("B1", r#"{"status": "LOST"}"#),
        ("B2", r#"{"n": "planted-payload"}"#),
        ("B3", r#"{"status": "NEVER"}"#),
        ("B4", r#"{"status": "WRONG"}"#),
        ("B5", "planted-payload is no JSON"),
    ];
    for n in 0..50 {
        writer.send(&format!("E{n}"), "L1", 0, r#"{"status": "OK", "n": 1}"#);
        if n % 10 == 3 {
            let (id, value) = bad[n / 10];
            writer.send(id, "L1", 0, value);
        }
    }
    writer.flush();
    bad.map(|(id, _)| id)
}

#[test]
fn a_poison_event_stops_the_sink_behind_those_before_it() {
    assert_eq!(PAYLOAD_MARKER, "planted-payload");
    let mut scene = scene("poison");
    scene.sql(RULES);
    let writer = Writer::new(&scene, 1);
    write_mixed(&writer);
    let mut walpost = Walpost::start(&scene.worker(), &[&sink(&scene, STRICT)]);
    let topic = scene.topic("loan");
    walpost.expect_exit(
        4, &[ "B1", "of type", "LoanChanged", &topic, "partition 0, offset 4",
            "known",
            "23514",
            "Fix the constraint, statement or setting that rejects the event, then restart the connector. \
             If the cause cannot be fixed",
            ".dead-letters`. Then let",
            "`errors.tolerance=all`.",
        ],
    );
    assert!(!walpost.log().contains("settings afterwards"));
    expect_effects(&mut scene, 4);
    scene.sql("alter table effect drop constraint known");
    let mut next = walpost.again();
    next.expect_exit(4, &["B2", "22P02"]);
    expect_effects(&mut scene, 15);
}

#[test]
fn refused_events_become_dead_letters_and_the_others_take_effect() {
    let mut scene = scene("letters");
    scene.sql(RULES);
    let writer = Writer::new(&scene, 1);
    let bad = write_mixed(&writer);
    let connector =
        tolerant(sink(&scene, STRICT), &scene).set("errors.deadletterqueue.order", "none");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("dead-letter topic");
    expect_effects(&mut scene, 50);
    let read = || consumer::read(&scene.kafka.bootstrap(), &[&letters(&scene)]);
    wait::until("all letters are there", wait::SOON, || read().len() == 5);
    let found = read();
    for (letter, id) in found.iter().zip(bad) {
        assert_eq!(letter.header("id"), Some(id));
        assert_eq!(letter.header("eventType"), Some("LoanChanged"));
        assert_eq!(letter.key_text(), "L1");
        assert_eq!(letter.header("__walpost.errors.event.id"), Some(id));
        assert_eq!(
            letter.header("__connect.errors.topic"),
            Some(&*scene.topic("loan"))
        );
        assert!(letter.header("__walpost.errors.time").is_some());
        let reason = letter.header("__walpost.errors.reason").unwrap();
        assert!(!reason.contains("planted"), "{reason}");
    }
    assert_eq!(found[0].value_text(), r#"{"status": "LOST"}"#);
    assert_eq!(found[0].header("__connect.errors.offset"), Some("4"));
    assert_eq!(scene.number(INBOX_EVENTS), Some(50), "letters have no row");
    walpost.stop();
}

/// A sequence outlasts a rollback, so it counts every time that an event reaches the inbox.
#[test]
fn poison_events_send_the_rest_of_their_batch_a_bounded_number_of_times() {
    const ACCEPTED: &str = "select last_value from accepted";
    const BLOCKS: &str = "select count(*) from inbox where consumer ~ '^__walpost.blocks'";
    const OVERTAKING: &str = "select count(*) from
        (select version < lag(version) over (order by place) as is_late from effect) pairs where is_late";
    let mut scene = scene("bounded");
    scene.sql(RULES);
    scene.sql(
        "alter table effect add together boolean default (current_query() like '%pg_temp%');
         create sequence accepted;
         create function count_row() returns trigger language plpgsql as
             $$ begin perform nextval('accepted'); return new; end $$;
         create trigger count_row before insert on inbox for each row
             when (new.consumer !~ '^__walpost') execute function count_row();",
    );
    let writer = Writer::new(&scene, 1);
    let send = |n: i64, key: &str, status: &str| {
        let value = format!(r#"{{"status": "{status}", "n": {n}}}"#);
        writer.send(&format!("E{n}"), key, 0, &value);
    };
    // Of each hundred events, one is poison, and one waits behind it.
    for n in 0..5000 {
        match n % 100 {
            0 => send(n, &format!("P{}", n / 100), "LOST"),
            10 => send(n, &format!("P{}", n / 100), "OK"),
            _ => send(n, &format!("L{}", n % 10), "OK"),
        }
    }
    writer.flush();
    let connector = tolerant(sink(&scene, STRICT), &scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("dead-letter topic");
    expect_effects(&mut scene, 4900);
    assert_eq!(scene.number(BLOCKS), Some(100));
    assert_eq!(scene.number(OVERTAKING), Some(0));
    let mixed = scene.number(ACCEPTED).unwrap();
    assert!((5000..=3 * 5000).contains(&mixed), "{mixed}");
    // Most events between the poison ones still share a statement.
    let together = scene.number("select count(*) from effect where together");
    assert!(together > Some(4900 / 2), "{together:?}");

    for n in 5000..5300 {
        send(n, &format!("P{n}"), "LOST");
    }
    writer.flush();
    wait::until("all are dead letters", wait::SOON, || {
        scene.number(BLOCKS) == Some(400)
    });
    let only_poison = scene.number(ACCEPTED).unwrap() - mixed;
    assert!((300..=5 * 300).contains(&only_poison), "{only_poison}");
    assert_eq!(scene.number(INBOX_EVENTS), Some(4900));
    walpost.stop();
}

/// An error that nobody's event is to blame for is never a dead letter.
#[test]
fn what_passes_by_itself_is_tried_again_in_place() {
    let mut scene = scene("passes");
    scene.sql(
        "create sequence tries;
         create function moody() returns trigger language plpgsql as $$ begin
             if nextval('tries') < 4 then
                 raise exception 'no space' using errcode = (array['53100','40P01','55P03'])[currval('tries')];
             end if; return new; end $$;
         create trigger moody before insert on effect for each row execute function moody();",
    );
    let writer = Writer::new(&scene, 1);
    writer.events(1, 10);
    let connector = tolerant(sink(&scene, EFFECT), &scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("interrupted");
    expect_effects(&mut scene, 10);
    assert!(!scene.kafka.topics().contains_key(&letters(&scene)));
    walpost.stop();
}

#[test]
fn a_statement_that_no_longer_fits_the_database_ends_the_sink() {
    let mut scene = scene("unfit");
    let writer = Writer::new(&scene, 1);
    writer.events(1, 10);
    let mut walpost = Walpost::start(&scene.worker(), &[&sink(&scene, EFFECT)]);
    expect_effects(&mut scene, 10);
    walpost.allow("interrupted");
    scene.sql("drop table effect");
    writer.events(11, 12);
    walpost.expect_exit(2, &["apply.statement", "42P01"]);
    run_files(&["check"], &scene.worker(), &[&sink(&scene, EFFECT)]).expect(2);
}

#[test]
fn a_missing_privilege_names_the_user_property_of_a_sink() {
    let mut scene = scene("denied");
    let role = scene.name.clone();
    scene.sql(&format!("create role {role} login password 'planted-role'"));
    let connector = sink(&scene, EFFECT)
        .set("connection.username", &role)
        .set("connection.password", "planted-role");
    run_files(&["check"], &scene.worker(), &[&connector])
        .expect(2)
        .says(&["privilege to connection.username"]);
}
