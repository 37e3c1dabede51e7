//! Imitates an offset of 0.5.0, without the private server that a release's fixture needs.

use serde_json::Value;

use crate::support::{Scene, consumer};

/// Removes the published tables and the restrictions from the offset of a stopped connector. It must hide
/// values only by transforms, which 0.5.0 did not record.
pub(super) fn downgrade_offset(scene: &Scene) {
    const KNOWN: &str = "walpost_snapshot_tables";
    let bootstrap = scene.kafka.bootstrap();
    let topic = scene.offset_topic();
    let last = consumer::read(&bootstrap, &[&topic]).pop().unwrap();
    let mut offset = last.json();
    let mut known: Value = serde_json::from_str(offset[KNOWN].as_str().unwrap()).unwrap();
    let members = known.as_object_mut().unwrap();
    members.remove("published").unwrap();
    members.remove("migrations");
    offset
        .as_object_mut()
        .unwrap()
        .remove("walpost_hidden_names");
    offset[KNOWN] = known.to_string().into();
    consumer::write(&bootstrap, &topic, last.key_text(), &*offset.to_string());
}
