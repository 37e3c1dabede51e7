//! Where the connector's settings have sent a table's records, and what a change of those settings does to its topic.
//!
//! These changes outdate a topic unnoticed:
//!
//! - A setting is changed for one start, and changed back before that start has stored an offset.
//! - A `Filter` drops records by a header, and the transform that sets the header changes. Only the `Filter` is
//!   stored.
//! - A table returns to a topic that is not among its last eight. The topic counts as new, so a snapshot clears the
//!   warning although deleted rows may remain.
//! - Another schema registry has other ids, which changes the bytes of Avro keys. A URL does not show that.

use std::collections::HashMap;

use super::KnownTables;
use super::facts::short_hash;
use crate::common::table::Oid;
use crate::observability::{MarkCause, MarkKind};
use crate::source::tables::listing::{CapturedTable, Destination};

/// How many earlier topics of a table the offset remembers.
const MAX_FORMER_TOPICS: usize = 8;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct StoredDestination {
    /// The [`short_hash`] of the table's name. The hashes say nothing about its records under another name.
    pub(crate) name: u16,
    pub(crate) current: Destination,
    /// Oldest first.
    pub(crate) former: Vec<FormerTopic>,
}

/// A topic that has missed the table's changes since a setting sent them elsewhere.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct FormerTopic {
    pub(crate) destination: Destination,
    /// The topic had old keys, or the key's columns have changed since.
    pub(crate) has_old_keys: bool,
}

/// What a change of settings has done to a table's records.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Redirection {
    /// The topic is the same.
    InPlace {
        has_other_key: bool,
        /// The earlier transforms could drop changes, and the present ones may not drop the same.
        has_missed_changes: bool,
    },
    NewTopic,
    FormerTopic {
        has_old_keys: bool,
    },
}

impl Redirection {
    const NONE: Self = Self::InPlace {
        has_other_key: false,
        has_missed_changes: false,
    };

    /// `wants_rows` says whether the table's topic should have its existing rows.
    pub(crate) fn causes(self, wants_rows: bool) -> Vec<MarkCause> {
        let mut causes = match self {
            Self::InPlace {
                has_other_key,
                has_missed_changes,
            } => {
                let mut causes = Vec::from_iter(has_other_key.then_some(MarkCause::KeyChanged));
                causes.extend(has_missed_changes.then_some(MarkCause::ChangesUnpublished));
                return causes;
            }
            Self::NewTopic => Vec::new(),
            Self::FormerTopic { has_old_keys: true } => {
                vec![MarkCause::Returned, MarkCause::KeyChanged]
            }
            Self::FormerTopic { .. } => vec![MarkCause::Returned],
        };
        if wants_rows || self != Self::NewTopic {
            causes.push(MarkCause::RowsUnsent);
        }
        causes
    }
}

impl StoredDestination {
    fn new(table: &CapturedTable) -> Self {
        let name = &table.name;
        Self {
            name: short_hash(&format!("{}\0{}", name.schema, name.table)),
            current: table.definition.shape.destination,
            former: Vec::new(),
        }
    }

    /// Replaces the current destination with `next`. `has_old_keys` is that of the current topic.
    fn redirect(&mut self, next: Destination, has_old_keys: bool) -> Redirection {
        let left = std::mem::replace(&mut self.current, next);
        for former in &mut self.former {
            former.has_old_keys |= has_old_keys;
        }
        if left.topic == next.topic {
            return Redirection::InPlace {
                has_other_key: left.key != next.key,
                has_missed_changes: left.drops != 0 && left.drops != next.drops,
            };
        }
        let known = self
            .former
            .iter()
            .position(|former| former.destination.topic == next.topic);
        let redirection = match known.map(|at| self.former.remove(at)) {
            Some(former) => Redirection::FormerTopic {
                has_old_keys: former.has_old_keys || former.destination.key != next.key,
            },
            None => Redirection::NewTopic,
        };
        if self.former.len() >= MAX_FORMER_TOPICS {
            self.former.remove(0);
        }
        self.former.push(FormerTopic {
            destination: left,
            has_old_keys,
        });
        redirection
    }
}

impl KnownTables {
    pub(crate) fn destination(&self, oid: Oid) -> Option<&StoredDestination> {
        self.definition(oid)?.destination.as_ref()
    }

    /// By OID, the hash of each table's topic.
    pub(crate) fn topic_hashes(&self) -> HashMap<Oid, u32> {
        self.entries
            .keys()
            .filter_map(|oid| Some((*oid, self.destination(*oid)?.current.topic)))
            .collect()
    }

    /// The index of the partitioner that `table` had at the last listing, if only that has changed for its keys.
    pub(crate) fn earlier_partitioner(&self, table: &CapturedTable) -> Option<usize> {
        let shape = &table.definition.shape;
        let earlier = self.destination(table.origin.oid)?.current;
        if earlier.topic != shape.destination.topic || earlier.key == shape.destination.key {
            return None;
        }
        shape
            .keys_by_partitioner
            .iter()
            .position(|key| *key == earlier.key)
    }

