//! The possible losses that no later check would find again, such as a skipped event.
//!
//! The status and the offset store share one list. Every offset has it, also that of an unfinished snapshot. A start
//! replaces the list with the stored one, and keeps only the changes that no offset has yet.

use std::mem::discriminant;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::record::wall_clock_ms;

/// The offset is written many times a second. Further losses of a kind are only logged, and are dismissed together
/// with the listed ones.
const KEPT_OF_A_KIND: usize = 10;

/// The names of the variants and their fields are stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum LastingLoss {
    /// A comparison of the outbox with Kafka could not rule out that `incident` has lost events.
    Unproven {
        incident: Incident,
        /// Some of the tables that the incident is known to affect.
        oids: Vec<u32>,
        reason: UnprovenReason,
    },
    /// Rows may have been deleted from a new outbox table before the waiting connector created its slot.
    DeletedBeforePublication { table: String },
    /// The changes of `table` were skipped, although it may have been a partition of `root`.
    UnknownTable { table: String, root: String },
    /// The offset has disappeared while the connector was running.
    LostOffset,
    /// Poison or unroutable events were skipped.
    SkippedEvents,
    /// Kafka has deleted pending dead-letter records.
    LostDeadLetters,
    /// The offset has an entry that this release cannot read.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Incident {
    /// This topic was truncated, deleted or recreated.
    LostLog(String),
    /// The tables in this list entered the publication after they may have had rows.
    PublishedLate(String),
    /// Postgres did not send the rows of these tables for a time. If there are none, any table may be affected.
    Unpublished(Vec<String>),
}

/// Why a comparison cannot account for all events. A text is the `schema.table` of an outbox table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum UnprovenReason {
    TableGone,
    RowsDeleted(String),
    RowsUnknown(String),
    /// Rows whose records a topic may have lost were deleted or updated.
    VerifiedRowsChanged,
    /// A topic lacks records that retention may have removed.
    LostRecordsUnknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LossEntry {
    pub(crate) loss: LastingLoss,
    pub(crate) since_ms: i64,
    /// The number of events or records, for the kinds that count them.
    #[serde(default)]
    pub(crate) count: u64,
    /// The number of the last change to this entry; 0 if it was read from an offset.
    #[serde(skip)]
    changed_in: u64,
}

/// Clones share their state.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastingLosses(Arc<Mutex<LossList>>);

#[derive(Debug, Default)]
struct LossList {
    entries: Vec<LossEntry>,
    /// The entries that were removed, but that the stored offset may still have.
    removed: Vec<LossEntry>,
    /// How many changes were made, were put into an offset, and are in an offset that is durable.
    changes: u64,
    encoded: u64,
    stored: u64,
}

impl LastingLoss {
    /// An incident is listed once, with the first reason that was found.
    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Unproven { incident: own, .. }, Self::Unproven { incident, .. }) => {
                own == incident
            }
            _ => self == other,
        }
    }
}

impl LossEntry {
    fn new(loss: LastingLoss) -> Self {
        Self {
            loss,
            since_ms: wall_clock_ms(),
            count: 0,
            changed_in: 0,
        }
    }

    pub(crate) fn encode_all(entries: &[Self]) -> Option<String> {
        if entries.is_empty() {
            return None;
        }
        serde_json::to_string(entries).ok()
    }

    /// Whatever is invalid still warns.
    pub(crate) fn decode_all(text: &str) -> Vec<Self> {
        let values: Vec<Value> = serde_json::from_str(text).unwrap_or_else(|_| vec![Value::Null]);
        values
            .into_iter()
            .map(|value| {
                serde_json::from_value(value).unwrap_or_else(|_| Self::new(LastingLoss::Unknown))
            })
            .collect()
    }
}

impl LastingLosses {
    pub(crate) fn entries(&self) -> Vec<LossEntry> {
        self.0.lock().entries.clone()
    }

    pub(crate) fn any(&self, matches: impl Fn(&LastingLoss) -> bool) -> bool {
        self.0
            .lock()
            .entries
            .iter()
            .any(|entry| matches(&entry.loss))
    }

    pub(crate) fn count(&self, loss: &LastingLoss) -> u64 {
        let list = self.0.lock();
        let entry = list.entries.iter().find(|entry| entry.loss == *loss);
        entry.map_or(0, |entry| entry.count)
    }

