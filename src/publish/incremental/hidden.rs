//! Connects the pipeline's guards of hidden columns and of keys with the listings and the chunks.

use std::collections::BTreeSet;

use super::IncrementalSnapshots;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::observability::ConcernKind;
use crate::publish::pipeline::Pipeline;
use crate::records::route_table;
use crate::source::incremental::Plan;
use crate::source::tables::ColumnDecisions;
use crate::source::{LostRestriction, ResolvedTable};

impl IncrementalSnapshots {
    /// Puts the `warnings` of a listing into the status, which tells published values from those that are guarded.
    pub(super) fn report_losses(
        &self,
        warnings: &BTreeSet<Diagnostic>,
        losses: &[LostRestriction],
    ) {
        let mut published = warnings.clone();
        let mut guarded = BTreeSet::new();
        for loss in losses.iter().filter(|loss| loss.awaits_decision()) {
            // The check of the publication reports the copies.
            if let Some(warning) = published.take(&loss.without_snapshot())
                && !loss.skips_rows()
            {
                guarded.insert(warning);
            }
        }
        self.telemetry
            .set_concerns(ConcernKind::WithheldSnapshot, published);
        self.telemetry
            .set_concerns(ConcernKind::GuardedTable, guarded);
    }

    /// Call this before a chunk advances its snapshot, which then stays queued if the connector stops. Returns the
    /// table without its undecided columns, unless the plan is bound already.
    pub(super) fn admit_chunk(
        &self,
        pipeline: &mut Pipeline,
    ) -> Result<Option<ResolvedTable>, Failure> {
        let Some(planned) = self.cycle.job.planned().filter(|it| !it.is_bound) else {
            return Ok(None);
        };
        let plan = &planned.plan;
        pipeline.guards.keys.verify_chunks(plan)?;
        let hidden = &pipeline.guards.hidden;
        hidden
            .admit_chunks(plan.oid, &plan.relation, &plan.resolved)
            .map(Some)
    }

    /// Whether the offset must not have the key values of `plan`, because it reads by an undecided column.
    pub(super) fn has_undecided_key(&self, plan: &Plan) -> bool {
        let decisions = self.store.with_hidden_names(ColumnDecisions::of_stream);
        let mut table = plan.resolved.clone();
        let undecided = decisions.leave_out(
            &self.connector,
            route_table,
            plan.oid,
            &plan.relation,
            &mut table,
        );
        undecided
            && plan
                .key_positions
                .iter()
                .any(|at| !table.rules[*at].is_shown)
    }
}
