//! Which rows of a table a gap may contain, and whether the table can still have all of them.

use super::TableRules;
use super::dates::OVERLAP_US;
use crate::recovery::horizon::{Sample, Witness};
use crate::source::{Condition, FoundRow, TableActivity};

/// Where a table's gap begins. The default is no gap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Gap {
    /// The horizon: the rows of earlier transactions are delivered.
    pub(crate) from_xid: Option<u64>,
    /// So are those of the witness's transaction.
    pub(crate) delivered_xid: Option<u64>,
    /// No event of the table that was committed after this time has been delivered.
    pub(crate) last_delivered_ms: Option<i64>,
    /// The lowest value of the time column in a row of the gap.
    pub(crate) from_us: Option<i64>,
    /// A transaction that has rewritten delivered rows, or else is delivered itself.
    pub(crate) rewritten_xid: Option<u64>,
    pub(crate) witness_time_us: Option<i64>,
    pub(crate) witness_commit_ms: Option<i64>,
    /// The table entered the publication late, so later events may have been streamed.
    pub(crate) is_late: bool,
    /// The rows are selected for being unsent, whatever their age.
    pub(crate) is_unsent: bool,
    /// The operator has added rows with `--since`.
    pub(crate) includes_earlier_rows: bool,
}

/// What the stored offset and the server say about one table.
#[derive(Debug, Default)]
pub(crate) struct Bound<'h> {
    /// The newest one in the history that this server shares.
    pub(crate) sample: Option<Sample>,
    /// The server's transaction ids continue those of the sample and the witness.
    pub(crate) has_same_xids: bool,
    pub(crate) witness: Option<&'h Witness>,
    /// The witness's row.
    pub(crate) row: Option<FoundRow>,
    pub(crate) activity: TableActivity,
    /// When the offset's transaction was committed.
    pub(crate) offset_time_ms: Option<i64>,
}

/// Why rows of a gap may have been deleted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Deletes {
    /// The cleanup's cutoff is later than the gap's start.
    Cutoff {
        cutoff_ms: i64,
        gap_ms: i64,
    },
    WitnessIsGone,
    /// Statistics count deletes, and no delivered event shows how far they went.
    Unexplained,
}

impl Bound<'_> {
    /// Notes in `rules` which transaction ids may not be those of inserts.
    pub(crate) fn note_changes(&self, rules: &mut TableRules) {
        rules.rewritten_through = self.activity.replaced_by;
        // A witness from a subtransaction has another id than its transaction too, but no later one.
        let is_updated = self.witness.zip(self.row).is_some_and(|(witness, row)| {
            rules.open_until_ms(row.xid) > Some(witness.commit_ms)
                && row.xid as u32 != witness.xid
                && Some(row.xid) > self.activity.replaced_by
        });
        rules.has_updates = self.activity.has_updates || is_updated;
    }

    /// Fills in `rules.gap`, and selects the gap's rows. `None` if no horizon bounds them.
    pub(crate) fn select(&self, rules: &mut TableRules) -> Option<Vec<Condition>> {
        let row_xid = self.row.map(|row| row.xid).filter(|_| self.has_same_xids);
        let is_unchanged = |xid: &u64| self.witness.is_some_and(|one| one.xid == *xid as u32);
        rules.gap = Gap {
            from_xid: self
                .sample
                .map(|sample| sample.xmin)
                .filter(|_| self.has_same_xids),
            delivered_xid: row_xid.filter(is_unchanged),
            from_us: self.lowest_time_us(rules),
            rewritten_xid: row_xid.or(self.activity.replaced_by),
            witness_time_us: self.witness.and_then(|witness| witness.row_time_us),
            witness_commit_ms: self.witness.map(|witness| witness.commit_ms),
            ..rules.gap
        };
        let mut conditions = vec![Condition::XidFrom(rules.gap.from_xid?)];
        match (self.witness, self.row, rules.gap.from_us) {
            // A restore may be why the witness is gone, and then transaction ids are used again.
            (Some(_), None, Some(us)) => conditions.push(Condition::TimeFrom(us)),
            // Its record shows that the topics were not recreated.
            (Some(witness), Some(_), Some(_)) if rules.has_updates => {
                conditions.push(Condition::IdIn(vec![witness.id.clone()]));
            }
            _ => {}
        }
        Some(conditions)
    }

    /// The witness shows whether the column's clock is behind the server's. It says nothing about the
    /// time zone of later rows, which changes with daylight saving time or with the writer.
    fn lowest_time_us(&self, rules: &TableRules) -> Option<i64> {
        let commit_ms = self.witness.map(|witness| witness.commit_ms);
        let began_us = match self.sample {
            Some(sample) => sample.began_ms.saturating_mul(1_000),
            None => (commit_ms.or(self.offset_time_ms)?.saturating_mul(1_000))
                .saturating_sub(OVERLAP_US),
        };
        let by_server = began_us.saturating_sub(rules.zone_ms() * 1_000);
        let by_witness = self.witness.and_then(|witness| {
            let overlap_us = witness
                .commit_ms
                .saturating_mul(1_000)
                .saturating_sub(began_us);
            let after_us = witness.row_time_us?.saturating_add(1);
            Some(after_us.saturating_sub(overlap_us.max(0)))
        });
        Some(by_witness.map_or(by_server, |us| us.min(by_server)))
    }

    /// Assumes that rows are deleted oldest first. `cutoff_us` is what the cleanup has recorded.
    pub(crate) fn find_deletes(&self, cutoff_us: Option<i64>) -> Option<Deletes> {
        let gap_ms = (self.sample.map(|sample| sample.began_ms))
            .or(self.witness.map(|witness| witness.commit_ms));
        let cutoff = cutoff_us.map(|us| us.div_euclid(1_000)).zip(gap_ms);
        if let Some((cutoff_ms, gap_ms)) = cutoff.filter(|(cutoff, gap)| cutoff > gap) {
            return Some(Deletes::Cutoff { cutoff_ms, gap_ms });
        }
        let Some(witness) = self.witness else {
            return (self.activity.has_deletes && cutoff.is_none()).then_some(Deletes::Unexplained);
        };
        let inserted_us = (witness.row_time_us).unwrap_or(witness.commit_ms.saturating_mul(1_000));
        (self.row.is_none() && cutoff_us <= Some(inserted_us)).then_some(Deletes::WitnessIsGone)
    }
}
