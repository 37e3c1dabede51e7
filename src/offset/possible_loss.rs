//! The possible losses that concern a whole connector. Those of single outbox tables and topics are in `horizon`.
//!
//! A possible loss is not tied to an LSN: it is raised before the offset that passes it, and storing it early only
//! warns early.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::ExistingRowsLoss;
use crate::common::record::wall_clock_ms;

#[derive(Debug, Clone, Copy)]
pub(crate) enum PossibleLoss {
    /// The stream continues after changes that it has not read.
    Gap,
    /// A row that could not be published was skipped under `errors.tolerance=all`.
    SkippedRow,
    /// An operator has replaced an offset without its tables record, which listed the outdated topics and the
    /// lost masks.
    LostTables,
    ExistingRows(ExistingRowsLoss),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredLosses {
    /// Changes with each incident that may make topics differ from their tables, so that a
    /// comparison cannot clear the warning for an incident after its start.
    pub(crate) id: String,
    pub(crate) since_ms: i64,
    pub(crate) has_gap: bool,
    pub(crate) has_skipped_row: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_lost_tables: bool,
    #[serde(rename = "doubt", default, skip_serializing_if = "Option::is_none")]
    pub(crate) existing_rows: Option<ExistingRowsLoss>,
}

#[derive(Debug, Default)]
pub(crate) struct PossibleLosses(Mutex<Option<StoredLosses>>);

impl PossibleLosses {
    pub(super) fn recalled(stored: Option<StoredLosses>) -> Self {
        Self(Mutex::new(stored))
    }

    pub(crate) fn stored(&self) -> Option<StoredLosses> {
        self.0.lock().clone()
    }

    pub(crate) fn raise(&self, loss: PossibleLoss) {
        let mut state = self.0.lock();
        let stored = state.get_or_insert_with(|| StoredLosses {
            since_ms: wall_clock_ms(),
            ..StoredLosses::default()
        });
        stored.id = uuid::Uuid::new_v4().to_string();
        match loss {
            PossibleLoss::Gap => stored.has_gap = true,
            PossibleLoss::SkippedRow => stored.has_skipped_row = true,
            // This one also guards repairs, so no other replaces it.
            PossibleLoss::ExistingRows(_)
                if stored.existing_rows == Some(ExistingRowsLoss::UnknownRules) => {}
            PossibleLoss::ExistingRows(loss) => stored.existing_rows = Some(loss),
            PossibleLoss::LostTables => {
                // The marks of outdated topics are gone, so only a comparison can find them.
                stored.has_gap = true;
                stored.has_lost_tables = true;
            }
        }
    }

    /// Removes the warning that topics may differ from their tables, unless it has another id than
    /// `id`. Returns whether none is left.
    pub(crate) fn clear(&self, id: Option<&str>) -> bool {
        let mut state = self.0.lock();
        state.take_if(|stored| id.is_none_or(|id| stored.id == id));
        state.is_none()
    }

    pub(crate) fn may_lack_existing_rows(&self) -> bool {
        self.0
            .lock()
            .as_ref()
            .is_some_and(|stored| stored.existing_rows.is_some())
    }

    /// A snapshot of all rows clears this possible loss. The others stay, because a snapshot has no deletes.
    pub(crate) fn clear_existing_rows(&self) {
        let mut state = self.0.lock();
        if let Some(stored) = &mut *state {
            stored.existing_rows = None;
        }
        state.take_if(|stored| !stored.has_gap && !stored.has_skipped_row);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_clears_only_the_losses_that_preceded_it() {
        let possible_losses = PossibleLosses::default();
        possible_losses.raise(PossibleLoss::Gap);
        let before = possible_losses.stored().unwrap().id;
        possible_losses.raise(PossibleLoss::SkippedRow);
        assert!(!possible_losses.clear(Some(&before)));

        let recalled = PossibleLosses::recalled(possible_losses.stored());
        let stored = recalled.stored().unwrap();
        assert!(stored.has_gap && stored.has_skipped_row);
        assert!(recalled.clear(Some(&stored.id)) && possible_losses.clear(None));
    }

    #[test]
    fn a_snapshot_clears_only_the_loss_of_existing_rows() {
        let possible_losses = PossibleLosses::default();
        possible_losses.raise(PossibleLoss::ExistingRows(ExistingRowsLoss::NoOffset));
        let stored = possible_losses.stored();
        possible_losses.clear_existing_rows();
        assert_eq!(possible_losses.stored(), None);

        let recalled = PossibleLosses::recalled(stored);
        assert!(recalled.may_lack_existing_rows());
        recalled.raise(PossibleLoss::Gap);
        recalled.clear_existing_rows();
        assert!(!recalled.may_lack_existing_rows() && recalled.stored().unwrap().has_gap);
    }

    #[test]
    fn unknown_rules_outlast_a_later_loss() {
        let possible_losses = PossibleLosses::default();
        possible_losses.raise(PossibleLoss::ExistingRows(ExistingRowsLoss::UnknownRules));
        possible_losses.raise(PossibleLoss::ExistingRows(
            ExistingRowsLoss::OtherTransforms,
        ));
        assert_eq!(
            possible_losses.stored().unwrap().existing_rows,
            Some(ExistingRowsLoss::UnknownRules)
        );
    }
}
