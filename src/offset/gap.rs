//! Reasons why rows may be missing, with an explanation for the operator.

use crate::common::log::LogCode;
use crate::common::lsn::{Lsn, ResumePoint};

/// The last step after a gap in change events. A snapshot has only the rows that still exist.
pub(crate) const MUST_VERIFY: &str = "deletes and key changes in the gap are missing, also after a \
    snapshot; once the connector streams, publish them with \"walpost verify --repair\"";

/// The server setting behind an `invalidation_reason`.
pub(crate) fn invalidating_setting(reason: &str) -> &'static str {
    match reason {
        "wal_level_insufficient" => "wal_level on the primary",
        "idle_timeout" => "idle_replication_slot_timeout",
        _ if reason == "rows_removed" || reason.contains("conflict") => "hot_standby_feedback",
        _ => "max_slot_wal_keep_size",
    }
}

/// A reason to stop, because resuming would silently skip rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Gap {
    /// An offset is stored, but its slot does not exist.
    NoSlot,
    /// The server invalidated the slot, for this reason.
    Invalidated(String),
    /// The slot has changes from a time without the publication, which Postgres cannot decode.
    NoPublication,
    /// The slot is confirmed up to this LSN, which is past the stored offset.
    SlotAhead(Lsn),
    /// The stored offset is past the end of the server's WAL.
    OffsetPastWalEnd,
    /// The server's WAL reaches the stored offset, but has other commits than were streamed.
    WalDiffers,
    /// The server's timeline forked at this LSN, before the stored offset.
    TimelineForked(Lsn),
    /// The stored offset belongs to another cluster, database or slot, or to a later timeline.
    Foreign {
        what: &'static str,
        stored: String,
        here: String,
    },
}

impl Gap {
    pub(crate) fn code(&self) -> LogCode {
        match self {
            Gap::NoSlot => LogCode::SlotMissing,
            Gap::Invalidated(_) => LogCode::SlotInvalidated,
            Gap::NoPublication => LogCode::PublicationMissing,
            Gap::SlotAhead(_) => LogCode::SlotAhead,
            Gap::OffsetPastWalEnd | Gap::WalDiffers | Gap::TimelineForked(_) => {
                LogCode::OffsetAheadOfServer
            }
            Gap::Foreign { .. } => LogCode::OffsetForeign,
        }
    }

    /// Whether a connection to the wrong server, database or slot has the same symptom.
    pub(crate) fn may_be_misconfiguration(&self) -> bool {
        matches!(
            self.code(),
            LogCode::OffsetAheadOfServer | LogCode::OffsetForeign
        )
    }

    /// Describes the gap: the stored offset, the server's LSN, and how many bytes may be missing.
    pub(crate) fn explain(&self, slot: &str, server: Lsn, at: Option<ResumePoint>) -> String {
        let stored = match at {
            Some(at) => format!("the stored offset is {}", at.lsn()),
            None => "no offset is stored".to_owned(),
        };
        let missing = |end: Lsn| match at {
            Some(at) => format!(
                "up to {} bytes of changes may be missing",
                end.bytes_since(at.lsn())
            ),
            None => "an unknown number of changes may be missing".to_owned(),
        };
        let differing = |from: Lsn| match at {
            Some(at) => format!("{} bytes of WAL history differ", at.lsn().bytes_since(from)),
            None => "its WAL history differs".to_owned(),
        };
        match self {
            Gap::NoSlot => format!(
                "slot {slot:?} is gone; {stored}, the server is at {server}, {}",
                missing(server)
            ),
            Gap::Invalidated(reason) => format!(
                "slot {slot:?} was invalidated by the server ({reason}); {stored}, the server is \
                 at {server}, {}; see {}",
                missing(server),
                invalidating_setting(reason)
            ),
            Gap::NoPublication => format!(
                "slot {slot:?} has changes that were written while the publication did not exist, and \
                 Postgres cannot decode them; {stored}, the server is at {server}, {}",
                missing(server)
            ),
            Gap::SlotAhead(confirmed) => format!(
                "slot {slot:?} was confirmed up to {confirmed} by another client, or was recreated, or \
                 the offsets are an older copy; {stored}, {}",
                missing(*confirmed)
            ),
            Gap::OffsetPastWalEnd => format!(
                "{stored}, but the server is only at {server}: it was restored from a backup, or \
                 a lagging standby was promoted, {}",
                differing(server)
            ),
            Gap::WalDiffers => format!(
                "{stored}, but slot {slot:?} has other commits than those that were streamed up to \
                 there: the server was restored from a backup, or a database and its clone share \
                 this offset"
            ),
            Gap::Foreign { what, stored, here } => {
                format!("the stored offset belongs to {what} {stored}, but this is {here}")
            }
            Gap::TimelineForked(end) => format!(
                "{stored}, but the server's timeline forked at {end}: a lagging standby was \
                 promoted, {}",
                differing(*end)
            ),
        }
    }
}
