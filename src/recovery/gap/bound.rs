//! What the stored horizon says about one table, and which of its rows a gap may therefore contain.

use super::{GapRequest, History, is_same_row};
use crate::error::Failure;
use crate::lsn::Lsn;
use crate::offset::{LateJoin, Sample, Scope, Witness};
use crate::recovery::Comparison;
use crate::recovery::rows::Order;
use crate::recovery::state::{MAX_ZONE_OFFSET_MS, TableRules};
use crate::source::{ComparedTable, Condition, FoundRow, TableActivity};

/// How far a row of the gap may be dated before the witness, if a migration has hidden its transaction.
const BACKDATED_US: i64 = 3_600_000_000;

/// A row that is dated this much before the witness, in a table with updates, is no new row.
const UPDATED_US: i64 = 60_000_000;

#[derive(Default)]
pub(super) struct Bound<'h> {
    pub(super) sample: Option<Sample>,
    pub(super) witness: Option<&'h Witness>,
    /// The witness's row.
    pub(super) row: Option<FoundRow>,
    pub(super) activity: TableActivity,
    /// No event of the table was delivered after the witness.
    is_newest: bool,
    /// The whole table entered the publication late.
    pub(super) is_late: bool,
    /// Only these partitions or children did.
    pub(super) late_members: Vec<u32>,
}

impl Comparison {
    pub(super) async fn bound<'h>(
        &mut self,
        table: &ComparedTable,
        request: &'h GapRequest,
    ) -> Result<Bound<'h>, Failure> {
        let (horizon, reader) = (&request.horizon, &mut self.router.reader);
        let joins = horizon.late.iter().filter(|late| late.table == table.label);
        let is_whole = |late: &&LateJoin| table.members_of(late.oid).len() == table.member_count();
        let late = joins.clone().find(is_whole);
        let stored = late.map_or(horizon.witnesses_of(&table.label), |late| {
            late.witness.as_slice()
        });
        let is_shared = |lsn: Lsn| !matches!(request.history, History::Forked(fork) if lsn > fork);
        let members = joins
            .filter(|_| late.is_none())
            .flat_map(|late| table.members_of(late.oid));
        let mut bound = Bound {
            is_late: late.is_some(),
            late_members: members.collect(),
            activity: reader.activity(table, None).await?,
            ..Bound::default()
        };
        for witness in stored.iter().rev().filter(|witness| is_shared(witness.lsn)) {
            let row = reader.find_row(table, &witness.id).await?;
            if request.history != History::Restored || is_same_row(witness, row) {
                (bound.witness, bound.row) = (Some(witness), row);
                break;
            }
        }
        bound.is_newest = bound.witness == stored.last()
            && (bound.witness.is_some() || horizon.has_all_witnesses());
        let before_witness = bound
            .witness
            .and_then(|witness| horizon.sample_at(witness.lsn));
        let held = horizon
            .held
            .get(&table.label)
            .filter(|sample| is_shared(sample.lsn));
        bound.sample = match request.history {
            History::Restored => before_witness,
            _ if bound.is_late => held.copied().or(before_witness),
            _ => horizon
                .samples
                .iter()
                .rfind(|sample| is_shared(sample.lsn))
                .copied(),
        };
        Ok(bound)
    }

    pub(super) fn select_gap(
        &self,
        table: &ComparedTable,
        bound: &Bound<'_>,
        request: &GapRequest,
    ) -> (Vec<Condition>, TableRules) {
        let is_comparable = |xid: &u64| {
            request.history != History::OtherCluster && self.router.reader.is_recent_xid(*xid)
        };
        let first_xid = match request.horizon.scope {
            Scope::From(xid, _) => Some(xid).filter(is_comparable),
            Scope::All | Scope::Unknown => None,
        };
        let xmin = bound.sample.map(|sample| sample.xmin).filter(is_comparable);
        let mut rules = bound.rules(table, xmin);
        if table.unsent_condition.is_some() {
            let samples = request.horizon.samples.iter().copied();
            let is_usable = |sample: &Sample| Some(sample.xmin) <= xmin;
            rules.unsent_samples = Some(samples.filter(is_usable).collect());
            return (vec![Condition::Unsent], rules);
        }
        let since = (request.since_ms).and_then(|ms| self.rows_since(table, ms, &request.horizon));
        let mut conditions = match bound.conditions(xmin, &rules) {
            _ if bound.is_late && bound.witness.is_none() => {
                vec![first_xid.map_or(Condition::All, Condition::XidFrom)]
            }
            Some(conditions) => conditions,
            None if since.is_some() => Vec::new(),
            None => {
                rules.is_open_ended = true;
                vec![Condition::All]
            }
        };
        if !bound.late_members.is_empty() {
            conditions.push(Condition::InTables(bound.late_members.clone(), first_xid));
        } else if !rules.is_open_ended && since.is_none() {
            rules.selected_from_ms = bound.sample.map(|sample| sample.began_ms);
        }
        if let Some(witness) = bound.witness.filter(|_| rules.updated_below_us.is_some()) {
            // Its record shows that the topics were not recreated.
            conditions.push(Condition::IdIn(vec![witness.id.clone()]));
        }
        if let Some((more, _)) = since {
            conditions.extend(more);
            // The operator has put these rows into the gap.
            (rules.delivered_xid, rules.updated_below_us) = (None, None);
        }
        let has_bound = bound.witness.is_some() || xmin.is_some() || bound.is_late;
        if !(request.offset_is_newest && bound.is_newest && has_bound) {
            rules.last_delivered = None;
        }
        (conditions, rules)
    }
}

