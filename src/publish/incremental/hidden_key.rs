//! Keeps the values of a table's key out of the offset if a rule or a transform hides one of its columns.
//!
//! The offset has only a random id for the progress of such a snapshot, and the process keeps the progress of each
//! checkpoint under that id. A restarted stream thus resumes with the progress that belongs to its offset, and another
//! process starts the snapshot over.
//!
//! Named keys are accepted only if they are the records' keys, so only a later change of the settings can hide them.

use std::collections::VecDeque;

use tracing::info;
use uuid::Uuid;

use super::jobs::Jobs;
use super::queue::{Queue, index_by_oid};
use super::stored_tables::list_tables;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::config::SourceConnector;
use crate::observability::SnapshotPhase;
use crate::offset::SnapshotMembers;
use crate::publish::startup::Prepared;
use crate::records::hides_any_column;
use crate::source::incremental::{Plan, Scan, Wanted};
use crate::source::tables::CapturedTable;

/// The scans by a hidden key that the stored offset or a later one may refer to, each with its checkpoint's number.
#[derive(Default)]
pub(super) struct HiddenProgress(VecDeque<(u64, Scan)>);

impl HiddenProgress {
    /// If the running snapshot has a hidden key, gives its progress a new id for the next checkpoint, and copies it.
    pub(super) fn copy_running(jobs: &mut Jobs) -> Option<Scan> {
        let job = jobs.front_mut().filter(|job| job.scan.is_key_hidden)?;
        job.scan.memory_id = Some(Uuid::new_v4().to_string());
        Some(job.scan.clone())
    }

    pub(super) fn keep(&mut self, checkpoint: u64, scan: Scan) {
        self.0.push_back((checkpoint, scan));
    }

    /// Forgets the progress from before the durable checkpoint `stored`.
    pub(super) fn on_stored(&mut self, stored: u64) {
        self.0.retain(|(checkpoint, _)| *checkpoint >= stored);
    }

    /// Gives the running snapshot of a loaded offset its progress back, if this process has it.
    pub(super) fn restore(&mut self, jobs: &mut Jobs) {
        let kept = std::mem::take(&mut self.0);
        let Some(job) = jobs.front_mut() else { return };
        let Some(id) = job.scan.memory_id.take() else {
            return;
        };
        let found = kept
            .into_iter()
            .find(|(_, scan)| scan.memory_id.as_ref() == Some(&id));
        if let Some((_, scan)) = found {
            // The stream may end again before it stores an offset. Its checkpoints are numbered from 1.
            self.keep(0, scan.clone());
            job.scan = scan;
        } else {
            info!(
                table = job.table,
                "the incremental snapshot starts over, because its key is hidden"
            );
        }
    }
}

pub(super) fn hides_planned_key(connector: &SourceConnector, plan: &Plan) -> bool {
    connector.hides_columns()
        && hides_any_column(
            connector,
            &plan.relation,
            &plan.resolved.facts,
            &plan.rule_names,
            &plan.key,
        )
}

/// Whether the table still has the `key` by which a snapshot has read it, and none of those columns is hidden.
fn shows_key(connector: &SourceConnector, table: &CapturedTable, key: &[String]) -> bool {
    table.chunk_key.as_ref().is_ok_and(|columns| columns == key)
        && !hides_columns_of(connector, table, key)
}

fn hides_columns_of(
    connector: &SourceConnector,
    table: &CapturedTable,
    columns: &[String],
) -> bool {
    hides_any_column(
        connector,
        &table.definition.relation,
        &table.definition.facts,
        &table.rule_names(&connector.tables),
        columns,
    )
}

