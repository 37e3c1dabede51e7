//! Stops the snapshots whose tables were dropped, renamed or deselected, and passes them on to the tables that
//! still need the rows. A failure under the old name could never be made up for.
//!
//! An unfinished or failed snapshot starts over under a new name that is selected, unless it has named keys,
//! has failed with a condition, or a mask or filter no longer applies to the table. An unfinished one also
//! passes to a table that takes the old name.

use std::collections::{HashMap, HashSet};

use tracing::info;

use super::queue::{Queue, index_by_oid};
use crate::observability::{SnapshotPhase, TableSnapshot};
use crate::source::incremental::Wanted;
use crate::source::tables::CapturedTable;

/// A snapshot to queue in place of one whose table was renamed or replaced.
struct Successor<'t> {
    table: &'t CapturedTable,
    wanted: Wanted,
}

impl Queue {
    /// Stops the unfinished and failed snapshots whose tables were renamed or are missing from `tables`, and queues
    /// snapshots of the tables that took their place. Returns whether any snapshot was stopped.
    pub(super) fn stop_obsolete(&mut self, tables: &[CapturedTable]) -> bool {
        // The successors are queued last, because two tables may have swapped their names.
        let mut successors = Vec::new();
        let owed = self
            .work
            .jobs
            .select(|job| job.is_initial.then(|| (job.oid, job.table.clone())));
        let had_jobs = self.stop_obsolete_jobs(tables, &mut successors);
        let had_failures = self.stop_obsolete_failures(tables, &mut successors);
        for Successor { table, wanted } in successors {
            if !self.withheld.contains(&table.origin.oid) {
                self.add_unrequested(table, wanted);
            }
        }
        if had_jobs {
            self.continue_load(owed.into_iter().map(|(_, table)| table), tables);
        }
        had_jobs || had_failures
    }

    fn stop_obsolete_jobs<'t>(
        &mut self,
        tables: &'t [CapturedTable],
        successors: &mut Vec<Successor<'t>>,
    ) -> bool {
        let by_oid = index_by_oid(tables);
        let by_label: HashMap<&str, &CapturedTable> =
            tables.iter().map(|it| (it.label.as_str(), it)).collect();
        let obsolete = self.work.jobs.ids_where(|job| {
            let listed = by_oid.get(&job.oid);
            listed.is_none_or(|it| it.label != job.current_table(tables))
        });
        for id in &obsolete {
            let Some(job) = self.work.jobs.remove(*id) else {
                continue;
            };
            let listed = by_oid.get(&job.oid).copied();
            // Named keys can be deleted, and were checked only for one table and topic.
            // The successor of an automatic snapshot would lack its guards.
            if !matches!(job.wanted, Wanted::Keys(_)) && !job.follows_migration {
                let renamed = listed.filter(|it| may_follow_rename(it, &job.table));
                let replacement = by_label.get(job.table.as_str()).copied();
                for table in [renamed, replacement].into_iter().flatten() {
                    let wanted = job.wanted.clone();
                    successors.push(Successor { table, wanted });
                }
            }
            self.record_result(&job, SnapshotPhase::Stopped, None);
            if let Some(ended) = self.ended.last_mut().filter(|it| !it.has_failed()) {
                show_as_stopped(&mut ended.view, listed);
            }
        }
        !obsolete.is_empty()
    }

    fn stop_obsolete_failures<'t>(
        &mut self,
        tables: &'t [CapturedTable],
        successors: &mut Vec<Successor<'t>>,
    ) -> bool {
        let mut has_stopped = false;
        let by_oid = index_by_oid(tables);
        let mut labels: HashSet<String> = tables.iter().map(|it| it.label.clone()).collect();
        labels.extend(tables.iter().flat_map(CapturedTable::ancestor_labels));
        self.ended.update_failures(|failure| {
            let label = &failure.view.table;
            let listed = failure.oid.and_then(|oid| by_oid.get(&oid).copied());
            let is_current = match failure.oid {
                Some(_) => listed.is_some_and(|it| it.label == *label),
                None => labels.contains(label),
            };
            if is_current {
                return;
            }
            if failure.needs_all_rows
                && let Some(table) = listed.filter(|it| may_follow_rename(it, label))
            {
                let wanted = Wanted::All;
                successors.push(Successor { table, wanted });
            }
            show_as_stopped(&mut failure.view, listed);
            has_stopped = true;
        });
        has_stopped
    }
}

/// Whether a snapshot may start over under the table's new name. It may not if the new name makes the table an
/// outbox, because publishing outbox rows as events needs an explicit request.
fn may_follow_rename(table: &CapturedTable, old_label: &str) -> bool {
    !table.is_outbox || table.selected_as == old_label
}

fn show_as_stopped(view: &mut TableSnapshot, renamed: Option<&CapturedTable>) {
    let cause = match renamed {
        Some(table) => format!("the table was renamed to {}", table.label),
        None => {
            "the table was dropped or renamed, or is no longer selected and published".to_owned()
        }
    };
    info!(table = view.table, "incremental snapshot stopped: {cause}");
    view.state = SnapshotPhase::Stopped;
    view.cause = Some(cause);
}
