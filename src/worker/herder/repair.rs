//! Publishes the missing events of a source, as `walpost verify --all --repair` does.

use serde::Serialize;
use tokio::time::timeout;

use super::claim::Claim;
use super::letters::resolved;
use super::offsets::run_local_on_thread;
use super::snapshots::call;
use super::{Herder, REQUEST_TIMEOUT, Refusal};
use crate::admin::verify::findings::Findings;
use crate::admin::verify::{Verified, verify};
use crate::common::log::{LogCode, warn};
use crate::observability::OperatorAction;

/// The maximum number of event ids that a repair's message lists for one finding.
const NAMED_IDS: usize = 20;

/// The result of republishing the outbox events that were missing from Kafka.
#[derive(Debug, Serialize)]
pub(crate) struct RepairResult {
    message: String,
    verdict: &'static str,
    missing: u64,
    repaired: u64,
    /// Whether the repair ended with a verdict for which `walpost verify` exits with code 3.
    #[serde(skip)]
    pub(crate) has_failed: bool,
}

impl Herder {
    /// Republishes the outbox events of a source that are missing from Kafka. Returns `None` if the
    /// repair continues in the background. `by` identifies the requester in the log.
    pub(crate) async fn repair(
        &self,
        name: &str,
        by: String,
    ) -> Result<Option<RepairResult>, Refusal> {
        let definition = self.definition_of(name)?;
        // Two repairs would both publish each event.
        let claim = Claim::acquire("repair", name).ok_or_else(|| {
            Refusal::Exists("a repair of this connector is already running".to_owned())
        })?;
        let action = self.begin_action(name, OperatorAction::Repair);
        let name = name.to_owned();
        let fleet = self.fleet.clone();
        let repairing = run_local_on_thread(move || async move {
            let _claim = claim;
            let verified = async { verify(&resolved(&definition).await?, None, true, false).await };
            let verified = verified.await;
            let id = verified.as_ref().ok().and_then(Verified::disproved_warning);
            if let (Some(id), Some(calls)) = (id, fleet.clearances(&name)) {
                // After a failure, the status still shows the warning.
                drop(call(&calls, Some(id.to_owned())).await);
            }
            let repair = verified.map(|verified| RepairResult::new(&verified));
            // The client may not wait for the result.
            match &repair {
                Ok(done) if !done.has_failed => {
                    tracing::info!(connector = name, by, "repair: {}", done.message);
                    action.succeeded(&done.message);
                }
                Ok(done) => {
                    warn!(
                        LogCode::RepairFailed,
                        connector = name,
                        by,
                        "repair: {}",
                        done.message
                    );
                    action.failed(&done.message);
                }
                Err(failure) => {
                    warn!(failure.code(), connector = name, by, "repair: {failure}");
                    action.failed(failure.diagnostic().without_remedy());
                }
            }
            fleet.request_verification(&name);
            repair
        });
        timeout(REQUEST_TIMEOUT, repairing).await.ok().transpose()
    }
}

impl RepairResult {
    fn new(verified: &Verified) -> Self {
        let findings = Findings::of(verified);
        let (conclusion, mut message) = findings.conclusion();
        let report = &verified.report;
        let conflicts = &verified.conflicts;
        for (what, ids) in [
            (
                "resend the newest event of the keys of",
                &conflicts.overwriting,
            ),
            (
                "not repaired, because a newer record of the key has just arrived:",
                &conflicts.withheld,
            ),
            (
                "not repaired, because their order is unknown (walpost verify --repair shows the next step):",
                &report.unordered_ids,
            ),
            (
                "Kafka may already have had a later event of the keys of",
                &report.overtaken_ids,
            ),
        ] {
            if !ids.is_empty() {
                let more = if ids.len() > NAMED_IDS {
                    " and others"
                } else {
                    ""
                };
                let named = ids[..ids.len().min(NAMED_IDS)].join(", ");
                message += &format!("; {what} {named}{more}");
            }
        }
        Self {
            message,
            verdict: conclusion.label(),
            missing: findings.missing,
            repaired: findings.repaired,
            has_failed: conclusion.is_failure() || verified.has_unproven_rows(),
        }
    }
}