/// Removes the hidden key values that an earlier release or configuration has stored. Call this before the first
/// offset is written, because each offset repeats the queue.
pub(in crate::publish) async fn remove_hidden_keys(ready: &Prepared) -> Result<(), Failure> {
    let connector = &ready.connector;
    if connector.change_events.is_none() || !connector.hides_columns() {
        return Ok(());
    }
    let log = ready.store.snapshots();
    let stored = SnapshotMembers {
        known: None,
        ..log.current()
    };
    let mut queue = Queue::new(stored, Vec::new(), Lsn::MIN);
    let with_keys = queue
        .work
        .jobs
        .ids_where(|job| !job.scan.key.is_empty() || matches!(job.wanted, Wanted::Keys(_)));
    if with_keys.is_empty() {
        return Ok(());
    }
    let captured = list_tables(connector).await?;
    let by_oid = index_by_oid(&captured.tables);
    for id in with_keys {
        let Some(job) = queue.work.jobs.get_mut(id) else {
            continue;
        };
        if let Wanted::Keys(terms) = &job.wanted {
            let is_hidden = job
                .oids()
                .filter_map(|oid| by_oid.get(&oid))
                .any(|table| hides_columns_of(connector, table, &terms.columns));
            if is_hidden {
                let cause = Diagnostic::new(
                    "a rule or a transform now hides a column of the named keys, so they were discarded",
                );
                queue.end(id, SnapshotPhase::Failed, Some(cause));
            }
        } else if !by_oid
            .get(&job.oid)
            .is_some_and(|table| shows_key(connector, table, &job.scan.key))
        {
            info!(
                table = job.table,
                "the incremental snapshot starts over, because its key is hidden or has changed"
            );
            job.scan.suspend();
        }
    }
    queue.checkpoint(|members| {
        log.set_work(members.whole_work(), None);
        0
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::jobs::Job;
    use super::*;
    use crate::common::table::Oid;

    /// Returns a queue whose running snapshot has a cursor and a moved key.
    fn running(is_key_hidden: bool) -> Jobs {
        let stored = json!({
            "key": ["ssn"],
            "cursor": [["planted-2"], ["planted-9"]],
            "moved": [["planted-1"]],
            "rows": 2,
        });
        let mut job = Job::new("s.t".to_owned(), Oid(1), Wanted::All);
        job.scan = serde_json::from_value(stored).unwrap();
        job.scan.is_key_hidden = is_key_hidden;
        Jobs::from(vec![job])
    }

    fn checkpoint(progress: &mut HiddenProgress, jobs: &mut Jobs, number: u64) -> String {
        if let Some(scan) = HiddenProgress::copy_running(jobs) {
            progress.keep(number, scan);
        }
        let mut text = String::new();
        jobs.encode(&mut text);
        text
    }

    fn resume(progress: &mut HiddenProgress, text: &str) -> Scan {
        let mut jobs = Jobs::from(vec![serde_json::from_str::<Job>(text).unwrap()]);
        progress.restore(&mut jobs);
        jobs.front().unwrap().scan.clone()
    }

    #[test]
    fn another_process_resumes_only_by_a_visible_key() {
        for is_key_hidden in [false, true] {
            let mut jobs = running(is_key_hidden);
            let text = checkpoint(&mut HiddenProgress::default(), &mut jobs, 1);
            assert_eq!(text.contains("planted"), !is_key_hidden, "{text}");
            let expected = if is_key_hidden {
                Scan::default()
            } else {
                jobs.front().unwrap().scan.clone()
            };
            assert_eq!(resume(&mut HiddenProgress::default(), &text), expected);
        }
    }

    #[test]
    fn a_restarted_stream_gets_the_progress_of_its_offset() {
        let mut progress = HiddenProgress::default();
        let mut jobs = running(true);
        let texts = [1, 2, 3].map(|number| {
            jobs.front_mut().unwrap().scan.rows = number;
            checkpoint(&mut progress, &mut jobs, number)
        });
        progress.on_stored(2);
        assert_eq!(progress.0.len(), 2);
        // The second restart comes before any further offset.
        for _ in 0..2 {
            let scan = resume(&mut progress, &texts[1]);
            assert_eq!((scan.rows, scan.is_key_hidden), (2, true));
        }
    }

    #[test]
    fn a_key_stays_hidden_when_its_scan_starts_over() {
        let mut scan = running(false).front().unwrap().scan.clone();
        assert!(!scan.use_hiding(true));
        scan.restart();
        assert!(scan.use_hiding(true));
        assert_eq!(scan.rows, 0);
    }
}
