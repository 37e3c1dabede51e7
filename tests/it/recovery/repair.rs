//! What a repair or recovery publishes in which order, and how much it reads for that.

use std::sync::mpsc;

use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use crate::support::consumer::numbers;
use crate::support::gateway::{Action, DESCRIBE_CONFIGS, Gateway, PRODUCE, Request};
use crate::support::kafka::client_config;
use crate::support::outbox::{Outbox, counts};
use crate::support::wait;

const FETCH: i16 = 1;

fn through_gateway(outbox: &mut Outbox) -> Gateway {
    let gateway = Gateway::to(&outbox.scene.kafka);
    outbox.worker = (outbox.worker.clone()).set("bootstrap.servers", &gateway.bootstrap());
    gateway
}

/// Events 3 and 4 are lost. Another producer writes 30 to the key of 3 just before the chosen request.
/// Returns the id of event 3.
fn lose_and_overtake(policy: &str, is_chosen: fn(&Request) -> bool) -> (Outbox, Gateway, String) {
    let mut outbox = Outbox::new("repair").with_faults();
    let topic = outbox.topic();
    (outbox.scene.kafka).create_topic(&topic, 1, &[("cleanup.policy", policy)]);
    outbox.deliver(1..=1);
    outbox.lose(3..=4);
    outbox.deliver(5..=5);
    let other: BaseProducer = client_config(&outbox.scene.kafka.bootstrap())
        .create()
        .unwrap();
    let (gateway, mut other) = (through_gateway(&mut outbox), Some(other));
    gateway.set(move |request| {
        if let Some(other) = other.take_if(|_| is_chosen(request)) {
            other
                .send(BaseRecord::to(&topic).key("k0").payload(r#"{"n": 30}"#))
                .unwrap();
            other.flush(wait::SOON).unwrap();
        }
        Action::Forward
    });
    let id = "select id::text from outbox where version = 3";
    let id = outbox.scene.client().query_one(id, &[]).unwrap().get(0);
    (outbox, gateway, id)
}

fn begins_repair(request: &Request) -> bool {
    request.api() == DESCRIBE_CONFIGS && request.contains("walpost-verify-")
}

#[test]
fn a_record_that_arrives_before_the_repair_is_not_overwritten() {
    let (outbox, _gateway, id) = lose_and_overtake("compact", begins_repair);
    let named = format!("has just arrived: {id}");
    (outbox.run(&["verify", "--repair"]).expect(3)).says(&[&named, "repaired 1 event"]);
    assert_eq!(numbers(&outbox.scene.records("order")), [1, 5, 30, 4]);
}

#[test]
fn a_record_that_slips_in_during_the_repair_is_reported() {
    let (outbox, _gateway, id) = lose_and_overtake("compact", |it| it.api() == PRODUCE);
    let result = outbox.json(&["verify", "--repair"], 3);
    assert_eq!(result["overwriting_ids"], serde_json::json!([id]));
    assert_eq!(result["verdict"], "overwritten");
    assert_eq!(numbers(&outbox.scene.records("order")), [1, 5, 30, 3, 4]);
}

#[test]
fn without_compaction_a_newer_record_does_not_prevent_a_repair() {
    let (outbox, _gateway, _) = lose_and_overtake("delete", begins_repair);
    assert_eq!(outbox.json(&["verify", "--repair"], 0)["repaired"], 2);
    assert_eq!(numbers(&outbox.scene.records("order")), [1, 5, 30, 3, 4]);
}

#[test]
fn a_guessed_version_gives_way_if_time_and_transaction_id_both_contradict_it() {
    const SENT: (&str, &str) = (
        "transforms.outbox.table.fields.additional.placement",
        "version:header",
    );
    const CONFIGURED: (&str, &str) = ("outbox.version.column", "version");
    const BACKWARD_CLOCK: &str = "alter table outbox alter created_at set default \
        '2030-01-01'::timestamptz - (now() - '2020-01-01')";
    for (property, change, expected, warns) in [
        (None, "", [9, 3, 6], true),
        (Some(SENT), "", [3, 6, 9], true),
        (Some(CONFIGURED), "", [3, 6, 9], true),
        (None, BACKWARD_CLOCK, [3, 6, 9], false),
        (None, "alter table outbox drop created_at", [3, 6, 9], true),
    ] {
        let mut outbox = Outbox::new("repair").with_faults();
        if let Some((name, value)) = property {
            outbox = outbox.set(name, value);
        }
        outbox.scene.sql(change);
        outbox.deliver(1..=1);
        outbox.scene.drop_slot();
        for n in [9, 3, 6] {
            outbox.insert([n]);
        }
        let log = outbox.run(&["recover", "--force"]).expect(0).stderr;
        assert_eq!(outbox.delivered()["k0"], expected, "{property:?} {change}");
        assert_eq!(
            log.contains("contradict the version column"),
            warns,
            "{log}"
        );
    }
}

#[test]
fn the_repair_of_a_few_rows_does_not_sort_the_table() {
    for table in ["outbox.sql", "outbox_partitioned.sql"] {
        let mut outbox =
            Outbox::on("repair", crate::support::Postgres::shared(), table).with_faults();
        outbox.deliver(1..=3_000);
        outbox.lose(3_001..=3_002);
        outbox.deliver(3_003..=3_003);
        let database = format!("alter database {}", outbox.scene.name);
        (outbox.scene).sql(&format!(
            "{database} set work_mem = '256kB'; {database} set temp_file_limit = 0"
        ));
        assert_eq!(
            outbox.json(&["verify", "--all", "--repair"], 0)["repaired"],
            2
        );
        outbox.assert_exactly(1..=3_003);
    }
}

#[test]
fn with_a_timestamp_column_a_period_is_read_from_its_first_record() {
    let mut outbox = Outbox::new("repair")
        .set(
            "transforms.outbox.table.field.event.timestamp",
            "happened_at",
        )
        .set("outbox.time.column", "created_at");
    outbox.scene.kafka.create_topic(&outbox.topic(), 1, &[]);
    let date = |created: &str, happened: &str| {
        format!(
            "alter table outbox alter created_at set default now() - interval '{created}',
             alter happened_at set default now() - interval '{happened}'"
        )
    };
    outbox
        .scene
        .sql("alter table outbox add happened_at timestamp");
    outbox.scene.sql(&date("3 days", "3 days"));
    outbox.deliver(1..=77);
    // The records are dated before their rows, and before the period.
    outbox.scene.sql(&date("0", "1 day"));
    outbox.deliver(78..=80);
    let (gateway, (sender, fetches)) = (through_gateway(&mut outbox), mpsc::channel());
    gateway.set(move |request| {
        if request.api() == FETCH && request.contains("walpost-compare-") {
            // Offsets 77 and 80, the end.
            let _ = sender
                .send(["\0\0\0\0\0\0\0\x4d", "\0\0\0\0\0\0\0\x50"].map(|at| request.contains(at)));
        }
        Action::Forward
    });
    assert_eq!(counts(&outbox.json(&["verify"], 0)), "published 3");
    assert_eq!(fetches.try_recv(), Ok([true, false]));
    assert!(fetches.try_iter().all(|[first, end]| first || end));
}
