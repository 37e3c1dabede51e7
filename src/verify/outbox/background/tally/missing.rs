//! The events that a run finds missing, and what has become of those that were missing before.

use std::collections::HashSet;

use crate::offset::{MissingEvents, XidRanges};
use crate::verify::outbox::background::absence::Outcome;
use crate::verify::outbox::background::row_class::{Judge, RowClass, RowFacts};
use crate::verify::outbox::fingerprints::Fingerprint;
use crate::verify::outbox::report::LISTED_IDS;

/// The most missing events whose fingerprints a process remembers (5 MB). The stored offset has
/// only the first few.
const FINGERPRINTS_KEPT: usize = 450_000;
const FINGERPRINTS_STORED: usize = 64;

#[derive(Debug, Default)]
pub(in crate::verify::outbox::background) struct MissingRows {
    pub(in crate::verify::outbox::background) count: u64,
    pub(in crate::verify::outbox::background) ids: Vec<String>,
    pub(in crate::verify::outbox::background) fingerprints: HashSet<Fingerprint>,
    /// The run has found a missing event that was not missing before.
    pub(in crate::verify::outbox::background) has_new: bool,
    /// A row counts as missing only because the server's statistics, which can lag, show it to be a new
    /// insert.
    pub(super) rests_on_statistics: bool,
    xids: XidRanges,
    /// The fingerprints of the events that earlier verification runs have found missing, and whose
    /// outbox rows still exist.
    seen: HashSet<Fingerprint>,
    unidentified: Unidentified,
}

/// Counts, by outcome, the outbox rows that may belong to events which earlier verification runs
/// have counted as missing without remembering their fingerprints.
#[derive(Debug, Default)]
struct Unidentified {
    missing: u64,
    found: u64,
    absent: u64,
}

pub(super) struct NoLongerMissing {
    /// How many missing events without a remembered fingerprint are in Kafka now.
    pub(super) repaired: u64,
    /// How many events that were missing from Kafka have had their outbox rows deleted before a
    /// repair could publish them.
    pub(super) gone: u64,
}

impl MissingRows {
    pub(super) fn add(
        &mut self,
        judge: &Judge<'_>,
        row: &RowFacts,
        id: &str,
        class: RowClass,
        outcome: Outcome,
    ) {
        if class == RowClass::Missing {
            self.seen.insert(row.fingerprint);
        } else if judge.may_be_missing(row) {
            match (class, outcome) {
                (RowClass::Questioned, Outcome::Verified) => self.unidentified.found += 1,
                (_, Outcome::Verified) => {}
                (_, Outcome::Missing) => self.unidentified.missing += 1,
                _ => self.unidentified.absent += 1,
            }
        }
        if outcome != Outcome::Missing {
            return;
        }
        self.has_new |= class != RowClass::Missing && !judge.may_be_missing(row);
        self.rests_on_statistics |= class == RowClass::NewByStatistics;
        let has_room = self.fingerprints.len() < FINGERPRINTS_KEPT;
        if has_room && !self.fingerprints.insert(row.fingerprint) {
            return;
        }
        self.count += 1;
        self.xids.add(row.xid);
        if self.ids.len() < LISTED_IDS {
            self.ids.push(id.to_owned());
        }
    }

    /// A lower bound for the number of previously missing events whose rows still exist, and that
    /// are no longer missing.
    pub(super) fn resolved_rows(&self) -> u64 {
        (self.seen.len() as u64).saturating_sub(self.count)
    }

    /// Counts the previously missing events that were repaired or have lost their rows.
    pub(super) fn repaired_and_gone(
        &self,
        judge: &Judge<'_>,
        is_recent: impl Fn(Fingerprint) -> bool,
    ) -> NoLongerMissing {
        let is_gone = |record: &&Fingerprint| !self.seen.contains(*record) && !is_recent(**record);
        let identified_gone = judge.known_missing.iter().filter(is_gone).count() as u64;
        // Only numbers tell what has become of the others.
        let rows = &self.unidentified;
        let resolved = judge.unidentified_missing().saturating_sub(rows.missing);
        let may_be_gone = rows.absent + judge.vanished().unwrap_or(resolved);
        let repaired = resolved.saturating_sub(may_be_gone).min(rows.found);
        NoLongerMissing {
            repaired,
            gone: identified_gone + resolved - repaired,
        }
    }

    pub(super) fn to_store(&self, earlier: Option<&MissingEvents>) -> Option<MissingEvents> {
        let fingerprints = self.fingerprints.iter().take(FINGERPRINTS_STORED);
        (self.count > 0).then(|| MissingEvents {
            count: self.count,
            xids: self.xids.clone(),
            fingerprints: fingerprints.map(|record| record.to_stored()).collect(),
            lost_topics: earlier.map(|it| it.lost_topics.clone()).unwrap_or_default(),
        })
    }
}
