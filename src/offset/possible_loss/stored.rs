//! The possible losses that share one id, and their stored form.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{LossKind, PossibleLoss};
use crate::common::record::wall_clock_ms;
use crate::observability::PossibleLossReport;
use crate::offset::ExistingRowsLoss;

const GAP: &str =
    "deletes may be missing, because the connector has continued after a gap in its changes";
const SKIPPED_ROW: &str = "a row was skipped (errors.tolerance=all)";
const DELETED_ROWS: &str = "the offset was set past events, so Kafka may lack logical messages, and events whose \
                            rows were deleted";

const EXISTING_ROWS_MEMBER: &str = "doubt";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredLosses {
    /// Changes with each incident that may make topics differ from their tables, so that a
    /// comparison cannot clear the warning for an incident after its start.
    pub(crate) id: String,
    since_ms: i64,
    pub(crate) has_gap: bool,
    has_skipped_row: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_lost_tables: bool,
    #[serde(rename = "doubt", default, skip_serializing_if = "Option::is_none")]
    existing_rows: Option<ExistingRowsLoss>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    offset_set: Option<OffsetSetState>,
    /// The members of a later release. Each counts as a warning.
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

/// What has become of an [`ExistingRowsLoss::OffsetSet`]. The names are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum OffsetSetState {
    /// Another loss of existing rows has its place.
    Displaced,
    /// Only the events without a row may be missing. The loss keeps its place, because 0.10.0 can drop this state without it.
    Repaired,
}

impl StoredLosses {
    pub(super) fn now() -> Self {
        Self {
            since_ms: wall_clock_ms(),
            ..Self::default()
        }
    }

    /// Keeps whatever is unknown or invalid.
    pub(crate) fn decode(member: &Value) -> Self {
        let text = member.as_str().unwrap_or_default();
        let mut members: Map<String, Value> = serde_json::from_str(text).unwrap_or_default();
        let mut unknown = Map::new();
        if let Some(name) = members.get(EXISTING_ROWS_MEMBER)
            && ExistingRowsLoss::deserialize(name).is_err()
        {
            unknown.extend(members.shift_remove_entry(EXISTING_ROWS_MEMBER));
        }
        let mut stored: Self = serde_json::from_value(members.into()).unwrap_or_else(|_| Self {
            has_gap: true,
            unknown: Map::from_iter([("unreadable".to_owned(), member.clone())]),
            ..Self::now()
        });
        stored.unknown.extend(unknown);
        stored
            .unknown
            .retain(|_, value| !matches!(value, Value::Null | Value::Bool(false)));
        stored
    }

    /// Why Kafka may lack rows that exist.
    pub(crate) fn existing_rows_loss(&self) -> Option<ExistingRowsLoss> {
        if self.offset_set == Some(OffsetSetState::Repaired) {
            None
        } else {
            self.existing_rows
        }
    }

    /// Whether Kafka may lack events that have no row.
    pub(crate) fn has_deleted_rows_loss(&self) -> bool {
        self.existing_rows == Some(ExistingRowsLoss::OffsetSet) || self.offset_set.is_some()
    }

    pub(crate) fn has_unknown_loss(&self) -> bool {
        !self.unknown.is_empty()
    }

    pub(super) fn add(&mut self, loss: PossibleLoss) {
        self.id = uuid::Uuid::new_v4().to_string();
        match loss {
            PossibleLoss::Gap => self.has_gap = true,
            PossibleLoss::SkippedRow => self.has_skipped_row = true,
            PossibleLoss::ExistingRows(loss) => self.add_existing_rows(loss),
            PossibleLoss::LostTables => {
                // The marks of outdated topics are gone, so only a comparison can find them.
                self.has_gap = true;
                self.has_lost_tables = true;
            }
        }
    }

    fn add_existing_rows(&mut self, loss: ExistingRowsLoss) {
        let has_offset_set = self.has_deleted_rows_loss() || loss == ExistingRowsLoss::OffsetSet;
        if let Some(name) = self.unknown.shift_remove(EXISTING_ROWS_MEMBER) {
            self.unknown.insert("displaced_doubt".to_owned(), name);
        }
        // This one also guards repairs, so no other replaces it.
        if self.existing_rows != Some(ExistingRowsLoss::UnknownRules) {
            self.existing_rows = Some(loss);
        }
        let is_displaced =
            has_offset_set && self.existing_rows != Some(ExistingRowsLoss::OffsetSet);
        self.offset_set = is_displaced.then_some(OffsetSetState::Displaced);
    }

