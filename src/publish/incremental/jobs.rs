//! The unfinished snapshots in their order, and their text in the offset. No I/O.
//!
//! The cost of a chunk must not grow with the queue. So the waiting jobs of a long queue are encoded once, as a
//! [`Backlog`], and each checkpoint encodes only the running job and the few that were added since.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::waits::JobObstacle;
use crate::common::redact::redact;
use crate::common::table::Oid;
use crate::config::syntax::key_list::KeyGroup;
use crate::observability::{SnapshotPhase, TableSnapshot};
use crate::offset::Backlog;
use crate::source::incremental::{Scan, Wanted};
use crate::source::tables::CapturedTable;

/// How many bytes of waiting jobs each offset may repeat.
const MAX_REPEATED_BYTES: usize = 2_048;

/// A queued or running incremental snapshot of one table, as stored in the offset.
#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) table: String,
    pub(super) oid: Oid,
    pub(super) wanted: Wanted,
    pub(super) estimated_rows: Option<u64>,
    #[serde(serialize_with = "Scan::serialize_for_offset")]
    pub(super) scan: Scan,
    /// In a snapshot of named keys of a partitioned table, the keys of the partitions that are still to be read.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub(super) later_keys: VecDeque<KeyGroup>,
    /// Whether `migration.strategy=snapshot` queued this snapshot automatically, after a schema change or a comparison.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) follows_migration: bool,
    /// Whether the initial load owes this snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_initial: bool,
    /// Whether only the initial load has asked for it, so that the status omits it while it is queued or completed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_unlisted: bool,
    /// Why the snapshot is waiting for a retry, and since when it has been waiting.
    #[serde(skip)]
    pub(super) obstacle: Option<JobObstacle>,
}

impl Job {
    pub(super) fn new(table: String, oid: Oid, wanted: Wanted) -> Self {
        Self {
            table,
            oid,
            wanted,
            estimated_rows: None,
            scan: Scan::default(),
            later_keys: VecDeque::new(),
            follows_migration: false,
            is_initial: false,
            is_unlisted: false,
            obstacle: None,
        }
    }

    pub(super) fn of_table(table: &CapturedTable, wanted: Wanted) -> Self {
        Self {
            estimated_rows: table.estimated_rows,
            ..Self::new(table.label.clone(), table.origin.oid, wanted)
        }
    }

    /// Returns the OIDs of the tables and partitions that the snapshot has yet to read.
    pub(super) fn oids(&self) -> impl Iterator<Item = Oid> {
        std::iter::once(self.oid).chain(self.later_keys.iter().map(|group| group.oid))
    }

    /// Returns the `schema.table` that the snapshot reads next. For named keys of a partitioned table that is the
    /// current partition, or the root if the partition is gone.
    pub(super) fn current_table(&self, tables: &[CapturedTable]) -> String {
        let is_by_partition = matches!(&self.wanted, Wanted::Keys(terms) if terms.is_by_partition);
        if !is_by_partition {
            return self.table.clone();
        }
        let partition = tables.iter().find(|it| it.origin.oid == self.oid);
        partition.map_or(&self.table, |it| &it.label).clone()
    }

    pub(super) fn view(&self, state: SnapshotPhase, cause: Option<&str>) -> TableSnapshot {
        TableSnapshot {
            table: self.table.clone(),
            state,
            rows: self.scan.rows,
            deletes: self.scan.deletes,
            estimated_rows: self.estimated_rows.filter(|_| self.wanted == Wanted::All),
            cause: cause.map(|cause| redact(cause).into_owned()),
            cause_parts: None,
            cause_code: None,
            waiting_seconds: None,
        }
    }
}

/// Identifies a job in memory. Ids ascend in the order of the queue.
pub(super) type JobId = u64;

/// The unfinished snapshots. Only the first one runs. Callers must not change a job's `table` or `is_initial`.
#[derive(Default, Deserialize)]
#[serde(from = "Vec<Job>")]
pub(super) struct Jobs {
    by_id: BTreeMap<JobId, Job>,
    by_table: HashMap<String, Vec<JobId>>,
    next_id: JobId,
    initial_count: usize,
    encoded: EncodedJobs,
}

/// The text of consecutive jobs, each after a comma.
#[derive(Default)]
struct EncodedJobs {
    text: Arc<str>,
    /// The byte position at which each job ends.
    ends: BTreeMap<JobId, usize>,
}

impl From<Vec<Job>> for Jobs {
    fn from(list: Vec<Job>) -> Self {
        let mut jobs = Self::default();
        for job in list {
            jobs.push_back(job);
        }
        jobs
    }
}

impl Jobs {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Job> {
        self.by_id.values()
    }

    pub(super) fn front_id(&self) -> Option<JobId> {
        self.by_id.keys().next().copied()
    }

    pub(super) fn front(&self) -> Option<&Job> {
        self.by_id.values().next()
    }

    pub(super) fn front_mut(&mut self) -> Option<&mut Job> {
        self.by_id.values_mut().next()
    }

    pub(super) fn find(&self, table: &str, wanted: &Wanted) -> Option<JobId> {
        let mut ids = self.by_table.get(table)?.iter().copied();
        ids.find(|id| self.by_id[id].wanted == *wanted)
    }

    /// Returns the id of each job for which `select` has a result, with that result.
    pub(super) fn select<T>(&self, select: impl Fn(&Job) -> Option<T>) -> Vec<(JobId, T)> {
        let jobs = self.by_id.iter();
        jobs.filter_map(|(id, job)| Some((*id, select(job)?)))
            .collect()
    }

    pub(super) fn ids_where(&self, condition: impl Fn(&Job) -> bool) -> Vec<JobId> {
        let jobs = self.by_id.iter().filter(|(_, job)| condition(job));
        jobs.map(|(id, _)| *id).collect()
    }

