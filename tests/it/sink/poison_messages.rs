//! The message of a poison event names what it violates, and never a value.

use crate::sink::{Writer, on, scene, sink};
use crate::support::{Postgres, Scene, Walpost, consumer, wait};

const TABLES: &str = "
    create table parent (id text primary key);
    create domain code as text constraint upper_case check (value = upper(value));
    create table model (
        checked text constraint known check (checked = 'OK'), required text not null default '',
        once text constraint only_once unique, span int4range, short varchar(8), other varchar(9),
        coded code, number int, constraint no_overlap exclude using gist (span with &&));
    insert into model (once, span) values ('planted-payload', '[4711,4712)');
    create table child (id text constraint has_parent references parent);
    create table daily (day text) partition by list (day);
    create table daily_a partition of daily for values in ('a');
    create function apply(kind text, v text) returns void language plpgsql as $$ begin
        case kind
            when 'check' then insert into model (checked) values (v);
            when 'null' then insert into model (other, required) values ('4711', null);
            when 'unique' then insert into model (once) values (v);
            when 'exclusion' then insert into model (span) values ('[4711,4712)');
            when 'long' then insert into model (short) values (v);
            when 'domain' then insert into model (coded) values (v);
            when 'syntax' then insert into model (number) values (v::int);
            when 'foreign' then insert into child values (v);
            when 'partition' then insert into daily values (v);
            when 'bounds' then insert into daily_a values (v);
            when 'raise' then raise exception 'not %', v using errcode = 'SH001', detail = v;
            else null;
        end case; end $$";

/// Each event's key and version, and a part of its message.
const CASES: [(&str, i64, &str); 12] = [
    ("check", 1, r#"by constraint "known" of table "model""#),
    ("null", 1, r#"for column "required" of table "model""#),
    ("unique", 1, r#"by constraint "only_once""#),
    ("exclusion", 1, r#"by constraint "no_overlap""#),
    ("long", 1, "column model.short: "),
    ("domain", 1, r#"by constraint "upper_case" of type "code""#),
    ("syntax", 1, "invalid input syntax"),
    ("foreign", 1, r#"by constraint "has_parent""#),
    ("partition", 1, r#"no partition of table "daily""#),
    ("bounds", 1, r#"bounds of partition "daily_a""#),
    ("raise", 1, "function apply raised an exception"),
    ("version", -1, "versions that start at 1"),
];

fn names_every_violation(mut scene: Scene) {
    scene.sql(TABLES);
    let (writer, letters) = (Writer::new(&scene, 1), format!("{}-letters", scene.name));
    for (key, version, _) in CASES {
        writer.send(key, key, version, r#"{"v": "planted-payload"}"#);
    }
    writer.flush();
    let connector = sink(&scene, "select apply(:key, :payload->>'v')")
        .set("apply.versions", "delta")
        .set("apply.foreign.key.timeout.ms", "0")
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &letters)
        .set("errors.deadletterqueue.topic.replication.factor", "1");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("dead-letter");
    wait::until("the topic exists", wait::SOON, || {
        scene.kafka.topics().contains_key(&letters)
    });
    let found = wait::value("all letters are there", wait::SOON, || {
        Some(consumer::read(&scene.kafka.bootstrap(), &[&letters]))
            .filter(|found| found.len() == CASES.len())
    });
    for (letter, (key, _, expected)) in found.iter().zip(CASES) {
        let reason = letter.header("__walpost.errors.reason").unwrap();
        assert!(reason.contains(expected), "{key}: {reason}");
        assert!(
            !reason.contains("planted") && !reason.contains("4711"),
            "{reason}"
        );
    }
    walpost.stop();
}

#[test]
fn every_kind_of_violation_is_named_without_values() {
    names_every_violation(scene("named"));
}

#[test]
fn a_newer_postgres_reports_the_same_violations() {
    names_every_violation(on("named", Postgres::at_least(18, &[])));
}
