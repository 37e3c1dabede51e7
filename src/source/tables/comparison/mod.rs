//! Compares a listing of the catalog with the known tables. It has no I/O, no clock and no log.
//!
//! A comparison answers three questions:
//!
//! 1. Which tables have lost a restriction? Such a table gets no new membership, and it is not read until the restriction
//!    is restored or a request accepts the loss. A table with an undecided column gets none either while the connector
//!    streams, so that its automatic snapshot waits for the decision.
//! 2. Which topics has a migration outdated (`migrations`)?
//! 3. Which rows has the stream not sent (`unsent`)?

mod columns;
mod migrations;
mod obstacles;
mod operations;
#[cfg(test)]
mod tests;
mod unsent;

use std::collections::{BTreeSet, HashMap, HashSet};

use super::known::all_types::AllTypes;
use super::known::entry::{Membership, fingerprint, hash_of_lists};
use super::known::tally::StatisticsWait;
use super::known::{KnownTables, ListingScope};
use super::listing::{CapturedTable, CapturedTables};
use super::restrictions::{LastListing, LeftOutColumns, LostRestriction, Verdict};
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::observability::MarkKind;
use crate::offset::HiddenNames;
use crate::source::catalog::Renamed;
pub(crate) use columns::Finding;
pub(crate) use migrations::Findings;
pub(crate) use obstacles::snapshot_exclusion;
use unsent::Interval;
pub(crate) use unsent::{MissingRows, UnsentRows};

/// The result of comparing a listing with the known tables.
pub(crate) struct Comparison {
    /// The state that replaces the compared one.
    pub(crate) known: KnownTables,
    pub(crate) losses: Vec<LostRestriction>,
    pub(crate) left_out: LeftOutColumns,
    pub(crate) findings: Findings,
}

/// What a running stream has missed between two listings.
pub(crate) struct StreamGaps<'c> {
    /// Whether any table may have joined or left the publication.
    pub(crate) has_other_tables: bool,
    /// The tables whose rows may be missing from Kafka, in the order of the listing.
    pub(crate) tables: Vec<(&'c CapturedTable, MissingRows)>,
    /// A warning for each newly attached partition whose changes Postgres 14 may not send.
    pub(crate) unsent_partitions: BTreeSet<String>,
    /// The OIDs of the tables whose losses a request has accepted.
    pub(crate) accepted: HashSet<Oid>,
}

/// Compares a listing that is newer than everything in `before`, for a stream that has not started yet.
pub(crate) fn compare_at_start(
    connector: &SourceConnector,
    mut before: KnownTables,
    names: HiddenNames,
    captured: &CapturedTables,
) -> Comparison {
    before.begin_listing();
    let before = unsent::follow_detached(connector, &before, captured);
    let verdict = find_losses(connector, &before, names, captured);
    compare(connector, &before, captured, verdict, Undecided::AreRead)
}

/// Compares a listing during a stream that began at `start`. The tables whose OIDs are in `requested` may lose their
/// restrictions: a request for all rows of a table by its exact name accepts that hidden values are published.
pub(crate) fn compare_while_streaming<'c>(
    connector: &SourceConnector,
    before: &KnownTables,
    names: HiddenNames,
    captured: &'c CapturedTables,
    requested: &HashSet<Oid>,
    start: Lsn,
) -> (Comparison, StreamGaps<'c>) {
    let before = &*unsent::follow_detached(connector, before, captured);
    let mut verdict = find_losses(connector, before, names, captured);
    // With `column.rule.mismatch.strategy=fail`, only the configuration can accept a name.
    let accepted = verdict.losses.extract_if(.., |it| {
        requested.contains(&it.sender) && !it.awaits_decision()
    });
    let accepted: HashSet<Oid> = accepted.map(|it| it.sender).collect();
    let mut comparison = compare(connector, before, captured, verdict, Undecided::Wait);
    let mut gaps = StreamGaps {
        has_other_tables: true,
        tables: Vec::new(),
        unsent_partitions: BTreeSet::new(),
        accepted,
    };
    // Debezium's offset names no tables.
    if !before.is_listed() {
        return (comparison, gaps);
    }

    let now = &mut comparison.known;
    keep_start(before, now);
    let before = &*unsent::follow_attached(before, now, captured, start);
    let interval = Interval { before, now };
    gaps.has_other_tables = !interval.has_same_tables();
    gaps.unsent_partitions = unsent::partition_warnings(now, captured);
    let losses = first_losses(&comparison.losses);
    for table in &captured.tables {
        let oid = table.origin.oid;
        if let Some(loss) = losses.get(&oid) {
            // The table has no new membership that could show that it was published again.
            gaps.has_other_tables = true;
            let withheld = MissingRows::Withheld {
                cause: loss.without_snapshot(),
                was_readable: before.has(table),
            };
            gaps.tables.push((table, withheld));
        } else if comparison.left_out.contains_key(&oid) {
            gaps.has_other_tables = true;
        } else if !gaps.accepted.contains(&oid)
            && let Some(missing) = interval.missing_rows(connector, table)
        {
            gaps.tables.push((table, missing));
        }
    }
    (comparison, gaps)
}

/// The OIDs of the tables whose outdated topics need more than an ordinary repair.
pub(crate) struct OutdatedTopics {
    pub(crate) with_old_keys: BTreeSet<Oid>,
    /// They may have missed inserts or updates.
    pub(crate) lacking_rows: BTreeSet<Oid>,
    /// See [`KnownTables::is_outdated_log`].
    pub(crate) event_logs: BTreeSet<Oid>,
}

