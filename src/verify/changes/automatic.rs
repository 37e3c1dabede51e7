//! The comparison that a running connector starts by itself. It differs from the command's only in its limits, and in
//! that its repair has no deletes and replaces no record that could be another connector's. It can
//! therefore also judge the rows of a connector that drops deletes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::report::{KeyStatus, TableReport};
use super::units::Unit;
use super::{Comparison, Selection};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::syntax::key_list::{KeyTerms, ListedKey, batches};
use crate::source::incremental::{Scan, Wanted};
use crate::source::tables::{CapturedTable, TableResult};

/// How many records are read for each row that `migration.snapshot.max.rows` allows.
const RECORDS_PER_ROW: u64 = 10;

pub(crate) struct AutomaticFindings {
    pub(crate) results: Vec<TableResult>,
    /// By the OID of a table, the snapshots that publish its missing and stale rows. One of merged partitions has an
    /// empty list if only the others differ.
    pub(crate) repairs: BTreeMap<Oid, Vec<(Wanted, Scan)>>,
    /// The `schema.table` of each table that was not compared, and why.
    pub(crate) refusals: Vec<(String, String)>,
}

impl Comparison<'_> {
    /// Compares the tables with these `oids`. A partitioned table stands for its partitions.
    ///
    /// # Errors
    /// Also if they have over `max_rows` rows in all, or their topics have too many records.
    pub(crate) async fn compare_automatically(
        &mut self,
        oids: BTreeSet<Oid>,
        max_rows: u64,
    ) -> Result<AutomaticFindings, Failure> {
        self.is_automatic = true;
        self.max_rows = max_rows;
        let report = self.compare(&Selection::Oids(oids)).await?;
        let mut repairs = BTreeMap::new();
        let mut refusals = Vec::new();
        for (label, table) in &report.tables {
            if let Some(refusal) = &table.refusal {
                refusals.push((label.clone(), refusal.message.to_string()));
            }
            // The statistics may have understated the table.
            if table.count(|state| state != KeyStatus::Orphaned) <= max_rows {
                repairs.extend(table.row_repairs());
            }
        }
        if !repairs.is_empty() && self.verify_hiding_rules().await.is_err() {
            repairs.clear();
        }
        Ok(AutomaticFindings {
            results: report.results(),
            repairs,
            refusals,
        })
    }

    /// How long it has waited for the connector, which has put no load on a server.
    pub(crate) fn waited(&self) -> Duration {
        *self.waited.lock()
    }

    /// Records are counted as they are read, because the offsets of a compacted topic do not show their number.
    pub(super) fn max_records(&self) -> u64 {
        self.max_rows.saturating_mul(RECORDS_PER_ROW)
    }

    pub(super) fn verify_row_limit(&self, units: &[Unit<'_>]) -> Result<(), Failure> {
        let tables = units.iter().flat_map(Unit::tables);
        if tables.map(CapturedTable::row_count).sum::<u64>() > self.max_rows {
            return Err(Failure::config(
                "it has more rows than migration.snapshot.max.rows",
            ));
        }
        Ok(())
    }
}

impl TableReport {
    /// See [`AutomaticFindings::repairs`]. Empty if no row may be published.
    fn row_repairs(&self) -> BTreeMap<Oid, Vec<(Wanted, Scan)>> {
        let repair = &self.repair;
        let mut repairs = BTreeMap::new();
        let takes_snapshot = repair.needs_snapshot && self.risks.unmarked_rows == 0;
        if !takes_snapshot && repair.rows.is_empty() {
            return repairs;
        }
        for (label, (oid, terms)) in &repair.key_terms {
            let snapshots = repairs.entry(*oid).or_default();
            if takes_snapshot {
                snapshots.push((Wanted::All, Scan::default()));
                continue;
            }
            let rows = repair.rows.iter().filter(|row| row.table == *label);
            let keys: Vec<ListedKey> = rows.map(|row| row.key.clone()).enumerate().collect();
            for batch in batches(&keys).unwrap_or_default() {
                let terms = KeyTerms {
                    id: uuid::Uuid::new_v4().to_string(),
                    ..terms.clone()
                };
                let keys = batch.iter().map(|(_, key)| key.clone()).collect();
                snapshots.push((Wanted::Keys(terms), Scan::of_keys(keys)));
            }
        }
        repairs
    }
}
