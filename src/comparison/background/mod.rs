//! Background verification, which compares each row once.
//!
//! A run reads the records since the last run (`logs`), selects the rows of new transactions (`run`), and
//! matches the two (`matching`). It compares all rows if it cannot rely on earlier runs: at first, after a
//! restart of Postgres, which may have been a restore, and after a log has lost records.

mod deletes;
mod logs;
mod matching;
mod recent;
mod run;
mod updates;

use std::collections::HashSet;
use std::time::Duration;

use tokio::time::Instant;
use tracing::info;

use super::decision::Moment;
use super::fingerprints::Fingerprint;
use super::{Reason, Report, State};
use crate::common::error::Failure;
use crate::config::internal::SourceConnector;
use crate::offset::{HorizonTracker, MissingEvents, Unverified, Verified};
use crate::postgres::Session;
use logs::{Anchors, Follower};
use matching::{Known, Matched};
use recent::RecentRecords;
use run::Run;

/// Work that grows with the history may take one part in so many of the time.
const DUTY_CYCLE: u32 = 100;

/// The most fingerprints of missing events in an offset.
const FINGERPRINTS_STORED: usize = 64;

/// The reasons of [`Verified::unverified`] besides those of unknown rows, each with its explanation.
const ROWS_DELETED: (&str, &str) = (
    "rows_deleted",
    "rows may have been deleted before they were compared",
);
const NOT_FOUND_AGAIN: (&str, &str) = (
    "not_found_again",
    "the rows of missing events were deleted or changed before a repair",
);
const LOGICAL_MESSAGES: (&str, &str) = (
    "logical_messages",
    "logical messages have no row to compare",
);

/// A clause that explains a reason of [`Verified::unverified`].
pub(crate) fn explain_unverified(label: &str) -> String {
    let others = [ROWS_DELETED, NOT_FOUND_AGAIN, LOGICAL_MESSAGES];
    if let Some((_, text)) = others.iter().find(|(other, _)| *other == label) {
        return (*text).to_owned();
    }
    match Reason::ALL.iter().find(|reason| reason.label() == label) {
        Some(reason) => format!("Kafka lacks rows that {}", reason.explanation()),
        None => "another release of walpost could not verify rows".to_owned(),
    }
}

/// The missing events that an offset remembers.
pub(super) fn known_missing(stored: Option<&Verified>) -> HashSet<Fingerprint> {
    let missing = stored.iter().flat_map(|stored| &stored.missing);
    let fingerprints = missing.flat_map(|missing| &missing.fingerprints);
    fingerprints
        .copied()
        .map(Fingerprint::from_stored)
        .collect()
}

pub(crate) struct Request<'a> {
    pub(crate) session: &'a Session,
    pub(crate) connector: &'a SourceConnector,
    pub(crate) horizon: &'a HorizonTracker,
    /// Limits the run to the tables with these OIDs, and to those that earlier runs have compared.
    pub(crate) tables: Option<&'a [u32]>,
    /// Explain the missing events again, however long that took the last time.
    pub(crate) rechecks: bool,
    /// The run may end without a result, to be repeated in a few seconds.
    pub(crate) may_defer: bool,
}

/// What a run has found besides its position.
pub(crate) struct Finished {
    /// No transaction from this one on had ended when the run began.
    pub(crate) xmax: u64,
    pub(crate) tables: Vec<TableDoubts>,
}

/// What a run could not prove for the members of a table.
#[derive(Clone)]
pub(crate) struct TableDoubts {
    pub(crate) label: String,
    /// The table's OID, and those of the members.
    pub(crate) oids: Vec<u32>,
    pub(crate) deleted_until_ms: Option<i64>,
    /// The transaction of the newest unknown row.
    pub(crate) unknown_xid: Option<u64>,
}

/// What a process remembers between runs. A new process recalls the part that the offset has.
#[derive(Default)]
pub(crate) struct Verification {
    position: Option<Verified>,
    recent: RecentRecords,
    earlier: [Moment; 2],
    missing: HashSet<Fingerprint>,
    missing_ids: Vec<String>,
    /// See [`Known::is_due`]; `None` is now.
    recheck_at: Option<Instant>,
    /// The time that the last run has spent on scans of whole tables.
    scan_time: Duration,
}

impl Verification {
    /// Continues from the stored position, unless that is this process's own.
    pub(crate) fn recall(&mut self, stored: Option<Verified>) {
        if self.position.as_ref().map(Verified::to_store) == stored {
            return;
        }
        *self = Self {
            missing: known_missing(stored.as_ref()),
            position: stored,
            ..Self::default()
        };
    }

    pub(crate) fn position(&self) -> Option<&Verified> {
        self.position.as_ref()
    }

    pub(crate) fn missing_events(&self) -> u64 {
        let missing = self.position.as_ref().and_then(|it| it.missing.as_ref());
        missing.map_or(0, |missing| missing.count)
    }

