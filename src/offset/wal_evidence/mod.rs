//! What an offset records about the WAL before it, and the judgement whether a server has that WAL.
//! No I/O.
//!
//! A server that is restored or cloned from its files keeps its system identifier and timeline, and
//! reuses LSNs and transaction ids. Only the times of its commits differ. Its slot is behind the
//! offset, so the WAL in between can be decoded again and compared.
//!
//! Only commits for which `pgoutput` sends a row, a truncate or a logical message count. Whether it
//! sends an empty transaction depends on the server's version and on the protocol.
//!
//! An offset that walpost has not reached by reading is not checked. A false alarm is possible if the last
//! transaction was open while its table entered or left the publication.
//!
//! This comparison can miss a restore while the offset names no commit, as it may right after a crash, `offsets set`,
//! or a new slot or publication.

mod log;
#[cfg(test)]
mod tests;

use std::ops::Range;

use serde::{Deserialize, Serialize};

pub(crate) use self::log::EvidenceLog;
use crate::common::lsn::Lsn;
use crate::config::SourceConnector;

/// Identifies a commit, or a non-transactional logical message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommitStamp {
    /// A stream receives it if it starts between two WAL records, at or before this LSN.
    pub(crate) lsn: u64,
    /// The commit time in microseconds since the Unix epoch. A message has no time, so this is the
    /// CRC-32C of its content.
    pub(crate) stamp: i64,
}

impl CommitStamp {
    /// The server reports only the `end` of a message's WAL record.
    pub(crate) fn of_message(end: u64, content: &[u8]) -> Self {
        Self {
            lsn: end.saturating_sub(1),
            stamp: crc32c::crc32c(content).into(),
        }
    }

    /// Where the WAL record begins, which is unknown for a message. Records are aligned, so only a
    /// message has an odd LSN.
    fn record_start(self) -> Option<u64> {
        self.lsn.is_multiple_of(2).then_some(self.lsn)
    }
}

/// The options of `pgoutput` that decide which commits it sends. A replay uses the stored ones, so a
/// changed configuration neither raises an alarm nor hides a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DecodingOptions {
    pub(crate) publication: String,
    pub(crate) messages: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) params: Vec<(String, String)>,
}

impl DecodingOptions {
    pub(crate) fn of(connector: &SourceConnector) -> Self {
        Self {
            publication: connector.publication.name.clone(),
            messages: connector.wants_messages(),
            params: connector.slot.stream_params.clone(),
        }
    }
}

/// What a stream or a replay has read up to an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SeenCommits {
    /// The LSN from which it has seen every commit.
    pub(crate) since: u64,
    /// The last commit before the offset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last: Option<CommitStamp>,
    /// The id and the commit of a partly read transaction, which commits after the offset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) partial: Option<(u32, CommitStamp)>,
}

impl SeenCommits {
    pub(crate) fn none_since(since: u64) -> Self {
        Self {
            since,
            last: None,
            partial: None,
        }
    }
}

/// The evidence in one offset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WalEvidence {
    /// The offset's LSN. An operator who edits an offset can change its LSN and keep this member.
    pub(crate) at: u64,
    #[serde(flatten)]
    pub(crate) seen: SeenCommits,
    #[serde(flatten)]
    pub(crate) options: DecodingOptions,
}

impl WalEvidence {
    /// The LSN that a replay must reach.
    pub(crate) fn end(&self) -> u64 {
        match self.seen.partial {
            Some((_, commit)) => commit.lsn.saturating_add(1),
            None => self.at,
        }
    }

    /// The WAL to compare through a slot with this confirmed LSN. Often empty. Only the last commit is
    /// compared, so the server need not send earlier ones.
    pub(crate) fn range(&self, confirmed: Lsn) -> Range<u64> {
        let last = self.seen.last.and_then(CommitStamp::record_start);
        let start = self.seen.since.max(last.unwrap_or(0));
        start.max(confirmed.as_u64())..self.end()
    }

    /// Whether the stream has read all WAL from `lsn` to the offset, and has found no change in it.
    pub(crate) fn is_idle_from(&self, lsn: Lsn) -> bool {
        let lsn = lsn.as_u64();
        self.seen.since <= lsn
            && self.seen.last.is_none_or(|commit| commit.lsn < lsn)
            && self.seen.partial.is_none()
    }

    /// Whether a replay of [`WalEvidence::range`], or of a later part of it, shows that the server has
    /// other WAL than the one that the offset was read from.
    pub(crate) fn is_contradicted_by(&self, replayed: &SeenCommits) -> bool {
        let was_replayed = |commit: &CommitStamp| commit.lsn >= replayed.since;
        let last = self.seen.last.filter(was_replayed);
        let partial = self.seen.partial.filter(|(_, commit)| was_replayed(commit));
        replayed.last != last || replayed.partial != partial
    }
}
