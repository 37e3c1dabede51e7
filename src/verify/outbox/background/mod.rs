//! Background verification, which judges each outbox row once.
//!
//! A run takes a `snapshot`, reads the records since the last run (`logs`), and gives each row of its `window` an
//! outcome (`search`). Three pure modules decide: `row_class` tells new rows from those with a verdict, `absence`
//! judges a row without a record, and `tally` derives the next position. A seeded model checks them.
//!
//! A verdict is final. It is questioned only on evidence: a log that has lost records, or a restarted server that
//! lacks the newest verified row.
//!
//! - The position is kept in the horizon. `publish/observers/verifier` schedules the runs, and
//!   `publish/observers/outbox_losses` keeps the possible losses until a run has covered them.
//! - No index serves the runs: it could not advance the position. One scan locates the new rows, and later
//!   statements read only their blocks, unless those are far apart (`piece`). The server's time for that scan spaces
//!   the runs. Time for new rows does not count, or runs would fall ever further behind.
//! - Rows that the records since the last run do not match are searched for in batches.
//! - Missing events are not searched for by every run, since a repair appends a record that the next run reads.
//!   `walpost verify` reads them from the offset, so that a repair publishes what a run has found.
//!
//! The position is a transaction id, because a time or sequence column can be backdated or commit late.
//! Verification begins before the first event is delivered, so the routing of every covered row is known. Verdicts
//! are final because evidence about a row only gets weaker. A topic is read from its start before a row is called
//! missing.
//!
//! A restore from a disk snapshot looks like a restart, but keeps everything before a row that is unchanged. After
//! a restart or failover, a run therefore also compares the rows after the newest verified row that is unchanged.
//!
//! `walpost verify` judges rows of any age and therefore needs clocks, so the two share only the rules for dead
//! letters and dropped events.
//!
//! The offset stores up to 64 missing events, and a process remembers 450,000. Further ones become
//! `not_found_again` unless they are repaired within the topic's retention.

mod absence;
mod anchor;
mod beginning;
mod deletes;
mod logs;
#[cfg(test)]
mod model;
mod piece;
mod reasons;
mod recent;
pub(crate) mod requirements;
mod row_class;
mod search;
mod snapshot;
mod suspects;
mod tally;
mod unreadable;
mod window;

use std::collections::HashSet;
use std::time::Duration;

use tokio::time::Instant;

use super::WaitTimer;
use super::fingerprints::Fingerprint;
use super::rows::RowForm;
use super::topics::Topics;
use crate::common::error::Failure;
use crate::common::lasting_losses::UnprovenReason;
use crate::common::log::{LogCode, warn};
use crate::common::table::Oid;
use crate::common::xid::{FullXid, XidTime};
use crate::config::SourceConnector;
use crate::kafka::Anchors;
use crate::offset::{ComparedEvents, HorizonTracker, VerifiedPosition};
use crate::postgres::Session;
use crate::records::id_header;
use crate::source::CatalogListing;
pub(crate) use beginning::{begin_with_snapshot, begin_with_stream};
use logs::Follower;
pub(crate) use reasons::{LOG_LOST, explain_unverified};
use recent::RecentRecords;
use row_class::{Census, Judge, RunStart};
use search::{Options, Search, Searched};
use snapshot::{Part, Snapshot};
use tally::Closing;
use window::Moment;

/// After work that grows with the size of the tables or topics, verification pauses for this many times as
/// long.
pub(crate) const DUTY_CYCLE: u32 = 100;

/// Verification pauses for this many times the duration of a search, where only a search shows that an event
/// is no longer missing: on a compacted topic, or if there are too many missing events to remember.
const DUTY_CYCLE_OF_SEARCHES: u32 = 3;

/// The broker logs each denied request for a topic's settings, so the default verification repeats it only this often.
const DESCRIBE_AGAIN_AFTER: Duration = Duration::from_secs(15 * 60);

/// The fingerprints of the events that the stored verification position lists as missing from
/// Kafka.
pub(super) fn known_missing(stored: Option<&VerifiedPosition>) -> HashSet<Fingerprint> {
    let missing = stored.iter().flat_map(|stored| &stored.missing);
    let fingerprints = missing.flat_map(|missing| &missing.fingerprints);
    let fingerprints = fingerprints.copied().map(Fingerprint::from_stored);
    fingerprints.collect()
}