/// Includes the changes in `captured` that the running connector has not noticed yet.
pub(crate) fn outdated_topics(
    connector: &SourceConnector,
    mut before: KnownTables,
    captured: &CapturedTables,
) -> OutdatedTopics {
    before.begin_listing();
    // A command does not wait for statistics, so it assumes the worst of an altered publication.
    before.statistics_wait = StatisticsWait::Failed;
    let known = compare(
        connector,
        &before,
        captured,
        Verdict::default(),
        Undecided::AreRead,
    )
    .known;
    let oids = known.entries.keys().copied();
    OutdatedTopics {
        with_old_keys: oids
            .clone()
            .filter(|oid| known.has_mark(*oid, MarkKind::OldKeys))
            .collect(),
        lacking_rows: oids.filter(|oid| known.may_lack_rows(*oid)).collect(),
        event_logs: captured
            .tables
            .iter()
            .filter(|table| known.is_outdated_log(connector, table))
            .map(|table| table.origin.oid)
            .collect(),
    }
}

/// What becomes of the unsent rows of the tables that have an undecided column.
#[derive(Clone, Copy, PartialEq)]
enum Undecided {
    /// The initial snapshot reads them without that column.
    AreRead,
    Wait,
}

fn compare(
    connector: &SourceConnector,
    before: &KnownTables,
    captured: &CapturedTables,
    verdict: Verdict<'_>,
    undecided: Undecided,
) -> Comparison {
    let left_out = verdict.left_out();
    let losses = verdict.losses;
    let mut known = KnownTables::new(ListingScope {
        lists: hash_of_lists(connector),
        newest_oid: captured.newest_oid,
        newest_oid_at_start: connector.waits_for_table.then_some(captured.newest_oid),
    });
    known.all_types = AllTypes::following(before.all_types.as_ref(), connector);
    let withheld = first_losses(&losses);
    for table in &captured.tables {
        match withheld.get(&table.origin.oid) {
            None if undecided == Undecided::Wait && left_out.contains_key(&table.origin.oid) => {
                keep_memberships(&mut known, before, table);
            }
            None => add_memberships(&mut known, table),
            // The stream skips none of its changes, so the decision alone needs no snapshot.
            Some(loss) if loss.awaits_decision() && !loss.skips_rows() => {
                keep_memberships(&mut known, before, table)
            }
            Some(_) => {}
        }
    }
    // A table that is deselected for a time must not come back confirmed.
    known.unconfirmed = before.unconfirmed();
    let existing = &captured.restrictions.existing;
    known.unconfirmed.retain(|oid| existing.contains(oid));
    for table in &captured.tables {
        known.unconfirmed.remove(&table.origin.oid);
    }
    let unconfirmed = losses.iter().filter(|it| it.is_unconfirmed());
    known.unconfirmed.extend(unconfirmed.map(|it| it.sender));
    let findings = migrations::compare(connector, before, captured, &left_out, &mut known);
    Comparison {
        known,
        losses,
        left_out,
        findings,
    }
}

fn add_memberships(known: &mut KnownTables, table: &CapturedTable) {
    // The records of these partitions do not have their names.
    let partitions = table.partitions.iter().map(|it| (it, Renamed::default()));
    for (part, renamed) in partitions.chain([(&table.origin, table.origin.renamed)]) {
        known.entry(part.oid).membership = Some(Membership {
            fingerprint: fingerprint(part, table),
            renamed,
        });
    }
}

fn keep_memberships(known: &mut KnownTables, before: &KnownTables, table: &CapturedTable) {
    for part in table.partitions.iter().chain([&table.origin]) {
        if let Some(membership) = before.membership(part.oid) {
            known.entry(part.oid).membership = Some(membership);
        }
    }
}

/// Returns the first of each table's `losses`, by OID.
fn first_losses(losses: &[LostRestriction]) -> HashMap<Oid, &LostRestriction> {
    losses.iter().rev().map(|it| (it.sender, it)).collect()
}

/// 0.5.0 and earlier did not record what transforms hide. A table that was renamed since then needs a confirmation if a
/// hiding transform has a predicate, which may have matched its former name.
fn find_losses<'c>(
    connector: &SourceConnector,
    before: &KnownTables,
    names: HiddenNames,
    captured: &'c CapturedTables,
) -> Verdict<'c> {
    let mut earlier = LastListing::new(before, names, None);
    let mut transforms = connector.routing.transforms.iter();
    if transforms.any(|it| it.predicate.is_some() && it.kind.effects().can_hide) {
        for table in captured.tables.iter().filter(|it| !it.is_outbox) {
            let oid = table.origin.oid;
            if let Some(entry) = before.entries.get(&oid).filter(|it| it.unprobed.is_some())
                && let Some(membership) = entry.membership
                && membership.fingerprint != fingerprint(&table.origin, table)
            {
                earlier.unconfirmed.insert(oid);
            }
        }
    }
    captured.restrictions.verdict(connector, &earlier)
}

/// Keeps the OID above which a table counts as newer than the connector, unless the include or exclude lists have
/// changed.
fn keep_start(before: &KnownTables, now: &mut KnownTables) {
    if let (Some(before), Some(now)) = (before.scope, &mut now.scope)
        && let (Some(earlier), Some(start)) =
            (before.newest_oid_at_start, &mut now.newest_oid_at_start)
        && before.lists == now.lists
    {
        *start = earlier;
    }
}
