//! Where a partition resumes: one pure decision from the database, the consumer group and the log.
//!
//! Commits to the consumer group carry a marker in their metadata. With a marker, the sink resumes
//! from the database or, without a row there, from the marker's starting offset. An older version's
//! commit history is verified, adopted, and kept in the marker for older backups. Any other offset
//! was set deliberately, unless the topic id has changed, and is marked before the first effect.
//! `offsets set` has its own marker, which always counts.
//!
//! `store` has the offsets in the database, `search` finds them in a log that has changed, and `resume` acts on
//! the decision. Before all that, `first_start` verifies that a sink without any offset is really new.

pub(super) mod applied;
mod empty_inbox;
pub(super) mod first_start;
pub(super) mod history;
pub(super) mod late_commits;
mod legacy_metadata;
pub(super) mod offsets;
pub(super) mod recreated;
pub(super) mod rename;
pub(super) mod resume;
pub(super) mod search;
pub(super) mod store;

use std::fmt;

pub(super) use crate::kafka::TopicPartition;
use legacy_metadata::{InboxEvidence, LegacyCommitMetadata};

/// Where the last applied records are in a partition's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    /// The stored offset holds. At most, compaction has removed some of the records.
    Intact,
    /// Every record before this offset was applied.
    At(i64),
    /// The log is no copy of the one that the sink has read.
    Unrelated,
    /// The log is a copy, but the position is uncertain and the records have no ids.
    Ambiguous,
}

/// The prefix of walpost's commit metadata. It has no colon, so it cannot be taken for
/// [`LegacyCommitMetadata`].
const MARK: &str = "walpost/1";

/// The prefix of the metadata of `walpost offsets set`.
const SET_MARK: &str = "walpost/set";

/// The UUID of a topic; 0 on brokers that have none (before Kafka 2.8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TopicId(pub(super) u128);

impl TopicId {
    /// Whether both can be the same topic.
    pub(super) fn matches(self, other: Self) -> bool {
        self == other || self.0 == 0 || other.0 == 0
    }

    fn parse(text: &str) -> Option<Self> {
        u128::from_str_radix(text, 16).ok().map(Self)
    }

    /// The commit metadata with which `walpost offsets set` moves a partition of this topic.
    pub(super) fn to_set_metadata(self) -> String {
        format!("{SET_MARK} {self}")
    }
}

impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Everything before `next` is applied. It is written in the same transaction as the effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) topic_id: TopicId,
    pub(super) next: i64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.topic_id, self.next)
    }
}

/// Where the database began to track a partition. A backup from before that time resumes here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Start {
    pub(super) offset: i64,
    /// An earlier topic of this name has used the same offsets.
    pub(super) recreated: bool,
    /// The commit metadata of an older version, describing what it applied before `offset`.
    pub(super) legacy_metadata: LegacyCommitMetadata,
}

impl fmt::Display for Start {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}{}",
            self.offset, self.recreated, self.legacy_metadata
        )
    }
}

/// All that is stored for a partition: in the database, and as a copy in the metadata of each
/// offset commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Checkpoint {
    pub(super) position: Position,
    pub(super) start: Start,
}

impl Checkpoint {
    /// A partition that is tracked from `offset` on.
    pub(super) fn new(topic_id: TopicId, offset: i64) -> Self {
        Self {
            position: Position {
                topic_id,
                next: offset,
            },
            start: Start {
                offset,
                ..Start::default()
            },
        }
    }

    /// Reads a [`Position`], a space and a [`Start`].
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut words = text.splitn(5, ' ');
        Some(Self {
            position: Position {
                topic_id: TopicId::parse(words.next()?)?,
                next: words.next()?.parse().ok()?,
            },
            start: Start {
                offset: words.next()?.parse().ok()?,
                recreated: words.next()?.parse().ok()?,
                legacy_metadata: LegacyCommitMetadata::parse(words.next().unwrap_or_default())?,
            },
        })
    }

    /// The topic id, if an earlier topic of this name has used the same offsets.
    pub(super) fn recreated_as(&self) -> Option<TopicId> {
        self.start.recreated.then_some(self.position.topic_id)
    }

    /// Encodes the checkpoint as offset commit metadata.
    pub(super) fn to_metadata(&self) -> String {
        format!("{MARK} {} {}", self.position, self.start)
    }
}