    /// Adds `loss`, and returns whether it is new.
    pub(crate) fn raise(&self, loss: LastingLoss) -> bool {
        let mut list = self.0.lock();
        if list.entries.iter().any(|entry| entry.loss.is_same(&loss)) {
            return false;
        }
        let of_kind = list
            .entries
            .iter()
            .filter(|entry| discriminant(&entry.loss) == discriminant(&loss));
        if of_kind.count() < KEPT_OF_A_KIND {
            list.change(loss, 0);
        }
        true
    }

    pub(crate) fn add_count(&self, loss: LastingLoss, count: u64) {
        if count > 0 {
            self.0.lock().change(loss, count);
        }
    }

    /// Removes the losses that were disproved or dismissed.
    pub(crate) fn remove(&self, matches: impl Fn(&LastingLoss) -> bool) {
        self.0.lock().remove(|entry, _| matches(&entry.loss));
    }

    /// Removes `loss` unless this start has raised it.
    pub(crate) fn remove_if_stored(&self, loss: &LastingLoss) {
        self.0
            .lock()
            .remove(|entry, stored| entry.loss == *loss && entry.changed_in <= stored);
    }

    /// Counts every entry as unstored, because the offset that had it is gone.
    pub(crate) fn on_offset_lost(&self) {
        let list = &mut *self.0.lock();
        list.changes += 1;
        for entry in &mut list.entries {
            entry.changed_in = list.changes;
        }
    }

    /// Continues from the `loaded` entries of the stored offset. Another process may have added or dismissed some.
    pub(crate) fn recall(&self, loaded: Vec<LossEntry>) {
        let list = &mut *self.0.lock();
        list.encoded = list.stored;
        list.entries.retain(|entry| entry.changed_in > list.stored);
        for stored in loaded {
            if list.removed.iter().any(|removed| {
                removed.loss == stored.loss
                    && removed.since_ms == stored.since_ms
                    && removed.count >= stored.count
            }) {
                continue;
            }
            match list
                .entries
                .iter_mut()
                .find(|entry| entry.loss.is_same(&stored.loss))
            {
                Some(entry) => entry.count = entry.count.max(stored.count),
                None => list.entries.push(LossEntry {
                    changed_in: 0,
                    ..stored
                }),
            }
        }
    }

    /// Whether the offset should be stored again, even if its LSN has not moved.
    pub(crate) fn has_unstored_changes(&self) -> bool {
        let list = self.0.lock();
        list.changes > list.encoded
    }

    /// The entries for an offset that the caller is about to store.
    pub(crate) fn for_offset(&self) -> Vec<LossEntry> {
        let mut list = self.0.lock();
        list.encoded = list.changes;
        list.entries.clone()
    }

    /// Records that the offset that was encoded last is durable.
    pub(crate) fn on_stored(&self) {
        let list = &mut *self.0.lock();
        list.stored = list.encoded;
        list.removed.retain(|entry| entry.changed_in > list.stored);
    }
}

impl LossList {
    fn change(&mut self, loss: LastingLoss, count: u64) {
        self.changes += 1;
        let known = self.entries.iter().position(|entry| entry.loss == loss);
        let index = known.unwrap_or_else(|| {
            self.entries.push(LossEntry::new(loss));
            self.entries.len() - 1
        });
        let entry = &mut self.entries[index];
        entry.count = entry.count.saturating_add(count);
        entry.changed_in = self.changes;
    }

