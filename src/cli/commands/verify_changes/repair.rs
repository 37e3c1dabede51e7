//! Hands the suspects of a comparison to the running connector, and compares their tables again.

use std::collections::{BTreeMap, BTreeSet};

use hyper::StatusCode;
use serde::de::DeserializeOwned;

use crate::cli::commands::connector_api::{Answer, ConnectorApi, TableSelection};
use crate::cli::delivery::VerifyChanges;
use crate::common::error::Failure;
use crate::common::log::progress;
use crate::common::text::escape_line;
use crate::config::syntax::key_list::{DEFAULT_MAX_DELETES, ListedKey, batches};
use crate::config::table_expression;
use crate::observability::SnapshotPhase;
use crate::verify::changes::{Comparison, KeyStatus, Report, Selection, TableKey, TableReport};
use crate::worker::herder::DeletedOldKeys;
use crate::worker::http::snapshot_bodies::{OldKeysRequest, Receipt};

/// How often a repair goes on for rows that only a later comparison has found. Writers can keep producing such
/// rows, since each change of a key leaves a placeholder for a TOAST value.
const MAX_FOLLOW_UPS: u32 = 2;

/// What the connector has published.
#[derive(Debug, Default)]
pub(super) struct Repaired {
    pub(super) rows: u64,
    pub(super) deletes: u64,
    /// `--max-deletes` would have to be this large, so no delete was asked for.
    pub(super) needed_deletes: Option<u64>,
    /// A topic with orphaned keys may have another connector's records, so no default applies.
    pub(super) may_be_shared: bool,
    /// How many rows were not asked for, because the records that they replace could be another connector's.
    pub(super) withheld_rows: u64,
    /// The tables whose old keys were deleted from a topic with several partitions.
    pub(super) second_snapshots: BTreeSet<String>,
    /// Why requests have failed, each with its table.
    pub(super) failures: BTreeSet<(String, String)>,
}

/// Leaves the result of the last comparison of each table in `report`.
pub(super) async fn repair(
    api: &ConnectorApi,
    comparison: &Comparison<'_>,
    report: &mut Report,
    options: &VerifyChanges,
) -> Result<Repaired, Failure> {
    let max_deletes = options.max_deletes;
    let mut repairer = Repairer {
        api,
        max_deletes: max_deletes.unwrap_or(DEFAULT_MAX_DELETES),
        owns_topics: max_deletes.is_some(),
        done: Repaired::default(),
    };
    let mut needed: u64 = report.tables.values().map(needed_deletes).sum();
    let mut found = report.tables.values();
    let mut may_be_shared = found.any(|it| it.repair.may_be_shared && needed_deletes(it) > 0);
    for table in report.tables.values() {
        if options.delete_old_keys
            && let Ok(old) = table.deletable_old_keys()
        {
            needed += table.old_key_count();
            may_be_shared |= old.may_be_shared;
        }
    }
    let is_allowed = needed <= repairer.max_deletes && (repairer.owns_topics || !may_be_shared);
    repairer.done.needed_deletes = (!is_allowed).then_some(needed);
    repairer.done.may_be_shared = may_be_shared;
    if options.delete_old_keys && is_allowed {
        let tables = repairer.delete_old_keys(report).await?;
        if !tables.is_empty() {
            let again = comparison.compare(&Selection::Named(tables)).await?;
            report.tables.extend(again.tables);
        }
    }
    let suspects = |report: &Report| report.count(|it| it.is_difference() || it.needs_row());
    let mut follow_ups = 0;
    repairer.allow_unmarked_rows(report);
    loop {
        let before = suspects(report);
        let is_cut = report.tables.values().any(|it| it.repair.is_cut);
        let Requested { tables, rows } = repairer.request(report).await?;
        if tables.is_empty() {
            break;
        }
        progress!(tables = tables.len(), "comparing the repaired tables again");
        let again = comparison.compare(&Selection::Named(tables)).await?;
        report.tables.extend(again.tables);
        repairer.allow_unmarked_rows(report);
        if is_cut && suspects(report) < before {
            continue;
        }
        // A row can move to another key after its table was read, or during the repair.
        let mut remaining = report.tables.values().flat_map(|it| &it.repair.rows);
        let has_new_rows = remaining.any(|key| !rows.contains(key));
        if !has_new_rows || follow_ups == MAX_FOLLOW_UPS {
            break;
        }
        follow_ups += 1;
    }
    if !repairer.owns_topics {
        let repairable = report.tables.values().filter(|it| !it.repair.is_empty());
        repairer.done.withheld_rows = repairable.map(|it| it.risks.unmarked_rows).sum();
    }
    Ok(repairer.done)
}

/// Also counts the orphaned keys that only a later comparison will list.
fn needed_deletes(table: &TableReport) -> u64 {
    if table.repair.is_cut {
        table
            .count(|it| it == KeyStatus::Orphaned)
            .saturating_sub(table.old_key_count())
    } else {
        table.repair.deletes.len() as u64
    }
}

/// What one pass of a repair has asked the connector for.
#[derive(Default)]
struct Requested {
    /// The tables that must be compared again.
    tables: BTreeSet<String>,
    /// The rows that were named by their keys.
    rows: BTreeSet<TableKey>,
}

struct Repairer<'a> {
    api: &'a ConnectorApi,
    max_deletes: u64,
    /// With `--max-deletes`, the operator vouches that records without a mark are this connector's. A value of 0 thus
    /// lets a repair replace those records, and allows no deletes.
    owns_topics: bool,
    done: Repaired,
}

