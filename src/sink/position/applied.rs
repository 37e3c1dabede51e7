//! How far the sinks of a consumer group have got according to their database. The group's own offsets
//! are ahead of that after a restore.

use std::collections::BTreeMap;

use super::rename::default_group;
use super::store::StoredOffsets;
use super::{Commit, TopicId, TopicPartition};
use crate::common::error::Failure;
use crate::kafka::CommittedOffset;
use crate::postgres::Transactional;

/// Whether a sink has committed this offset.
pub(crate) fn is_sink_commit(commit: &CommittedOffset) -> bool {
    Commit::parse(commit.offset, &commit.metadata)
        .mark()
        .is_some()
}

/// The offsets of all sinks in one database, by name.
pub(crate) struct AppliedOffsets(BTreeMap<String, StoredOffsets>);

impl AppliedOffsets {
    pub(crate) async fn read(db: &Transactional) -> Result<Self, Failure> {
        StoredOffsets::read_all(db).await.map(Self)
    }

    /// The offset below which `group` has applied a partition to this database; `None` if there is no
    /// sign of the group. 0 stands for the partition's beginning.
    pub(crate) fn next(
        &self,
        group: &str,
        (topic_partition, topic_id): (&TopicPartition, u128),
        commit: Option<&CommittedOffset>,
    ) -> Result<Option<i64>, Failure> {
        let commit = commit.map(|commit| Commit::parse(commit.offset, &commit.metadata));
        let is_current = |id: TopicId| id.matches(TopicId(topic_id));
        let has_mark = commit.as_ref().and_then(Commit::mark).is_some();
        let readers = || {
            self.0
                .iter()
                .filter(|(_, stored)| stored.has(topic_partition))
        };
        let is_member = |(name, stored): &(&String, &StoredOffsets)| {
            stored
                .group()
                .map_or_else(|| default_group(name) == group, |its| its == group)
        };
        let mut sinks: Vec<_> = readers().filter(is_member).collect();
        if sinks.is_empty() && has_mark {
            // An older version did not store its group, so it may be any of them.
            sinks.extend(readers().filter(|(_, stored)| stored.group().is_none()));
        }
        let mut rows = Vec::new();
        for (_, stored) in sinks {
            let position = stored.get(topic_partition)?.map(|row| row.position);
            rows.push(
                position
                    .filter(|it| is_current(it.topic_id))
                    .map_or(0, |it| it.next),
            );
        }
        Ok(match (rows.into_iter().min(), commit) {
            (Some(next), Some(Commit::Checkpointed(_)) | None) => Some(next),
            // The sink has yet to adopt the offset, which may be a rewind.
            (Some(next), Some(moved)) => Some(next.min(moved.offset())),
            (None, Some(commit)) if !commit.mark().is_none_or(is_current) => Some(0),
            (None, Some(Commit::Checkpointed(committed))) => Some(committed.start.offset),
            (None, commit) => commit.map(|commit| commit.offset()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_database_outranks_the_consumer_group() {
        const MARK: &str = "walpost/1 a 20 3 false";
        for (name, its_group, position, commit, expected) in [
            (
                "view",
                Some("connect-g"),
                "a 10",
                Some((20, MARK)),
                Some(10),
            ),
            ("view", Some("connect-g"), "a 10", None, Some(10)),
            ("view", Some("connect-g"), "a 10", Some((5, "")), Some(5)),
            ("view", Some("connect-g"), "b 10", Some((20, MARK)), Some(0)),
            ("g", None, "a 10", None, Some(10)),
            ("view", None, "a 10", Some((20, MARK)), Some(10)),
            ("view", None, "a 10", Some((20, "")), Some(20)),
            ("view", Some("other"), "a 10", Some((20, MARK)), Some(3)),
            (
                "view",
                Some("other"),
                "a 10",
                Some((7, "walpost/1 b 20 3 false")),
                Some(0),
            ),
            ("view", Some("other"), "a 10", None, None),
        ] {
            let rows = [("t:0", position), ("t:0:start", "3 false")].into_iter();
            let rows = rows.chain(its_group.map(|group| ("group", group)));
            let stored = rows
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect();
            let commit = commit.map(|(offset, metadata)| CommittedOffset {
                offset,
                metadata: metadata.to_owned(),
            });
            let next = AppliedOffsets([(name.to_owned(), stored)].into()).next(
                "connect-g",
                (&("t".to_owned(), 0), 0xa),
                commit.as_ref(),
            );
            assert_eq!(next.unwrap(), expected, "{name} {its_group:?} {position}");
        }
    }
}