impl Bound<'_> {
    /// The transaction of a migration or a restore from a dump, which gave delivered rows a new `xmin`.
    /// A witness from a subtransaction or a snapshot may look the same.
    fn rewritten_by(&self, xmin: Option<u64>) -> Option<u64> {
        let xid = match self.witness.zip(self.row) {
            Some((witness, row)) => Some(row.xid).filter(|xid| *xid as u32 != witness.xid),
            None => self.activity.replaced_by,
        };
        xid.filter(|xid| Some(*xid) >= xmin)
    }

    fn rules(&self, table: &ComparedTable, xmin: Option<u64>) -> TableRules {
        let (old_below_us, rewritten_by) =
            (self.time_after_delivered(table), self.rewritten_by(xmin));
        let row_xid = self.row.map(|row| row.xid);
        let sequence = (self.witness)
            .filter(|_| table.columns.sequence == table.columns.id)
            .and_then(|witness| witness.id.parse().ok());
        let time_us = self.witness.and_then(|witness| witness.row_time_us);
        TableRules {
            old_below_us,
            witness_time_us: time_us,
            witness_commit_ms: self.witness.map(|witness| witness.commit_ms),
            time_is_local: table.columns.time_is_local,
            last_delivered: Some(Order {
                time_us: time_us.or(old_below_us.map(|us| us.saturating_sub(1))),
                xid: rewritten_by.or(row_xid).unwrap_or(0),
                sequence,
                ..Order::default()
            }),
            delivered_sequence: sequence,
            delivered_xid: row_xid.filter(|_| rewritten_by.is_none()),
            hidden_through: rewritten_by.or(row_xid.filter(|_| xmin.is_none())),
            updated_below_us: (old_below_us.filter(|_| self.activity.has_updates))
                .map(|us| us.saturating_sub(UPDATED_US)),
            ..TableRules::default()
        }
    }

    /// Selects the gap's rows; `None` if nothing bounds it.
    fn conditions(&self, xmin: Option<u64>, rules: &TableRules) -> Option<Vec<Condition>> {
        let Some(hidden) = rules.hidden_through else {
            // A restore may be why the witness is gone, and then transaction ids are used again.
            let needs_time = xmin.is_none() || (self.witness.is_some() && self.row.is_none());
            let by_time = rules
                .old_below_us
                .filter(|_| needs_time)
                .map(Condition::TimeFrom);
            let conditions: Vec<_> = xmin
                .map(Condition::XidFrom)
                .into_iter()
                .chain(by_time)
                .collect();
            return Some(conditions).filter(|conditions| !conditions.is_empty());
        };
        let mut conditions = vec![
            Condition::TimeFrom(rules.old_below_us?.saturating_sub(BACKDATED_US)),
            Condition::XidFrom(hidden + 1),
        ];
        // Updates in batches spread delivered rows over many transactions.
        let earlier = xmin.filter(|_| !self.activity.has_updates);
        conditions.extend(earlier.map(|xmin| Condition::XidRange(xmin, hidden)));
        Some(conditions)
    }

    /// The lowest value of the time column that an undelivered row should have. It is derived from the
    /// witness if possible, because the column may follow another clock or time zone.
    fn time_after_delivered(&self, table: &ComparedTable) -> Option<i64> {
        table.columns.time.as_ref()?;
        let began_ms = self.sample.map(|sample| sample.began_ms);
        let by_witness = self.witness.and_then(|witness| {
            let overlap_ms = began_ms.map_or(0, |ms| witness.commit_ms.saturating_sub(ms).max(0));
            let after_us = witness.row_time_us?.saturating_add(1);
            Some(after_us.saturating_sub(overlap_ms.saturating_mul(1_000)))
        });
        let zone_ms = if table.columns.time_is_local {
            MAX_ZONE_OFFSET_MS
        } else {
            0
        };
        by_witness.or(began_ms.map(|ms| ms.saturating_sub(zone_ms).saturating_mul(1_000)))
    }
}
