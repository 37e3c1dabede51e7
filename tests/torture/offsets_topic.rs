//! Makes a source store its offset in two records, in a topic that Kafka compacts all the time.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::support::{Record, Scene, Tail, consumer, wait};

/// Lets a debug build write the second record however few tables there are.
pub(crate) const ALWAYS_SPLIT: (&str, &str) = ("WALPOST_OFFSET_SPLIT_BYTES", "0");

const SETTINGS: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    // The log cleaner leaves out the active segment.
    ("segment.ms", "500"),
    ("min.cleanable.dirty.ratio", "0"),
];

pub(crate) struct OffsetsTopic {
    /// Keeps the records that it has read, also after compaction has removed them.
    tail: Tail,
}

impl OffsetsTopic {
    pub(crate) fn create(scene: &Scene) -> Self {
        let topic = scene.offset_topic();
        scene.kafka.create_topic(&topic, 1, SETTINGS);
        let mut tail = Tail::new(&scene.kafka.direct_bootstrap(), &[&topic]);
        tail.so_far();
        Self { tail }
    }

    /// Reads to the end of the topic. Call it between rounds: a consumer that has lost the cluster in a
    /// broker fault reconnects only while it is read.
    pub(crate) fn catch_up(&mut self) {
        self.tail.so_far();
    }

    /// Panics unless Kafka has compacted the topic, and the connector has written the second record.
    pub(crate) fn assert_exercised(&mut self, scene: &Scene) {
        let written = self.tail.so_far();
        assert!(!written.is_empty(), "no offset record was read");
        let removed = wait::value("Kafka compacts the offsets topic", wait::SOON, || {
            let left = consumer::read(&scene.kafka.direct_bootstrap(), &[&scene.offset_topic()]);
            let left = BTreeSet::from_iter(left.iter().map(|it| it.kafka_offset));
            let removed = written.iter().filter(|it| !left.contains(&it.kafka_offset));
            Some(removed.count()).filter(|count| *count > 0)
        });
        let second = written.iter().filter(|it| is_second_record(it)).count();
        println!(
            "torture: {} offset records, {second} under the second key; compaction has removed {removed}",
            written.len()
        );
        // A release build ignores the variable, and WALPOST_BIN may name one.
        if cfg!(debug_assertions) && std::env::var_os("WALPOST_BIN").is_none() {
            assert!(second > 0, "no offset was stored in two records");
        }
    }
}

fn is_second_record(record: &Record) -> bool {
    record.value.is_some() && record.key_text().contains("walpost_tables_of")
}

/// The uncompressed table state in an offset record, if it has one.
pub(crate) fn table_state(record: &Record) -> Option<String> {
    if !is_second_record(record) {
        return None;
    }
    let value = record.json();
    let encoded = value["walpost_tables_zstd"].as_str().unwrap();
    let frame = STANDARD.decode(encoded).unwrap();
    let length = zstd_safe::get_frame_content_size(&frame).unwrap().unwrap();
    let mut json = vec![0; usize::try_from(length).unwrap()];
    zstd_safe::decompress(json.as_mut_slice(), &frame).unwrap();
    Some(String::from_utf8(json).unwrap())
}