/// A committed offset of the consumer group, classified by its metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Commit {
    /// Committed by a sink that stores its offsets in the database.
    Checkpointed(Checkpoint),
    /// Committed by an older version that stored its offsets only in Kafka.
    Legacy(i64, LegacyCommitMetadata),
    /// Committed by a tool, such as `kafka-consumer-groups` or MirrorMaker. If it has kept our
    /// metadata, that names the position from which it has moved or translated the offset.
    Moved(i64, Option<Position>),
    /// Committed by `walpost offsets set` for this topic.
    Set(i64, TopicId),
}

impl Commit {
    pub(super) fn parse(offset: i64, metadata: &str) -> Self {
        let after = |prefix| metadata.strip_prefix(prefix).map(str::trim_start);
        if let Some(topic_id) = after(SET_MARK).and_then(TopicId::parse) {
            return Self::Set(offset, topic_id);
        }
        match (
            after(MARK).and_then(Checkpoint::parse),
            LegacyCommitMetadata::parse(metadata),
        ) {
            (Some(committed), _) if committed.position.next == offset => {
                Self::Checkpointed(committed)
            }
            (_, Some(legacy_metadata)) if legacy_metadata != LegacyCommitMetadata::default() => {
                Self::Legacy(offset, legacy_metadata)
            }
            (committed, _) => Self::Moved(offset, committed.map(|it| it.position)),
        }
    }

    pub(super) fn offset(&self) -> i64 {
        match self {
            Self::Checkpointed(committed) => committed.position.next,
            Self::Legacy(offset, _) | Self::Moved(offset, _) | Self::Set(offset, _) => *offset,
        }
    }

    /// The topic id in its metadata, if walpost has written that.
    pub(super) fn mark(&self) -> Option<TopicId> {
        match self {
            Self::Checkpointed(committed) => Some(committed.position.topic_id),
            Self::Legacy(..) => None,
            Self::Moved(_, from) => from.map(|from| from.topic_id),
            Self::Set(_, topic_id) => Some(*topic_id),
        }
    }

    pub(super) fn legacy_metadata(&self) -> Option<&LegacyCommitMetadata> {
        match self {
            Self::Checkpointed(committed) => Some(&committed.start.legacy_metadata),
            Self::Legacy(_, legacy_metadata) => Some(legacy_metadata),
            Self::Moved(..) | Self::Set(..) => None,
        }
    }
}

/// A partition's current log offsets and committed offset in Kafka.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PartitionLog {
    pub(super) topic_id: TopicId,
    /// How many partitions its topic has.
    pub(super) partitions: usize,
    /// The log start offset.
    pub(super) first: i64,
    /// The high watermark.
    pub(super) end: i64,
    pub(super) commit: Option<Commit>,
}

impl PartitionLog {
    /// Whether a sink has made the commit, in this release or an earlier one.
    fn has_checkpoint(&self) -> bool {
        matches!(
            self.commit,
            Some(Commit::Checkpointed(_) | Commit::Legacy(..))
        )
    }

    pub(super) fn mark(&self) -> Option<TopicId> {
        self.commit.as_ref()?.mark()
    }

    /// Whether the consumer group's offset was first committed for another topic.
    pub(super) fn has_foreign_mark(&self) -> bool {
        self.mark().is_some_and(|id| !id.matches(self.topic_id))
    }

    /// Whether `row` was stored for another topic of this name.
    pub(super) fn replaces(&self, row: Option<&Checkpoint>) -> bool {
        row.is_some_and(|row| !row.position.topic_id.matches(self.topic_id))
    }

    /// The offset that an operator has chosen. In another topic, a mirror may have translated it, and
    /// it says nothing about the database.
    pub(super) fn deliberate_offset(&self, row: Option<&Checkpoint>) -> Option<i64> {
        match self.commit {
            _ if self.has_foreign_mark() => None,
            Some(Commit::Set(to, _)) => Some(to),
            Some(Commit::Moved(to, _)) if !self.replaces(row) => Some(to),
            _ => None,
        }
    }

