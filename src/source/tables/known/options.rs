//! Whether the publication may have left out wanted operations between two listings.
//!
//! Postgres keeps no history of a publication's options, and the stream does not show what it omits. An operation can be
//! removed and added again between two listings, and a start that fails for its lack stores no offset. So every new
//! version of the publication's catalog row counts, even if it has the same operations, unless the
//! [tally](super::tally) shows that no other version lay in between.

use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::source::catalog::Publication;
use crate::source::change_events::publication::Operations;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct PublicationOptions {
    pub(crate) operations: Operations,
    /// The transaction that created the publication, or last changed its options.
    pub(crate) xid: Xid,
    /// The operations that the connector did not skip at that time.
    pub(crate) wanted: Operations,
    /// Whether they were read from an offset, and so can be of any age.
    pub(crate) is_restored: bool,
}

impl PublicationOptions {
    pub(crate) fn of(publication: &Publication, connector: &SourceConnector) -> Self {
        Self {
            operations: Operations::of(publication),
            xid: publication.xid,
            wanted: Operations::wanted(connector),
            is_restored: false,
        }
    }

    pub(crate) fn lack_wanted(self, connector: &SourceConnector) -> bool {
        !Operations::wanted(connector)
            .without(self.operations)
            .is_empty()
    }

    /// Whether the connector has skipped an operation that it wants now. A skipped truncate marks its table itself.
    pub(crate) fn skipped_wanted(self, connector: &SourceConnector) -> bool {
        !Operations::wanted(connector)
            .without(self.wanted.with(Operations::TRUNCATES))
            .is_empty()
    }

    /// Whether a wanted operation may have been missing at some time since `before`, in the same publication.
    pub(crate) fn may_have_lacked(self, before: Self, connector: &SourceConnector) -> bool {
        if self.xid == before.xid {
            return false;
        }
        // Adding truncates is advised, so an addition that a running connector sees within seconds counts as one change.
        let is_addition = !before.is_restored
            && self.operations != before.operations
            && before.operations.without(self.operations).is_empty();
        !is_addition || before.lack_wanted(connector)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: u8 = 0b1111;
    const NO_DELETES: u8 = 0b1011;
    const NO_TRUNCATES: u8 = 0b0111;

    fn options(bits: u8, xid: u32) -> PublicationOptions {
        PublicationOptions {
            operations: Operations::from_bits(bits),
            xid: Xid::new(xid),
            wanted: Operations::from_bits(NO_TRUNCATES),
            is_restored: false,
        }
    }

    #[test]
    fn a_skipped_operation_counts_once_it_is_wanted_unless_it_is_a_truncate() {
        for (wanted, skipped_now, expected) in [
            (NO_DELETES, "t", true),
            (NO_DELETES, "d", false),
            (ALL, "d,t", false),
            (NO_TRUNCATES, "none", false),
        ] {
            let connector = SourceConnector::for_test(&[
                ("change.events", "true"),
                ("skipped.operations", skipped_now),
            ]);
            let before = PublicationOptions {
                wanted: Operations::from_bits(wanted),
                ..options(ALL, 1)
            };
            assert_eq!(before.skipped_wanted(&connector), expected, "{skipped_now}");
        }
    }

    #[test]
    fn every_alteration_counts_except_a_witnessed_addition_of_unwanted_operations() {
        let connector = SourceConnector::for_test(&[("change.events", "true")]);
        let restored = PublicationOptions {
            is_restored: true,
            ..options(NO_TRUNCATES, 1)
        };
        for (before, now, expected) in [
            (options(ALL, 1), options(ALL, 1), false),
            (restored, options(NO_TRUNCATES, 1), false),
            (options(NO_TRUNCATES, 1), options(ALL, 2), false),
            (restored, options(ALL, 2), true),
            (options(ALL, 1), options(ALL, 2), true),
            (options(ALL, 1), options(NO_DELETES, 2), true),
            (options(NO_DELETES, 1), options(ALL, 2), true),
        ] {
            assert_eq!(
                now.may_have_lacked(before, &connector),
                expected,
                "{before:?} {now:?}"
            );
        }
    }
}
