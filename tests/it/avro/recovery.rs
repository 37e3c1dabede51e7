//! Rows are compared with Avro records, also if their schema is not registered yet.

use crate::support::outbox::{Outbox, counts};
use crate::support::registry::Registry;

#[test]
fn every_row_of_an_unregistered_schema_is_compared() {
    let mut outbox = Outbox::new("avro_recover")
        .with_faults()
        .set("errors.tolerance", "all");
    outbox.deliver(1..=3);
    outbox.connector = outbox.connector.confluent_avro(Registry::shared().port);
    assert_eq!(counts(&outbox.json(&["verify"], 0)), "published 3");
    outbox.scene.drop_slot();
    outbox.insert(4..=6);
    let recovered = outbox.json(&["recover"], 0);
    assert_eq!(recovered["missing"], 3, "{recovered}");
    assert_eq!(outbox.scene.records("order").len(), 6);

    // The key's first record was published before the converter changed.
    let shown = outbox
        .run(&["locate", "--key", "k1", "--show-values"])
        .expect(0);
    let values = shown
        .stdout
        .lines()
        .filter_map(|line| line.strip_prefix("    value: "));
    let values: Vec<&str> = values.collect();
    assert_eq!(values.len(), 2, "{}", shown.stdout);
    assert!(
        values[0].starts_with('{') && values[1].starts_with("\"{"),
        "{values:?}"
    );
}