    /// Returns `None` if nothing is left.
    pub(super) fn without(mut self, is_ended: impl Fn(LossKind<'_>) -> bool) -> Option<Self> {
        if is_ended(LossKind::Changes) {
            self.has_gap = false;
            self.has_skipped_row = false;
            self.has_lost_tables = false;
        }
        if is_ended(LossKind::ExistingRows) {
            let is_left = self.has_deleted_rows_loss() && !is_ended(LossKind::DeletedRows);
            self.existing_rows = is_left.then_some(ExistingRowsLoss::OffsetSet);
            self.offset_set = is_left.then_some(OffsetSetState::Repaired);
        }
        if is_ended(LossKind::Unknown) {
            self.unknown.clear();
        }
        let has_loss = self.has_gap
            || self.has_skipped_row
            || self.existing_rows.is_some()
            || self.has_unknown_loss();
        has_loss.then_some(self)
    }

    pub(super) fn reports(&self) -> Vec<PossibleLossReport> {
        let mut reports = Vec::new();
        if let Some(loss) = self.existing_rows_loss() {
            reports.push(self.existing_rows_report(loss.cause()));
        }
        match self.offset_set {
            Some(OffsetSetState::Displaced) => {
                reports.push(self.existing_rows_report(ExistingRowsLoss::OffsetSet.cause()));
            }
            Some(OffsetSetState::Repaired) => reports.push(PossibleLossReport {
                is_clearable: false,
                ..self.existing_rows_report(DELETED_ROWS)
            }),
            None => {}
        }
        if self.has_gap {
            reports.push(PossibleLossReport::stored(GAP, self.since_ms));
        }
        if self.has_skipped_row {
            reports.push(PossibleLossReport::stored(SKIPPED_ROW, self.since_ms));
        }
        if self.has_unknown_loss() {
            reports.push(PossibleLossReport::unknown(self.since_ms));
        }
        reports
    }

    fn existing_rows_report(&self, cause: &str) -> PossibleLossReport {
        PossibleLossReport {
            existing_rows: true,
            is_offset_set: self.existing_rows == Some(ExistingRowsLoss::OffsetSet),
            ..PossibleLossReport::stored(cause, self.since_ms)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::offset::{Ending, PossibleLosses};

    fn after(losses: [ExistingRowsLoss; 2]) -> PossibleLosses {
        let possible_losses = PossibleLosses::default();
        for loss in losses {
            possible_losses.raise(PossibleLoss::ExistingRows(loss));
        }
        possible_losses
    }

    #[test]
    fn unknown_rules_outlast_a_later_loss() {
        let losses = after([ExistingRowsLoss::UnknownRules, ExistingRowsLoss::NoOffset]);
        assert_eq!(
            losses.stored().unwrap().existing_rows,
            Some(ExistingRowsLoss::UnknownRules)
        );
    }

    #[test]
    fn the_loss_of_deleted_rows_outlasts_other_losses_and_their_repair() {
        use ExistingRowsLoss::{AbandonedSnapshot, OffsetSet, UnknownRules};
        for pair in [
            [OffsetSet, AbandonedSnapshot],
            [AbandonedSnapshot, OffsetSet],
            [UnknownRules, OffsetSet],
        ] {
            let losses = after(pair);
            losses.end(Ending::Proof);
            let text = json!(losses.stored()).to_string();
            let stored = StoredLosses::decode(&text.into());
            assert!(stored.has_deleted_rows_loss() && !stored.has_unknown_loss());
            assert_eq!(stored.existing_rows_loss(), None);

            losses.raise(PossibleLoss::ExistingRows(OffsetSet));
            assert!(losses.may_lack_existing_rows());
        }
    }

    #[test]
    fn an_unknown_loss_of_existing_rows_outlasts_a_known_one() {
        let text =
            r#"{"id":"d","since_ms":1,"has_gap":false,"has_skipped_row":false,"doubt":"later"}"#;
        let mut stored = StoredLosses::decode(&text.into());
        stored.add(PossibleLoss::ExistingRows(ExistingRowsLoss::NoOffset));
        let stored = StoredLosses::decode(&json!(stored).to_string().into());
        assert!(stored.has_unknown_loss() && stored.existing_rows.is_some());
    }
}
