//! Follows a stream's last commit with changes, for the [evidence](crate::offset::WalEvidence) in its
//! offsets. It must count exactly the commits that [`super::wal_replay`] counts.

use crate::common::lsn::Lsn;
use crate::offset::{CommitStamp, SeenCommits};

#[derive(Debug)]
pub(super) struct LastCommit {
    seen: SeenCommits,
    /// The LSN from which `seen` applies.
    seen_at: u64,
    /// The last commit or keepalive, and `seen` as it was there. A batch can end at that LSN although
    /// a non-transactional message has followed.
    at_resume_point: (Lsn, SeenCommits),
    /// The open transaction has a row or a truncate of any table, or a logical message.
    has_changes: bool,
}

impl LastCommit {
    pub(super) fn new(at: Lsn, seen: SeenCommits) -> Self {
        Self {
            seen,
            seen_at: at.as_u64(),
            at_resume_point: (at, seen),
            has_changes: false,
        }
    }

    pub(super) fn on_change(&mut self) {
        self.has_changes = true;
    }

    pub(super) fn on_commit(&mut self, commit: CommitStamp, end: Lsn) {
        if std::mem::take(&mut self.has_changes) {
            self.set(commit);
        }
        self.on_resume_point(end);
    }

    pub(super) fn on_resume_point(&mut self, at: Lsn) {
        self.at_resume_point = (at, self.seen);
    }

    pub(super) fn set(&mut self, commit: CommitStamp) {
        self.seen.last = Some(commit);
        self.seen_at = commit.lsn.saturating_add(1);
    }

    /// Starts over at `end`, after a transaction that a replay may or may not send.
    pub(super) fn restart_at(&mut self, end: u64) {
        self.seen = SeenCommits::none_since(end);
        self.seen_at = end;
    }

    /// What precedes a resume point that has been yielded; `None` if that is no longer known.
    pub(super) fn before(&self, at: Lsn) -> Option<SeenCommits> {
        if at.as_u64() >= self.seen_at {
            return Some(self.seen);
        }
        let (point, seen) = self.at_resume_point;
        (point == at).then_some(seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resume_point_has_the_last_commit_with_changes_before_it() {
        let lsn = |raw| Lsn::new(raw).unwrap();
        let commit = |lsn| CommitStamp { lsn, stamp: 1 };
        let mut last = LastCommit::new(lsn(1), SeenCommits::none_since(1));
        last.on_change();
        last.on_commit(commit(10), lsn(12));
        last.on_commit(commit(20), lsn(22));
        last.set(commit(29));
        assert_eq!(last.before(lsn(12)), None);
        assert_eq!(last.before(lsn(22)).unwrap().last, Some(commit(10)));
        assert_eq!(last.before(lsn(30)).unwrap().last, Some(commit(29)));
        last.restart_at(40);
        assert_eq!(last.before(lsn(22)).unwrap().since, 1);
        assert_eq!(last.before(lsn(50)), Some(SeenCommits::none_since(40)));
    }
}
