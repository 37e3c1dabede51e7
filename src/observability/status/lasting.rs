//! How the status words the possible losses that no later check would find again.

use super::concerns::{Concern, ConcernKind};
use super::marks::CHANGED_COLUMN_LIST;
use super::proof::PossibleLossReport;
use crate::common::diagnostic::Diagnostic;
use crate::common::lasting_losses::{Incident, LastingLoss, LossEntry, UnprovenReason};
use crate::common::log::warn;

/// What the status shows of a connector's lasting losses, apart from its `loss_causes`.
#[derive(Debug, Default)]
pub(in crate::observability) struct ListedLosses {
    pub(in crate::observability) skipped_events: u64,
    pub(in crate::observability) lost_dead_letters: u64,
    pub(in crate::observability) concerns: Vec<Concern>,
}

impl ListedLosses {
    pub(in crate::observability) fn of(entries: &[LossEntry]) -> Self {
        let mut listed = Self::default();
        for entry in entries {
            match &entry.loss {
                LastingLoss::SkippedEvents => listed.skipped_events = entry.count,
                LastingLoss::LostDeadLetters => listed.lost_dead_letters = entry.count,
                loss => listed.concerns.extend(concern(loss)),
            }
        }
        listed
    }
}

pub(crate) fn warn_of_loss(loss: &LastingLoss) {
    if let Some(concern) = concern(loss) {
        let cause = Diagnostic::new(concern.cause);
        warn!(concern.kind.code(), message = cause.as_field());
    }
}

/// The warning of a loss that the status lists under `concerns`.
fn concern(loss: &LastingLoss) -> Option<Concern> {
    let (kind, cause) = match loss {
        LastingLoss::DeletedBeforePublication { table } => (
            ConcernKind::DeletedBeforePublication,
            format!(
                "rows of {table} may have been deleted before it was published, and their events are then missing; \
                 an outbox whose rows are deleted at once needs its table before its connector"
            ),
        ),
        LastingLoss::UnknownTable { table, root } => (
            ConcernKind::UnknownTable,
            format!(
                "the changes of {table} are skipped: it has the columns of {root}, but was dropped or detached \
                 before walpost could record it as a partition; if it was one, write its rows again"
            ),
        ),
        LastingLoss::VanishedValue { table } => (
            ConcernKind::VanishedValue,
            format!(
                "a row of {table} was gone before walpost could read a large value that its update omits, so \
                 that record lacks the value, and the connector's settings may let no delete follow it; to \
                 prevent that, set REPLICA IDENTITY FULL on the table or on each of its partitions, but not if \
                 a publication has a column list for it"
            ),
        ),
        LastingLoss::LostOffset => (
            ConcernKind::LostOffset,
            "the connector's offset has disappeared from its topic or file, so it has continued as on a first \
             start; if Kafka has lost records too, start once with snapshot.mode=always"
                .to_owned(),
        ),
        LastingLoss::Unproven { .. }
        | LastingLoss::IncompleteGap
        | LastingLoss::Unknown(_)
        | LastingLoss::SkippedEvents
        | LastingLoss::LostDeadLetters => return None,
    };
    Some(Concern { kind, cause })
}

/// The report of a loss that the status lists under `loss_causes`.
pub(in crate::observability) fn report(entry: &LossEntry) -> Option<PossibleLossReport> {
    match &entry.loss {
        LastingLoss::Unproven {
            incident,
            reason,
            has_column_list,
            ..
        } => Some(PossibleLossReport {
            is_clearable: false,
            why_not: Some(explain(reason)),
            ..PossibleLossReport::stored(
                &describe_incident(incident, *has_column_list),
                entry.since_ms,
            )
        }),
        LastingLoss::IncompleteGap => Some(PossibleLossReport {
            is_clearable: false,
            why_not: Some(
                "rows of that time may have been deleted, and logical messages have no row"
                    .to_owned(),
            ),
            ..PossibleLossReport::stored(
                "the connector has continued after a gap in its slot",
                entry.since_ms,
            )
        }),
        LastingLoss::Unknown(_) => Some(PossibleLossReport::unknown(entry.since_ms)),
        LastingLoss::DeletedBeforePublication { .. }
        | LastingLoss::UnknownTable { .. }
        | LastingLoss::VanishedValue { .. }
        | LastingLoss::LostOffset
        | LastingLoss::SkippedEvents
        | LastingLoss::LostDeadLetters => None,
    }
}

pub(crate) fn describe_incident(incident: &Incident, has_column_list: bool) -> String {
    match incident {
        Incident::LostLog(topic) => format!("topic {topic:?} has lost records, or was replaced"),
        Incident::PublishedLate(tables) if has_column_list => {
            format!("{tables} entered the publication late ({CHANGED_COLUMN_LIST})")
        }
        Incident::PublishedLate(tables) => format!("{tables} entered the publication late"),
        Incident::Unpublished(tables) if tables.is_empty() => {
            "an outbox table or the publication had a problem for a time".to_owned()
        }
        Incident::Unpublished(tables) => {
            format!(
                "events of {} were not published for a time",
                tables.join(", ")
            )
        }
    }
}

fn explain(reason: &UnprovenReason) -> String {
    const UNKNOWN: &str = "that Kafka lacks are unknown; a comparison of all rows lists them";
    match reason {
        UnprovenReason::TableGone => "its table is gone, or is no outbox table any more".to_owned(),
        UnprovenReason::RowsDeleted(table) => format!("rows of {table} may have been deleted"),
        UnprovenReason::RowsUnknown(table) => format!("rows of {table} {UNKNOWN}"),
        UnprovenReason::VerifiedRowsChanged => {
            "rows of verified events have been deleted or updated".to_owned()
        }
        UnprovenReason::LostRecordsUnknown => format!("rows {UNKNOWN}"),
    }
}
