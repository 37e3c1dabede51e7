//! The commit metadata of versions that kept their offsets only in Kafka. It is read at an upgrade, and
//! again if a backup from before the upgrade is restored.

use std::collections::BTreeSet;
use std::fmt;

/// Some transactions of one partition, oldest first: when each began, which is the `applied_at` of its
/// inbox rows in microseconds since the Unix epoch, and the next offset after it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::sink) struct LegacyCommitMetadata(Vec<(i64, i64)>);

/// What the inbox shows about the transactions listed in legacy commit metadata.
#[derive(Debug, Default)]
pub(in crate::sink) struct InboxEvidence {
    /// The start times of the transactions whose rows are in the inbox.
    pub(super) known: BTreeSet<i64>,
    /// Cleanup may have deleted the rows of transactions before this time.
    pub(super) cleaned_before: i64,
    /// Whether events can wait for an earlier version. The metadata omits transactions that only
    /// stored waiting events.
    pub(super) has_waiting: bool,
}

impl LegacyCommitMetadata {
    /// Parses `start_time:next_offset` entries. Returns `None` for any other metadata.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let entries = text.split_whitespace().map(|word| {
            let (began, next) = word.split_once(':')?;
            Some((began.parse().ok()?, next.parse().ok()?))
        });
        entries.collect::<Option<_>>().map(Self)
    }

    pub(super) fn start_times(&self) -> impl Iterator<Item = i64> {
        self.0.iter().map(|(began, _)| *began)
    }

    /// The offset at which to resume: `committed` if the inbox confirms the newest listed
    /// transaction, otherwise the offset after the last one it confirms. `first` is the log start
    /// offset.
    pub(super) fn resume_offset(
        &self,
        committed: i64,
        first: i64,
        evidence: &InboxEvidence,
    ) -> i64 {
        let Some(&(newest, _)) = self.0.last() else {
            return committed;
        };
        match self
            .0
            .iter()
            .rfind(|(began, _)| evidence.known.contains(began))
        {
            Some(&(began, next)) if began != newest => next,
            Some(&(_, next)) if evidence.has_waiting => next.max(first),
            Some(_) => committed,
            None if newest < evidence.cleaned_before => committed,
            // Even the first transaction is lost. If its records are gone too, that is a gap.
            None => first.min(self.0[0].1.saturating_sub(1)),
        }
        .min(committed)
    }
}

/// Writes each entry with a leading space.
impl fmt::Display for LegacyCommitMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|(began, next)| write!(f, " {began}:{next}"))
    }
}