    /// Returns the OIDs of the tables that have a job for all their rows.
    pub(super) fn whole_tables(&self) -> HashSet<Oid> {
        let whole = self.iter().filter(|it| it.wanted == Wanted::All);
        whole.map(|it| it.oid).collect()
    }

    pub(super) fn get_mut(&mut self, id: JobId) -> Option<&mut Job> {
        self.invalidate(id);
        self.by_id.get_mut(&id)
    }

    /// Keeps the encoded backlog, which has no obstacles.
    pub(super) fn set_obstacle(&mut self, id: JobId, obstacle: Option<JobObstacle>) {
        if let Some(job) = self.by_id.get_mut(&id) {
            job.obstacle = obstacle;
        }
    }

    pub(super) fn push_back(&mut self, job: Job) -> JobId {
        let id = self.next_id;
        self.next_id += 1;
        self.initial_count += usize::from(job.is_initial);
        self.by_table.entry(job.table.clone()).or_default().push(id);
        self.by_id.insert(id, job);
        id
    }

    pub(super) fn remove(&mut self, id: JobId) -> Option<Job> {
        self.invalidate(id);
        let job = self.by_id.remove(&id)?;
        self.initial_count -= usize::from(job.is_initial);
        if let Some(ids) = self.by_table.get_mut(&job.table) {
            ids.retain(|it| *it != id);
            if ids.is_empty() {
                self.by_table.remove(&job.table);
            }
        }
        Some(job)
    }

    /// How many jobs the initial load still has.
    pub(super) fn initial_count(&self) -> usize {
        self.initial_count
    }

    pub(super) fn make_initial(&mut self, id: JobId) {
        if let Some(job) = self.get_mut(id).filter(|it| !it.is_initial) {
            job.is_initial = true;
            self.initial_count += 1;
        }
    }

    pub(super) fn move_front_to_back(&mut self) {
        if let Some(job) = self.front_id().and_then(|id| self.remove(id)) {
            self.push_back(job);
        }
    }

    /// Discards the backlog if the job `id`, which is about to change, is still read from it.
    fn invalidate(&mut self, id: JobId) {
        if self.front_id() != Some(id) && self.encoded.ends.contains_key(&id) {
            self.encoded = EncodedJobs::default();
        }
    }

    /// Appends the jobs to `text` as the elements of a JSON array, except for those in the returned backlog.
    /// Returns `None` without jobs.
    pub(super) fn encode(&mut self, text: &mut String) -> Option<Backlog> {
        let Some((&front_id, front)) = self.by_id.first_key_value() else {
            self.encoded = EncodedJobs::default();
            return None;
        };
        text.push_str(&serde_json::to_string(front).unwrap_or_default());
        let insert_at = text.len();
        let last_encoded = self.encoded.ends.last_key_value().map_or(0, |(id, _)| *id);
        let added = self.encode_after(front_id.max(last_encoded));
        if added.text.len() > MAX_REPEATED_BYTES {
            self.encoded = self.encode_after(front_id);
        } else {
            text.push_str(&added.text);
        }
        let passed = self.encoded.ends.range(..=front_id).next_back();
        Some(Backlog {
            text: Arc::clone(&self.encoded.text),
            cursor: passed.map_or(0, |(_, end)| *end),
            insert_at,
        })
    }

    fn encode_after(&self, previous: JobId) -> EncodedJobs {
        let mut text = String::new();
        let mut ends = BTreeMap::new();
        for (id, job) in self.by_id.range(previous + 1..) {
            text.push(',');
            text.push_str(&serde_json::to_string(job).unwrap_or_default());
            ends.insert(*id, text.len());
        }
        EncodedJobs {
            text: text.into(),
            ends,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offset::SnapshotMembers;

    fn job(oid: u32) -> Job {
        Job::new(format!("s.tä{oid}"), Oid(oid), Wanted::All)
    }

    #[test]
    fn the_joined_text_has_the_jobs_after_any_change() {
        let mut jobs = Jobs::from(Vec::from_iter((0..60).map(job)));
        for step in 0..400_u32 {
            let ids = jobs.ids_where(|_| true);
            let Some(&any) = ids.get(step as usize * 31 % ids.len().max(1)) else {
                break;
            };
            match step % 11 {
                0 => _ = jobs.remove(any),
                1 => jobs.get_mut(any).unwrap().scan.rows += 1,
                2 | 7 => _ = jobs.push_back(job(100 + step)),
                3 | 8 => jobs.move_front_to_back(),
                4 | 9 => jobs.front_mut().unwrap().scan.rows += 1,
                _ => _ = jobs.remove(ids[0]),
            }
            let mut text = "[".to_owned();
            let backlog = jobs.encode(&mut text);
            text.push(']');
            let members = SnapshotMembers {
                work: Some(text.into()),
                known: None,
                backlog,
            };
            let expected = serde_json::to_string(&Vec::from_iter(jobs.iter())).unwrap();
            assert_eq!(
                members.whole_work().as_deref(),
                Some(expected.as_str()),
                "step {step}"
            );
        }
        assert!(jobs.is_empty() && jobs.by_table.is_empty());
    }

    #[test]
    fn a_long_queue_is_encoded_once() {
        let mut jobs = Jobs::from(Vec::from_iter((0..10_000).map(job)));
        let first = jobs.encode(&mut String::new()).unwrap().text;
        jobs.move_front_to_back();
        while let Some(id) = jobs.front_id() {
            let mut text = String::new();
            assert!(Arc::ptr_eq(&jobs.encode(&mut text).unwrap().text, &first));
            assert!(text.len() < 600, "{text}");
            jobs.remove(id);
        }
    }
}
