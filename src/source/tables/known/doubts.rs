//! Which tables the connector has yet to compare with their topics, and which differences it must not report.
//!
//! A table awaits a comparison if it has a new mark, or a *doubt*: its data file was replaced, or a standby has taken
//! over from a process that may still deliver old records. A doubt is no warning, because `VACUUM FULL` and pg_repack
//! cause one too.
//!
//! A difference that consumers are meant to keep would be found again after each such maintenance. It is therefore
//! remembered until a comparison has ruled it out, or a whole snapshot has replaced the values.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::KnownTables;
use crate::common::table::Oid;
use crate::observability::MarkKind;

/// The offset stores this under these names. Each set has the OIDs of tables.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Doubts {
    pub(crate) doubted: BTreeSet<Oid>,
    /// Their marks have a cause that no automatic comparison has examined.
    pub(crate) newly_marked: BTreeSet<Oid>,
    /// Their topics may have keys without a row, because a truncate was streamed or that warning was dismissed.
    pub(crate) kept_rows: BTreeSet<Oid>,
    /// A warning of stale values or missing rows was dismissed, so no automatic repair may publish them.
    pub(crate) kept_values: BTreeSet<Oid>,
    /// The wall clock time at which all tables get a doubt because of a takeover.
    pub(crate) takeover_due_ms: Option<i64>,
    /// The process that has stored this has stopped, and Kafka had acknowledged all its records.
    pub(crate) has_stopped: bool,
    /// They have got a doubt or a cause since the last comparison began. `None` before the first one.
    #[serde(skip)]
    renewed: Option<BTreeSet<Oid>>,
}

impl Doubts {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns a copy without what the offset omits.
    pub(crate) fn to_stored(&self) -> Self {
        Self {
            renewed: None,
            ..self.clone()
        }
    }

    pub(crate) fn add(&mut self, oid: Oid) {
        self.doubted.insert(oid);
        self.renew(oid);
    }

    pub(super) fn renew(&mut self, oid: Oid) {
        if let Some(renewed) = &mut self.renewed {
            renewed.insert(oid);
        }
    }

    /// Returns the tables that were renewed since the previous comparison began.
    pub(crate) fn begin_comparison(&mut self) -> BTreeSet<Oid> {
        self.renewed.replace(BTreeSet::new()).unwrap_or_default()
    }

    /// Whether the last comparison may be older than a doubt or a cause of the table `oid`.
    pub(crate) fn is_renewed(&self, oid: Oid) -> bool {
        self.renewed
            .as_ref()
            .is_some_and(|renewed| renewed.contains(&oid))
    }

    pub(crate) fn end(&mut self, oid: Oid) {
        self.doubted.remove(&oid);
        self.newly_marked.remove(&oid);
    }
}

impl KnownTables {
    pub(crate) fn awaits_comparison(&self, oid: Oid) -> bool {
        self.doubts.doubted.contains(&oid)
            || (self.doubts.newly_marked.contains(&oid) && self.is_marked(oid))
    }

    /// Returns the OIDs of the tables that await a comparison, in ascending order.
    pub(crate) fn awaiting_comparison(&self) -> impl Iterator<Item = Oid> {
        let doubts = &self.doubts;
        let oids = doubts.doubted.union(&doubts.newly_marked).copied();
        oids.filter(|oid| self.awaits_comparison(*oid))
    }

    /// Whether a snapshot or a repair of the table `oid` could publish values that its topic lacks.
    pub(crate) fn may_have_stale_values(&self, oid: Oid) -> bool {
        self.has_mark(oid, MarkKind::StaleValues)
            || self.awaits_comparison(oid)
            || self.doubts.kept_values.contains(&oid)
    }

    /// Remembers what the mark of the table `oid` warns of, which an operator is about to dismiss.
    pub(super) fn keep_differences(&mut self, oid: Oid) {
        let has_old_keys = self.has_mark(oid, MarkKind::OldKeys);
        if has_old_keys || self.has_mark(oid, MarkKind::LeftoverRows) {
            self.doubts.kept_rows.insert(oid);
        }
        if has_old_keys || self.has_mark(oid, MarkKind::StaleValues) || self.may_lack_rows(oid) {
            self.doubts.kept_values.insert(oid);
        }
        self.doubts.end(oid);
        self.doubts.renew(oid);
    }

    /// Remembers that an operator has dismissed a possible loss, which can concern any table.
    pub(crate) fn keep_all_differences(&mut self) {
        self.doubts.kept_rows.extend(self.entries.keys());
        self.doubts.kept_values.extend(self.entries.keys());
    }

    pub(crate) fn prune_doubts(&mut self) {
        let entries = &self.entries;
        let doubts = &mut self.doubts;
        doubts.kept_rows.retain(|oid| entries.contains_key(oid));
        doubts.kept_values.retain(|oid| entries.contains_key(oid));
        doubts
            .newly_marked
            .retain(|oid| entries.get(oid).is_some_and(|entry| entry.mark.is_some()));
    }
}
