//! Where a partition resumes: one pure decision from the database, the consumer group and the log.

use std::fmt;

use super::legacy_metadata::{InboxEvidence, LegacyCommitMetadata};
pub(super) use crate::kafka::TopicPartition;

/// The prefix of walpost's commit metadata. It has no colon, so older versions do not parse it as
/// [`LegacyCommitMetadata`].
const MARK: &str = "walpost/1";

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
    /// Set by an operator, for example with `kafka-consumer-groups`.
    Moved(i64),
}

impl Commit {
    pub(super) fn parse(offset: i64, metadata: &str) -> Self {
        let committed = metadata.strip_prefix(MARK).map(str::trim_start);
        match (
            committed.and_then(Checkpoint::parse),
            LegacyCommitMetadata::parse(metadata),
        ) {
            // Some tools keep the metadata when they move an offset.
            (Some(committed), _) if committed.position.next == offset => {
                Self::Checkpointed(committed)
            }
            (_, Some(legacy_metadata)) if legacy_metadata != LegacyCommitMetadata::default() => {
                Self::Legacy(offset, legacy_metadata)
            }
            _ => Self::Moved(offset),
        }
    }

    pub(super) fn offset(&self) -> i64 {
        match self {
            Self::Checkpointed(committed) => committed.position.next,
            Self::Legacy(offset, _) | Self::Moved(offset) => *offset,
        }
    }

    pub(super) fn legacy_metadata(&self) -> Option<&LegacyCommitMetadata> {
        match self {
            Self::Checkpointed(committed) => Some(&committed.start.legacy_metadata),
            Self::Legacy(_, legacy_metadata) => Some(legacy_metadata),
            Self::Moved(_) => None,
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
    /// The log ends before the stored offset.
    Truncated,
}

/// Decides where a partition resumes, from its database row and its state in Kafka. A resulting
/// offset before `log.first` is a gap.
pub(super) fn resume(
    row: Option<&Checkpoint>,
    log: &PartitionLog,
    evidence: &InboxEvidence,
) -> (Checkpoint, Reason) {
    let is_current = |it: &&Checkpoint| it.position.topic_id.matches(log.topic_id);
    let committed = match &log.commit {
        Some(Commit::Checkpointed(committed)) => Some(committed),
        _ => None,
    };
    let recreated = row.iter().chain(&committed).any(|it| !is_current(it));
    let (row, committed) = (row.filter(is_current), committed.filter(is_current));
    let stored = row.map(|row| row.position.next);
    let (next, reason) = match (&log.commit, stored, committed) {
        // Rewinding to records that were applied and then deleted is not a gap.
        (Some(Commit::Moved(to)), ..) => {
            (*to.max(&log.first.min(stored.unwrap_or(0))), Reason::Moved)
        }
        (Some(Commit::Legacy(offset, legacy_metadata)), ..) => {
            let next = legacy_metadata.resume_offset(*offset, log.first, evidence);
            (next.max(stored.unwrap_or(0).min(*offset)), Reason::Upgraded)
        }
        (_, Some(next), Some(committed)) if next < committed.position.next => {
            (next, Reason::Restored)
        }
        (_, Some(next), _) => (next, Reason::Stored),
        (_, None, Some(Checkpoint { start, .. })) => (
            start
                .legacy_metadata
                .resume_offset(start.offset, log.first, evidence),
            Reason::Restored,
        ),
        (_, None, None) if recreated => (0, Reason::Recreated),
        (_, None, None) => (log.first, Reason::New),
    };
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
    start.offset = start.offset.min(next);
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
        for (row, commit, expected) in [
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
        ] {
            let log = PartitionLog {
                topic_id: TopicId(0xa),
                partitions: 1,
                first: 2,
                end: 30,
                commit: commit.map(|(offset, metadata)| Commit::parse(offset, metadata)),
            };
            let (checkpoint, reason) = resume(Checkpoint::parse(row).as_ref(), &log, &evidence);
            assert_eq!(
                (checkpoint.position.next, reason),
                expected,
                "{row:?} {commit:?}"
            );
            assert_eq!(checkpoint.start.recreated, reason == Recreated);
            let committed = checkpoint.to_metadata();
            assert_eq!(
                LegacyCommitMetadata::parse(&committed),
                None,
                "older versions ignore it"
            );
            assert_eq!(
                Commit::parse(expected.0, &committed),
                Commit::Checkpointed(checkpoint)
            );
        }
    }
}
