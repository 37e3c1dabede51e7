//! Folds the scratch files, and counts the findings of each table.

use std::collections::{BTreeMap, HashSet};

use super::fold::{Finding, Fold};
use super::old_keys::OldKeys;
use super::report::{KeyStatus, LISTED_KEYS, Suspect};
use super::risks::Risks;
use super::scratch::{BUCKETS, Entry, Kind, Scratch};
use super::topics::RecordPosition;
use crate::common::error::Failure;
use crate::common::record::FastMap;

/// How many keys with a row, and how many without one, a comparison keeps in memory.
pub(crate) const MAX_SUSPECTS: usize = 100_000;

/// What has been read, apart from the records that arrived meanwhile.
pub(super) struct Evidence {
    pub(super) rows: Scratch,
    pub(super) history: Scratch,
    /// By the number of the table.
    pub(super) tables: Vec<Extent>,
}

/// How much of a table and its topic has been read.
#[derive(Clone, Default)]
pub(super) struct Extent {
    /// Otherwise its definition has changed.
    pub(super) is_read: bool,
    /// The log start offset of each partition after the scan.
    pub(super) starts: BTreeMap<i32, i64>,
    /// The topic should have a record for each row.
    pub(super) has_every_row: bool,
    /// A row's last record may have an old key.
    pub(super) has_changed_key: bool,
    /// How many columns its records have.
    pub(super) width: usize,
}

#[derive(Default)]
pub(super) struct TableTally {
    pub(super) counts: BTreeMap<KeyStatus, u64>,
    /// By the index of the field.
    pub(super) columns: BTreeMap<(KeyStatus, usize), u64>,
    /// The keys whose rows must be found again.
    pub(super) suspects: FastMap<u128, Suspect>,
    /// The hashes of those rows.
    pub(super) suspect_rows: HashSet<u32>,
    pub(super) risks: Risks,
    pub(super) old_keys: OldKeys,
    /// Changes from before the key's migration have arrived during the comparison.
    pub(super) has_late_old_keys: bool,
}

pub(super) struct Tally {
    pub(super) tables: Vec<TableTally>,
    /// The last record of each orphaned key, sorted, and whether the key has records elsewhere too.
    pub(super) orphans: Vec<(RecordPosition, bool)>,
    suspects: usize,
}

impl Evidence {
    /// Without the `later` records a key may only seem to differ, so the result is `None` at the first such key.
    pub(super) fn tally(&self, later: Option<&Scratch>) -> Result<Option<Tally>, Failure> {
        let mut tally = Tally {
            tables: self.tables.iter().map(|_| TableTally::default()).collect(),
            orphans: Vec::new(),
            suspects: 0,
        };
        let extent = |table: u32| &self.tables[table as usize];
        // Retention may have overtaken the scan, and removed the records that follow these.
        let is_retained = |entry: &Entry<'_>| {
            let (partition, offset) = entry.position;
            extent(entry.table)
                .starts
                .get(&partition)
                .is_some_and(|start| offset >= *start)
        };
        let mut fold = Fold::default();
        for bucket in 0..BUCKETS {
            self.rows.read(bucket, |entry| {
                let old_keys = &mut tally.tables[entry.table as usize].old_keys;
                old_keys.unpublishable_rows +=
                    u64::from(matches!(entry.kind, Kind::Unusable | Kind::Oversized));
                fold.add_row(entry);
            })?;
            self.history.read(bucket, |entry| {
                if is_retained(entry) {
                    fold.add_record(entry);
                }
            })?;
            if let Some(later) = later {
                later.read(bucket, |entry| fold.add_later_record(entry))?;
            }
            let findings = fold.drain(
                |table| extent(table).has_every_row,
                |table| extent(table).width,
            );
            for mut finding in findings.filter(|it| extent(it.table).is_read) {
                if later.is_none() && finding.state != KeyStatus::Equal {
                    return Ok(None);
                }
                // Nothing links a row to the record of its old key, which may have the null.
                finding.risk.has_right_null |=
                    finding.state == KeyStatus::Missing && extent(finding.table).has_changed_key;
                tally.add(&finding);
            }
        }
        tally.orphans.sort_unstable();
        Ok(Some(tally))
    }
}

impl Tally {
    fn add(&mut self, finding: &Finding) {
        let table = &mut self.tables[finding.table as usize];
        let state = finding.state;
        let risk = finding.risk;
        table.risks.add(state, risk);
        *table.counts.entry(state).or_default() += 1;
        for column in &finding.columns {
            *table.columns.entry((state, *column)).or_default() += 1;
        }
        table.has_late_old_keys |= finding.is_old && state == KeyStatus::Changed;
        if finding.is_old && state == KeyStatus::Orphaned {
            table.old_keys.add(finding.positions[0]);
            // An old key is read again only to be listed.
            if table.old_keys.count > LISTED_KEYS as u64 {
                return;
            }
        }
        // Withheld rows are only listed, and must leave room for those that can be repaired.
        if risk.protects_null(state) && table.counts[&state] > LISTED_KEYS as u64 {
            return;
        }
        if (state.needs_row() || state == KeyStatus::Poison) && self.suspects < MAX_SUSPECTS {
            table.suspects.insert(finding.key, Suspect { state, risk });
            table.suspect_rows.extend(finding.row_hashes.iter());
            self.suspects += 1;
        } else if state == KeyStatus::Orphaned && self.orphans.len() < MAX_SUSPECTS {
            let position = (finding.table, finding.positions[0]);
            self.orphans.push((position, finding.positions.len() > 1));
        }
    }
}