    /// The offset that a mirror has translated from a position that `row`, of the old topic, has
    /// reached. An unchanged offset counts only if it skips no record, because it may be our own late
    /// commit to a recreated topic.
    fn translated_offset(&self, row: Option<&Checkpoint>) -> Option<i64> {
        let (to, from) = match self.commit.as_ref()? {
            Commit::Moved(to, from) => (*to, (*from)?),
            Commit::Checkpointed(mark) if mark.position.next <= self.first => {
                (mark.position.next, mark.position)
            }
            _ => return None,
        };
        let stored = row.filter(|_| self.replaces(row))?.position;
        (from.topic_id == stored.topic_id && from.next <= stored.next).then_some(to)
    }

    /// Whether someone other than a sink of this topic claims that some of its records were consumed.
    /// Kafka deletes a topic's offsets with it, so a topic that is really new has no such offset.
    fn has_foreign_progress(&self) -> bool {
        match &self.commit {
            Some(Commit::Checkpointed(_)) if !self.has_foreign_mark() => false,
            commit => commit.as_ref().is_some_and(|it| it.offset() > self.first),
        }
    }
}

/// Why a partition resumes where it does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Stored,
    /// Neither the database nor the consumer group knows the partition.
    New,
    /// An operator has set the consumer group's offset.
    Moved,
    /// An older version committed the offset.
    Upgraded,
    /// The database has lost commits.
    Restored,
    /// The topic was deleted and created again.
    Recreated,
    /// The topic is a copy of the one that the sink has read.
    Mirrored,
    /// The log has lost records that the sink had passed.
    Truncated,
    /// The sink must not resume, because every offset may skip or repeat events.
    Ambiguous,
}

/// Decides where a partition resumes, from its database row, its state in Kafka, and the search for its
/// last applied records if there was one. A resulting offset before `log.first` is a gap. `has_ids`: those
/// records had ids.
pub(super) fn resume(
    row: Option<&Checkpoint>,
    log: &PartitionLog,
    evidence: &InboxEvidence,
    finding: Option<Finding>,
    has_ids: bool,
) -> (Checkpoint, Reason) {
    let is_current = |it: &&Checkpoint| it.position.topic_id.matches(log.topic_id);
    let committed = match &log.commit {
        Some(Commit::Checkpointed(committed)) => Some(committed),
        _ => None,
    };
    let recreated = log.replaces(row) || log.has_foreign_mark();
    let deliberate = log.deliberate_offset(row);
    let translated = log.translated_offset(row);
    let is_replaced = log.replaces(row);
    let row = row.filter(is_current);
    let committed = committed.filter(is_current);
    let stored = row.map(|row| row.position.next);
    let proven = match (deliberate, finding) {
        // Rewinding to records that were applied and then deleted is not a gap.
        (Some(to), _) => Some((to.max(log.first.min(stored.unwrap_or(0))), Reason::Moved)),
        (_, Some(Finding::At(next))) if row.is_some() => Some((next, Reason::Truncated)),
        (_, Some(Finding::At(next))) => Some((next, Reason::Mirrored)),
        (_, Some(Finding::Ambiguous)) => Some((0, Reason::Ambiguous)),
        (_, Some(Finding::Intact)) => None,
        // The records may have expired, but then so has everything before the offset.
        (_, Some(Finding::Unrelated)) => translated
            .filter(|to| *to <= log.first)
            .map(|to| (to, Reason::Mirrored)),
        (_, None) => translated.map(|to| (to, Reason::Mirrored)),
    };
    let (next, reason) = proven.unwrap_or_else(|| match (&log.commit, stored, committed) {
        (Some(Commit::Legacy(offset, legacy_metadata)), ..) => {
            let next = legacy_metadata.resume_offset(*offset, log.first, evidence);
            (next.max(stored.unwrap_or(0).min(*offset)), Reason::Upgraded)
        }
        (_, Some(next), Some(committed)) if next < committed.position.next => {
            (next, Reason::Restored)
        }
        (_, Some(next), _) => (next, Reason::Stored),
        (_, None, Some(Checkpoint { start, .. })) if !is_replaced => (
            start
                .legacy_metadata
                .resume_offset(start.offset, log.first, evidence),
            Reason::Restored,
        ),
        // The inbox skips duplicates by id, so then it does not matter who has committed the offset.
        _ if is_replaced && log.has_foreign_progress() && !has_ids => (0, Reason::Ambiguous),
        (_, None, _) if recreated => (0, Reason::Recreated),
        (_, None, _) => (log.first, Reason::New),
    });
    let (next, reason) = match reason {
        _ if next <= log.end => (next, reason),
        Reason::Moved => (log.end, reason),
        _ => (log.first, Reason::Truncated),
    };
    let mut start = row.or(committed).map_or_else(
        || Start {
            offset: next,
            recreated,
            legacy_metadata: log
                .commit
                .as_ref()
                .and_then(Commit::legacy_metadata)
                .cloned()
                .unwrap_or_default(),
        },
        |known| known.start.clone(),
    );
    // A backup from before the topic was replaced has no known position in the new one.
    start.offset = start.offset.min(if recreated { 0 } else { next });
    // Without topic ids, this is the only sign of a recreated topic.
    start.recreated |= reason == Reason::Truncated && log.topic_id.0 == 0;
    if start.offset < log.first {
        // The legacy metadata is no longer useful: any backup that needs it would resume in a gap.
        start.legacy_metadata = LegacyCommitMetadata::default();
    }
    let position = Position {
        topic_id: log.topic_id,
        next,
    };
    (Checkpoint { position, start }, reason)
}

