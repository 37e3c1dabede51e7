//! Publishes the missing events of a source, as `walpost verify --all --repair` does.

use serde::Serialize;
use tokio::time::timeout;

use super::claim::Claim;
use super::letters::resolved;
use super::offsets::apart_from;
use super::{Herder, PATIENCE, Refusal};
use crate::admin::findings::Findings;
use crate::admin::verify::{Verified, verify};
use crate::common::log::{LogCode, warn};

/// The most ids that a message names for one finding.
const NAMED_IDS: usize = 20;

/// The result of a repair.
#[derive(Debug, Serialize)]
pub(crate) struct Repair {
    message: String,
    verdict: &'static str,
    missing: u64,
    repaired: u64,
    /// `walpost verify` would exit with 3.
    #[serde(skip)]
    pub(crate) has_failed: bool,
}

impl Herder {
    /// Returns `None` if the repair continues in the background. `by` is who asks, for the log.
    pub(crate) async fn repair(&self, name: &str, by: String) -> Result<Option<Repair>, Refusal> {
        let definition = self.definition_of(name)?;
        // Two repairs would both publish each event.
        let claim = Claim::acquire("repair", name).ok_or_else(|| {
            Refusal::Exists("a repair of this connector is already running".to_owned())
        })?;
        let name = name.to_owned();
        let observability = self.observability().clone();
        let repairing = apart_from(move || async move {
            let _claim = claim;
            let verified = async { verify(&resolved(&definition).await?, None, true).await };
            let repair = verified.await.map(|verified| Repair::new(&verified));
            // The client may not wait for the result.
            match &repair {
                Ok(done) if !done.has_failed => {
                    tracing::info!(connector = name, by, "repair: {}", done.message);
                }
                Ok(done) => warn!(
                    LogCode::RepairFailed,
                    connector = name,
                    by,
                    "repair: {}",
                    done.message
                ),
                Err(failure) => warn!(failure.code(), connector = name, by, "repair: {failure}"),
            }
            observability.request_verification(&name);
            repair
        });
        timeout(PATIENCE, repairing).await.ok().transpose()
    }
}

impl Repair {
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
                "not repaired, because their order on a compacted topic is unknown; resend, the newest of each key last:",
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
            has_failed: conclusion.is_failure(),
        }
    }
}
