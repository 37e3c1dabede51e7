//! Begin to Commit as a state machine: which transaction a change belongs to, whether it was
//! already delivered, and the only place where a commit becomes a resume point.
//!
//! An offset inside a transaction records whether its rows had their updates merged (`walpost_merged`). Without that
//! member, the transaction is delivered again from the first delivered row whose record a later update changes. That
//! can cost a duplicate, but needs no guess at what the earlier run had merged.

use crate::common::error::Failure;
use crate::common::lsn::{CommitInfo, Lsn, ResumePoint};
use crate::common::xid::Xid;
use crate::offset::{CommitStamp, Partial};
use crate::source::row::Boundary;

/// What is read of a transaction, or of the existing rows, that has not come to its end.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Unfinished {
    /// Whether there is one.
    pub(crate) is_open: bool,
    /// What a restart may leave out once all that was handed out is delivered.
    pub(crate) read: Option<Partial>,
    /// The same without the last event: the stream may end on it.
    pub(crate) read_but_last: Option<Partial>,
    /// What was delivered before this stream began of a transaction still to be read to its end.
    pub(crate) left_out: Option<Partial>,
}

/// The transaction that is open, if any, and what of it to skip.
#[derive(Debug)]
pub(super) struct TransactionState {
    open: Option<Open>,
    partial: Option<Partial>,
}

#[derive(Debug)]
struct Open {
    final_lsn: u64,
    commit: CommitInfo,
    /// Changes seen at the partial transaction's LSN.
    at_partial: u64,
    /// LSN of the last change, and how many there were at it.
    last: Option<(Lsn, u64)>,
    /// The same of the change before, if the last one was handed out.
    before_last: Option<(Lsn, u64)>,
    /// Whether [`TransactionState::end_boundary`] has returned it.
    end_reported: bool,
    /// See [`Partial::is_merged`].
    is_merged: bool,
}

/// What to do with a change.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ChangeAction {
    /// Deliver it as part of this transaction.
    Take(CommitInfo),
    /// It was delivered before.
    Skip,
}

