//! The answer to a search on a connector's page.

use crate::support::outbox::Outbox;
use crate::support::{http, wait};

#[test]
fn the_events_of_a_key_show_their_types_and_times() {
    let mut outbox = Outbox::new("search");
    let placement = "table.fields.additional.placement";
    outbox.connector = (outbox.connector).router(placement, "type:header:eventType");
    let mut walpost = outbox.start();
    // The first event loses its row, and the last gets no record.
    outbox.scene.sql(
        "alter table outbox drop constraint outbox_aggregatetype_check;
         insert into outbox (aggregatetype, aggregateid, type, payload) values ('order', 'k', 'Placed', '{}');
         delete from outbox",
    );
    let insert = |route: &str, event_type: &str, day: u8| {
        format!(
            "insert into outbox (aggregatetype, aggregateid, type, payload, created_at)
             values ('{route}', 'k', '{event_type}', '{{}}', '2026-01-0{day} 12:00+02')"
        )
    };
    outbox.scene.sql(&insert("order", "<b>Paid", 1));
    outbox.catch_up();
    walpost.stop();
    outbox = outbox.set("errors.tolerance", "all");
    outbox.scene.sql(&insert("no topic", "Shipped", 2));
    let mut walpost = outbox.start();
    let path = format!("/page/connectors/{}/search", outbox.scene.name);
    let (port, json) = (walpost.port(), [("Content-Type", "application/json")]);
    let ask = |question: &str| {
        let answer = wait::value("the search ends", wait::SOON, || {
            http::send(port, "POST", &path, &json, question).filter(|it| it.status != 202)
        });
        answer.body
    };
    let body = ask(r#"{"key": "k"}"#);
    let after_time = |answer: &str| answer.split_once(" UTC.").unwrap().1.to_owned();
    assert_eq!(after_time(&ask(r#"{"text": "k"}"#)), after_time(&body));
    let padded = ask(r#"{"text": "k "}"#);
    assert!(padded.contains("ends with a space"), "{padded}");
    let nowhere = ask(r#"{"id": "<b>nowhere"}"#);
    for text in ["nowhere", "unknown", "Check the id"] {
        assert!(nowhere.contains(text), "{text}: {nowhere}");
    }
    assert!(!nowhere.contains("<b>nowhere"), "{nowhere}");
    for text in [
        "· Placed · 2",
        "Paid · 2026-01-01T10:00:00Z",
        "· Shipped · 2026-01-02T10:00:00Z",
    ] {
        assert!(body.contains(text), "{text}: {body}");
    }
    assert!(!body.contains("<b>Paid"), "{body}");

    // One text is the id of an event and the key of another, with and without their rows.
    let id = "00000000-0000-0000-0000-000000004711";
    outbox.scene.sql(&format!(
        "insert into outbox (id, aggregatetype, aggregateid, type, payload) values
         ('{id}', 'order', 'other', 'ById', '{{}}'), (default, 'order', '{id}', 'ByKey', '{{}}')"
    ));
    outbox.catch_up();
    for _ in ["with rows", "without rows"] {
        let both = ask(&format!(r#"{{"text": "{id}"}}"#));
        for text in ["2 events", "ById", "ByKey"] {
            assert!(both.contains(text), "{text}: {both}");
        }
        outbox.scene.sql("delete from outbox");
    }
    walpost.stop();
}
