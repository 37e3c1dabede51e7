//! Looks up what the stored horizon says about one table.

use super::{GapRequest, History, is_same_row};
use crate::error::Failure;
use crate::lsn::Lsn;
use crate::offset::{LateJoin, Scope};
use crate::recovery::Comparison;
use crate::recovery::decision::{Bound, TableRules};
use crate::source::{ComparedTable, Condition};

/// What has entered the publication late.
pub(super) struct Late {
    pub(super) is_whole: bool,
    /// Otherwise, these partitions or children.
    pub(super) members: Vec<u32>,
}

impl Late {
    pub(super) fn is_any(&self) -> bool {
        self.is_whole || !self.members.is_empty()
    }
}

impl Comparison {
    pub(super) async fn bound<'h>(
        &mut self,
        table: &ComparedTable,
        request: &'h GapRequest,
    ) -> Result<(Bound<'h>, Late), Failure> {
        let horizon = &request.horizon;
        let joins = horizon.late.iter().filter(|late| late.table == table.label);
        let is_whole = |late: &&LateJoin| table.members_of(late.oid).len() == table.member_count();
        let late = joins.clone().find(is_whole);
        let stored = late.map_or(horizon.witnesses_of(&table.label), |late| {
            late.witness.as_slice()
        });
        let is_shared = |lsn: Lsn| !matches!(request.history, History::Forked(fork) if lsn > fork);
        let mut bound = Bound {
            activity: self.activity(table).await?,
            offset_time_ms: request
                .offset_time_ms
                .filter(|_| horizon.samples.is_empty()),
            ..Bound::default()
        };
        for witness in stored.iter().rev().filter(|witness| is_shared(witness.lsn)) {
            let row = self.router.reader.find_row(table, &witness.id).await?;
            if request.history != History::Restored || is_same_row(witness, row) {
                (bound.witness, bound.row) = (Some(witness), row);
                break;
            }
        }
        let before_witness = (bound.witness).and_then(|witness| horizon.sample_at(witness.lsn));
        let held = (horizon.held.get(&table.label)).filter(|sample| is_shared(sample.lsn));
        bound.sample = match request.history {
            History::Restored => before_witness,
            _ if late.is_some() => held.copied().or(before_witness),
            _ => (horizon.samples.iter().copied()).rfind(|sample| is_shared(sample.lsn)),
        };
        bound.has_same_xids =
            (bound.sample).is_some_and(|one| self.is_comparable(one.xmin, request));
        let members = joins.filter(|_| late.is_none());
        let late = Late {
            is_whole: late.is_some(),
            members: members
                .flat_map(|late| table.members_of(late.oid))
                .collect(),
        };
        Ok((bound, late))
    }

    pub(super) fn select_gap(
        &self,
        table: &ComparedTable,
        (bound, late): (&Bound<'_>, &Late),
        request: &GapRequest,
    ) -> (Vec<Condition>, TableRules) {
        let (horizon, mut rules) = (&request.horizon, TableRules::of(table));
        // A sample from lost WAL says nothing about the transactions that now have its ids.
        let newest = bound.sample.map(|sample| sample.xmin);
        let samples = horizon.samples.iter().copied().filter(|sample| {
            self.is_comparable(sample.xmin, request)
                && (request.history == History::Same || Some(sample.xmin) <= newest)
        });
        rules.set_dates(
            &Vec::from_iter(samples),
            request.checkpoints(),
            request.scope(),
        );
        bound.note_changes(&mut rules);
        rules.scans_once = true;
        rules.gap.is_late = late.is_any();
        rules.gap.is_unsent = table.unsent_condition.is_some();
        rules.gap.last_delivered_ms = request.last_delivered_ms(&table.label, late.is_whole);
        let by_horizon = bound.select(&mut rules);
        if !late.members.is_empty() {
            rules.gap.from_xid = None;
            rules.gap.delivered_xid = None;
        }
        if rules.gap.is_unsent {
            return (vec![Condition::Unsent], rules);
        }
        let first_xid = match horizon.scope {
            Scope::From(xid, _) => Some(xid).filter(|xid| self.is_comparable(*xid, request)),
            Scope::All | Scope::Unknown => None,
        };
        let since = (request.since_ms).and_then(|ms| self.rows_since(table, ms, horizon));
        let mut conditions = match by_horizon {
            _ if late.is_whole && bound.witness.is_none() => {
                vec![first_xid.map_or(Condition::All, Condition::XidFrom)]
            }
            Some(conditions) => conditions,
            None if since.is_some() => Vec::new(),
            None => vec![Condition::All],
        };
        if !late.members.is_empty() {
            conditions.push(Condition::InTables(late.members.clone(), first_xid));
        }
        if let Some((more, ms)) = since.zip(request.since_ms) {
            conditions.extend(more);
            rules.gap.includes_earlier_rows = true;
            rules.gap.from_us = rules.gap.from_us.min(Some(ms.saturating_mul(1_000)));
        }
        (conditions, rules)
    }

    fn is_comparable(&self, xid: u64, request: &GapRequest) -> bool {
        request.history != History::OtherCluster && self.router.reader.is_recent_xid(xid)
    }
}

impl GapRequest {
    /// See [`crate::recovery::decision::Gap::last_delivered_ms`].
    fn last_delivered_ms(&self, table: &str, is_late: bool) -> Option<i64> {
        let horizon = &self.horizon;
        // An interrupted recovery has delivered events too.
        if !self.offset_is_newest || horizon.recovering.is_some() {
            return None;
        }
        match (horizon.witnesses_of(table).last(), horizon.samples.first()) {
            (Some(witness), _) => Some(witness.commit_ms),
            (None, None) => self.offset_time_ms,
            (None, Some(_)) if !horizon.has_all_witnesses() => None,
            (None, Some(_)) if is_late => Some(i64::MIN),
            (None, Some(oldest)) => Some(oldest.time_ms - 1),
        }
    }
}