/// Panics unless a commit with this metadata resumes within the log, at a checkpoint that reads back.
#[cfg(feature = "fuzzing")]
pub(crate) fn check_commit_metadata(metadata: &str) {
    let log = PartitionLog {
        topic_id: TopicId(0xa),
        partitions: 1,
        first: 2,
        end: 30,
        commit: Some(Commit::parse(20, metadata)),
    };
    let (checkpoint, _) = resume(None, &log, &InboxEvidence::default(), None, false);
    assert!(checkpoint.position.next <= log.end);
    let again = Commit::parse(checkpoint.position.next, &checkpoint.to_metadata());
    assert_eq!(again, Commit::Checkpointed(checkpoint));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_combination_of_row_and_commit_resumes_at_its_offset() {
        use Reason::*;
        let evidence = InboxEvidence {
            known: [100, 200].into(),
            cleaned_before: 50,
            has_waiting: false,
        };
        let unsearched = [
            ("", None, (2, New)),
            ("a 10 3 false", None, (10, Stored)),
            ("0 10 3 false", None, (10, Stored)),
            (
                "a 10 3 false",
                Some((8, "walpost/1 a 8 3 false")),
                (10, Stored),
            ),
            (
                "a 10 3 false",
                Some((20, "walpost/1 a 20 3 false")),
                (10, Restored),
            ),
            ("", Some((20, "walpost/1 a 20 3 false")), (3, Restored)),
            (
                "",
                Some((20, "walpost/1 a 20 15 false 100:5 300:15")),
                (5, Restored),
            ),
            ("a 10 3 false", Some((20, "")), (20, Moved)),
            (
                "a 10 3 false",
                Some((20, "walpost/1 a 10 3 false")),
                (20, Moved),
            ),
            ("a 10 3 false", Some((0, "")), (2, Moved)),
            ("a 10 3 false", Some((99, "")), (30, Moved)),
            ("", Some((20, "100:5 200:19")), (20, Upgraded)),
            ("", Some((20, "100:5 300:19")), (5, Upgraded)),
            ("", Some((20, "300:19")), (2, Upgraded)),
            ("", Some((20, "40:19")), (20, Upgraded)),
            ("a 10 3 false", Some((20, "300:19")), (10, Upgraded)),
            ("b 10 3 false", None, (0, Recreated)),
            ("", Some((20, "walpost/1 b 20 3 false")), (0, Recreated)),
            ("a 31 3 false", None, (2, Truncated)),
            ("b 10 3 false", Some((20, "")), (0, Ambiguous)),
            ("b 10 3 false", Some((99, "")), (0, Ambiguous)),
            ("b 10 3 false", Some((2, "")), (0, Recreated)),
            ("b 10 3 false", Some((7, "walpost/set b")), (0, Ambiguous)),
            (
                "b 10 3 false",
                Some((7, "walpost/1 a 20 0 true")),
                (0, Ambiguous),
            ),
            ("", Some((7, "walpost/1 b 20 3 false")), (0, Recreated)),
            ("", Some((7, "walpost/set b")), (0, Recreated)),
            (
                "b 10 3 false",
                Some((20, "walpost/1 a 20 15 true")),
                (0, Recreated),
            ),
            (
                "b 10 3 false",
                Some((7, "walpost/1 b 10 3 false")),
                (7, Mirrored),
            ),
            (
                "b 10 3 false",
                Some((8, "walpost/1 b 11 3 false")),
                (0, Ambiguous),
            ),
            (
                "b 10 3 false",
                Some((10, "walpost/1 b 10 3 false")),
                (0, Ambiguous),
            ),
            (
                "a 10 3 false",
                Some((20, "walpost/1 b 9 3 false")),
                (10, Stored),
            ),
            ("b 10 3 false", Some((20, "walpost/set a")), (20, Moved)),
        ];
        let old = "b 10 3 false";
        let translated = Some((20, "walpost/1 b 25 3 false"));
        let searched = [
            (old, translated, (7, Mirrored), Finding::At(7)),
            (
                old,
                Some((20, "walpost/1 a 20 0 true")),
                (7, Mirrored),
                Finding::At(7),
            ),
            (old, translated, (0, Ambiguous), Finding::Unrelated),
            (old, Some((10, "")), (0, Ambiguous), Finding::Unrelated),
            (old, Some((0, "")), (0, Recreated), Finding::Unrelated),
            (old, None, (0, Recreated), Finding::Unrelated),
            (
                old,
                Some((9, "walpost/set a")),
                (9, Moved),
                Finding::Unrelated,
            ),
            (
                old,
                Some((2, "walpost/1 b 10 3 false")),
                (2, Mirrored),
                Finding::Unrelated,
            ),
            (
                old,
                Some((7, "walpost/1 b 10 3 false")),
                (0, Ambiguous),
                Finding::Unrelated,
            ),
            (old, translated, (0, Ambiguous), Finding::Ambiguous),
            (
                old,
                Some((9, "walpost/set a")),
                (9, Moved),
                Finding::Ambiguous,
            ),
            ("a 10 3 false", None, (7, Truncated), Finding::At(7)),
            ("a 10 3 false", None, (10, Stored), Finding::Intact),
        ];
        let unsearched = unsearched.map(|(row, commit, expected)| (row, commit, expected, None));
        let searched =
            searched.map(|(row, commit, expected, found)| (row, commit, expected, Some(found)));
        for (row, commit, expected, finding) in unsearched.into_iter().chain(searched) {
            let log = PartitionLog {
                topic_id: TopicId(0xa),
                partitions: 1,
                first: 2,
                end: 30,
                commit: commit.map(|(offset, metadata)| Commit::parse(offset, metadata)),
            };
            let stored = Checkpoint::parse(row);
            let decide = |has_ids| resume(stored.as_ref(), &log, &evidence, finding, has_ids);
            let expected_with_ids = match expected {
                (_, Ambiguous) if finding != Some(Finding::Ambiguous) => (0, Recreated),
                same => same,
            };
            let (checkpoint, reason) = decide(true);
            assert_eq!(
                (checkpoint.position.next, reason),
                expected_with_ids,
                "{row:?} {commit:?}"
            );
            let (checkpoint, reason) = decide(false);
            assert_eq!(
                (checkpoint.position.next, reason),
                expected,
                "{row:?} {commit:?}"
            );
            assert_eq!(
                checkpoint.start.recreated,
                reason == Recreated || row == old
            );
            assert!(!checkpoint.start.recreated || checkpoint.start.offset == 0);
            let committed = checkpoint.to_metadata();
            assert_eq!(
                LegacyCommitMetadata::parse(&committed),
                None,
                "a mark is no legacy metadata"
            );
            assert_eq!(
                Commit::parse(expected.0, &committed),
                Commit::Checkpointed(checkpoint)
            );
        }
    }
}
