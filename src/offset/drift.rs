//! The mark that topics may differ from their tables. For an outbox, its only cause is a [`Doubt`].
//!
//! It is not tied to an LSN: it is raised before the offset that passes its cause, and storing it early only
//! warns early.

use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use super::Doubt;
use crate::common::record::wall_clock_ms;

#[derive(Debug, Clone, Copy)]
pub(crate) enum DriftCause {
    /// The stream continues after changes that it has not read.
    Gap,
    /// A row that could not be published was skipped under `errors.tolerance=all`.
    SkippedRow,
    /// An operator has replaced an offset without its tables record, which listed the outdated topics and the
    /// lost masks.
    LostTables,
    Doubt(Doubt),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct DriftMark {
    /// Changes with each incident that may make topics differ from their tables, so that a
    /// comparison cannot clear the warning for an incident after its start.
    pub(crate) id: String,
    pub(crate) since_ms: i64,
    pub(crate) has_gap: bool,
    pub(crate) has_skipped_row: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_lost_tables: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) doubt: Option<Doubt>,
}

#[derive(Debug, Default)]
pub(crate) struct Drift(Mutex<Option<DriftMark>>);

impl Drift {
    pub(super) fn recalled(mark: Option<DriftMark>) -> Self {
        Self(Mutex::new(mark))
    }

    pub(crate) fn mark(&self) -> Option<DriftMark> {
        self.state().clone()
    }

    pub(crate) fn raise(&self, cause: DriftCause) {
        let mut state = self.state();
        let mark = state.get_or_insert_with(|| DriftMark {
            since_ms: wall_clock_ms(),
            ..DriftMark::default()
        });
        mark.id = uuid::Uuid::new_v4().to_string();
        match cause {
            DriftCause::Gap => mark.has_gap = true,
            DriftCause::SkippedRow => mark.has_skipped_row = true,
            // This doubt also guards repairs, so no other replaces it.
            DriftCause::Doubt(_) if mark.doubt == Some(Doubt::UnknownRules) => {}
            DriftCause::Doubt(doubt) => mark.doubt = Some(doubt),
            DriftCause::LostTables => {
                // The marks of outdated topics are gone, so only a comparison can find them.
                mark.has_gap = true;
                mark.has_lost_tables = true;
            }
        }
    }

    /// Removes the warning that topics may differ from their tables, unless it has another id than
    /// `id`. Returns whether none is left.
    pub(crate) fn clear(&self, id: Option<&str>) -> bool {
        let mut state = self.state();
        state.take_if(|mark| id.is_none_or(|id| mark.id == id));
        state.is_none()
    }

    pub(crate) fn has_doubt(&self) -> bool {
        self.state()
            .as_ref()
            .is_some_and(|mark| mark.doubt.is_some())
    }

    /// Removes the doubt for a snapshot of all rows. The other causes stay, because a snapshot has no deletes.
    pub(crate) fn clear_doubt(&self) {
        let mut state = self.state();
        if let Some(mark) = &mut *state {
            mark.doubt = None;
        }
        state.take_if(|mark| !mark.has_gap && !mark.has_skipped_row);
    }

    fn state(&self) -> MutexGuard<'_, Option<DriftMark>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_clears_only_the_causes_that_preceded_it() {
        let drift = Drift::default();
        drift.raise(DriftCause::Gap);
        let before = drift.mark().unwrap().id;
        drift.raise(DriftCause::SkippedRow);
        assert!(!drift.clear(Some(&before)));

        let recalled = Drift::recalled(drift.mark());
        let mark = recalled.mark().unwrap();
        assert!(mark.has_gap && mark.has_skipped_row);
        assert!(recalled.clear(Some(&mark.id)) && drift.clear(None));
    }

    #[test]
    fn a_snapshot_clears_only_the_doubt() {
        let drift = Drift::default();
        drift.raise(DriftCause::Doubt(Doubt::NoOffset));
        let stored = drift.mark();
        drift.clear_doubt();
        assert_eq!(drift.mark(), None);

        let recalled = Drift::recalled(stored);
        assert!(recalled.has_doubt());
        recalled.raise(DriftCause::Gap);
        recalled.clear_doubt();
        assert!(!recalled.has_doubt() && recalled.mark().unwrap().has_gap);
    }

    #[test]
    fn unknown_rules_outlast_a_later_doubt() {
        let drift = Drift::default();
        drift.raise(DriftCause::Doubt(Doubt::UnknownRules));
        drift.raise(DriftCause::Doubt(Doubt::OtherTransforms));
        assert_eq!(drift.mark().unwrap().doubt, Some(Doubt::UnknownRules));
    }
}
