//! Selects dead-letter records.

use super::Entry;
use crate::common::error::Failure;

/// Which letters an action is about: those that every given condition takes.
#[derive(Debug, Clone, Default)]
pub(crate) struct LetterFilter {
    /// Event ids, any of them.
    pub(crate) events: Vec<String>,
    /// Aggregate ids, any of them.
    pub(crate) aggregates: Vec<String>,
    /// Became a letter at this time or later, milliseconds since the Unix epoch.
    pub(crate) since_ms: Option<i64>,
    /// Became a letter before this time.
    pub(crate) until_ms: Option<i64>,
}

/// The records that a command or request is about.
#[derive(Debug, Clone)]
pub(crate) enum Selection {
    Matching(LetterFilter),
    /// The one with this [`Entry::record`].
    Record(String),
}

impl From<&LetterFilter> for Selection {
    fn from(filter: &LetterFilter) -> Self {
        Selection::Matching(filter.clone())
    }
}

impl Selection {
    pub(super) fn no_match(&self) -> Failure {
        match self {
            Selection::Matching(_) => super::none(),
            Selection::Record(_) => Failure::config(
                "this dead-letter record is not pending; it may have been replayed or discarded",
            ),
        }
    }

    pub(super) fn takes(&self, entry: Entry<'_>) -> bool {
        let filter = match self {
            Selection::Matching(filter) => filter,
            Selection::Record(record) => return *record == entry.record(),
        };
        let allows = |ids: &[String], id: Option<&[u8]>| {
            ids.is_empty() || ids.iter().any(|one| Some(one.as_bytes()) == id)
        };
        allows(&filter.events, entry.event_id().map(str::as_bytes))
            && allows(&filter.aggregates, entry.aggregate())
            && filter.since_ms.is_none_or(|since| entry.time_ms() >= since)
            && filter.until_ms.is_none_or(|until| entry.time_ms() < until)
    }
}
