//! Notices a key that may have been deferrable for a while, so that a change has deleted a live row from the topic.
//!
//! The WAL does not show that. It takes a replaced constraint, and a replica identity other than the key, because
//! Postgres otherwise rejects updates while the key is deferrable.
//!
//! The catalog does not show what the constraint was in between, so replacing it under `REPLICA IDENTITY FULL` causes
//! a snapshot even if it was never deferrable. A deferrable key is missed if the same migration widens a key column,
//! if it sets and resets the identity of only a partition or an identity `USING INDEX`, or if the key is a unique
//! index without a constraint before and after.

use super::KnownTables;
use crate::common::table::Oid;
use crate::source::row::Relation;
use crate::source::tables::listing::KeyConstraint;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct KeyHistory {
    /// See [`KeyConstraint::oid`].
    pub(crate) constraint: Oid,
    /// See [`KeyConstraint::allows_deferral`].
    pub(crate) allows_deferral: bool,
    /// The constraint was replaced between two listings with the key as the identity. Changes that still wait in the
    /// slot can show that the table had another identity in between.
    pub(crate) was_swapped: bool,
    /// Since the last listing, the stream has shown a full identity that the listing lacked.
    pub(crate) was_streamed_full: bool,
}

impl KeyHistory {
    /// Returns the history that follows `before`, and whether the topic may lack live rows.
    pub(crate) fn follow(before: Option<Self>, now: KeyConstraint) -> (Self, bool) {
        let mut history = Self {
            constraint: now.oid,
            allows_deferral: now.allows_deferral,
            was_swapped: false,
            was_streamed_full: false,
        };
        // A deferrable key stops the connector, and its replacement is noticed later.
        let Some(before) = before.filter(|_| !now.is_deferrable) else {
            return (history, false);
        };
        let is_replaced = before.constraint != now.oid;
        if before.allows_deferral || now.allows_deferral {
            return (history, is_replaced);
        }
        let was_swapped = is_replaced || before.was_swapped;
        history.was_swapped = was_swapped && !before.was_streamed_full;
        (history, was_swapped && before.was_streamed_full)
    }
}

impl KnownTables {
    /// Returns whether the identity of the streamed `relation` is news for the next listing.
    pub(super) fn note_identity(&mut self, relation: &Relation) -> bool {
        if relation.replica_identity == b'f'
            && let Some(entry) = self.entries.get_mut(&relation.oid)
            && let Some(stored) = &mut entry.definition
            && let Some(history) = &mut stored.history
            && let Some(key) = &mut history.key
            && !key.allows_deferral
        {
            return !std::mem::replace(&mut key.was_streamed_full, true);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step is a listing with a constraint's OID and an identity (`d` or `f`, and `!` if the key is deferrable),
    /// or `s` for a streamed change with a full identity. Returns the listings that outdate the topic.
    fn outdating(steps: &str) -> Vec<&str> {
        let mut history: Option<KeyHistory> = None;
        let mut found = Vec::new();
        for step in steps.split(' ') {
            if step == "s" {
                history.as_mut().unwrap().was_streamed_full = true;
                continue;
            }
            let now = KeyConstraint {
                oid: step[..1].parse().unwrap(),
                is_deferrable: step.contains('!'),
                allows_deferral: step.contains('f'),
            };
            let (next, is_outdated) = KeyHistory::follow(history, now);
            history = Some(next);
            if is_outdated {
                found.push(step);
            }
        }
        found
    }

    #[test]
    fn a_replaced_constraint_outdates_a_topic_only_beside_another_identity() {
        for steps in ["1f 1f", "1d 2d 2d", "1d 2d! 3d", "1d s 1d", "1d 2d s 2f"] {
            assert!(outdating(steps).is_empty(), "{steps}");
        }
        for (steps, listing) in [
            ("1d 2f 2f", "2f"),
            ("1f 2f 2f", "2f"),
            ("1f 2d 2d", "2d"),
            ("1d 2f! 3f", "3f"),
            ("1d s 2d 2d", "2d"),
            ("1d 2d 2d s 2d s 2d", "2d"),
        ] {
            assert_eq!(outdating(steps), [listing], "{steps}");
        }
    }
}