pub(crate) struct VerificationRequest<'a> {
    pub(crate) session: &'a Session,
    pub(crate) connector: &'a SourceConnector,
    /// The catalog when `session` was opened.
    pub(crate) listing: &'a CatalogListing,
    pub(crate) horizon: &'a HorizonTracker,
    /// Limits the run to the tables with these OIDs, and to those that earlier runs have compared.
    pub(crate) tables: Option<&'a [Oid]>,
    /// Only the default asks for the run, so it fails instead of scanning large tables.
    pub(crate) is_optional: bool,
    /// Whether to search the topics again for the events that are known to be missing, however long
    /// the last search took.
    pub(crate) rechecks: bool,
    /// The run may end without a result if the server's statistics may lack an update or a delete.
    pub(crate) may_await_statistics: bool,
    /// The run may end without a result if a recovery is about to publish the rows that Kafka lacks.
    pub(crate) may_await_recovery: bool,
    /// The connector has checked its publication since runs began to end without a result. A table that the
    /// publication still lacks is therefore not about to be added.
    pub(crate) has_checked_publication: bool,
    pub(crate) wait_timer: WaitTimer,
    /// A callback that receives the name of each topic that has lost records, before the topic's
    /// outbox rows are compared again.
    pub(crate) on_lost_log: &'a (dyn Fn(&str) + Sync),
}

/// What a run of background verification has found, besides its new position.
pub(crate) struct FinishedRun {
    /// No transaction from this one on had ended when the run began.
    pub(crate) xmax: FullXid,
    pub(crate) tables: Vec<TableDoubts>,
    pub(crate) lost_logs: Vec<LostLog>,
    pub(crate) compared: ComparedEvents,
}

/// A topic that has lost records which an earlier verification run had read.
pub(crate) struct LostLog {
    pub(crate) topic: String,
    /// Why comparing the topic's rows again cannot account for all lost records; `None` if it can.
    pub(crate) doubt: Option<UnprovenReason>,
}

/// Which rows of an outbox table a verification run could not account for.
#[derive(Clone)]
pub(crate) struct TableDoubts {
    pub(crate) label: String,
    /// The OIDs of the outbox table and of its compared partitions or children.
    pub(crate) oids: Vec<Oid>,
    pub(crate) deleted_until_ms: Option<i64>,
    /// The transaction of the newest unverified row.
    pub(crate) unknown_xid: Option<FullXid>,
}

/// The state of background verification between runs. A new process restores the part that the stored offset
/// has.
#[derive(Default)]
pub(crate) struct Verification {
    position: Option<VerifiedPosition>,
    recent: RecentRecords,
    earlier: [Moment; 2],
    missing: HashSet<Fingerprint>,
    missing_ids: Vec<String>,
    /// When to search Kafka again for the events that are known to be missing; `None` means in the
    /// next verification run.
    recheck_at: Option<Instant>,
    pause: Duration,
    /// The topics about which a warning has been logged, each with that warning.
    warned: HashSet<(String, &'static str)>,
    /// The topics whose settings the last run could not read.
    undescribed: HashSet<String>,
    describe_again_at: Option<Instant>,
}

/// The readers of Postgres and Kafka for one verification run.
struct Run {
    snapshot: Snapshot,
    topics: Topics,
    follower: Follower,
}

impl Verification {
    /// Restarts verification from the `stored` position, unless that is the stored form of the
    /// position in memory.
    pub(crate) fn recall(&mut self, stored: Option<VerifiedPosition>) {
        if self.position.as_ref().map(VerifiedPosition::to_store) == stored {
            return;
        }
        *self = Self {
            missing: known_missing(stored.as_ref()),
            position: stored,
            warned: std::mem::take(&mut self.warned),
            ..Self::default()
        };
    }

    pub(crate) fn position(&self) -> Option<&VerifiedPosition> {
        self.position.as_ref()
    }

    pub(crate) fn missing_events(&self) -> u64 {
        self.position
            .as_ref()
            .map_or(0, VerifiedPosition::missing_events)
    }

    pub(crate) fn missing_ids(&self) -> &[String] {
        &self.missing_ids
    }

    /// How long the next verification run must wait, which limits the share of time spent on scans.
    pub(crate) fn pause(&self) -> Duration {
        self.pause
    }