    pub(crate) fn missing_ids(&self) -> &[String] {
        &self.missing_ids
    }

    /// How long the next run must wait, so that scans take their share of the time at most.
    pub(crate) fn pause(&self) -> Duration {
        self.scan_time.saturating_mul(DUTY_CYCLE)
    }

    /// `None` if the run has deferred its result. Neither that nor an error changes the position.
    pub(crate) async fn run(&mut self, request: &Request<'_>) -> Result<Option<Finished>, Failure> {
        let previous = self.position.clone().unwrap_or_default();
        self.scan_time = Duration::ZERO;
        let mut run = Run::open(request, previous, self.earlier).await?;
        self.recent.age();
        let mut follower = Follower {
            logs: run.previous.logs.clone(),
            recent: std::mem::take(&mut self.recent),
        };
        let outcome = self.compare(&mut run, &mut follower, request).await;
        self.recent = follower.recent;
        // The other statements read only the blocks of the selected rows, but those may be all blocks.
        let matched = outcome.as_ref().ok().and_then(Option::as_ref);
        let read_time = matched.and_then(|(matched, _)| matched.read_time);
        let read_time = read_time.map_or(run.survey_time, |time| time.min(run.survey_time));
        self.scan_time = run.survey_time + read_time * run.comparison.router.readings;
        let Some((matched, report)) = outcome? else {
            return Ok(None);
        };
        let mut position = run.next_position();
        position.logs = follower.logs;
        run.note_compaction(&mut position).await?;
        let missing = matched.missing.len() as u64 + report.count(State::Missing);
        let new_rows = (matched.verified + report.tally.verified + missing)
            .saturating_sub(self.missing_events());
        let tables = run.note_deletes(&mut position, &report, new_rows).await?;
        self.note_states(&run, &mut position, matched, report);
        position.forget_old_unverified();
        self.position = Some(position);
        if !run.is_same_server {
            self.earlier = Default::default();
        }
        if run.window.unsettled_from.is_some() {
            self.earlier = [self.earlier[1], run.now];
        }
        let xmax = run.now.xmax;
        Ok(Some(Finished { xmax, tables }))
    }

    async fn compare(
        &mut self,
        run: &mut Run<'_>,
        follower: &mut Follower,
        request: &Request<'_>,
    ) -> Result<Option<(Matched, Report)>, Failure> {
        let known = Known {
            fingerprints: &self.missing,
            is_complete: self.missing.len() as u64 >= self.missing_events(),
            is_due: request.rechecks || self.recheck_at <= Some(Instant::now()),
        };
        run.follow(follower, Anchors::OfGrownLogs).await?;
        let mut matched = run.match_rows(follower, &known).await?;
        if !matched.has_suspects() {
            return Ok(Some((matched, Report::default())));
        }
        // A log may have been truncated, and have grown to the same length.
        if run.follow(follower, Anchors::All).await? {
            matched = run.match_rows(follower, &known).await?;
        }
        // Before the search, so that no record falls between the search and the next run.
        run.adopt_topics(follower).await?;
        let began = Instant::now();
        let report = run
            .explain(&mut matched, &known, &run.next_position())
            .await?;
        if request.may_defer && self.missing_events() == 0 && run.may_be_premature(&report) {
            return Ok(None);
        }
        let next = Instant::now() + began.elapsed().saturating_mul(DUTY_CYCLE);
        self.recheck_at = if run.adopt_topics(follower).await? {
            None
        } else if known.is_due || known.fingerprints.is_empty() {
            Some(next)
        } else {
            self.recheck_at
        };
        Ok(Some((matched, report)))
    }

