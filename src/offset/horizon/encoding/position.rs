//! The stored form of a [`VerifiedPosition`]. The names and the order of its members are released.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use crate::common::table::Oid;
use crate::common::xid::{FullXid, XidTime};
use crate::kafka::Anchor;
use crate::offset::horizon::verified::Renewals;
use crate::offset::horizon::{
    FollowedTopic, LogHistory, MissingEvents, NewestRow, ReadPartition, RowChecksum, TableBaseline,
    UnverifiedPeriod, VerifiedPosition, VerifiedRouting, XidRanges,
};

/// A row's transaction id, the number of columns in its checksum, that checksum, and when a run read the row.
type StoredRow = (FullXid, usize, i32, i64);

/// The offset up to which a partition has been read, and the offset and checksum of the last record read.
type StoredPartition = (i64, Option<(i64, u32)>);

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StoredPosition {
    below: FullXid,
    through_ms: i64,
    beginning: XidTime,
    from_ms: i64,
    started_ms: i64,
    is_for_cause: bool,
    events: u64,
    server_start_ms: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    began: Option<XidTime>,
    routing: u32,
    converters: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    row_filters: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rerouted: Option<XidTime>,
    members: Vec<Oid>,
    baseline: Option<TableBaseline>,
    has_unsettled_changes: bool,
    renewed_below: FullXid,
    undated_until_us: Option<i64>,
    #[serde(skip_serializing_if = "XidRanges::is_empty")]
    unproven: XidRanges,
    newest_rows: Vec<StoredRow>,
    /// The short id and the read positions of each topic, in the form that release 0.4.0 can read.
    logs: BTreeMap<String, (u32, Vec<StoredPartition>)>,
    histories: BTreeMap<String, LogHistory>,
    /// The short id and the history of each topic whose read positions do not fit into the offset.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    further_topics: BTreeMap<String, (u32, LogHistory)>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    compacted_until_ms: BTreeMap<String, i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<MissingEvents>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    unverified: BTreeMap<String, UnverifiedPeriod>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unreadable_topics: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unpublished_events: Option<NonZeroU64>,
}

impl StoredPosition {
    pub(super) fn encode(position: &VerifiedPosition) -> Self {
        let mut stored = Self {
            below: position.below,
            through_ms: position.through_ms,
            beginning: position.beginning,
            from_ms: position.from_ms,
            started_ms: position.started_ms,
            is_for_cause: position.is_for_cause,
            events: position.events,
            unpublished_events: NonZeroU64::new(position.unpublished_events),
            server_start_ms: position.server_start_ms,
            began: position.legacy_first_run,
            routing: position.routing.properties,
            converters: position.routing.converters,
            row_filters: position.routing.row_filters,
            rerouted: position.routing.changed,
            members: position.members.clone(),
            baseline: position.baseline,
            has_unsettled_changes: position.renewals.may_be_unsettled,
            renewed_below: position.renewals.below,
            undated_until_us: position.renewals.undated_until_us,
            unproven: position.unproven.clone(),
            newest_rows: position.newest_rows.iter().map(encode_row).collect(),
            missing: position.missing.clone(),
            unverified: position.unverified.clone(),
            unreadable_topics: position.unreadable_topics.clone(),
            ..Self::default()
        };
        for (name, topic) in &position.topics {
            stored.add_topic(name, topic);
        }
        stored
    }

    pub(super) fn decode(self) -> VerifiedPosition {
        VerifiedPosition {
            topics: self.decode_topics(),
            below: self.below,
            through_ms: self.through_ms,
            beginning: self.beginning,
            from_ms: self.from_ms,
            started_ms: self.started_ms,
            is_for_cause: self.is_for_cause,
            events: self.events,
            unpublished_events: self.unpublished_events.map_or(0, NonZeroU64::get),
            server_start_ms: self.server_start_ms,
            legacy_first_run: self.began,
            routing: VerifiedRouting {
                properties: self.routing,
                converters: self.converters,
                row_filters: self.row_filters,
                changed: self.rerouted,
            },
            members: self.members,
            baseline: self.baseline,
            renewals: Renewals {
                may_be_unsettled: self.has_unsettled_changes,
                below: self.renewed_below,
                undated_until_us: self.undated_until_us,
            },
            unproven: self.unproven,
            newest_rows: self.newest_rows.into_iter().map(decode_row).collect(),
            missing: self.missing,
            unverified: self.unverified,
            unreadable_topics: self.unreadable_topics,
        }
    }

    fn add_topic(&mut self, name: &str, topic: &FollowedTopic) {
        if let Some(ms) = topic.compacted_until_ms {
            self.compacted_until_ms.insert(name.to_owned(), ms);
        }
        let history = topic.history.clone();
        let Some(partitions) = &topic.partitions else {
            self.further_topics
                .insert(name.to_owned(), (topic.id, history));
            return;
        };
        let partitions = partitions.iter().map(encode_partition).collect();
        self.logs.insert(name.to_owned(), (topic.id, partitions));
        // A position of 0.4.0 has no histories until it is migrated.
        if self.began.is_none() || topic.history != LogHistory::default() {
            self.histories.insert(name.to_owned(), history);
        }
    }

    fn decode_topics(&self) -> BTreeMap<String, FollowedTopic> {
        let mut topics = BTreeMap::new();
        for (name, (id, partitions)) in &self.logs {
            let topic = FollowedTopic {
                id: *id,
                partitions: Some(partitions.iter().copied().map(decode_partition).collect()),
                history: self.histories.get(name).cloned().unwrap_or_default(),
                compacted_until_ms: self.compacted_until_ms.get(name).copied(),
            };
            topics.insert(name.clone(), topic);
        }
        for (name, (id, history)) in &self.further_topics {
            let topic = FollowedTopic {
                id: *id,
                partitions: None,
                history: history.clone(),
                compacted_until_ms: self.compacted_until_ms.get(name).copied(),
            };
            topics.insert(name.clone(), topic);
        }
        topics
    }
}