    /// Compares the new outbox rows with Kafka, and advances the position. Returns `None` if the run must be
    /// repeated shortly; neither that nor an error changes the position.
    pub(crate) async fn run(
        &mut self,
        request: &VerificationRequest<'_>,
    ) -> Result<Option<FinishedRun>, Failure> {
        let previous = match &self.position {
            Some(position) => position.clone(),
            None => beginning::for_cause(request.connector, &request.horizon.current().1),
        };
        self.pause = Duration::ZERO;
        #[cfg(debug_assertions)]
        crate::common::pause::at("verification_begins").await;
        let (snapshot, start) = Snapshot::open(request, previous, &mut self.earlier).await?;
        let connector = &snapshot.connector;
        self.recent.age();
        let mut run = Run {
            topics: Topics::open(connector, id_header(connector)?, start.now.time_ms)?,
            follower: Follower::new(&start.previous, std::mem::take(&mut self.recent)),
            snapshot,
        };
        run.topics.wait_timer = request.wait_timer.clone();
        let now = Instant::now();
        if request.connector.recovery.verifies_by_default && self.describe_again_at > Some(now) {
            run.topics.undescribed.clone_from(&self.undescribed);
        } else {
            self.describe_again_at = Some(now + DESCRIBE_AGAIN_AFTER);
        }
        let outcome = self.complete(&mut run, &start, request).await;
        self.undescribed = run.follower.undescribed().cloned().collect();
        self.pause = self
            .pause
            .max(run.snapshot.survey_time.saturating_mul(DUTY_CYCLE));
        self.recent = run.follower.recent;
        outcome
    }

    async fn complete(
        &mut self,
        run: &mut Run,
        start: &RunStart,
        request: &VerificationRequest<'_>,
    ) -> Result<Option<FinishedRun>, Failure> {
        let began = Instant::now();
        let rechecks_missing = request.rechecks || self.recheck_at <= Some(began);
        let comparing = run.compare(start, &self.missing, rechecks_missing, request);
        let Some((census, mut searched)) = comparing.await? else {
            return Ok(None);
        };
        // Reading the selected rows is a scan too, if they are spread over the table.
        let survey_time = run.snapshot.survey_time;
        self.pause = (survey_time + searched.read_time.min(survey_time)).saturating_mul(DUTY_CYCLE);
        let judge = Judge {
            start,
            census: &census,
            known_missing: &self.missing,
        };
        let is_first_alarm = searched.tally.missing.has_new && self.missing_events() == 0;
        if (request.may_await_statistics && searched.tally.awaits_statistics(&judge))
            || (request.may_await_recovery && is_first_alarm && run.snapshot.awaits_recovery)
        {
            return Ok(None);
        }
        let (position, finished) = run.finish(&judge, &mut searched).await?;
        if !request.connector.recovery.verifies_by_default {
            self.warn_about_topics(&run.follower, &searched);
        }
        let missing = searched.tally.missing;
        if rechecks_missing {
            let duty_cycle = if position.compacted_until_ms().is_empty() {
                DUTY_CYCLE
            } else {
                DUTY_CYCLE_OF_SEARCHES
            };
            self.recheck_at = Some(Instant::now() + began.elapsed().saturating_mul(duty_cycle));
        }
        if missing.count > missing.fingerprints.len() as u64 {
            self.pause = self
                .pause
                .max(began.elapsed().saturating_mul(DUTY_CYCLE_OF_SEARCHES));
        }
        self.missing = missing.fingerprints;
        self.missing_ids = missing.ids;
        self.position = Some(position);
        if !start.window.is_lagging() {
            self.earlier = [self.earlier[1], start.now];
        }
        Ok(Some(finished))
    }

    fn warn_about_topics(&mut self, follower: &Follower, searched: &Searched) {
        const UNREADABLE: &str = "cannot verify the events of a topic; grant the Read ACL on it";
        const UNDESCRIBED: &str =
            "cannot tell whether the topic is compacted; grant DescribeConfigs on it";
        let unreadable = follower
            .unreadable()
            .map(|topic| (topic, LogCode::KafkaAclMissing, UNREADABLE));
        let undescribed = follower
            .undescribed()
            .map(|topic| (topic, LogCode::TopicSettingsUnknown, UNDESCRIBED));
        for (topic, code, text) in unreadable.chain(undescribed) {
            if searched.needed.contains_key(topic) && self.warned.insert((topic.clone(), text)) {
                warn!(code, topic, "{text}");
            }
        }
    }
}

impl Run {
    /// Scans the tables and looks for each selected row's record. `None` if the connector must first deliver
    /// the rows.
    async fn compare(
        &mut self,
        start: &RunStart,
        known_missing: &HashSet<Fingerprint>,
        rechecks_missing: bool,
        request: &VerificationRequest<'_>,
    ) -> Result<Option<(Census, Searched)>, Failure> {
        // A brief row shows neither its marker, nor whether it is poison.
        let has_marker = request.connector.recovery.unsent_condition.is_some();
        let needs_whole_rows = has_marker || start.previous.missing.is_some();
        let mut options = Options {
            form: if needs_whole_rows {
                RowForm::Whole
            } else {
                RowForm::Brief
            },
            rechecks_missing,
        };
        self.follower
            .follow(&mut self.topics, Anchors::OfGrownLogs)
            .await?;
        loop {
            let losses = self.follower.losses;
            self.follower
                .lost()
                .for_each(|topic| (request.on_lost_log)(topic));
            let has_lost_log = losses > 0;
            let census = self.snapshot.survey(start, has_lost_log).await?;
            let mut parts = self.snapshot.parts.iter();
            if start.window.is_lagging() && parts.any(|part| part.rows.restored > 0) {
                return Ok(None);
            }
            let search = Search {
                judge: &Judge {
                    start,
                    census: &census,
                    known_missing,
                },
                snapshot: &mut self.snapshot,
                topics: &mut self.topics,
                follower: &mut self.follower,
                options,
            };
            let Some(searched) = search.run().await? else {
                options.form = RowForm::Whole;
                continue;
            };
            if searched.has_searched {
                // A log may have been truncated, and have grown to the same length.
                self.follower.follow(&mut self.topics, Anchors::All).await?;
            }
            if self.follower.losses == losses {
                return Ok(Some((census, searched)));
            }
        }
    }

