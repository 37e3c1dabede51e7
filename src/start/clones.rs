//! Keeps a start from passing a gap on a clone of the database, by a recovery, a snapshot or the slot's position. No I/O.
//!
//! A clone has the original's identity and an older WAL, like a restored server or a promoted standby. But those
//! replace the original, whereas a clone runs beside it, and usually has another address.
//!
//! A clone that has the original's address or a new timeline, or that is a standby, is not recognized if the original's
//! connector has stored no offset since the clone started. A clone whose slot has no gap is not checked.

use super::plan::{NoPlan, Request};
use super::probes::Answers;
use super::{GapRequest, StartupFacts, WalHistory};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;

pub(super) const CLONE_HARM: &str = "A connector on a clone would publish to the original's topics, and overwrite \
    its offset, so give it its own name, slot and topics. Continue only if this server has replaced the original.";

/// Returns why the server with this `gap` may be a clone.
pub(super) fn sign_of_clone(
    facts: &StartupFacts,
    gap: &GapRequest,
    request: &Request<'_>,
    answers: &Answers,
) -> Result<Option<&'static str>, NoPlan> {
    let host = Some(request.connector.recovery.host_checksum);
    let offset = facts.lineage.offset.as_deref();
    let has_other_host = offset.is_some_and(|offset| !offset.metadata.stamp.is_of_host(host));
    let was_promoted = !facts.past_timelines.is_empty();
    Ok(
        if has_other_host && !was_promoted && !facts.server.in_recovery {
            Some(
                "the offset was stored with another database.hostname or port, and no failover has led to this server",
            )
        } else if gap.history != WalHistory::Same
            && gap.offset_ms() > Some(answers.diverged_by_ms(was_promoted)?)
        {
            Some(
                "the offset is from another server, which still ran after this one was started or promoted",
            )
        } else {
            None
        },
    )
}

/// Fails if the server on which a start would pass `gap` may be a clone.
pub(super) fn reject_clone(
    facts: &StartupFacts,
    gap: &GapRequest,
    reason: &str,
    request: &Request<'_>,
    answers: &Answers,
) -> Result<(), NoPlan> {
    let Some(sign) = sign_of_clone(facts, gap, request, answers)? else {
        return Ok(());
    };
    let message = Diagnostic::new(format!("the server may be a clone: {sign}"))
        .detail(CLONE_HARM)
        .detail(format!("The cause of the gap: {reason}."));
    let mut message = facts
        .step_to_this_server(&request.policy)
        .advise(message, facts.mode)
        .see("docs/failover.md#restores-and-clones");
    message.steps = message.steps.into_iter().map(Step::manual).collect();
    Err(Failure::of(Class::Gap, message)
        .coded(LogCode::RecoveryRejected)
        .into())
}