    /// `matches` also gets the number of the last stored change.
    fn remove(&mut self, matches: impl Fn(&LossEntry, u64) -> bool) {
        let stored = self.stored;
        for entry in self.entries.extract_if(.., |entry| matches(entry, stored)) {
            self.changes += 1;
            self.removed.retain(|earlier| earlier.loss != entry.loss);
            self.removed.push(LossEntry {
                changed_in: self.changes,
                ..entry
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(losses: &LastingLosses) -> Vec<LossEntry> {
        let text = LossEntry::encode_all(&losses.for_offset());
        losses.on_stored();
        text.map_or_else(Vec::new, |text| LossEntry::decode_all(&text))
    }

    fn listed(losses: &LastingLosses) -> Vec<LastingLoss> {
        losses
            .entries()
            .into_iter()
            .map(|entry| entry.loss)
            .collect()
    }

    #[test]
    fn a_loss_outlasts_a_failed_write_but_not_a_dismissal_by_another_process() {
        let losses = LastingLosses::default();
        assert!(losses.raise(LastingLoss::LostOffset) && !losses.raise(LastingLoss::LostOffset));
        losses.for_offset();
        losses.recall(Vec::new());
        assert!(losses.has_unstored_changes());

        let offset = store(&losses);
        assert!(!losses.has_unstored_changes());
        losses.recall(offset);
        assert_eq!(listed(&losses), [LastingLoss::LostOffset]);
        losses.recall(Vec::new());
        assert_eq!(listed(&losses), []);
    }

    #[test]
    fn a_dismissal_outlasts_a_failed_write_but_covers_no_later_event() {
        let skipped = LastingLoss::SkippedEvents;
        let losses = LastingLosses::default();
        losses.add_count(skipped.clone(), 2);
        let offset = store(&losses);
        losses.remove(|loss| *loss == skipped);
        losses.recall(offset.clone());
        assert!(listed(&losses).is_empty() && losses.has_unstored_changes());

        let other_process = LastingLosses::default();
        other_process.recall(offset);
        other_process.add_count(skipped.clone(), 1);
        losses.recall(store(&other_process));
        assert_eq!(losses.count(&skipped), 3);
    }

    #[test]
    fn the_losses_of_a_lost_offset_are_stored_again() {
        let losses = LastingLosses::default();
        losses.add_count(LastingLoss::LostDeadLetters, 1);
        store(&losses);
        losses.on_offset_lost();
        losses.raise(LastingLoss::LostOffset);
        losses.recall(Vec::new());
        losses.remove_if_stored(&LastingLoss::LostOffset);
        assert_eq!(store(&losses).len(), 2);
        losses.remove_if_stored(&LastingLoss::LostOffset);
        assert_eq!(listed(&losses), [LastingLoss::LostDeadLetters]);
    }

    #[test]
    fn many_losses_of_one_kind_leave_room_for_the_others() {
        let losses = LastingLosses::default();
        for n in 0..100 {
            assert!(losses.raise(LastingLoss::DeletedBeforePublication {
                table: n.to_string()
            }));
        }
        losses.raise(LastingLoss::LostOffset);
        assert_eq!(listed(&losses).len(), KEPT_OF_A_KIND + 1);
    }

    #[test]
    fn each_kind_keeps_its_stored_form_and_an_unknown_one_still_warns() {
        let text = [
            r#"{"kind":"unproven","incident":{"lost_log":"t"},"oids":[],"reason":"verified_rows_changed"}"#,
            r#"{"kind":"unproven","incident":{"lost_log":"u"},"oids":[],"reason":"lost_records_unknown"}"#,
            r#"{"kind":"unproven","incident":{"published_late":"a.b"},"oids":[7],"reason":{"rows_deleted":"a.b"}}"#,
            r#"{"kind":"unproven","incident":{"unpublished":["a.b"]},"oids":[7],"reason":{"rows_unknown":"a.b"}}"#,
            r#"{"kind":"unproven","incident":{"unpublished":[]},"oids":[7],"reason":"table_gone"}"#,
            r#"{"kind":"deleted_before_publication","table":"a.b"}"#,
            r#"{"kind":"unknown_table","table":"a.b","root":"a.c"}"#,
            r#"{"kind":"lost_offset"}"#,
            r#"{"kind":"skipped_events"}"#,
            r#"{"kind":"lost_dead_letters"}"#,
            r#"{"kind":"unknown"}"#,
        ]
        .map(|loss| format!(r#"{{"loss":{loss},"since_ms":1,"count":2}}"#));
        let text = format!("[{}]", text.join(","));
        assert_eq!(
            LossEntry::encode_all(&LossEntry::decode_all(&text)),
            Some(text)
        );
        for invalid in ["", r#"[{"loss":{"kind":"later"},"since_ms":1}]"#] {
            assert_eq!(LossEntry::decode_all(invalid)[0].loss, LastingLoss::Unknown);
        }
    }
}
