//! Decides whether a row's NULL payload may be published. Consumers take it for the deletion of its key, which
//! cannot be undone, so it is poison unless the application is known to have committed a NULL.
//!
//! Snapshots, recoveries, repairs, resends and previews apply the same rule, so that they agree with the stream.

use crate::config::Router;
use crate::records::PoisonCause;
use crate::records::problem::RowProblem;

/// What a NULL in the stored payload of the current row proves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::records) enum NullPayload {
    Committed,
    /// The publication may have left out an update that has set the payload.
    MayBeUpdated,
    /// `skipped.operations` may have done so.
    UpdatesSkipped,
    /// A logical message is never updated, and a comparison asks for what Debezium or an earlier release has published.
    Unchecked,
}

impl NullPayload {
    /// Call this for a row whose payload is NULL.
    pub(super) fn verify(self, options: &Router) -> Result<(), RowProblem> {
        if self == Self::Unchecked || !options.doubts_null_payloads() {
            return Ok(());
        }
        let reason = if options.has_member_as_payload() {
            "the member that the payload is computed from is absent or null"
        } else if self == Self::UpdatesSkipped {
            "the payload is NULL, and skipped.operations has u, so walpost cannot see whether an update has set it"
        } else if self == Self::MayBeUpdated {
            "the payload is NULL, and the publication may have left out an update that has set it"
        } else {
            return Ok(());
        };
        Err(RowProblem {
            cause: PoisonCause::NullPayload,
            remedy: Some(Box::new(options.tombstone_step())),
            ..RowProblem::column(&options.payload, reason)
        })
    }
}