fn encode_row(row: &NewestRow) -> StoredRow {
    (
        row.xid,
        row.checksum.columns,
        row.checksum.hash,
        row.time_ms,
    )
}

fn decode_row((xid, columns, hash, time_ms): StoredRow) -> NewestRow {
    NewestRow {
        xid,
        checksum: RowChecksum { columns, hash },
        time_ms,
    }
}

fn encode_partition(partition: &ReadPartition) -> StoredPartition {
    let anchor = partition
        .anchor
        .map(|anchor| (anchor.offset, anchor.digest as u32));
    (partition.end, anchor)
}

fn decode_partition((end, anchor): StoredPartition) -> ReadPartition {
    let anchor = anchor.map(|(offset, checksum)| Anchor {
        offset,
        digest: checksum.into(),
    });
    ReadPartition { end, anchor }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offset::RowScope;

    fn encode(position: &VerifiedPosition) -> String {
        serde_json::to_string(&StoredPosition::encode(position)).unwrap()
    }

    fn decode(text: &str) -> VerifiedPosition {
        serde_json::from_str::<StoredPosition>(text)
            .unwrap()
            .decode()
    }

    #[test]
    fn every_member_of_a_position_keeps_its_released_bytes() {
        let text = concat!(
            r#"{"below":1,"through_ms":2,"beginning":[3,4],"from_ms":5,"started_ms":6,"#,
            r#""is_for_cause":false,"events":7,"server_start_ms":8,"began":[9,10],"routing":11,"#,
            r#""converters":12,"row_filters":13,"rerouted":[14,15],"members":[16],"#,
            r#""baseline":{"rows":17,"updates":18,"deletes":19,"updated_below":20,"#,
            r#""judged_until_ms":21,"newest_us":22},"has_unsettled_changes":true,"#,
            r#""renewed_below":23,"undated_until_us":24,"unproven":[[25,26]],"#,
            r#""newest_rows":[[27,28,-29,30]],"logs":{"a":[31,[[33,[32,34]],[0,null]]]},"#,
            r#""histories":{"a":{"row":35,"start":36,"from":37,"until":38,"keep":39,"next":40}},"#,
            r#""further_topics":{"b":[41,{"row":42,"start":0,"from":0,"until":0,"keep":null,"#,
            r#""next":null}]},"compacted_until_ms":{"a":43,"b":44},"missing":{"count":45,"#,
            r#""xids":[[46,47]],"fingerprints":[48],"lost_topics":["a"]},"#,
            r#""unverified":{"log_lost":{"rows":49,"from_ms":50,"until_ms":51}},"#,
            r#""unreadable_topics":["c"]}"#,
        );
        let position = decode(text);
        assert_eq!(encode(&position), text);
        assert_eq!(position.to_store(), position);
        assert_eq!(position.routing.changed, Some(XidTime::for_test(14, 15)));
        assert_eq!(position.renewals.below, FullXid::new(23));
        let history = &position.topics["a"].history;
        assert_eq!((history.needed_by.as_u64(), history.log_starts), (35, 36));
        assert_eq!(position.topics["b"].partitions, None);
    }

    #[test]
    fn many_topics_add_a_few_kilobytes_at_most() {
        let read = decode_partition((1_000_000_000, Some((999_999_999, u32::MAX))));
        let topic = FollowedTopic {
            id: u32::MAX,
            partitions: Some(vec![read; 12]),
            history: LogHistory::needed_by(FullXid::new(1 << 40)),
            compacted_until_ms: None,
        };
        let topics = (0..500).map(|n| (format!("outbox.event.{n}"), topic.clone()));
        let position = VerifiedPosition {
            topics: topics.collect(),
            ..VerifiedPosition::default()
        };
        let bounded = position.to_store();
        let text = encode(&bounded);
        assert!((7_000..9_800).contains(&text.len()), "{text}");
        let stored = StoredPosition::encode(&bounded);
        assert_eq!((stored.logs.len(), stored.further_topics.len()), (10, 32));
        assert_eq!(bounded.to_store(), bounded);
        assert_eq!(decode(&text), bounded);
    }

    #[test]
    fn a_position_of_0_4_0_begins_with_the_scope_of_its_connector() {
        let text = r#"{"below":90,"events":7,"began":[50,5000],"members":[1],"deletes":{"rows":7},
            "logs":{"t":[3,[[7,[6,1]]]]},"missing":{"count":1,"xids":[[60,61]],"fingerprints":[8]}}"#;
        assert!(encode(&decode(text)).contains(r#""histories":{}"#));
        let at = XidTime::for_test;
        for (scope, beginning) in [
            (RowScope::All, XidTime::ZERO),
            (RowScope::From(at(40, 4_000)), at(40, 4_000)),
            (RowScope::Unknown, at(50, 5_000)),
        ] {
            let mut position = decode(text);
            position.migrate(scope);
            assert_eq!(
                (position.beginning, position.from_ms),
                (beginning, beginning.time_ms)
            );
            assert_eq!(
                (position.below, position.events, position.missing_events()),
                (FullXid::new(90), 7, 1)
            );
            assert_eq!(position.topics["t"].history.needed_by, FullXid::new(90));
        }
    }
}