impl Repairer<'_> {
    /// Adds the rows with unmarked records to those that are requested, if the operator vouches for the topics.
    fn allow_unmarked_rows(&self, report: &mut Report) {
        if self.owns_topics {
            for table in report.tables.values_mut() {
                table.repair.rows.append(&mut table.repair.unmarked_rows);
            }
        }
    }

    /// Returns the tables that have got their tombstones and a snapshot.
    async fn delete_old_keys(&mut self, report: &Report) -> Result<BTreeSet<String>, Failure> {
        let mut tables = BTreeSet::new();
        for (table, found) in &report.tables {
            let Ok(old) = found.deletable_old_keys() else {
                continue;
            };
            progress!(table, keys = found.old_key_count(), "deleting old keys");
            let allowed = self.max_deletes.saturating_sub(self.done.deletes);
            let request = OldKeysRequest::Start {
                table: table.clone(),
                max_deletes: self.owns_topics.then_some(allowed),
            };
            let answer = self.api.delete_old_keys(&request).await?;
            let Some(deleted) = self.unless_refused::<DeletedOldKeys>(table, answer)? else {
                continue;
            };
            self.done.deletes += deleted.deletes;
            tables.insert(table.clone());
            if old.has_several_partitions {
                self.done
                    .second_snapshots
                    .extend(found.snapshot_names.iter().cloned());
            }
            self.wait_for_snapshots(table, &deleted.tables).await?;
        }
        Ok(tables)
    }

    async fn request(&mut self, report: &mut Report) -> Result<Requested, Failure> {
        let mut tables = BTreeSet::new();
        let mut rows = BTreeSet::new();
        let mut has_asked = false;
        for (table, found) in &mut report.tables {
            let repair = &mut found.repair;
            let mut keys = std::mem::take(&mut repair.deletes);
            if self.done.needed_deletes.is_some() || (repair.may_be_shared && !self.owns_topics) {
                keys.clear();
            }
            rows.extend(repair.rows.iter().cloned());
            keys.append(&mut repair.rows);
            let all_rows =
                repair.needs_snapshot && (self.owns_topics || found.risks.unmarked_rows == 0);
            let is_asked = all_rows || !keys.is_empty();
            if is_asked {
                progress!(table, keys = keys.len(), all_rows, "repairing");
            }
            if all_rows {
                let names = found.snapshot_names.iter();
                let selection = TableSelection {
                    tables: names.map(|it| table_expression(it)).collect(),
                    ..TableSelection::default()
                };
                self.snapshot(table, &selection).await?;
            }
            self.named_keys(table, keys, repair.is_of_partitions)
                .await?;
            tables.extend((is_asked || repair.is_cut).then(|| table.clone()));
            has_asked |= is_asked;
        }
        if !has_asked {
            return Ok(Requested::default());
        }
        Ok(Requested { tables, rows })
    }

    /// `unit` is the name in the report, which is the root's for merged partitions.
    async fn named_keys(
        &mut self,
        unit: &str,
        keys: Vec<TableKey>,
        is_of_partitions: bool,
    ) -> Result<(), Failure> {
        let mut by_table = BTreeMap::<String, Vec<ListedKey>>::new();
        for (number, TableKey { table, key }) in (1..).zip(keys) {
            by_table.entry(table).or_default().push((number, key));
        }
        for (table, keys) in &by_table {
            for batch in
                batches(keys).map_err(|_| Failure::config("a key is longer than 48 KiB"))?
            {
                let selection = TableSelection {
                    tables: vec![table_expression(table)],
                    keys: Some(batch.iter().map(|(_, key)| key.clone()).collect()),
                    max_deletes: Some(self.max_deletes.saturating_sub(self.done.deletes)),
                    pin_to_partition: is_of_partitions,
                    ..TableSelection::default()
                };
                self.snapshot(unit, &selection).await?;
            }
        }
        Ok(())
    }

    async fn snapshot(&mut self, table: &str, selection: &TableSelection) -> Result<(), Failure> {
        let answer = self.api.post("snapshots", selection).await?;
        let Some(receipt) = self.unless_refused::<Receipt>(table, answer)? else {
            return Ok(());
        };
        if !receipt.omitted.is_empty() || !receipt.refused.is_empty() {
            self.add_failure(table, &receipt.message);
        }
        self.wait_for_snapshots(table, &receipt.tables).await
    }

    /// A refusal concerns only this request, so the others continue.
    fn unless_refused<T: DeserializeOwned>(
        &mut self,
        table: &str,
        answer: Answer,
    ) -> Result<Option<T>, Failure> {
        if answer.status == StatusCode::BAD_REQUEST {
            self.add_failure(table, &answer.message());
            return Ok(None);
        }
        answer.into_body().map(Some)
    }

    /// The snapshot of a partitioned `table` can be `queued` under the names of its partitions.
    async fn wait_for_snapshots(&mut self, table: &str, queued: &[String]) -> Result<(), Failure> {
        for ended in self.api.wait_for_snapshots(queued).await? {
            self.done.rows += ended.rows;
            self.done.deletes += ended.deletes;
            if ended.state != SnapshotPhase::Completed {
                let cause = ended.cause.unwrap_or_default();
                self.add_failure(table, &format!("{} {cause}", ended.state.label()));
            }
        }
        Ok(())
    }

    fn add_failure(&mut self, table: &str, cause: &str) {
        let cause = escape_line(cause.trim_end());
        self.done.failures.insert((table.to_owned(), cause));
    }
}
