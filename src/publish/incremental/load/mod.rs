//! The initial load: the part of an initial snapshot that `snapshot.method=incremental` leaves to the stream.
//!
//! Its tables are ordinary jobs, which are stored with the offset that ends the transactional part. A job can leave
//! the load in three ways: it completes, its table is no longer captured, or it raises
//! [`ExistingRowsLoss::IncompleteLoad`].
//!
//! With many tables, status reports are spaced. An offsets file has all tables in each write, so the load spaces
//! its writes by 1 s per 200 kB, up to 15 s or `offset.flush.interval.ms`. A write that Postgres, a chunk, a client
//! or a shutdown waits for is not delayed.
//!
//! The successor of a renamed or replaced table joins the load. The possible loss follows if a table's snapshot fails or is
//! stopped, if the table loses a mask, or if a setting now excludes it. It is raised before the offset that lacks
//! the table, and whole snapshots of up to 100 such tables clear it. If another initial snapshot begins, as with
//! `snapshot.mode=always`, its tables start over.

mod progress;
#[cfg(test)]
mod tests;

use std::collections::HashSet;

use tracing::info;

use super::IncrementalSnapshots;
use super::jobs::Job;
use super::queue::{Queue, StoredQueue, decode, index_by_oid};
use super::stored_tables::list_tables;
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::observability::SnapshotPhase;
use crate::offset::{Ending, ExistingRowsLoss};
use crate::publish::possible_loss;
use crate::publish::startup::Prepared;
use crate::records::hides_any_column;
use crate::source::RuleNames;
use crate::source::catalog::Table;
use crate::source::incremental::Wanted;
use crate::source::row::{Relation, TableFacts};
use crate::source::tables::{CapturedTable, snapshot_exclusion};
use crate::start::decode_tables;
pub(super) use progress::LoadProgress;

/// Queues incremental snapshots for those of the initial snapshot's `tables` that can have one, and returns their
/// OIDs. Call this with either method, before storing the offset that ends the initial snapshot. `withheld` has the
/// OIDs of the tables that no snapshot may read.
pub(in crate::publish) async fn plan_load(
    ready: &Prepared,
    tables: &[&Table],
    withheld: &[Oid],
) -> Result<Vec<Oid>, Failure> {
    let connector = &ready.connector;
    let log = ready.store.snapshots();
    let stored = log.current();
    let mut jobs = Vec::new();
    if connector.loads_incrementally() {
        let mut captured = list_tables(connector).await?;
        // Names with dots can share a label, by which a job finds only the first table.
        let mut labels = HashSet::new();
        captured.tables.retain(|it| labels.insert(it.label.clone()));
        let by_oid = index_by_oid(&captured.tables);
        let known = decode_tables(stored.known.as_deref());
        for table in tables {
            // The stream notices a lost mask only for a table that the offset lists.
            let listed = by_oid.get(&table.oid).copied().filter(|it| known.has(it));
            match job_for(connector, table, listed) {
                Ok(job) => jobs.push(job),
                Err(reason) => info!(
                    table = table.label(),
                    "reading a table before streaming, because {reason}"
                ),
            }
        }
        info!(
            tables = jobs.len(),
            "planned the initial load, which runs while streaming"
        );
    }
    let deferred = jobs.iter().map(|job| job.oid).collect();
    let mut decided: HashSet<Oid> = tables.iter().map(|it| it.oid).collect();
    decided.extend(withheld);
    let mut work: StoredQueue = decode(stored.whole_work().as_deref()).unwrap_or_default();
    work.begin_load(jobs, &decided);
    let (text, backlog) = work.encode();
    log.set_work((!work.is_empty()).then_some(text), backlog);
    Ok(deferred)
}

/// Returns the job that publishes the same rows and columns of `table` as a transaction, or why there is none.
fn job_for(
    connector: &SourceConnector,
    table: &Table,
    listed: Option<&CapturedTable>,
) -> Result<Job, String> {
    let listed = listed.ok_or("it is not published under its own name, or is new")?;
    if let Some(setting) = snapshot_exclusion(connector, listed) {
        return Err(format!("of {setting}"));
    }
    let Ok(key) = &listed.chunk_key else {
        return Err("it has no usable key".to_owned());
    };
    let relation = &listed.definition.relation;
    let facts = &listed.definition.facts;
    let names = RuleNames::of(table, &connector.tables);
    if let Some(reason) = load_obstacle(connector, table, relation, facts, &names, key) {
        return Err(reason.to_owned());
    }
    let mut job = Job::of_table(listed, Wanted::All);
    // A table that was just filled has not been analyzed yet.
    let live_rows = listed.definition.live_rows;
    if job.estimated_rows.unwrap_or(0) == 0 && live_rows > 0 {
        job.estimated_rows = Some(live_rows);
    }
    Ok(job)
}

