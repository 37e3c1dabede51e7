//! What a comparison has found, and what follows from it. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::evidence::ComparedRoot;
use super::old_keys::OldKeys;
use super::risks::{Risk, Risks};
use super::subjects::{Subject, TopicSource};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::table::Oid;
use crate::config::syntax::key_list::KeyTerms;
use crate::observability::ComparisonVerdict as Verdict;
use crate::source::incremental::Key;
use crate::source::tables::TableVersion;

/// How many keys of each state a table's report lists.
pub(super) const LISTED_KEYS: usize = 1_000;

/// How the records of one key in a topic compare with the row of that key in the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyStatus {
    Equal,
    /// The key got a record during the comparison.
    Changed,
    /// The key has a row, and no live record.
    Missing,
    Stale,
    /// The key has a live record, and no row.
    Orphaned,
    /// The key's row cannot become a record, or is too large to replace what the topic has.
    Poison,
    /// The key's records have only a placeholder for a TOAST value, or its last record has null for one.
    Incomplete,
    /// The key has no record, in a topic that need not have every row.
    Expired,
    /// The key's records in different partitions, or with different encodings of the key, disagree.
    Unordered,
    /// The key's last record is of another producer, or in another format.
    Foreign,
}

impl KeyStatus {
    pub(crate) const ALL: [Self; 10] = [
        Self::Equal,
        Self::Changed,
        Self::Missing,
        Self::Stale,
        Self::Orphaned,
        Self::Poison,
        Self::Incomplete,
        Self::Expired,
        Self::Unordered,
        Self::Foreign,
    ];

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Equal => "equal",
            Self::Changed => "changed",
            Self::Missing => "missing",
            Self::Stale => "stale",
            Self::Orphaned => "orphaned",
            Self::Poison => "poison",
            Self::Incomplete => "incomplete",
            Self::Expired => "expired",
            Self::Unordered => "unordered",
            Self::Foreign => "foreign",
        }
    }

    /// Whether the topic is certainly wrong.
    pub(crate) fn is_difference(self) -> bool {
        matches!(
            self,
            Self::Missing | Self::Stale | Self::Orphaned | Self::Poison
        )
    }

    /// Whether publishing the key's row repairs it.
    pub(crate) fn needs_row(self) -> bool {
        matches!(self, Self::Missing | Self::Stale | Self::Incomplete)
    }

    /// What such keys have that keeps them from being proven either way.
    fn doubt(self) -> Option<&'static str> {
        Some(match self {
            Self::Incomplete => "only a placeholder or null for a TOAST value",
            Self::Expired => "no record, which may have expired or never have been published",
            Self::Unordered => {
                "different records in several partitions, or with several key schemas"
            }
            Self::Foreign => "a last record of another producer, or in another format",
            _ => return None,
        })
    }
}

/// A key whose row must be found again.
#[derive(Clone, Copy)]
pub(super) struct Suspect {
    pub(super) state: KeyStatus,
    pub(super) risk: Risk,
}

#[derive(Debug, Default)]
pub(crate) struct TableReport {
    pub(crate) topic: Option<String>,
    /// The table, or its merged partitions, when the comparison began.
    pub(super) versions: Vec<TableVersion>,
    /// The names by which a snapshot selects all its rows.
    pub(crate) snapshot_names: BTreeSet<String>,
    /// Why the table was not compared.
    pub(crate) refusal: Option<TableRefusal>,
    /// Retention has removed records, and with them any sign of an orphaned key.
    pub(crate) has_lost_start: bool,
    /// Consumers get no deletes, so they are meant to keep the orphaned keys.
    pub(super) drops_deletes: bool,
    /// Why the topic need not have the rows from before the connector.
    pub(crate) without_snapshot: Option<String>,
    pub(crate) counts: BTreeMap<KeyStatus, u64>,
    /// In how many keys each column is stale or incomplete.
    pub(crate) columns: BTreeMap<(KeyStatus, String), u64>,
    /// Some keys, as their records have them.
    pub(crate) keys: BTreeMap<KeyStatus, Vec<String>>,
    pub(crate) risks: Risks,
    /// `None` unless the table's key has changed.
    pub(super) old_keys: Option<OldKeys>,
    pub(crate) repair: Repair,
}

