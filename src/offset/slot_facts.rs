//! The state of the slot that a stored offset is compared with.

use crate::common::lsn::Lsn;

/// The slot as `pg_replication_slots` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct SlotFacts {
    /// Output plugin; `None` for a physical slot.
    pub(crate) plugin: Option<String>,
    /// Database; `None` for a physical slot.
    pub(crate) database: Option<String>,
    /// The client that streams from the slot: pid, application and address, as far as known.
    pub(crate) holder: Option<String>,
    /// `confirmed_flush_lsn`.
    pub(crate) confirmed: Option<Lsn>,
    /// `wal_status`.
    pub(crate) wal_status: Option<String>,
    /// `invalidation_reason`.
    pub(crate) invalidation_reason: Option<String>,
}

impl SlotFacts {
    /// Whether the server has invalidated the slot, which is permanent.
    pub(crate) fn is_invalidated(&self) -> bool {
        self.invalidation().is_some()
    }

    pub(crate) fn invalidation(&self) -> Option<String> {
        if let Some(reason) = &self.invalidation_reason {
            return Some(reason.clone());
        }
        (self.wal_status.as_deref() == Some("lost")).then(|| "wal_status is lost".to_owned())
    }
}
