//! A row whose record has an earlier, lossy form of JSON expansion is published.

use crate::support::outbox::{Outbox, counts};
use crate::support::verification::{summary, through_now};

/// With `ignore`, the first run publishes the bytes of 0.9.0.
const NULLS: &str = "transforms.outbox.table.json.payload.null.behavior";
const RELEASED: &str =
    r#"{"items":[{"opt":{"size":"L","color":null}},{"opt":{"size":null,"color":"red"}}]}"#;

fn insert(outbox: &mut Outbox, key: &str) {
    outbox.scene.sql(&format!(
        r#"insert into outbox (aggregatetype, aggregateid, type, payload) values ('order', '{key}', 'T',
           '{{"items":[{{"opt":{{"size":"L"}}}},{{"opt":{{"color":"red"}}}}],"note":null}}')"#
    ));
}

#[test]
fn records_of_both_forms_are_found() {
    let sequence_ids = "alter table outbox drop id, add id bigserial primary key";
    for migration in [sequence_ids, "select 'UUIDs'"] {
        let mut outbox = Outbox::new("expansion")
            .with_faults()
            .set(
                "value.converter",
                "org.apache.kafka.connect.json.JsonConverter",
            )
            .set("value.converter.schemas.enable", "false")
            .set("transforms.outbox.table.expand.json.payload", "true")
            .set("verify.interval.ms", "3600000")
            .set(NULLS, "ignore");
        outbox.scene.sql(migration);
        let mut walpost = outbox.start();
        insert(&mut outbox, "old");
        outbox.catch_up();
        walpost.stop();
        assert_eq!(outbox.scene.records("order")[0].value_text(), RELEASED);

        outbox.connector = outbox.connector.without(NULLS);
        outbox = outbox.set("verify.interval.ms", "1000");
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
        let exact = records.iter().filter(|it| it.value_text().contains("note"));
        assert_eq!((records.len(), exact.count()), (3, 2));
    }
}