#[derive(Debug)]
pub(crate) struct TableRefusal {
    pub(crate) cause: RefusalCause,
    pub(crate) message: Diagnostic,
}

/// Why a table cannot be compared, and so cannot be repaired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefusalCause {
    /// The settings give it records that no comparison can match with its rows.
    UnsupportedRecords,
    /// The publication lacks only operations that the connector skips.
    SkipsOperations,
    /// The publication lacks inserts, updates or deletes that the connector wants.
    LacksOperations,
    LacksPrivilege,
    NoKey,
    /// A mask or a filter no longer applies to it.
    LostRule,
    Unpublished,
    /// A dropped or detached partition may have left rows in another topic.
    FormerPartitions,
    /// The table's definition has changed during each try.
    Unsteady,
    /// Any other error of configuration while its rows are read or converted. A snapshot would fail too.
    Unreadable,
}

impl RefusalCause {
    /// Whether the table can be compared later, without a change of the records that its consumers get.
    pub(super) fn is_fixable(self) -> bool {
        match self {
            Self::UnsupportedRecords | Self::SkipsOperations => false,
            Self::LacksOperations
            | Self::LacksPrivilege
            | Self::NoKey
            | Self::LostRule
            | Self::Unpublished
            | Self::FormerPartitions
            | Self::Unsteady
            | Self::Unreadable => true,
        }
    }
}

impl TableRefusal {
    pub(super) fn new(cause: RefusalCause, message: impl Into<Diagnostic>) -> Self {
        Self {
            cause,
            message: message.into(),
        }
    }

    pub(super) fn unsupported(message: impl Into<Diagnostic>) -> Self {
        Self::new(RefusalCause::UnsupportedRecords, message)
    }
}

/// A key as Postgres spells it, and the `schema.table` under which it is to be published.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TableKey {
    pub(crate) table: String,
    pub(crate) key: Key,
}

/// What the connector is to be asked for.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    /// The tables of its keys are partitions.
    pub(crate) is_of_partitions: bool,
    pub(crate) rows: Vec<TableKey>,
    /// By the `schema.table` of each of the unit's tables, its OID and the definition under which its keys were read.
    pub(super) key_terms: BTreeMap<String, (Oid, KeyTerms)>,
    /// More rows, which would replace records that could be another connector's.
    pub(crate) unmarked_rows: Vec<TableKey>,
    /// The rows are too many to name, their keys cannot be named, or they look like those of expired records.
    pub(crate) needs_snapshot: bool,
    pub(crate) deletes: Vec<TableKey>,
    /// Nothing shows that the orphaned keys are not another connector's.
    pub(crate) may_be_shared: bool,
    /// How many keys cannot be repaired, by cause.
    pub(crate) refused: BTreeMap<String, u64>,
    /// The steps after which its keys can be named.
    pub(crate) steps: Vec<Step>,
    /// A delete would have other key bytes than its record, and creating a dropped partition again cannot help.
    pub(super) has_other_key_bytes: bool,
    /// A delete would go to another Kafka partition than a record of its key.
    pub(super) has_other_partition: bool,
    /// It lacks keys, which the next comparison will list.
    pub(crate) is_cut: bool,
}

impl Repair {
    pub(crate) fn is_empty(&self) -> bool {
        self.named_rows() == 0 && self.deletes.is_empty() && !self.needs_snapshot
    }

    pub(super) fn named_rows(&self) -> u64 {
        (self.rows.len() + self.unmarked_rows.len()) as u64
    }

    pub(super) fn clear_rows(&mut self) {
        self.rows.clear();
        self.unmarked_rows.clear();
    }

    pub(crate) fn refuse(&mut self, cause: &str, keys: u64) {
        if keys > 0 {
            *self.refused.entry(cause.to_owned()).or_default() += keys;
        }
    }
}

