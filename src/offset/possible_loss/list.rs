//! The list of lasting losses. Every offset has it, also that of an unfinished snapshot. A start replaces the list with
//! the stored one, and keeps only the changes that no offset has yet.

use std::mem::discriminant;

use crate::common::lasting_losses::{LastingLoss, LossEntry};

/// The offset is written many times a second. Further losses of a kind are only logged, and are dismissed together
/// with the listed ones.
const KEPT_OF_A_KIND: usize = 10;

#[derive(Debug, Default)]
pub(super) struct LossList {
    entries: Vec<LossEntry>,
    /// The entries that were removed, but that the stored offset may still have.
    removed: Vec<LossEntry>,
    /// How many changes were made, were put into an offset, and are in an offset that is durable.
    changes: u64,
    encoded: u64,
    stored: u64,
}

/// An incident is listed once, with the first reason that was found.
fn is_same(loss: &LastingLoss, other: &LastingLoss) -> bool {
    match (loss, other) {
        (LastingLoss::Unproven { incident: own, .. }, LastingLoss::Unproven { incident, .. }) => {
            own == incident
        }
        _ => loss == other,
    }
}

impl LossList {
    pub(super) fn entries(&self) -> &[LossEntry] {
        &self.entries
    }

    pub(super) fn is_stored(&self, loss: &LastingLoss) -> bool {
        self.entries
            .iter()
            .any(|entry| entry.loss == *loss && entry.changed_in <= self.stored)
    }

    /// Adds `loss`, and returns whether it is new.
    pub(super) fn raise(&mut self, loss: &LastingLoss) -> bool {
        if self.entries.iter().any(|entry| is_same(&entry.loss, loss)) {
            return false;
        }
        let of_kind = self
            .entries
            .iter()
            .filter(|entry| discriminant(&entry.loss) == discriminant(loss));
        if of_kind.count() < KEPT_OF_A_KIND {
            self.add_count(loss.clone(), 0);
        }
        true
    }

    pub(super) fn add_count(&mut self, loss: LastingLoss, count: u64) {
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

    pub(super) fn remove(&mut self, matches: impl Fn(&LossEntry) -> bool) {
        for entry in self.entries.extract_if(.., |entry| matches(entry)) {
            self.changes += 1;
            self.removed.retain(|earlier| earlier.loss != entry.loss);
            self.removed.push(LossEntry {
                changed_in: self.changes,
                ..entry
            });
        }
    }

    /// Counts every entry as unstored, because the offset that had it is gone.
    pub(super) fn on_offset_lost(&mut self) {
        self.changes += 1;
        for entry in &mut self.entries {
            entry.changed_in = self.changes;
        }
    }

    /// Continues from the `loaded` entries of the stored offset. Another process may have added or dismissed some.
    pub(super) fn recall(&mut self, loaded: Vec<LossEntry>) {
        self.encoded = self.stored;
        self.entries.retain(|entry| entry.changed_in > self.stored);
        for stored in loaded {
            if self.removed.iter().any(|removed| {
                removed.loss == stored.loss
                    && removed.since_ms == stored.since_ms
                    && removed.count >= stored.count
            }) {
                continue;
            }
            match self
                .entries
                .iter_mut()
                .find(|entry| is_same(&entry.loss, &stored.loss))
            {
                Some(entry) => entry.count = entry.count.max(stored.count),
                None => self.entries.push(LossEntry {
                    changed_in: 0,
                    ..stored
                }),
            }
        }
    }

    pub(super) fn has_unstored_changes(&self) -> bool {
        self.changes > self.encoded
    }

    pub(super) fn for_offset(&mut self) -> Vec<LossEntry> {
        self.encoded = self.changes;
        self.entries.clone()
    }

    pub(super) fn on_stored(&mut self) {
        self.stored = self.encoded;
        self.removed.retain(|entry| entry.changed_in > self.stored);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(losses: &mut LossList) -> Vec<LossEntry> {
        let text = LossEntry::encode_all(&losses.for_offset());
        losses.on_stored();
        text.map_or_else(Vec::new, |text| LossEntry::decode_all(&text))
    }

    #[test]
    fn a_loss_outlasts_a_failed_write_but_not_a_dismissal_by_another_process() {
        let mut losses = LossList::default();
        assert!(losses.raise(&LastingLoss::LostOffset) && !losses.raise(&LastingLoss::LostOffset));
        losses.for_offset();
        losses.recall(Vec::new());
        assert!(losses.has_unstored_changes());

        let offset = store(&mut losses);
        assert!(!losses.has_unstored_changes());
        losses.recall(offset);
        assert!(losses.is_stored(&LastingLoss::LostOffset));
        losses.recall(Vec::new());
        assert!(losses.entries.is_empty());
    }

    #[test]
    fn a_dismissal_outlasts_a_failed_write_but_covers_no_later_event() {
        let mut losses = LossList::default();
        losses.add_count(LastingLoss::SkippedEvents, 2);
        let offset = store(&mut losses);
        losses.remove(|_| true);
        losses.recall(offset.clone());
        assert!(losses.entries.is_empty() && losses.has_unstored_changes());

        let mut other_process = LossList::default();
        other_process.recall(offset);
        other_process.add_count(LastingLoss::SkippedEvents, 1);
        losses.recall(store(&mut other_process));
        assert_eq!(losses.entries[0].count, 3);
    }

    #[test]
    fn the_losses_of_a_lost_offset_are_stored_again() {
        let mut losses = LossList::default();
        losses.add_count(LastingLoss::LostDeadLetters, 1);
        store(&mut losses);
        losses.on_offset_lost();
        losses.raise(&LastingLoss::LostOffset);
        losses.recall(Vec::new());
        assert!(!losses.is_stored(&LastingLoss::LostOffset));
        assert_eq!(store(&mut losses).len(), 2);
        assert!(losses.is_stored(&LastingLoss::LostOffset));
    }

    #[test]
    fn many_losses_of_one_kind_leave_room_for_the_others() {
        let mut losses = LossList::default();
        for n in 0..100 {
            assert!(losses.raise(&LastingLoss::DeletedBeforePublication {
                table: n.to_string()
            }));
        }
        losses.raise(&LastingLoss::LostOffset);
        assert_eq!(losses.entries.len(), KEPT_OF_A_KIND + 1);
    }
}
