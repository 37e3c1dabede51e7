//! A topic that was deleted and created again is a gap: nothing shows whether the sink had read the old one to its end.
//!
//! A copy, such as a mirror, is no gap. The search for the applied records proves a copy, but has nothing to search for
//! in a partition that never had a record. Such a partition follows the others of its topic.

use std::collections::BTreeMap;

use super::resume::set_offsets_step;
use super::store::StoredOffsets;
use super::{Checkpoint, PartitionLog, Reason, TopicPartition};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::text::some_of;
use crate::config::SinkConnector;
use crate::kafka::numbered;
use crate::sink::growth::by_topic;

/// Partitions that the error's summary lists.
const PARTITIONS_SHOWN: usize = 20;

/// The partitions that `logs` lacks of its topics, and whose offsets were stored for an earlier topic. A task decides
/// on them too, so that it applies nothing behind another task's gap, and its error covers the whole topic.
pub(in crate::sink) fn other_partitions(
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Vec<TopicPartition> {
    let mut others = Vec::new();
    for (topic, log) in by_topic(logs) {
        others.extend(numbered(topic, log.partitions).filter(|other| {
            !logs.contains_key(other) && log.replaces(valid_row(stored, other).as_ref())
        }));
    }
    others
}

/// Fails if one of `logs` is a gap, unless the sink skips gaps. `reasons` say why each of them resumes where it does.
pub(super) fn skip_or_fail(
    sink: &SinkConnector,
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
    reasons: &BTreeMap<TopicPartition, Reason>,
) -> Result<(), Failure> {
    let gaps = gaps(stored, logs, reasons);
    if gaps.is_empty() {
        return Ok(());
    }
    let summary = format!(
        "the topic was recreated, and any records that the sink had not applied are lost: {}",
        some_of(&gaps, PARTITIONS_SHOWN)
    );
    if sink.skip_gaps {
        warn!(
            LogCode::SinkRecordsDeleted,
            "{summary}; continuing (offset.gap.strategy=skip)"
        );
        return Ok(());
    }
    Err(Failure::gap(summary)
        .detail(
            "The sink cannot tell whether it had read the old topic to its end, and has not found its last \
             applied records in the new one. With offset.gap.strategy=skip, it continues by itself.",
        )
        .step(set_offsets_step(
            "Continue at the beginning of the new topic",
            &gaps,
            "earliest",
        ))
        .see("docs/sink-offsets.md")
        .coded(LogCode::SinkRecordsDeleted))
}

/// The partitions that may have lost records, each as `TOPIC:PARTITION`.
fn gaps(
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
    reasons: &BTreeMap<TopicPartition, Reason>,
) -> Vec<String> {
    let mut gaps = Vec::new();
    for (topic_partition, log) in logs {
        // A topic that was recreated with fewer partitions leaves rows behind, which it meets when it grows again.
        if reasons.get(topic_partition) != Some(&Reason::Recreated)
            || stored.was_added(topic_partition, log)
        {
            continue;
        }
        let (topic, partition) = topic_partition;
        let has_passed_records =
            valid_row(stored, topic_partition).is_some_and(|row| row.position.next > 0);
        if has_passed_records || !has_deciding_partition(stored, topic, log, reasons) {
            gaps.push(format!("{topic}:{partition}"));
        }
    }
    gaps
}

/// Whether a partition of the topic has its position in the new one, or is still to be searched.
fn has_deciding_partition(
    stored: &StoredOffsets,
    topic: &str,
    log: &PartitionLog,
    reasons: &BTreeMap<TopicPartition, Reason>,
) -> bool {
    numbered(topic, log.partitions).any(|other| {
        if valid_row(stored, &other).is_some_and(|row| !log.replaces(Some(&row))) {
            return true;
        }
        match reasons.get(&other) {
            Some(reason) => matches!(reason, Reason::Mirrored | Reason::Moved),
            None => !stored.history(&other).records.is_empty(),
        }
    })
}

/// The partition's owner reports an invalid row.
fn valid_row(stored: &StoredOffsets, topic_partition: &TopicPartition) -> Option<Checkpoint> {
    stored.get(topic_partition).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sink::position::TopicId;

    const HISTORY: &str = r#"b 10 {"records":[[9,1,1,true]],"epoch":0,"first_ms":0,"first_hash":0,
        "has_predecessors":false,"truncated_after":null}"#;

    /// The positions of partitions 0 and 1. Partition 0 has a history if it is at `b 10`.
    fn stored(positions: [&str; 2], more: Option<(&str, &str)>) -> StoredOffsets {
        let rows = [
            ("t:0", positions[0]),
            ("t:0:start", "0 false"),
            ("t:0:history", HISTORY),
            ("t:1", positions[1]),
            ("t:1:start", "0 false"),
        ];
        rows.into_iter()
            .chain(more)
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    fn logs(numbers: &[i32]) -> BTreeMap<TopicPartition, PartitionLog> {
        let log = PartitionLog {
            topic_id: TopicId(0xa),
            partitions: 3,
            first: 0,
            end: 30,
            commit: None,
        };
        numbers
            .iter()
            .map(|number| (("t".to_owned(), *number), log.clone()))
            .collect()
    }

    #[test]
    fn a_partition_without_records_follows_the_others() {
        use Reason::*;
        for (positions, of_first, expected) in [
            (["b 10", "b 0"], Some(Recreated), "t:0 t:1"),
            (["b 0", "b 0"], Some(Recreated), "t:0 t:1"),
            (["b 10", "b 0"], Some(Mirrored), ""),
            (["b 10", "b 0"], Some(Moved), ""),
            (["b 10", "b 0"], None, ""),
            (["a 7", "b 0"], None, ""),
            (["b 0", "b 0"], None, "t:1"),
            (["b 10", "b 5"], Some(Mirrored), "t:1"),
            (["a 7", "b 5"], None, "t:1"),
        ] {
            let mut reasons = BTreeMap::from([(("t".to_owned(), 1), Recreated)]);
            reasons.extend(of_first.map(|reason| (("t".to_owned(), 0), reason)));
            let numbers: Vec<i32> = reasons.keys().map(|(_, number)| *number).collect();
            let found = gaps(&stored(positions, None), &logs(&numbers), &reasons);
            assert_eq!(found.join(" "), expected, "{positions:?} {of_first:?}");
        }
    }

    #[test]
    fn a_partition_that_was_added_to_the_new_topic_is_no_gap() {
        let count = format!("t:{}:partitions", TopicId(0xa));
        let stored = stored(["a 7", "b 5"], Some((count.as_str(), "1")));
        let reasons = BTreeMap::from([(("t".to_owned(), 1), Reason::Recreated)]);
        assert!(gaps(&stored, &logs(&[1]), &reasons).is_empty());
    }

    #[test]
    fn a_task_also_decides_on_the_replaced_partitions_of_other_tasks() {
        let stored = stored(["a 7", "b 5"], None);
        assert_eq!(
            other_partitions(&stored, &logs(&[2])),
            [("t".to_owned(), 1)]
        );
        assert!(other_partitions(&stored, &logs(&[1])).is_empty());
    }
}
