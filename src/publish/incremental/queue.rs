//! Which tables are to be read, in which order, and what has become of the others.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::common::redact::redact;
use crate::config::internal::SourceConnector;
use crate::config::{SnapshotMode, SnapshotRequest};
use crate::observability::{SnapshotPhase, SnapshotReceipt, TableSnapshot};
use crate::offset::SnapshotMembers;
use crate::source::incremental::{CapturedTable, Scan};

/// How many failures are stored, so that a restart does not hide them.
const STORED_FAILURES: usize = 20;

/// The snapshot of one table.
#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) table: String,
    pub(super) oid: u32,
    pub(super) condition: Option<String>,
    estimated_rows: Option<u64>,
    pub(super) scan: Scan,
    /// Why its last query has failed.
    #[serde(skip)]
    pub(super) obstacle: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Work {
    /// Signals whose tables have not been looked up.
    pub(super) signals: Vec<SnapshotRequest>,
    /// Only the first one runs.
    pub(super) jobs: VecDeque<Job>,
    failed: Vec<TableSnapshot>,
}

/// The tables whose rows are in Kafka, will be, or are not wanted.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Known {
    /// A hash of the lists that have selected them.
    lists: u32,
    /// The [`fingerprint`] of each, by OID.
    tables: BTreeMap<u32, u32>,
}

impl Known {
    pub(super) fn new(connector: &SourceConnector, tables: &[CapturedTable]) -> Self {
        let filter = &connector.tables;
        let lists = [&filter.schemas, &filter.tables].map(|names| {
            [&names.include, &names.exclude]
                .map(|list| Vec::from_iter(list.iter().map(|it| it.as_str())))
        });
        let text = serde_json::json!([lists, filter.partitions]).to_string();
        Self {
            lists: hash(0, &text),
            tables: tables.iter().map(|it| (it.oid, fingerprint(it))).collect(),
        }
    }
}

fn hash(seed: u32, text: &str) -> u32 {
    (text.bytes()).fold(seed, |hash, byte| {
        hash.wrapping_mul(16_777_619) ^ u32::from(byte)
    })
}

/// Changes when the table is published anew, or gets another name and so another topic.
fn fingerprint(table: &CapturedTable) -> u32 {
    hash(
        table.membership,
        &format!("{}.{}", table.name.0, table.name.1),
    )
}

pub(super) fn encode(value: &impl Serialize) -> Arc<str> {
    serde_json::to_string(value).unwrap_or_default().into()
}

fn decode<T: DeserializeOwned>(text: Option<&str>) -> Option<T> {
    let decoded = serde_json::from_str(text?).ok();
    if decoded.is_none() {
        warn!(
            "the offset has an invalid state of incremental snapshots; request unfinished ones again"
        );
    }
    decoded
}

pub(super) struct Queue {
    pub(super) work: Work,
    known: Option<Arc<str>>,
    /// Each with the number of the state that records its end; `None` until that state exists.
    ended: Vec<(TableSnapshot, Option<u64>)>,
}

impl Queue {
    /// `ended` are the snapshots of earlier attempts.
    pub(super) fn new(stored: SnapshotMembers, ended: Vec<TableSnapshot>) -> Self {
        let mut work: Work = decode(stored.work.as_deref()).unwrap_or_default();
        let ended = std::mem::take(&mut work.failed).into_iter().chain(ended);
        let mut seen = HashSet::new();
        let ended = ended.filter(|it| seen.insert(it.table.clone()));
        Self {
            work,
            known: stored.known,
            ended: ended.map(|it| (it, Some(0))).collect(),
        }
    }

    /// Passes the state to `store`, which returns its number.
    pub(super) fn checkpoint(&mut self, store: impl FnOnce(SnapshotMembers) -> u64) -> u64 {
        let failed = self
            .ended
            .iter()
            .rev()
            .filter(|it| it.0.state == SnapshotPhase::Failed);
        self.work.failed = failed
            .take(STORED_FAILURES)
            .map(|it| it.0.clone())
            .collect();
        let Work {
            signals,
            jobs,
            failed,
        } = &self.work;
        let is_empty = signals.is_empty() && jobs.is_empty() && failed.is_empty();
        let number = store(SnapshotMembers {
            work: (!is_empty).then(|| encode(&self.work)),
            known: self.known.clone(),
        });
        for (_, recorded) in &mut self.ended {
            recorded.get_or_insert(number);
        }
        number
    }

    /// Queues the tables whose earlier changes were not streamed. Returns whether the tables have changed.
    pub(super) fn discover(
        &mut self,
        connector: &SourceConnector,
        tables: &[CapturedTable],
    ) -> bool {
        let (before, now) = (
            decode::<Known>(self.known.as_deref()),
            Known::new(connector, tables),
        );
        self.known = Some(encode(&now));
        // Debezium's offset names no tables.
        let Some(before) = before else { return true };
        let is_streamed = |table: &&CapturedTable| match before.tables.get(&table.oid) {
            Some(known) => *known == fingerprint(table),
            None => before.lists == now.lists && table.is_published_from_start,
        };
        for table in tables.iter().filter(|table| !is_streamed(table)) {
            match exclusion(connector, table) {
                Some(property) => warn!(
                    "{} is newly selected or published, so its existing rows and earlier changes are missing \
                     from Kafka; {property} rules out an automatic snapshot, \"walpost snapshot\" takes one",
                    table.label
                ),
                None => drop(self.add(table, None)),
            }
        }
        before != now
    }

