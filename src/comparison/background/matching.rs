//! Matches a run's rows with the recent records, and gives the other rows to the comparison of
//! `walpost verify`, which looks further back and explains each absence.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use tokio::time::Instant;

use super::logs::Follower;
use super::recent::CAPACITY;
use super::run::{Part, Run};
use crate::common::error::Failure;
use crate::comparison::decision::{Rules, TableRules};
use crate::comparison::fingerprints::Fingerprint;
use crate::comparison::report::{LISTED_IDS, Report};
use crate::comparison::rows::{Routed, Row};
use crate::offset::{Checkpoint, Scope, Verified, XidRanges};
use crate::source::Condition;

/// The events that earlier runs have found missing.
pub(super) struct Known<'a> {
    pub(super) fingerprints: &'a HashSet<Fingerprint>,
    /// Otherwise any row in the stored ranges of transaction ids may be a missing one.
    pub(super) is_complete: bool,
    /// They are explained again, since a later record of its key can supersede an event.
    pub(super) is_due: bool,
}

#[derive(Default)]
pub(super) struct Matched {
    pub(super) verified: u64,
    /// No row that this run counts was inserted after this time.
    pub(super) counted_until_ms: i64,
    /// The records of the rows, each with whether this run counts its event.
    pub(super) records: Vec<(Fingerprint, bool)>,
    /// The rows without a recent record.
    suspects: HashSet<Fingerprint>,
    /// The lowest and highest transaction id of those, and of the poison rows.
    suspect_xids: Option<(u64, u64)>,
    /// There are too many rows for memory, so all are suspects.
    is_overflow: bool,
    /// The known missing events whose rows exist.
    pub(super) known_rows: HashSet<Fingerprint>,
    /// Those of them that are no suspects, because nothing can have changed.
    pub(super) missing: HashSet<Fingerprint>,
    pub(super) missing_ids: Vec<String>,
    pub(super) missing_xids: XidRanges,
    /// How long one reading of the rows takes.
    pub(super) read_time: Option<Duration>,
}

impl Matched {
    pub(super) fn has_suspects(&self) -> bool {
        self.is_overflow || self.suspect_xids.is_some()
    }

    /// `is_followed`: the row's topic is among the logs that runs read.
    fn add(&mut self, row: &Row, id: &str, is_followed: bool, context: &RowContext<'_>) {
        let xid = row.order.xid;
        let window = &context.rules.window;
        let known = context.known;
        let record = row.record().map(|record| record.fingerprint);
        let missing = record.filter(|record| known.fingerprints.contains(record));
        let is_pending = window.unsettled_from.is_none() && xid >= window.settled;
        let may_be_missing = !known.is_complete && !is_pending;
        if !(window.selects(xid) || missing.is_some() || may_be_missing) {
            return;
        }
        self.known_rows.extend(missing);
        let is_new = window.is_new(xid) || (missing.is_some() && xid < window.settled);
        self.records.extend(record.map(|record| (record, is_new)));
        if let Some(ms) = context.rules.inserted_ms(&row.order).filter(|_| is_new) {
            self.counted_until_ms = self.counted_until_ms.max(ms);
        }
        let is_counted = record.and_then(|record| context.follower.recent.find(record));
        match (&row.routed, is_counted, missing) {
            (Routed::Dropped, ..) => self.verified += u64::from(context.rules.is_uncounted(row)),
            (_, Some(is_counted), _) => self.verified += u64::from(is_new && !is_counted),
            (_, None, Some(record)) if is_pending || (is_followed && !known.is_due) => {
                if self.missing.insert(record) && self.missing_ids.len() < LISTED_IDS {
                    self.missing_ids.push(id.to_owned());
                }
                self.missing_xids.add((xid, xid + 1));
            }
            _ => {
                self.suspects.extend(record);
                let (lowest, highest) = self.suspect_xids.unwrap_or((xid, xid));
                self.suspect_xids = Some((lowest.min(xid), highest.max(xid)));
            }
        }
    }
}

struct RowContext<'a> {
    rules: &'a TableRules,
    known: &'a Known<'a>,
    follower: &'a Follower,
}

