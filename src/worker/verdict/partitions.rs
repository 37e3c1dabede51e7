//! The note on partitions that a topic of change events has gained. The topic is right, so it is no problem.

use super::words::many;
use crate::common::log::LogCode;
use crate::observability::{Problem, Severity, UnusedPartitions, UnusedPartitionsStatus};

/// How many topics the note names.
const NAMED_TOPICS: usize = 20;

pub(super) fn note(unused: &UnusedPartitionsStatus) -> Option<Problem> {
    let title = match &unused.topics[..] {
        [] => return None,
        [only] => format!("Topic {} has unused partitions", only.topic),
        all => format!("{} have unused partitions", many(all.len() as u64, "topic")),
    };
    let named = &unused.topics[..unused.topics.len().min(NAMED_TOPICS)];
    let mut causes: Vec<String> = named.iter().map(describe).collect();
    if unused.topics.len() > named.len() {
        let more = unused.topics.len() - named.len();
        causes.push(format!("and {more} more, which /status lists"));
    }
    let confirmations: Vec<String> = named
        .iter()
        .map(|topic| format!("{}:{}", topic.topic, topic.partitions))
        .collect();
    let advice = format!(
        "Do nothing: each key stays in its partition, so that its last record is right. To move the \
         keys anyway, let all consumers catch up, and add {} to partitioning.confirmed; a consumer that reads the earlier \
         records may then end with wrong rows. A new topic with enough partitions avoids that, and gets a snapshot if \
         snapshot.mode asks for one.",
        confirmations.join(",")
    );
    let note = Problem::new(&title, &advice, LogCode::PartitioningChanged)
        .at(Severity::Well)
        .caused_by(Some(causes.join("; ")));
    Some(unused.steps.iter().cloned().fold(note, Problem::step))
}

fn describe(unused: &UnusedPartitions) -> String {
    let last = unused.partitions.saturating_sub(1);
    if last == unused.used {
        format!("{} gets no keys in partition {last}", unused.topic)
    } else {
        format!(
            "{} gets no keys in partitions {} to {last}",
            unused.topic, unused.used
        )
    }
}