    /// Stores that a filter drops every change of `table`. Its topic and key stay those of its last records.
    pub(crate) fn record_drops(&mut self, table: &CapturedTable) {
        let drops = table.definition.shape.destination.drops;
        if drops != 0 {
            let definition = self
                .entry(table.origin.oid)
                .definition
                .get_or_insert_default();
            let stored = definition
                .destination
                .get_or_insert_with(|| StoredDestination::new(table));
            stored.current.drops = drops;
        }
    }

    /// Stores the destination of `table`, whose definition and marks are up to date. `earlier` is that of the last
    /// table with its name. Without one, as after an upgrade, the settings count as unchanged.
    pub(crate) fn follow_destination(
        &mut self,
        table: &CapturedTable,
        earlier: Option<&StoredDestination>,
    ) -> Redirection {
        let oid = table.origin.oid;
        let mut stored = StoredDestination::new(table);
        let mut redirection = Redirection::NONE;
        if let Some(earlier) = earlier.filter(|earlier| earlier.name == stored.name) {
            let next = std::mem::replace(&mut stored, earlier.clone()).current;
            // The start has accepted another partitioner, which changes no key's bytes.
            if table
                .definition
                .shape
                .keys_by_partitioner
                .contains(&stored.current.key)
                && stored.current.topic == next.topic
            {
                stored.current.key = next.key;
            }
            redirection = stored.redirect(next, self.has_mark(oid, MarkKind::OldKeys));
        }
        self.entry(oid)
            .definition
            .get_or_insert_default()
            .destination = Some(stored);
        redirection
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step has a topic, a key, and whether the topic that the table has until then has old keys.
    fn last_redirection(steps: &[(u32, u32, bool)]) -> Redirection {
        let mut stored = StoredDestination {
            name: 0,
            current: Destination {
                topic: 1,
                key: 1,
                drops: 0,
            },
            former: Vec::new(),
        };
        let mut last = Redirection::NONE;
        for &(topic, key, has_old_keys) in steps {
            last = stored.redirect(
                Destination {
                    topic,
                    key,
                    drops: 0,
                },
                has_old_keys,
            );
        }
        assert!(stored.former.len() <= MAX_FORMER_TOPICS);
        last
    }

    #[test]
    fn a_topic_that_is_used_again_is_not_new() {
        let former = |has_old_keys| Redirection::FormerTopic { has_old_keys };
        let other_key = Redirection::InPlace {
            has_other_key: true,
            has_missed_changes: false,
        };
        let many = Vec::from_iter((2..20).map(|topic| (topic, 1, false)));
        for (steps, expected) in [
            (&[(1, 1, true)][..], Redirection::NONE),
            (&[(1, 2, false)], other_key),
            (&[(1, 2, false), (1, 1, true)], other_key),
            (&[(2, 2, true)], Redirection::NewTopic),
            (&[(2, 2, false), (1, 1, false)], former(false)),
            (&[(2, 2, false), (1, 2, false)], former(true)),
            (&[(2, 1, true), (1, 1, false)], former(true)),
            (&[(2, 1, false), (2, 1, true), (1, 1, false)], former(true)),
            (&many, Redirection::NewTopic),
        ] {
            assert_eq!(last_redirection(steps), expected, "{steps:?}");
        }
    }

    #[test]
    fn a_topic_has_missed_changes_once_the_transforms_that_dropped_them_change() {
        use MarkCause::{ChangesUnpublished, KeyChanged, RowsUnsent};
        for (earlier_drops, (topic, key, drops), expected) in [
            (0, (1, 1, 5), &[][..]),
            (5, (1, 1, 5), &[]),
            (5, (1, 1, 0), &[ChangesUnpublished]),
            (5, (1, 1, 6), &[ChangesUnpublished]),
            (5, (1, 2, 0), &[KeyChanged, ChangesUnpublished]),
            (5, (2, 1, 0), &[RowsUnsent]),
        ] {
            let mut stored = StoredDestination {
                name: 0,
                current: Destination {
                    topic: 1,
                    key: 1,
                    drops: earlier_drops,
                },
                former: Vec::new(),
            };
            let next = Destination { topic, key, drops };
            assert_eq!(
                stored.redirect(next, false).causes(true),
                expected,
                "{earlier_drops} {next:?}"
            );
        }
    }

    #[test]
    fn only_a_new_topic_may_lack_rows_that_are_not_wanted() {
        assert_eq!(Redirection::NewTopic.causes(true), [MarkCause::RowsUnsent]);
        assert!(Redirection::NewTopic.causes(false).is_empty());
        assert_eq!(
            Redirection::FormerTopic {
                has_old_keys: false
            }
            .causes(false),
            [MarkCause::Returned, MarkCause::RowsUnsent]
        );
    }
}