impl TableReport {
    pub(super) fn refused(refusal: TableRefusal) -> Self {
        Self {
            refusal: Some(refusal),
            ..Self::default()
        }
    }

    pub(crate) fn count(&self, is_counted: impl Fn(KeyStatus) -> bool) -> u64 {
        let counts = self.counts.iter().filter(|(state, _)| is_counted(**state));
        counts.map(|(_, count)| count).sum()
    }

    pub(crate) fn is_refused_for(&self, cause: RefusalCause) -> bool {
        self.refusal
            .as_ref()
            .is_some_and(|refusal| refusal.cause == cause)
    }

    /// Whether some rows have no record, and a whole snapshot is wanted, does no harm and can complete.
    pub(super) fn can_publish_expired_rows(&self) -> bool {
        self.counts.contains_key(&KeyStatus::Expired)
            && self.without_snapshot.is_none()
            && self.risks.snapshot_harm().is_none()
            && !self.counts.contains_key(&KeyStatus::Poison)
    }

    /// Counts this many orphaned keys as changed, because their records are gone.
    pub(super) fn withdraw_orphans(&mut self, gone: u64) {
        *self.counts.entry(KeyStatus::Orphaned).or_default() -= gone;
        *self.counts.entry(KeyStatus::Changed).or_default() += gone;
        self.counts.retain(|_, count| *count > 0);
    }

    /// Lists the key, and adds its row to the repair unless that would do harm.
    pub(super) fn add_suspect(
        &mut self,
        suspect: Suspect,
        record_key: &[u8],
        table_key: Option<TableKey>,
    ) {
        let Suspect { state, risk } = suspect;
        self.list_key(state, record_key);
        if !state.needs_row() || risk.protects_null(state) {
            return;
        }
        if risk.is_unmarked {
            self.repair.unmarked_rows.extend(table_key);
        } else {
            self.repair.rows.extend(table_key);
        }
    }

    pub(super) fn list_key(&mut self, state: KeyStatus, key: &[u8]) {
        let keys = self.keys.entry(state).or_default();
        if keys.len() < LISTED_KEYS {
            keys.push(String::from_utf8_lossy(key).into_owned());
        }
    }

    /// What keeps a table without differences from being verified.
    pub(crate) fn limits(&self) -> Vec<String> {
        let mut limits = Vec::new();
        if let Some(refusal) = &self.refusal {
            let mut message = refusal.message.clone();
            // The advice below the tables has the steps.
            message.steps.clear();
            limits.push(format!("not compared: {message}"));
        }
        if self.has_lost_start {
            let text = "the topic has lost its start, so orphaned keys whose records have expired cannot be found";
            limits.push(text.to_owned());
        }
        for (state, count) in &self.counts {
            let verb = if *count == 1 { "has" } else { "have" };
            limits.extend(
                state
                    .doubt()
                    .map(|doubt| format!("{count} of its keys {verb} {doubt}")),
            );
        }
        let has_expired = self.counts.contains_key(&KeyStatus::Expired);
        limits.extend(self.without_snapshot.clone().filter(|_| has_expired));
        limits
    }
}

/// By `schema.table`.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) tables: BTreeMap<String, TableReport>,
    pub(crate) subjects: BTreeMap<String, Subject>,
    /// All captured tables with a fixed topic, also those that were not selected for the comparison.
    pub(crate) sources: BTreeMap<String, TopicSource>,
    pub(super) roots: Vec<ComparedRoot>,
}

impl Report {
    pub(crate) fn count(&self, is_counted: impl Fn(KeyStatus) -> bool) -> u64 {
        self.tables.values().map(|it| it.count(&is_counted)).sum()
    }

    pub(crate) fn verdict(&self) -> Verdict {
        if self.count(KeyStatus::is_difference) > 0 {
            Verdict::Different
        } else if self.tables.values().any(|it| !it.limits().is_empty()) {
            Verdict::PartlyVerified
        } else {
            Verdict::Verified
        }
    }
}
