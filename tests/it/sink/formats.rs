//! A record in another format than the sink needs is poison, and can be applied later. JSON's `null` is a value.

use rdkafka::message::Header;

use super::restores::released;
use super::{EFFECT, INBOX_EVENTS, Writer, expect_effects, scene, sink};
use crate::support::advice::{Step, exit_message};
use crate::support::command::run_files;
use crate::support::{Scene, Walpost, wait};

/// Each effect's id, key and status, in the order of their application.
fn effects(scene: &mut Scene) -> Vec<String> {
    let sql = "select concat_ws(' ', event_id, key, status) from effect order by place";
    let rows = scene.client().query(sql, &[]).unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[test]
fn a_new_converter_of_the_source_stops_the_sink_until_its_steps_are_taken() {
    const STOP: &str =
        "offset 1: the key has JsonConverter's quotes, and the value has JsonConverter's envelope";
    const STATE: &str = r#"{"status": "PRIVATE"}"#;
    let mut scene = scene("wrapped");
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    let mut connector = sink(&scene, EFFECT);
    let envelope = format!(r#"{{"schema":{{"type":"struct"}},"payload":{STATE}}}"#);
    writer.send("E1", "L", 0, STATE);
    writer.flush();
    let mut walpost = Walpost::start(&worker, &[&connector]);
    expect_effects(&mut scene, 1);
    // The first is a resend, which the inbox would take for an id collision.
    for id in ["E1", "E2"] {
        writer.send(id, "\"L\"", 0, &envelope);
    }
    writer.flush();
    walpost.expect_exit(4, &[STOP]);
    assert!(!walpost.log().contains("PRIVATE"));
    assert_eq!(scene.number(INBOX_EVENTS), Some(1));
    let checked = run_files(&["check"], &worker, &[&connector])
        .expect(4)
        .says(&["FAIL", STOP, "key.converter="]);
    assert!(!checked.text().contains("PRIVATE"));

    for step in Step::logged_in(&exit_message(&mut walpost)) {
        connector = connector.set_lines(&step.text);
    }
    let mut walpost = Walpost::start(&worker, &[&connector]);
    expect_effects(&mut scene, 2);
    walpost.stop();
    assert_eq!(effects(&mut scene), ["E1 L PRIVATE", "E2 L PRIVATE"]);
}

#[test]
fn a_record_without_a_type_is_a_dead_letter_unless_it_is_a_duplicate_or_a_tombstone() {
    const NO_TYPE: &str = "the record has no header eventType";
    const OPTIONAL_TYPE: &str = "(:headers->>'eventType')";
    let mut scene = scene("untyped");
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    let typed = "insert into effect (event_id, key, type, status)
        values (:id, :key, :type, jsonb_typeof(:payload))";
    let strict = sink(&scene, typed)
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &scene.topic("dlq"));
    let lenient = strict
        .clone()
        .set("apply.statement", &typed.replace(":type", OPTIONAL_TYPE));
    scene.sql(&format!(
        r#"select inbox_accept('{}', 'applied', '{{"payload": {{}}}}')"#,
        strict.name
    ));
    for (id, value) in [
        ("applied", Some("{}")),
        ("new", Some("null")),
        ("deleted", None),
    ] {
        // The last header of a name counts.
        writer.raw(&[("id", id.as_bytes())], |mut record| {
            let no_type = Header::<&str> {
                key: "eventType",
                value: None,
            };
            record.headers = record.headers.map(|headers| headers.insert(no_type));
            record.payload = value;
            record.key(id)
        });
    }
    let mut walpost = Walpost::start(&worker, &[&strict]).allowing("dead-letter");
    expect_effects(&mut scene, 1);
    walpost.stop();
    run_files(&["dlq", "replay", "--all"], &worker, &[&strict])
        .expect(4)
        .says(&[NO_TYPE, OPTIONAL_TYPE]);
    run_files(&["dlq", "replay", "--all"], &worker, &[&lenient])
        .expect(0)
        .says(&["replayed 1 dead letter"]);
    assert_eq!(effects(&mut scene), ["deleted deleted", "new new null"]);
}

#[test]
fn a_payload_of_null_is_no_tombstone_and_its_stored_digest_is_recognized() {
    const STATEMENT: &str = "insert into effect (event_id, status)
        values (:id, coalesce(jsonb_typeof(:payload), 'tombstone'))";
    for (mut scene, versions) in [(scene("null"), "none"), (released("null"), "delta")] {
        let writer = Writer::new(&scene, 1);
        let connector = sink(&scene, STATEMENT).set("apply.versions", versions);
        // As earlier releases have digested it.
        scene.sql(&format!(
            r#"select inbox_accept('{}', 'old', '{{"type": "LoanChanged"}}')"#,
            connector.name
        ));
        // The first transaction has a statement for each event, and the next ones have one for the batch.
        writer.send("A2", "A", 2, "null");
        writer.send("A1", "A", 1, "null");
        writer.flush();
        let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
        expect_effects(&mut scene, 2);
        writer.send("B2", "B", 2, "null");
        writer.raw(&[("id", b"B3"), ("version", b"3")], |mut record| {
            record.payload = None;
            record.key("B")
        });
        writer.send("B1", "B", 1, "null");
        writer.flush();
        expect_effects(&mut scene, 5);
        writer.send("old", "O", 0, "null");
        writer.send("A2", "A", 2, "null");
        writer.flush();
        wait::until("both are duplicates", wait::SOON, || {
            walpost.metrics().sum("walpost_duplicate_events_total", &[]) == 2.0
        });
        walpost.stop();
        let mut found = effects(&mut scene);
        found.sort();
        assert_eq!(
            found,
            ["A1 null", "A2 null", "B1 null", "B2 null", "B3 tombstone"]
        );
    }
}