    pub(super) fn apply(
        &mut self,
        request: &SnapshotRequest,
        tables: &[CapturedTable],
    ) -> SnapshotReceipt {
        let (matcher, mut receipt) = (request.matcher(), SnapshotReceipt::default());
        if request.is_stop {
            for index in (0..self.work.jobs.len()).rev() {
                let job = &self.work.jobs[index];
                let root = tables
                    .iter()
                    .find(|it| it.oid == job.oid)
                    .map(|it| &it.selected_as);
                if matcher(&[job.table.as_str(), root.unwrap_or(&job.table).as_str()]).is_some() {
                    receipt.tables.insert(0, job.table.clone());
                    self.end(index, SnapshotPhase::Stopped, None);
                }
            }
            // That acknowledges a failure, too.
            for (it, _) in self
                .ended
                .iter_mut()
                .filter(|it| it.0.state == SnapshotPhase::Failed)
            {
                if matcher(&[it.table.as_str()]).is_some() {
                    it.state = SnapshotPhase::Stopped;
                    receipt.tables.push(it.table.clone());
                }
            }
            return receipt;
        }
        for table in tables {
            match matcher(&[table.label.as_str(), table.selected_as.as_str()])
                .map(|it| self.add(table, it))
            {
                Some(Ok(())) => receipt.tables.push(table.label.clone()),
                Some(Err(cause)) => receipt.refused.push(format!("{}: {cause}", table.label)),
                None => {}
            }
        }
        receipt
    }

    /// The same snapshot starts over, because whoever asks may have missed its first rows.
    fn add(&mut self, table: &CapturedTable, condition: Option<String>) -> Result<(), String> {
        let job = Job {
            table: table.label.clone(),
            oid: table.oid,
            condition,
            estimated_rows: table.estimated_rows,
            scan: Scan::default(),
            obstacle: None,
        };
        let jobs = &mut self.work.jobs;
        let same =
            (jobs.iter()).position(|it| it.table == job.table && it.condition == job.condition);
        match same {
            Some(index) => jobs[index] = job,
            None => jobs.push_back(job),
        }
        if let Some(cause) = &table.refusal {
            let index = same.unwrap_or(jobs.len() - 1);
            self.end(index, SnapshotPhase::Failed, Some(cause));
            return Err(cause.clone());
        }
        self.ended.retain(|it| it.0.table != table.label);
        info!(table = table.label, "queued an incremental snapshot");
        Ok(())
    }

    /// Ends the job at `index`.
    pub(super) fn end(&mut self, index: usize, state: SnapshotPhase, cause: Option<&str>) {
        let Some(job) = self.work.jobs.remove(index) else {
            return;
        };
        if let Some(cause) = cause {
            warn!(
                "the incremental snapshot of {} has failed, so rows may be missing from Kafka: {cause}",
                job.table
            );
        }
        self.ended.retain(|it| it.0.table != job.table);
        self.ended.push((job.view(state, cause), None));
    }

    /// Logs the snapshots whose ends are recorded in the states after `before` and up to `stored`.
    pub(super) fn log_ends(&self, before: u64, stored: u64) {
        let is_new = |number: Option<u64>| number.is_some_and(|it| it > before && it <= stored);
        for (it, _) in self
            .ended
            .iter()
            .filter(|it| is_new(it.1) && it.0.cause.is_none())
        {
            info!(
                table = it.table,
                rows = it.rows,
                "incremental snapshot {}",
                it.state.label()
            );
        }
    }

    /// One entry for each table. `stored` is the number of the newest durable state.
    pub(super) fn views(&self, stored: u64) -> Vec<TableSnapshot> {
        let jobs = self
            .work
            .jobs
            .iter()
            .enumerate()
            .map(|(index, job)| match &job.obstacle {
                Some(cause) => job.view(SnapshotPhase::Waiting, Some(cause)),
                None if index == 0 => job.view(SnapshotPhase::Running, None),
                None => job.view(SnapshotPhase::Queued, None),
            });
        let signals = self
            .work
            .signals
            .iter()
            .filter(|it| !it.is_stop)
            .map(|signal| TableSnapshot {
                table: signal.tables.join(","),
                state: SnapshotPhase::Queued,
                rows: 0,
                estimated_rows: None,
                cause: None,
            });
        let ended = self.ended.iter().map(|(it, recorded)| match recorded {
            Some(number) if *number <= stored => it.clone(),
            _ => TableSnapshot {
                state: SnapshotPhase::Running,
                cause: None,
                ..it.clone()
            },
        });
        let mut seen = HashSet::new();
        (jobs
            .chain(signals)
            .chain(ended)
            .filter(|it| seen.insert(it.table.clone())))
        .collect()
    }
}

impl Job {
    fn view(&self, state: SnapshotPhase, cause: Option<&str>) -> TableSnapshot {
        TableSnapshot {
            table: self.table.clone(),
            state,
            rows: self.scan.rows,
            estimated_rows: self.estimated_rows.filter(|_| self.condition.is_none()),
            cause: cause.map(|cause| redact(cause).into_owned()),
        }
    }
}

/// The property that keeps the table's rows, or some of them, out of an initial snapshot.
fn exclusion(connector: &SourceConnector, table: &CapturedTable) -> Option<&'static str> {
    let wanted = &connector.change_events.as_ref()?.snapshot_tables;
    let (name, overrides) = (&table.selected_as, &connector.snapshot.select_overrides);
    if connector.snapshot.mode == SnapshotMode::NoData {
        Some("snapshot.mode")
    } else if !wanted.is_empty() && !wanted.iter().any(|pattern| pattern.matches(name)) {
        Some("snapshot.include.collection.list")
    } else {
        let is_overridden = overrides.contains_key(name) || overrides.contains_key(&table.label);
        is_overridden.then_some("snapshot.select.statement.overrides")
    }
}
