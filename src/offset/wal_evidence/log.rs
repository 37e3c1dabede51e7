//! Keeps the evidence for each resume point from when it is read until it is stored.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{CommitStamp, DecodingOptions, SeenCommits, WalEvidence};
use crate::common::lsn::Lsn;

/// Bounds the memory while Kafka is unavailable, because batches without records cause no
/// backpressure.
pub(super) const MAX_POINTS: usize = 16_384;

/// Shared by the reader of the slot and the offset store. An offset at an LSN that is not listed here
/// gets no evidence, so nothing that moves the offset without reading can cause a false alarm.
#[derive(Debug, Clone, Default)]
pub(crate) struct EvidenceLog(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    options: DecodingOptions,
    /// In the order of their LSNs.
    points: VecDeque<(u64, SeenCommits)>,
}

impl EvidenceLog {
    /// Forgets all but `evidence`, which must hold for this server.
    pub(crate) fn reset(&self, evidence: Option<WalEvidence>) {
        *self.0.lock() = evidence.map_or_else(State::default, |evidence| State {
            options: evidence.options,
            points: [(evidence.at, evidence.seen)].into(),
        });
    }

    /// Continues with the result of a replay. Earlier evidence still counts if the replay began within
    /// it, so that a restore to an older backup is detected too.
    pub(crate) fn extend(&self, mut replayed: WalEvidence) {
        if let Some(earlier) = self.newest()
            && earlier.options == replayed.options
            && (replayed.seen.since..=replayed.at).contains(&earlier.at)
        {
            replayed.seen.since = replayed.seen.since.min(earlier.seen.since);
            replayed.seen.last = replayed.seen.last.or(earlier.seen.last);
        }
        self.reset(Some(replayed));
    }

    pub(in crate::offset) fn newest(&self) -> Option<WalEvidence> {
        let state = self.0.lock();
        let &(at, seen) = state.points.back()?;
        let options = state.options.clone();
        Some(WalEvidence { at, seen, options })
    }

    /// Returns what a stream from `at` continues with. After a jump or a change of the options, that is
    /// nothing.
    pub(crate) fn begin_stream(&self, at: Lsn, options: DecodingOptions) -> SeenCommits {
        let at = at.as_u64();
        let mut state = self.0.lock();
        let seen = match state.points.back() {
            Some((lsn, seen)) if *lsn == at && state.options == options => *seen,
            _ => SeenCommits::none_since(at),
        };
        state.options = options;
        state.points = [(at, seen)].into();
        seen
    }

    /// Adds a resume point that may be stored.
    pub(crate) fn add(&self, at: Lsn, mut seen: SeenCommits) {
        let at = at.as_u64();
        let points = &mut self.0.lock().points;
        if let Some((newest, earlier)) = points.back() {
            if *newest >= at {
                return;
            }
            // After a restart, idle offsets can precede the rest of a partly delivered transaction.
            seen.partial = earlier.partial.filter(|(_, commit)| commit.lsn >= at);
        }
        if points.len() == MAX_POINTS {
            // The oldest points are the next ones to be stored.
            points.pop_back();
        }
        points.push_back((at, seen));
    }

    /// Notes the transaction that is being read after the newest resume point.
    pub(crate) fn set_open_transaction(&self, xid: u32, commit: CommitStamp) {
        if let Some((_, seen)) = self.0.lock().points.back_mut() {
            seen.partial = Some((xid, commit));
        }
    }

    /// Returns the evidence for the offset at `at`, which includes a part of the transaction
    /// `partial_xid`. Forgets earlier points.
    pub(in crate::offset) fn advance_to(
        &self,
        at: Lsn,
        partial_xid: Option<u32>,
    ) -> Option<WalEvidence> {
        let at = at.as_u64();
        let mut state = self.0.lock();
        let earlier = state.points.partition_point(|(lsn, _)| *lsn < at);
        state.points.drain(..earlier);
        let &(_, mut seen) = state.points.front().filter(|(lsn, _)| *lsn == at)?;
        seen.partial = seen.partial.filter(|(xid, _)| Some(*xid) == partial_xid);
        let options = state.options.clone();
        Some(WalEvidence { at, seen, options })
    }
}
