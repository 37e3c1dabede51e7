//! Connects the pipeline's guards of hidden columns and of keys with the listings and the chunks.

use std::collections::BTreeSet;

use super::IncrementalSnapshots;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::observability::ConcernKind;
use crate::publish::pipeline::Pipeline;
use crate::source::LostRestriction;

impl IncrementalSnapshots {
    /// Puts the `warnings` of a listing into the status, which tells published values from those that are guarded.
    pub(super) fn report_losses(
        &self,
        warnings: &BTreeSet<Diagnostic>,
        losses: &[LostRestriction],
    ) {
        let guarded = losses.iter().filter(|it| it.stops_connector());
        let guarded = BTreeSet::from_iter(guarded.map(LostRestriction::without_snapshot));
        self.telemetry
            .set_concerns(ConcernKind::WithheldSnapshot, warnings - &guarded);
        self.telemetry
            .set_concerns(ConcernKind::GuardedTable, warnings & &guarded);
    }

    /// Call this before a chunk advances its snapshot, which then stays queued if the connector stops.
    pub(super) fn verify_chunk(&self, pipeline: &mut Pipeline) -> Result<(), Failure> {
        let Some(planned) = self.cycle.job.planned().filter(|it| !it.is_bound) else {
            return Ok(());
        };
        let plan = &planned.plan;
        pipeline.guards.keys.verify_chunks(plan)?;
        pipeline
            .guards
            .hidden
            .verify_chunks(plan.oid, &plan.relation, &plan.resolved)
    }
}
