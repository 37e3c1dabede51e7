//! The digest by which verification recognizes the last record that it has read from a partition.

use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;
use rdkafka::Message as _;
use rdkafka::message::BorrowedMessage;

use crate::verify::outbox::topics::event_id;

/// A checksum of the record's timestamp, key and event id, which a copy of the record on another cluster
/// shares.
pub(super) fn checksum(record: &BorrowedMessage<'_>, id_header: &str) -> u64 {
    let id = event_id(record, id_header);
    checksum_of(record.timestamp().to_millis(), record.key(), id.as_deref()).into()
}

/// Hashes the parts that identify a record. The offset stores the result, so a change of this function would
/// make every log look overwritten.
fn checksum_of(time_ms: Option<i64>, key: Option<&[u8]>, id: Option<&str>) -> u32 {
    FixedState::default().hash_one((time_ms, key, id)) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_of_an_anchor_has_its_released_value() {
        let id = "0b9e1c1e-6a53-4c1b-9d0a-3f6f1c2d4e5f";
        assert_eq!(
            checksum_of(Some(1_700_000_000_000), Some(b"key"), Some(id)),
            0xb0cd_e2f2
        );
        assert_eq!(checksum_of(None, None, None), 0x11d5_fea4);
    }
}
