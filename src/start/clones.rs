//! Keeps an automatic recovery from running on a clone of the database. No I/O.
//!
//! A clone has the original's identity and an older WAL, like a restored server or a promoted standby. But those
//! replace the original, whereas a clone runs beside it, and usually has another address.

use super::plan::NoPlan;
use super::probes::Answers;
use super::{Recovery, StartupFacts, WalHistory};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::config::SourceConnector;

/// Fails if the server on which `recovery` would close a gap may be a clone.
pub(super) fn reject_clone(
    recovery: &Recovery,
    facts: &StartupFacts,
    connector: &SourceConnector,
    answers: &Answers,
) -> Result<(), NoPlan> {
    let host = Some(connector.recovery.host_checksum);
    let offset = facts.lineage.offset.as_deref();
    let has_other_host = offset.is_some_and(|offset| !offset.metadata.stamp.is_of_host(host));
    let was_promoted = !facts.past_timelines.is_empty();
    let sign = if has_other_host && !was_promoted && !facts.server.in_recovery {
        "the offset was stored with another database.hostname or port, and no failover has led to this server"
    } else if recovery.request.history != WalHistory::Same
        && recovery.request.offset_ms() > Some(answers.diverged_by_ms(was_promoted)?)
    {
        "the offset is from another server, which still ran after this one was started or promoted"
    } else {
        return Ok(());
    };
    let message = Diagnostic::new(format!("the server may be a clone: {sign}"))
        .detail(
            "A recovery on a clone would publish to the original's topics, and overwrite its offset. Give the \
             connector of a clone its own name, slot and topics. Continue only if this server has replaced the \
             original.",
        )
        .detail(format!("The reason for the recovery: {}.", recovery.reason))
        .step(Step::walpost(
            "Only if this server has replaced the original, publish the rows that Kafka lacks",
            &["recover"],
        ).manual())
        .see("docs/failover.md#restores-and-clones");
    let failure = Failure::of(Class::Gap, message).within("cannot recover");
    Err(failure.coded(LogCode::RecoveryRejected).into())
}
