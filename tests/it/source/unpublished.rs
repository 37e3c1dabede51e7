//! Rows that are not published, or not as their consumers expect: each is reported.

use serde_json::json;

use crate::config::files::{MINIMAL, assert_warns, validate};
use crate::source::tenants::{expect_keys, insert};
use crate::support::command::run_files;
use crate::support::{Scene, Walpost, consumer, wait};

const DROPPED: &str = "walpost_dropped_events_total";
pub(crate) const IGNORED: &str = "walpost_ignored_rows_total";

#[track_caller]
pub(crate) fn wait_counted(walpost: &mut Walpost, metric: &str, reason: &str, rows: u32) {
    wait::until(&format!("{rows} rows are {reason}"), wait::SOON, || {
        let metrics = walpost.metrics();
        metrics.sum(metric, &[("reason", reason)]) == f64::from(rows)
    });
}

#[test]
fn rows_of_other_published_tables_are_counted() {
    let mut scene = Scene::new("unpublished");
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for all tables"));
    let connector = scene.connector().without("publication.autocreate.mode");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    scene.sql("insert into other (note) values ('a'), ('b'); delete from other where note = 'a'");
    wait_counted(&mut walpost, IGNORED, "other_table", 3);
    // Alert rules treat a dropped event of an unknown reason as a loss.
    assert!(!walpost.get("/metrics").body.contains(DROPPED));
    walpost.stop();
}

#[test]
fn debeziums_class_without_transforms_warns_and_does_not_take_over_its_offset() {
    for transforms in ["", "transforms="] {
        let file = format!("{MINIMAL}connector.class=PostgresConnector\n{transforms}");
        assert_warns(validate(file), "changes every record");
    }
    assert!(!validate(MINIMAL).stderr.contains("every record"));

    let mut scene = Scene::new("unpublished");
    scene.create_slot();
    let (name, topic, lsn) = (scene.name.clone(), scene.offset_topic(), scene.confirmed());
    scene
        .kafka
        .create_topic(&topic, 1, &[("cleanup.policy", "compact")]);
    let key = json!([name, { "server": name }]).to_string();
    let offset = json!({ "lsn": lsn, "lsn_proc": lsn, "lsn_commit": lsn }).to_string();
    consumer::write(&scene.kafka.bootstrap(), &topic, &key, offset.as_str());
    let implicit = scene
        .connector()
        .without("transforms")
        .without("transforms.outbox.type");
    let refusal = ["written by Debezium", "transforms=outbox"];
    run_files(&["check"], &scene.worker(), &[&implicit])
        .expect(2)
        .says(&refusal);
    Walpost::start(&scene.worker(), &[&implicit]).expect_exit(2, &refusal);

    let mut walpost = scene.start();
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    walpost.stop();
    // The offset is walpost's now.
    run_files(&["check"], &scene.worker(), &[&implicit]).expect(0);
}

#[test]
fn the_remedies_for_unwrapping_without_a_router_say_that_records_change() {
    let file = format!(
        "{MINIMAL}transforms=u\ntransforms.u.type=io.debezium.transforms.ExtractNewRecordState"
    );
    let log = validate(file).expect(2).stderr;
    assert_eq!(log.matches("value of every record").count(), 2, "{log}");
}

#[test]
fn a_table_that_no_predicate_matches_is_reported_once_and_counted() {
    const UNROUTED: &str = "no router's predicate matches table";
    let mut scene = Scene::new("unpublished");
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for all tables"));
    // The predicate sees the topic name that the first transform has written.
    let connector = scene
        .connector()
        .set("publication.autocreate.mode", "disabled")
        .set("table.include.list", "public.(outbox|other|later)")
        .set("transforms", "rename,outbox")
        .set("transforms.rename.type", "RegexRouter")
        .set("transforms.rename.regex", r".*\.outbox")
        .set("transforms.rename.replacement", "events")
        .router("predicate", "p")
        .set("predicates", "p")
        .set("predicates.p.type", "TopicNameMatches")
        .set("predicates.p.pattern", "events");
    let report = run_files(&["check"], &scene.worker(), &[&connector])
        .expect(0)
        .warns(&[&format!("{UNROUTED} public.other")]);
    assert_eq!(report.text().matches(UNROUTED).count(), 1);

    let mismatched = connector.clone().set("predicates.p.pattern", "event");
    Walpost::start(&scene.worker(), &[&mismatched]).expect_exit(
        2,
        &["no router takes any of the connector's tables", UNROUTED],
    );
    let misspelled = mismatched.router("table.field.event.payload", "paylod");
    run_files(&["check"], &scene.worker(), &[&misspelled]).expect(2);
    // A connector of only logical messages may select tables, whatever their columns are.
    let of_messages = connector
        .clone()
        .set("transforms", "decode,rename,outbox")
        .set(
            "transforms.decode.type",
            "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent",
        )
        .set("transforms.rename.regex", r".*\.message");
    run_files(&["check"], &scene.worker(), &[&of_messages])
        .expect(0)
        .warns(&[&format!("{UNROUTED} public.outbox")]);

    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing(UNROUTED);
    walpost.wait_streaming();
    walpost.wait_complaint(&[UNROUTED, "public.other"]);
    scene.sql(
        "insert into other (note) values ('a'), ('b');
         create table later (id int); insert into later values (1), (2); drop table later",
    );
    insert(&mut scene, "outbox", "k");
    expect_keys(&mut scene.tail("order"), &["k"]);
    wait_counted(&mut walpost, DROPPED, "not_routed", 4);
    walpost.wait_complaint(&[UNROUTED, "public.later"]);
    walpost.stop();
    assert_eq!(walpost.complaints().len(), 2, "{}", walpost.log());
}

#[test]
fn check_refuses_a_large_object_as_payload() {
    let mut scene = Scene::new("unpublished");
    scene.sql("create domain lob as oid; alter table outbox add plain oid, add wrapped lob");
    for (payload, code) in [("plain", 2), ("wrapped", 2), ("payload", 0)] {
        let connector = scene
            .connector()
            .router("table.field.event.payload", payload);
        let report = run_files(&["check"], &scene.worker(), &[&connector]).expect(code);
        let refusal = format!("the payload column \"{payload}\" of public.outbox");
        let text = report.text();
        assert_eq!(text.contains(&refusal), code == 2, "{text}");
    }
}
