//! Reasons why rows may be missing, with an explanation for the operator.

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::log::LogCode;
use crate::common::lsn::{Lsn, ResumePoint};

/// Adds the last step after a gap in change events, and its reason. A snapshot has only the rows that still exist.
pub(crate) fn with_repair_of_deletes(gap: Diagnostic) -> Diagnostic {
    gap.detail("The deletes and key changes in the gap are missing, also after a snapshot.")
        .step(
            Step::walpost(
                "Once the connector streams, publish the missing deletes and key changes",
                &["verify", "--repair"],
            )
            .once_streaming(),
        )
}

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
        part: ForeignPart,
        stored: String,
        here: String,
    },
}

/// The first part of an offset's identity that does not fit the connector's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForeignPart {
    Cluster,
    Database,
    Slot,
    Timeline,
}

impl ForeignPart {
    fn name(self) -> &'static str {
        match self {
            Self::Cluster => "the database cluster with system identifier",
            Self::Database => "database",
            Self::Slot => "slot",
            Self::Timeline => "timeline",
        }
    }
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

    /// Describes the gap in one line, as the reason for a snapshot or a recovery.
    pub(crate) fn explain(&self, slot: &str, server: Lsn, at: Option<ResumePoint>) -> String {
        let line = self.describe(slot, server, at).to_string();
        line.trim_end_matches('.').to_owned()
    }

    /// Describes the gap: the stored offset, the server's LSN, and how many bytes may be missing.
    pub(crate) fn describe(&self, slot: &str, server: Lsn, at: Option<ResumePoint>) -> Diagnostic {
        let stored = match at {
            Some(at) => format!("The stored offset is {}", at.lsn()),
            None => "There is no offset".to_owned(),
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
        let extent = format!(
            "{stored} and the server is at {server}, so {}.",
            missing(server)
        );
        match self {
            Gap::NoSlot => Diagnostic::new(format!("slot {slot:?} is gone")).detail(extent),
            Gap::Invalidated(reason) => {
                Diagnostic::new(format!("slot {slot:?} was invalidated by the server ({reason})"))
                    .detail(extent)
                    .detail(format!("To prevent this, check {}.", invalidating_setting(reason)))
            }
            Gap::NoPublication => Diagnostic::new(format!(
                "slot {slot:?} has changes that were written while the publication did not exist, and \
                 Postgres cannot decode them"
            ))
            .detail(extent),
            Gap::SlotAhead(confirmed) => Diagnostic::new(format!(
                "slot {slot:?} was confirmed up to {confirmed} by another client, or was recreated, or \
                 the offsets are an older copy"
            ))
            .detail(format!("{stored}, so {}.", missing(*confirmed))),
            Gap::OffsetPastWalEnd => Diagnostic::new(
                "the server was restored from a backup, or a lagging standby was promoted",
            )
            .detail(format!(
                "{stored}, but the server is only at {server}, so {}.",
                differing(server)
            )),
            Gap::WalDiffers => Diagnostic::new(
                "the server was restored from a backup, or a database and its clone share this offset",
            )
            .detail(format!(
                "{stored}, but slot {slot:?} has other commits than those that were streamed up to there."
            )),
            Gap::Foreign { part, stored, here } => Diagnostic::new(format!(
                "the stored offset belongs to {} {stored}, but this is {here}",
                part.name()
            )),
            Gap::TimelineForked(end) => Diagnostic::new("a lagging standby was promoted").detail(format!(
                "{stored}, but the server's timeline forked at {end}, so {}.",
                differing(*end)
            )),
        }
    }
}