impl TransactionState {
    pub(super) fn new(partial: Option<Partial>) -> Self {
        Self {
            open: None,
            partial,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Whether the open transaction has changed a selected table so far.
    pub(super) fn has_changes(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.last.is_some())
    }

    /// The open transaction.
    pub(super) fn current(&self) -> Option<CommitInfo> {
        self.open.as_ref().map(|open| open.commit)
    }

    /// The open transaction's id, its commit LSN, and the next LSN. A stream that starts at the latter
    /// skips this transaction and no other.
    pub(super) fn open_commit_lsns(&self) -> Option<(Xid, Lsn, Lsn)> {
        let open = self.open.as_ref()?;
        let behind = open.final_lsn.saturating_add(1);
        Some((
            Xid::new(open.commit.xid),
            Lsn::new(open.final_lsn)?,
            Lsn::new(behind)?,
        ))
    }

    /// The open transaction's id, and the LSN and time of its commit.
    pub(super) fn open_commit(&self) -> Option<(u32, CommitStamp)> {
        let open = self.open.as_ref()?;
        let commit = CommitStamp {
            lsn: open.final_lsn,
            stamp: open.commit.time_us,
        };
        Some((open.commit.xid, commit))
    }

    /// How far the open transaction has come, or one that an earlier stream did not finish.
    pub(super) fn unfinished(&self) -> Unfinished {
        Unfinished {
            is_open: self.is_open(),
            read: self.inside().or(self.partial),
            read_but_last: self.inside_but_last().or(self.partial),
            left_out: self.partial,
        }
    }

    /// What an earlier run has delivered of the open transaction.
    pub(super) fn delivered_part(&self) -> Option<Partial> {
        let xid = self.current()?.xid;
        self.partial.filter(|partial| partial.xid == Some(xid))
    }

    /// Notes that the open transaction's outbox rows are yielded with all their updates.
    pub(super) fn set_merged(&mut self) {
        if let Some(open) = &mut self.open {
            open.is_merged = true;
        }
    }

    /// Skips no further change of the [`TransactionState::delivered_part`].
    pub(super) fn deliver_again(&mut self) {
        self.partial = None;
    }

    /// `None` outside of transactions and before the first change.
    fn inside(&self) -> Option<Partial> {
        self.up_to(|open| open.last)
    }

    fn inside_but_last(&self) -> Option<Partial> {
        self.up_to(|open| open.before_last)
    }

    fn up_to(&self, change: impl Fn(&Open) -> Option<(Lsn, u64)>) -> Option<Partial> {
        let open = self.open.as_ref()?;
        let (lsn, events) = change(open)?;
        Some(Partial {
            xid: Some(open.commit.xid),
            lsn,
            events: Some(events),
            is_merged: open.is_merged,
        })
    }

    pub(super) fn begin(&mut self, final_lsn: u64, commit: CommitInfo) -> Result<(), Failure> {
        if let Some(open) = &self.open {
            return Err(Failure::internal(format!(
                "transaction {} begins while transaction {} is open",
                commit.xid, open.commit.xid
            )));
        }
        self.open = Some(Open {
            final_lsn,
            commit,
            at_partial: 0,
            last: None,
            before_last: None,
            end_reported: false,
            is_merged: false,
        });
        Ok(())
    }

    /// The start of the open transaction, unless an earlier run delivered it.
    pub(super) fn start_boundary(&self, lsn: u64) -> Option<Boundary> {
        let commit = self.current()?;
        self.delivered_part().is_none().then_some(Boundary {
            is_end: false,
            lsn,
            commit,
        })
    }

    /// The end of the open transaction, once.
    pub(super) fn end_boundary(&mut self, lsn: u64) -> Option<Boundary> {
        let open = self.open.as_mut().filter(|open| !open.end_reported)?;
        open.end_reported = true;
        Some(Boundary {
            is_end: true,
            lsn,
            commit: open.commit,
        })
    }

    /// Decides on one change of a table of ours.
    pub(super) fn change(&mut self, lsn: Lsn) -> Result<ChangeAction, Failure> {
        let Some(open) = &mut self.open else {
            return Err(Failure::internal(format!(
                "change at {lsn} arrived outside any transaction"
            )));
        };
        let before_last = open.last;
        open.last = match open.last {
            Some((same, count)) if same == lsn => Some((lsn, count.saturating_add(1))),
            _ => Some((lsn, 1)),
        };
        let delivered = match self.partial {
            Some(partial) if partial.xid == Some(open.commit.xid) => {
                if lsn == partial.lsn {
                    open.at_partial = open.at_partial.saturating_add(1);
                    open.at_partial <= partial.events.unwrap_or(1).max(1)
                } else {
                    lsn < partial.lsn
                }
            }
            _ => false,
        };
        open.before_last = before_last.filter(|_| !delivered);
        Ok(if delivered {
            ChangeAction::Skip
        } else {
            ChangeAction::Take(open.commit)
        })
    }

    pub(super) fn commit(&mut self, commit_lsn: u64, end_lsn: u64) -> Result<ResumePoint, Failure> {
        let Some(open) = self.open.take() else {
            return Err(Failure::internal(
                "a commit arrived outside any transaction",
            ));
        };
        let end = Lsn::new(end_lsn).filter(|_| commit_lsn == open.final_lsn);
        let Some(end) = end.filter(|_| end_lsn >= commit_lsn) else {
            return Err(Failure::internal(format!(
                "the commit of transaction {} does not match its begin",
                open.commit.xid
            )));
        };
        self.partial
            .take_if(|partial| partial.xid == Some(open.commit.xid));
        Ok(ResumePoint::after_commit(end, open.commit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lsn(raw: u64) -> Lsn {
        Lsn::new(raw).unwrap()
    }

    fn info(xid: u32) -> CommitInfo {
        CommitInfo { xid, time_us: 1 }
    }

    fn taken(transactions: &mut TransactionState, lsns: &[u64]) -> Vec<bool> {
        lsns.iter()
            .map(|raw| transactions.change(lsn(*raw)).unwrap() != ChangeAction::Skip)
            .collect()
    }

    #[test]
    fn a_commit_yields_its_end_as_resume_point() {
        let mut transactions = TransactionState::new(None);
        transactions.begin(100, info(7)).unwrap();
        assert_eq!(
            transactions.change(lsn(90)).unwrap(),
            ChangeAction::Take(info(7))
        );
        assert!(transactions.is_open());
        let point = transactions.commit(100, 148).unwrap();
        assert_eq!(point, ResumePoint::after_commit(lsn(148), info(7)));
        assert!(!transactions.is_open());
    }

    #[test]
    fn messages_out_of_order_are_refused() {
        let mut transactions = TransactionState::new(None);
        assert!(transactions.change(lsn(1)).is_err());
        assert!(transactions.commit(1, 2).is_err());
        transactions.begin(100, info(7)).unwrap();
        assert!(transactions.begin(200, info(8)).is_err());
        assert!(transactions.commit(99, 148).is_err());
    }

    #[test]
    fn a_position_inside_a_transaction_skips_only_what_came_before_it() {
        let partial = Partial {
            xid: Some(7),
            lsn: lsn(90),
            events: Some(0),
            is_merged: false,
        };
        let mut transactions = TransactionState::new(Some(partial));
        transactions.begin(60, info(6)).unwrap();
        assert_eq!(taken(&mut transactions, &[50]), [true]);
        transactions.commit(60, 61).unwrap();
        transactions.begin(100, info(7)).unwrap();
        assert_eq!(
            taken(&mut transactions, &[80, 90, 95]),
            [false, false, true]
        );
        transactions.commit(100, 148).unwrap();
        transactions.begin(200, info(7)).unwrap();
        assert_eq!(taken(&mut transactions, &[10]), [true]);
    }

    #[test]
    fn rows_of_one_copy_share_an_lsn_and_are_counted() {
        let partial = Partial {
            xid: Some(7),
            lsn: lsn(90),
            events: Some(3),
            is_merged: false,
        };
        let mut transactions = TransactionState::new(Some(partial));
        transactions.begin(100, info(7)).unwrap();
        assert_eq!(
            taken(&mut transactions, &[90; 5]),
            [false, false, false, true, true]
        );
    }

    #[test]
    fn a_position_inside_goes_on_where_it_was_taken() {
        let changes = [80, 90, 90, 90, 95];
        for taken_before in 1..=changes.len() {
            let mut first = TransactionState::new(None);
            first.begin(100, info(7)).unwrap();
            assert_eq!(first.inside(), None);
            taken(&mut first, &changes[..taken_before]);
            let mut second = TransactionState::new(first.inside());
            second.begin(100, info(7)).unwrap();
            // What is left out is not taken back, and the last one handed out is not counted.
            assert_eq!(second.inside_but_last(), None);
            let again = taken(&mut second, &changes);
            let left_out = again.iter().filter(|taken| !**taken).count();
            assert_eq!(left_out, taken_before, "{again:?}");
            assert_eq!(
                again.iter().position(|taken| *taken).unwrap_or(5),
                taken_before
            );
        }
    }

    #[test]
    fn a_position_before_the_last_change_brings_that_one_again() {
        let changes = [80, 90, 90, 90, 95];
        for taken_before in 1..=changes.len() {
            let mut first = TransactionState::new(None);
            first.begin(100, info(7)).unwrap();
            taken(&mut first, &changes[..taken_before]);
            let mut second = TransactionState::new(first.inside_but_last());
            second.begin(100, info(7)).unwrap();
            let again = taken(&mut second, &changes);
            let left_out = again.iter().filter(|taken| !**taken).count();
            assert_eq!(left_out, taken_before - 1, "{again:?}");
        }
    }

    #[test]
    fn row_positions_may_fall_from_one_transaction_to_the_next() {
        let mut transactions = TransactionState::new(None);
        transactions.begin(100, info(8)).unwrap();
        assert_eq!(taken(&mut transactions, &[90]), [true]);
        transactions.commit(100, 101).unwrap();
        transactions.begin(200, info(7)).unwrap();
        assert_eq!(taken(&mut transactions, &[10]), [true]);
    }
}
