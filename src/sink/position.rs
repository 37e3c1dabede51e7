//! Where a partition resumes: one pure decision from the database, the consumer group and the log.

use std::fmt;

use super::trail::{Evidence, Trail};

/// A topic and one of its partitions.
pub(super) type Place = (String, i32);

/// Begins the metadata of our commits. It has no colon, so older versions do not take it for a trail.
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

/// Where the database began to track a partition, which is what an older backup needs to know.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Start {
    pub(super) offset: i64,
    /// An earlier topic of this name has used the same offsets.
    pub(super) recreated: bool,
    /// What an older version applied before `offset`.
    pub(super) trail: Trail,
}

impl fmt::Display for Start {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}{}", self.offset, self.recreated, self.trail)
    }
}

/// All that is stored for a partition: in the database, and as a copy in the mark of each commit.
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
                trail: Trail::parse(words.next().unwrap_or_default())?,
            },
        })
    }

    /// The topic id, if an earlier topic of this name has used the same offsets.
    pub(super) fn recreated_as(&self) -> Option<TopicId> {
        self.start.recreated.then_some(self.position.topic_id)
    }

    /// The metadata of its commit.
    pub(super) fn mark(&self) -> String {
        format!("{MARK} {} {}", self.position, self.start)
    }
}

/// An offset of the consumer group, by who committed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Commit {
    /// A sink whose offsets are in its database.
    Marked(Checkpoint),
    /// An older version.
    Legacy(i64, Trail),
    /// An operator, deliberately.
    Moved(i64),
}

impl Commit {
    pub(super) fn parse(offset: i64, metadata: &str) -> Self {
        let mark = metadata.strip_prefix(MARK).map(str::trim_start);
        match (mark.and_then(Checkpoint::parse), Trail::parse(metadata)) {
            // Some tools keep the metadata when they move an offset.
            (Some(mark), _) if mark.position.next == offset => Self::Marked(mark),
            (_, Some(trail)) if trail != Trail::default() => Self::Legacy(offset, trail),
            _ => Self::Moved(offset),
        }
    }

    pub(super) fn offset(&self) -> i64 {
        match self {
            Self::Marked(mark) => mark.position.next,
            Self::Legacy(offset, _) | Self::Moved(offset) => *offset,
        }
    }

    pub(super) fn trail(&self) -> Option<&Trail> {
        match self {
            Self::Marked(mark) => Some(&mark.start.trail),
            Self::Legacy(_, trail) => Some(trail),
            Self::Moved(_) => None,
        }
    }
}

/// A partition as Kafka has it now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Log {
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
    Moved,
    Upgraded,
    /// The database has lost commits.
    Restored,
    Recreated,
    /// The log ends before the stored offset.
    Truncated,
}

/// Where to resume. An offset before `log.first` is a gap.
pub(super) fn resume(
    row: Option<&Checkpoint>,
    log: &Log,
    evidence: &Evidence,
) -> (Checkpoint, Reason) {
    let is_current = |it: &&Checkpoint| it.position.topic_id.matches(log.topic_id);
    let mark = match &log.commit {
        Some(Commit::Marked(mark)) => Some(mark),
        _ => None,
    };
    let recreated = row.iter().chain(&mark).any(|it| !is_current(it));
    let (row, mark) = (row.filter(is_current), mark.filter(is_current));
    let stored = row.map(|row| row.position.next);
    let (next, reason) = match (&log.commit, stored, mark) {
        // Going back to deleted records that were applied loses nothing.
        (Some(Commit::Moved(to)), ..) => {
            (*to.max(&log.first.min(stored.unwrap_or(0))), Reason::Moved)
        }
        (Some(Commit::Legacy(offset, trail)), ..) => {
            let next = trail.verify(*offset, log.first, evidence);
            (next.max(stored.unwrap_or(0).min(*offset)), Reason::Upgraded)
        }
        (_, Some(next), Some(mark)) if next < mark.position.next => (next, Reason::Restored),
        (_, Some(next), _) => (next, Reason::Stored),
        (_, None, Some(Checkpoint { start, .. })) => (
            start.trail.verify(start.offset, log.first, evidence),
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
    let mut start = row.or(mark).map_or_else(
        || Start {
            offset: next,
            recreated,
            trail: log
                .commit
                .as_ref()
                .and_then(Commit::trail)
                .cloned()
                .unwrap_or_default(),
        },
        |known| known.start.clone(),
    );
    start.offset = start.offset.min(next);
    // Without topic ids, this is the only sign of a recreated topic.
    start.recreated |= reason == Reason::Truncated && log.topic_id.0 == 0;
    if start.offset < log.first {
        // Any backup that the trail could place is behind a gap by now.
        start.trail = Trail::default();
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
        let evidence = Evidence {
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
            let log = Log {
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
            let mark = checkpoint.mark();
            assert_eq!(Trail::parse(&mark), None, "older versions ignore it");
            assert_eq!(Commit::parse(expected.0, &mark), Commit::Marked(checkpoint));
        }
    }
}