impl Run<'_> {
    pub(super) async fn match_rows(
        &mut self,
        follower: &Follower,
        known: &Known<'_>,
    ) -> Result<Matched, Failure> {
        self.survey().await?;
        if self
            .parts
            .iter()
            .map(|part| part.rows.selected)
            .sum::<u64>()
            > CAPACITY as u64
        {
            return Ok(Matched {
                is_overflow: true,
                counted_until_ms: i64::MAX,
                ..Matched::default()
            });
        }
        let (parts, selections) = self.selections();
        let rules = parts.iter().map(|index| TableRules {
            window: self.parts[*index].window,
            ..TableRules::of(&self.parts[*index].table)
        });
        let rules: Vec<_> = rules.collect();
        let comparison = &mut self.comparison;
        comparison.selections = selections;
        comparison.cache = None;
        // Rows have the indexes of their topics, which the router assigns as it meets them.
        comparison.router.add_topics(follower.logs.keys());
        let names = comparison.router.topic_names().iter();
        let followed: Vec<bool> = names.map(|name| follower.logs.contains_key(name)).collect();
        let mut is_brief = true;
        loop {
            let mut matched = Matched::default();
            let began = Instant::now();
            let reading = comparison.identify_rows(is_brief, |row, id| {
                let topic = row.record().and_then(|record| followed.get(record.topic));
                let rules = &rules[row.table];
                let context = RowContext {
                    rules,
                    known,
                    follower,
                };
                matched.add(row, id, topic == Some(&true), &context);
            });
            if reading.await? {
                matched.read_time = Some(began.elapsed());
                return Ok(matched);
            }
            is_brief = false;
        }
    }

    /// The states of the suspects. The tally's tables are indexes of parts.
    pub(super) async fn explain(
        &mut self,
        matched: &mut Matched,
        known: &Known<'_>,
        position: &Verified,
    ) -> Result<Report, Failure> {
        let (parts, selections) = self.selections();
        let is_lagging = self.window.unsettled_from.is_none();
        let pending_from = is_lagging.then_some(self.window.settled);
        let reader = &self.comparison.router.reader;
        let xids = matched
            .suspect_xids
            .filter(|(xid, _)| *xid > 0 && reader.is_recent_xid(*xid));
        self.horizon.verified = Some(position.clone());
        let mut tables = Vec::new();
        for (index, mut selection) in parts.iter().zip(selections) {
            let part = &self.parts[*index];
            let rules = self
                .comparison
                .table_rules(&part.table, &self.horizon, pending_from);
            let mut rules = rules.await?;
            rules.window = part.window;
            if let Some((lowest, highest)) = xids {
                let suspects = Condition::XidRange(lowest, highest + 1);
                selection.conditions = vec![part.selected.clone().and(suspects)];
            }
            tables.push((selection, rules));
        }
        let suspects = std::mem::take(&mut matched.suspects);
        self.comparison.suspects = (!matched.is_overflow).then_some(suspects);
        let rules = self.rules(known, position);
        let mut report = self.comparison.run(tables.clone(), &rules).await?;
        if report.has_new_missing {
            report = self.comparison.run_from_start(tables, rules).await?;
        }
        let by_part = report
            .tally
            .newest_unknown
            .iter()
            .map(|(at, xid)| (parts[*at], *xid));
        report.tally.newest_unknown = by_part.collect();
        Ok(report)
    }

    fn rules(&self, known: &Known<'_>, position: &Verified) -> Rules {
        // After `offsets set`, only this may show that the connector was responsible for a row.
        let began = position.began.map(|(xmax, time_ms)| Checkpoint {
            xmax,
            time_ms,
            topics: BTreeMap::new(),
        });
        let selects_rows = !self
            .comparison
            .connector
            .snapshot
            .select_overrides
            .is_empty();
        Rules {
            scope: self.horizon.scope,
            checkpoints: began
                .into_iter()
                .chain(self.horizon.checkpoints.clone())
                .collect(),
            is_continuous: true,
            known_missing: known.fingerprints.clone(),
            compacted_until_ms: position.compacted_until_ms.clone(),
            rerouted: position.rerouted,
            selected_before: match self.horizon.scope {
                Scope::From(xid, ms) if selects_rows => Some((xid, ms)),
                _ => None,
            },
            ..Rules::default()
        }
    }

    /// Whether the missing rows of `report` may look different in a few seconds. The statistics show an
    /// update that late, and without it an old row that was edited or has expired looks like a new one.
    pub(super) fn may_be_premature(&self, report: &Report) -> bool {
        let is_undated = |part: &Part| {
            part.rows.selected > 0
                && part.table.columns.time.is_none()
                && !part.window.has_only_new_rows
        };
        let may_have_expired =
            self.comparison.topics.has_deleted_records() && self.parts.iter().any(is_undated);
        report.has_new_missing && (self.awaits_recovery || report.has_reused_id || may_have_expired)
    }
}
