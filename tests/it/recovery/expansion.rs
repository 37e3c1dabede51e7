//! A row whose record has the shallow form of JSON expansion, as all had up to 0.7.0, is published.

use crate::support::outbox::{Outbox, counts};
use crate::support::verification::{summary, through_now};

/// Deeply merged, these records exceed the first run's limit, so it publishes the bytes of 0.7.0.
const LIMIT: &str = "producer.override.max.request.size";
const SHALLOW: &str = r#"{"items":[{"opt":{"size":"L"}},{"opt":{"size":null}}]}"#;

fn insert(outbox: &mut Outbox, key: &str) {
    outbox.scene.sql(&format!(
        r#"insert into outbox (aggregatetype, aggregateid, type, payload) values ('order', '{key}', 'T',
           format('{{"items":[{{"opt":{{"size":"L"}}}},{{"opt":{{"color":"%s"}}}}]}}', repeat('r', 60000))::jsonb)"#
    ));
}

#[test]
fn records_of_both_forms_are_found() {
    let sequence_ids = "alter table outbox drop id, add id bigserial primary key";
    for migration in [sequence_ids, "select 'UUIDs'"] {
        let mut outbox = Outbox::new("expansion")
            .set(
                "value.converter",
                "org.apache.kafka.connect.json.JsonConverter",
            )
            .set("value.converter.schemas.enable", "false")
            .set("transforms.outbox.table.expand.json.payload", "true")
            .set("verify.interval.ms", "3600000")
            .set(LIMIT, "50000");
        outbox.scene.sql(migration);
        let mut walpost = outbox.start();
        insert(&mut outbox, "old");
        outbox.catch_up();
        walpost.stop();
        assert_eq!(outbox.scene.records("order")[0].value_text(), SHALLOW);

        outbox = outbox
            .set(LIMIT, "500000")
            .set("verify.interval.ms", "1000");
        let mut walpost = outbox.start();
        insert(&mut outbox, "new");
        outbox.catch_up();
        assert_eq!(summary(&through_now(&mut walpost)), "verified 2");
        assert_eq!(counts(&outbox.json(&["verify", "--all"], 0)), "published 2");
        for key in ["old", "new"] {
            let located = outbox.run(&["locate", "--key", key]).expect(0).stdout;
            assert_eq!(located.matches("source: published").count(), 1, "{located}");
            assert_eq!(located.matches("source: ").count(), 1, "{located}");
        }
        walpost.stop();

        outbox.scene.drop_slot();
        insert(&mut outbox, "lost");
        let recovered = outbox.json(&["recover", "--since", "1h"], 0);
        assert_eq!(recovered["missing"], 1, "{recovered}");
        let records = outbox.scene.records("order");
        let deep = records
            .iter()
            .filter(|it| it.value_text().contains("color"));
        assert_eq!((records.len(), deep.count()), (3, 2));
    }
}