    /// Adds the verified, unknown and missing rows of a run to `position`.
    fn note_states(
        &mut self,
        run: &Run<'_>,
        position: &mut Verified,
        mut matched: Matched,
        report: Report,
    ) {
        let tally = &report.tally;
        position.events += matched.verified + tally.verified;
        position.events = position.events.saturating_sub(tally.revoked);
        // A row that is dated in the future must not keep later ones from being counted.
        let until_ms = matched.counted_until_ms.max(position.counted_until_ms);
        position.counted_until_ms = until_ms.min(run.now.time_ms);
        for (record, is_counted) in matched.records {
            self.recent.renew(record, is_counted);
        }
        for (reason, rows) in &tally.unknown {
            position.add_unverified(reason.label(), run.period(Some(*rows)));
        }
        let is_complete = self.missing.len() as u64 >= self.missing_events();
        if run.window.from == 0 || !is_complete {
            // Old rows were compared again. It is no news that their records have expired since.
            let is_news = |reason: &Reason| !is_complete || !reason.is_aging();
            for (reason, rows) in report.unknown.iter().filter(|(reason, _)| is_news(reason)) {
                let listed = position
                    .unverified
                    .get(reason.label())
                    .and_then(|one| one.rows);
                let all = Unverified {
                    from_ms: 0,
                    ..run.period(Some(rows.count.saturating_sub(listed.unwrap_or(0))))
                };
                position.add_unverified(reason.label(), all);
            }
        }
        let is_gone = |record: &&Fingerprint| {
            !(matched.known_rows.contains(*record) || report.missing.contains(*record))
                && self.recent.find(**record).is_none()
        };
        if let gone @ 1.. = self.missing.iter().filter(is_gone).count() {
            position.add_unverified(NOT_FOUND_AGAIN.0, run.period(Some(gone as u64)));
        }
        let count = matched.missing.len() as u64 + report.count(State::Missing);
        for range in &tally.missing_xids.0 {
            matched.missing_xids.add(*range);
        }
        self.missing = matched.missing;
        self.missing_ids = matched.missing_ids;
        self.missing.extend(report.missing);
        self.missing_ids.extend(report.missing_ids);
        let fingerprints = self.missing.iter().take(FINGERPRINTS_STORED);
        position.missing = (count > 0).then(|| MissingEvents {
            count,
            xids: matched.missing_xids,
            fingerprints: fingerprints.map(|record| record.to_stored()).collect(),
        });
    }
}

impl Run<'_> {
    /// Returns whether a log has lost records, so that all rows are compared again.
    async fn follow(&mut self, follower: &mut Follower, anchors: Anchors) -> Result<bool, Failure> {
        let changed = follower
            .follow(&mut self.comparison.topics, anchors)
            .await?;
        if let Some(topic) = changed.first() {
            info!(
                topic,
                "a topic may have lost records; comparing all rows again"
            );
            self.compare_all_rows();
        }
        Ok(!changed.is_empty())
    }

    async fn adopt_topics(&self, follower: &mut Follower) -> Result<bool, Failure> {
        let names = self.comparison.router.topic_names();
        follower.adopt(&self.comparison.topics, names).await
    }

    /// The previous position, advanced to this run's window.
    fn next_position(&self) -> Verified {
        let previous = &self.previous;
        let now = (self.now.xmax, self.now.time_ms);
        let routing = self.comparison.connector.recovery.routing_checksum;
        let is_rerouted = previous.began.is_some() && previous.routing != routing;
        // After a move to another cluster, only the time holds.
        let holding = |(xid, ms): (u64, i64)| (if xid > now.0 { 0 } else { xid }, ms);
        let mut position = Verified {
            below: self.window.settled,
            through_ms: self.window.through_ms,
            server_start_ms: self.server_start_ms,
            began: Some(previous.began.map_or(now, holding)),
            routing,
            rerouted: is_rerouted
                .then_some(now)
                .or(previous.rerouted.map(holding)),
            members: self.members(),
            updates: self.updates.clone(),
            has_unsettled_changes: self.has_unsettled_changes(),
            ..previous.clone()
        };
        if self.comparison.connector.wants_messages() {
            position.add_unverified(LOGICAL_MESSAGES.0, self.period(None));
        }
        position
    }

    /// The period that this run covers.
    fn period(&self, rows: Option<u64>) -> Unverified {
        Unverified {
            rows,
            from_ms: self.window.previous_ms,
            until_ms: self.window.through_ms.max(self.now.time_ms),
        }
    }

    /// A topic does not show that it was compacted once its `cleanup.policy` has changed.
    async fn note_compaction(&self, position: &mut Verified) -> Result<(), Failure> {
        let names = position.logs.keys();
        let until_ms = &mut position.compacted_until_ms;
        until_ms.retain(|name, ms| {
            *ms = self.now.time_ms.min(*ms);
            position.logs.contains_key(name)
        });
        let compacted = self.comparison.topics.compacted(names.cloned().collect());
        until_ms.extend(compacted.await?.into_iter().map(|name| (name, i64::MAX)));
        Ok(())
    }

    async fn note_deletes(
        &mut self,
        position: &mut Verified,
        report: &Report,
        new_rows: u64,
    ) -> Result<Vec<TableDoubts>, Failure> {
        let deletes = self.find_deletes(new_rows).await?;
        position.deletes = deletes.counts;
        if let Some(until_ms) = deletes.until_ms.iter().copied().flatten().max() {
            let period = Unverified {
                until_ms,
                ..self.period(None)
            };
            position.add_unverified(ROWS_DELETED.0, period);
        }
        let doubts = |(index, part): (usize, &run::Part)| TableDoubts {
            label: part.table.label.clone(),
            oids: part.table.member_oids().chain([part.table.oid()]).collect(),
            deleted_until_ms: deletes.until_ms[index],
            unknown_xid: report.tally.newest_unknown.get(&index).copied(),
        };
        Ok(self.parts.iter().enumerate().map(doubts).collect())
    }
}