    async fn finish(
        &mut self,
        judge: &Judge<'_>,
        searched: &mut Searched,
    ) -> Result<(VerifiedPosition, FinishedRun), Failure> {
        let start = judge.start;
        let xmax = self.snapshot.current_xmax().await?;
        self.follower
            .note_retention(&self.topics, start, xmax)
            .await?;
        let closing = Closing {
            counted: self.snapshot.counted,
            xmax: self.snapshot.router.reader.xmax,
            unnamed_before: self.snapshot.unnamed_before,
            has_other_tables: self.snapshot.has_other_tables,
            is_recent: &|record| self.follower.recent.contains(record),
        };
        let (mut position, compared) = searched.tally.close(judge, &closing);
        let lost_logs = self.close_lost_logs(judge, searched, &mut position).await?;
        position.members = self.snapshot.members();
        self.snapshot.note_newest_row(start, &mut position).await?;
        let oldest_row = self.snapshot.oldest_row();
        self.follower.store(
            &mut position,
            &searched.needed,
            oldest_row,
            XidTime::new(xmax, start.now.time_ms),
        );
        if self.snapshot.connector.wants_messages() {
            position.add_unverified(reasons::LOGICAL_MESSAGES, tally::period(judge, None));
        }
        position.forget_old_unverified();
        let connector = &self.snapshot.connector;
        position.unreadable_topics =
            unreadable::find(connector, &self.topics, &self.follower, &position).await?;

        let deleted_rows = searched.tally.deleted_rows(judge);
        let deleted_until_ms =
            deletes::deleted_until_ms(&mut self.snapshot, start, deleted_rows).await?;
        let doubts = |(index, part): (usize, &Part)| TableDoubts {
            label: part.table.label.clone(),
            oids: part.table.member_oids().chain([part.table.oid()]).collect(),
            deleted_until_ms: deleted_until_ms[index],
            unknown_xid: searched.tally.newest_unverified.get(&index).copied(),
        };
        let finished = FinishedRun {
            xmax: start.now.xmax,
            tables: self.snapshot.parts.iter().enumerate().map(doubts).collect(),
            lost_logs,
            compared,
        };
        Ok((position, finished))
    }

    /// Updates `position` for the topics that have lost records, and returns those topics.
    async fn close_lost_logs(
        &self,
        judge: &Judge<'_>,
        searched: &Searched,
        position: &mut VerifiedPosition,
    ) -> Result<Vec<LostLog>, Failure> {
        let is_needed = |topic: &String| searched.needed.contains_key(topic);
        let needed = Vec::from_iter(
            self.follower
                .lost()
                .filter(|topic| is_needed(topic))
                .cloned(),
        );
        let mut doubt = searched
            .tally
            .doubt_about_lost_logs(judge)
            .filter(|_| !needed.is_empty());
        if doubt.is_some()
            && searched.tally.allows_complete_copy()
            && self
                .follower
                .are_copies(&self.topics, needed.clone())
                .await?
        {
            doubt = None;
        }
        searched
            .tally
            .close_lost_logs(judge, doubt.is_some(), position);
        if let Some(missing) = &mut position.missing {
            missing.add_lost_topics(needed);
        }
        let with_doubt = |topic: &String| LostLog {
            topic: topic.clone(),
            doubt: if is_needed(topic) {
                doubt.clone()
            } else {
                None
            },
        };
        Ok(self.follower.lost().map(with_doubt).collect())
    }
}