/// Why the columns of `table` rule out an initial load in chunks of `key`, or `None` if they allow it.
pub(crate) fn load_obstacle(
    connector: &SourceConnector,
    table: &Table,
    relation: &Relation,
    facts: &TableFacts,
    names: &RuleNames,
    key: &[String],
) -> Option<&'static str> {
    if !table.may_select {
        Some("the role lacks SELECT on the whole table")
    } else if hides_any_column(connector, relation, facts, names, key) {
        Some("its key is hidden, so an incremental snapshot could not resume after a restart")
    } else {
        None
    }
}

impl StoredQueue {
    /// Starts a load of `jobs`. An earlier load keeps only its tables whose OIDs are not in `decided`.
    fn begin_load(&mut self, jobs: Vec<Job>, decided: &HashSet<Oid>) {
        for id in self
            .jobs
            .ids_where(|it| it.is_initial && decided.contains(&it.oid))
        {
            self.jobs.remove(id);
        }
        // The cursor has not followed the changes before this snapshot.
        if let Some(job) = self.jobs.front_mut().filter(|it| it.is_initial) {
            job.scan.suspend();
        }
        for job in jobs {
            let same = self.jobs.find(&job.table, &job.wanted);
            let replaced = same.and_then(|id| self.jobs.remove(id));
            self.jobs.push_back(Job {
                is_initial: true,
                is_unlisted: replaced.is_none(),
                ..job
            });
        }
        self.load = LoadProgress::new(&self.jobs);
    }
}

impl Queue {
    /// After tables were renamed or replaced, keeps each of `tables` in the load that has the OID or the name of an
    /// `owed` table.
    pub(super) fn continue_load(
        &mut self,
        owed: impl Iterator<Item = (Oid, String)>,
        tables: &[CapturedTable],
    ) {
        let (oids, labels): (HashSet<Oid>, HashSet<String>) = owed.unzip();
        for table in tables {
            if !oids.contains(&table.origin.oid) && !labels.contains(&table.label) {
                continue;
            }
            match self.work.jobs.find(&table.label, &Wanted::All) {
                Some(id) => self.work.jobs.make_initial(id),
                None => self.work.load.add_failure(table.origin.oid),
            }
        }
    }

    /// Checks the load against a new listing, and returns whether it has changed. After a restart or a rename, the
    /// configuration may exclude a table from snapshots, or hide some of its rows with a statement.
    pub(super) fn review_load(
        &mut self,
        connector: &SourceConnector,
        tables: &[CapturedTable],
    ) -> bool {
        let by_oid = index_by_oid(tables);
        let excluded = self.work.jobs.select(|job| {
            let table = by_oid.get(&job.oid).filter(|_| job.is_initial)?;
            Some((job.table.clone(), snapshot_exclusion(connector, table)?))
        });
        for (id, (table, setting)) in &excluded {
            info!(
                table = table.as_str(),
                "{setting} now rules out the table's initial load"
            );
            self.end(*id, SnapshotPhase::Stopped, None);
        }
        let is_gone = |oid: Oid| !by_oid.contains_key(&oid);
        self.work.load.forget_failures_of(is_gone) || !excluded.is_empty()
    }
}

impl IncrementalSnapshots {
    /// Raises the possible loss for a table that the load has given up. Call this before each checkpoint, so that no
    /// offset lacks both the job and the possible loss.
    pub(super) fn record_load_failures(&mut self) {
        let work = &mut self.queue.work;
        let has_new_failure = work.load.take_new_failure();
        if self.store.possible_losses().may_lack_existing_rows() {
            return;
        }
        if has_new_failure {
            work.load.has_raised_loss = true;
            possible_loss::raise_existing_rows(&self.store, ExistingRowsLoss::IncompleteLoad);
        } else {
            // A comparison or an operator has cleared the possible loss of any earlier failure.
            work.load.dismiss(&work.jobs);
        }
    }

    /// Lets the offset store delay its writes during the load, unless a chunk or a client waits for one.
    pub(super) fn update_write_delay(&self) {
        let is_loading = self.queue.work.jobs.initial_count() > 0;
        let is_awaited = !self.checkpoints.allow_publishing() || self.checkpoints.has_replies();
        self.store
            .snapshots()
            .set_may_delay(is_loading && !is_awaited);
    }

    /// Completes the load if the durable checkpoint `stored` has its end.
    pub(super) fn on_load_stored(&mut self, stored: u64) {
        if !self.queue.work.load.on_stored(stored) {
            return;
        }
        let loss = self
            .store
            .possible_losses()
            .stored()
            .and_then(|stored| stored.existing_rows_loss());
        if self.queue.work.load.has_raised_loss && loss == Some(ExistingRowsLoss::IncompleteLoad) {
            possible_loss::end(&self.store, Ending::AllRowsPublished);
        }
        self.telemetry.snapshot_completed();
        self.report_now();
        info!("initial load complete");
    }
}
