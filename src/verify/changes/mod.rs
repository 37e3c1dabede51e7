//! Compares the topics of change events with their tables, beside the streaming connector.
//!
//! It only finds suspects. The connector repairs them from the table's current state, so a wrong suspect costs
//! one redundant record, and no repair overtakes a change.
//!
//! 1. Note the topics' end offsets, and follow them from there (`topics`).
//! 2. Wait until queries see every commit that precedes those offsets (`waits`).
//! 3. Read the tables through the connector's chain (`rows`), and the topics up to those offsets.
//! 4. Wait until Kafka has every commit that the rows show.
//! 5. Fold each key, and compare it unless it has a later record (`fold`).
//!
//! A key without a later record has not changed between steps 1 and 3, so a difference is real.
//!
//! Step 2 is needed because Postgres streams a commit before queries see it. Of a key with later records, only the
//! TOAST values that all those records omit are compared.
//!
//! Kafka can remove records during step 3. Records below the final log start offset are therefore ignored, and the
//! record of each orphaned key is read again, because compaction may have removed it together with its tombstone.

mod automatic;
mod before_slot;
mod cells;
mod decoder;
mod encoder;
mod evidence;
mod fold;
mod format;
mod json;
mod key_shape;
mod old_keys;
mod owner;
mod repair;
mod report;
mod risks;
mod round;
mod rows;
mod scratch;
mod sizes;
mod subjects;
mod tables;
mod tally;
mod topics;
mod units;
pub(crate) mod unmatched_rules;
mod waits;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use automatic::AutomaticFindings;
pub(crate) use before_slot::find_changes_before_slot;
#[cfg(feature = "fuzzing")]
pub(crate) use decoder::check_change_keys;
use evidence::ComparedRoot;
use key_shape::RegistryAccess;
pub(crate) use old_keys::OldKeyDeletion;
use parking_lot::Mutex;
use report::TableRefusal;
pub(crate) use report::{KeyStatus, RefusalCause, Report, TableKey, TableReport};
use round::{Round, blocking};
pub(crate) use subjects::{SnapshotEffect, Subject};
use tables::{Inspection, Prepared};
pub(crate) use tally::MAX_SUSPECTS;
pub(crate) use units::Selection;
use units::{ConnectorTables, LeftBehind};

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::{SourceConnector, Worker};
use crate::kafka::{Offsets, TopicLedger, TopicReader};
pub(crate) use crate::observability::ComparisonVerdict as Verdict;
use crate::observability::MarkedTable;
use crate::offset::{ExistingRowsLoss, Offset, SnapshotState};
use crate::postgres::Session;
use crate::records::{record_shape, route_table};
use crate::source::incremental::PlanBasis;
use crate::source::tables::{captured_tables, outdated_topics};
use crate::start::{Policy, Purpose, StartupFacts, gather, known_in, listing_in};

/// How often a table is compared if its definition keeps changing.
const MAX_ROUNDS: usize = 3;

/// How many units share their catalog queries. More would save little, and leave more time for a migration.
const UNITS_PER_BASIS: usize = 50;

const UNPUBLISHED: &str = "it is not in the publication, or has just been dropped or renamed";
const UNSTEADY: &str = "it was altered, rewritten or truncated during each try";

pub(crate) struct Comparison<'w> {
    worker: &'w Worker,
    /// For one server.
    connector: SourceConnector,
    reader: Arc<TopicReader>,
    /// Over how many partitions the connector hashes the keys of each topic.
    topics: TopicLedger,
    registry_access: RegistryAccess,
    /// The running connector has the same table lists, as far as its offset shows.
    pub(crate) has_same_tables: bool,
    /// The offset shows that the running connector has the same table lists, column rules and transforms.
    has_same_rules: bool,
    /// The id of the warning that a `verified` result clears, if the offset has one.
    pub(crate) mark: Option<String>,
    /// Why Kafka may lack the existing rows, according to the offset.
    existing_rows_loss: Option<ExistingRowsLoss>,
    /// The marks that the offset had at the start.
    pub(crate) marked: Vec<MarkedTable>,
    is_automatic: bool,
    /// Only the connector's own comparison has such a limit.
    max_rows: u64,
    waited: Mutex<Duration>,
}

impl<'w> Comparison<'w> {
    /// # Errors
    /// `Gap` if the slot is lost, and `Retriable` if the connector does not stream.
    pub(crate) async fn open(
        worker: &'w Worker,
        configured: &SourceConnector,
    ) -> Result<Self, Failure> {
        let session = Session::open(&configured.database, "verify").await?;
        let mut connector = configured.at(session.host());
        let facts = gather(worker, &connector, &session, Purpose::VerifyChanges).await?;
        verify_streaming(&connector, &facts)?;
        if crate::start::has_omitted_unknown_types(&connector, &facts) {
            connector.routing.values.include_unknown = Some(false);
        }
        let known = known_in(&facts);
        let has_same_tables = known.has_lists_of(&connector);
        let has_same_rules = known.is_listed()
            && has_same_tables
            && facts.routing == Some(connector.recovery.routing_checksum);
        let reader = TopicReader::open(&connector.delivery.producer, "walpost-verify")?;
        Ok(Self {
            worker,
            connector,
            reader: Arc::new(reader),
            topics: facts
                .lineage
                .offset
                .as_deref()
                .map(Offset::topics)
                .unwrap_or_default(),
            registry_access: RegistryAccess::ReadOnly,
            has_same_tables,
            has_same_rules,
            marked: known.marked().into_values().collect(),
            existing_rows_loss: facts.stored_existing_rows_loss(),
            is_automatic: false,
            max_rows: u64::MAX,
            waited: Mutex::default(),
            mark: facts.possible_losses.map(|mark| mark.id),
        })
    }

    /// Fails if a repair could publish values that were hidden before the offset was lost.
    pub(crate) async fn verify_hiding_rules(&self) -> Result<(), Failure> {
        if self.existing_rows_loss != Some(ExistingRowsLoss::UnknownRules) {
            return Ok(());
        }
        let session = self.session().await?;
        let connector = &self.connector;
        let columns = &connector.routing.columns;
        let unmatched =
            unmatched_rules::unmatched_rules(&session, &connector.tables, columns).await?;
        if !unmatched.is_empty() {
            return Err(Failure::config(format!(
                "a repair could publish hidden values, because the slot had no offset and these exclusions or \
                 masks match nothing: {}; change them to the current names or remove them, restart the connector, \
                 and try again",
                unmatched.join(", ")
            )));
        }
        // The running connector publishes the repair, under the rules that it has started with.
        if self.has_same_rules {
            return Ok(());
        }
        Err(Failure::config(
            "a repair could publish hidden values, because the slot had no offset and the running connector \
             may have other table lists, column rules or transforms; restart the connector with this file, \
             and try again",
        ))
    }

    /// Reading can take hours, so each step has a session of its own.
    async fn session(&self) -> Result<Session, Failure> {
        Session::open(&self.connector.database, "verify").await
    }

    /// Those of their topics that exist, and have had a record.
    async fn written_topics(&self, left: &[LeftBehind]) -> Result<BTreeSet<String>, Failure> {
        let wanted = BTreeSet::from_iter(left.iter().flat_map(|it| it.topics.keys().cloned()));
        if wanted.is_empty() {
            return Ok(wanted);
        }
        let reader = Arc::clone(&self.reader);
        let ends = blocking(move || {
            // Asking for a deleted topic would fail once its ACLs are gone too.
            let mut names = reader.topic_names()?;
            names.retain(|name| wanted.contains(name));
            if names.is_empty() {
                return Ok(Offsets::new());
            }
            reader.end_offsets(&names)
        });
        let written = ends.await?.into_iter().filter(|(_, end)| *end > 0);
        Ok(written.map(|((topic, _), _)| topic).collect())
    }

    pub(crate) async fn compare(&self, selection: &Selection) -> Result<Report, Failure> {
        let mut report = Report::default();
        let mut outdated = self.compare_once(selection, &mut report).await?;
        for _ in 1..MAX_ROUNDS {
            if !outdated.is_empty() {
                let again = Selection::Named(outdated);
                outdated = self.compare_once(&again, &mut report).await?;
            }
        }
        for label in outdated {
            let refusal = TableRefusal::new(RefusalCause::Unsteady, UNSTEADY);
            report.tables.insert(label, TableReport::refused(refusal));
        }
        Ok(report)
    }

    /// Returns the tables whose definition has changed meanwhile, and adds the others to `report`.
    async fn compare_once(
        &self,
        selection: &Selection,
        report: &mut Report,
    ) -> Result<BTreeSet<String>, Failure> {
        let connector = &self.connector;
        let session = self.session().await?;
        let facts = StartupFacts::read(self.worker, connector, &session).await?;
        let began = facts.server.wal_position;
        let known = known_in(&facts);
        let listing = listing_in(&facts);
        let captured = captured_tables(&session, connector, route_table, record_shape).await?;
        let mut published = known.published.clone();
        published.update(&captured);
        let all = ConnectorTables {
            connector,
            captured: &captured,
            published: &published,
            partitions: &listing.partitions,
        };
        let scope = all.select(selection)?;
        self.verify_row_limit(&scope.units)?;
        for label in facts.snapshots.queued_tables() {
            if scope.units.iter().any(|unit| unit.includes(&label)) {
                return Err(Failure::retriable(format!(
                    "the connector is taking a snapshot of {label}; try again once it is complete"
                )));
            }
        }
        let mut outdated_topics = outdated_topics(connector, known, &captured);
        // The connector's possible loss can concern any table.
        if self.mark.is_some() {
            let oids = captured.tables.iter().map(|table| table.origin.oid);
            outdated_topics.lacking_rows.extend(oids);
        }
        let inspection = Inspection::new(
            connector,
            &captured,
            &listing,
            outdated_topics,
            &facts.former_databases,
            self.registry_access,
            self.is_automatic,
        );
        report.add_subjects(&scope, &captured, &inspection);
        let mut refuse = |label: &str, refusal: TableRefusal| {
            report
                .tables
                .insert(label.to_owned(), TableReport::refused(refusal));
        };
        for label in &scope.unpublished {
            let step = Step::walpost(
                "Show the remedy for a table that is not published",
                &["check"],
            );
            refuse(
                label,
                TableRefusal::new(
                    RefusalCause::Unpublished,
                    Diagnostic::new(UNPUBLISHED).step(step),
                ),
            );
        }
        let written = self.written_topics(&scope.left_behind).await?;
        for left in &scope.left_behind {
            if let Some(cause) = left.cause(&written) {
                refuse(
                    &left.label,
                    TableRefusal::new(RefusalCause::FormerPartitions, cause),
                );
            } else if let Some(root) = captured.partitioned.iter().find(|it| it.oid == left.root) {
                report
                    .roots
                    .push(ComparedRoot::new(root, &scope.units, began));
            }
        }
        let mut candidates = Vec::new();
        for unit in &scope.units {
            match inspection.topic_of_unit(unit) {
                Ok(topic) => candidates.push((unit, topic)),
                Err(refusal) => refuse(unit.label(), refusal),
            }
        }
        if candidates.is_empty() {
            return Ok(BTreeSet::new());
        }

        // A plan lists the table's writers, so it must be made after this.
        let names = Vec::from_iter(candidates.iter().map(|(_, topic)| topic.clone()));
        let reader = Arc::clone(&self.reader);
        let mut ends = blocking(move || reader.end_offsets(&names)).await?;
        let mut tables = Vec::new();
        let mut outdated = BTreeSet::new();
        for batch in candidates.chunks(UNITS_PER_BASIS) {
            let oids: Vec<Oid> = batch
                .iter()
                .flat_map(|(unit, _)| unit.tables())
                .map(|table| table.origin.oid)
                .collect();
            let basis = PlanBasis::read(&session, connector, &oids).await?;
            for &(unit, ref topic) in batch {
                match inspection
                    .prepare(&session, &basis, unit, topic.clone())
                    .await?
                {
                    Prepared::Table(table) => tables.push(*table),
                    Prepared::Refused(refusal) => refuse(unit.label(), refusal),
                    Prepared::Outdated => _ = outdated.insert(unit.label().to_owned()),
                }
            }
        }
        if tables.is_empty() {
            return Ok(outdated);
        }
        // The topic of a refused table is not read, and would count as deleted.
        let topics: BTreeSet<&String> = tables.iter().map(|table| &table.topic).collect();
        ends.retain(|(topic, _), _| topics.contains(topic));
        let writers = Vec::from_iter(tables.iter().flat_map(|it| it.writers()));
        waits::wait_for_writers(&session, &writers).await?;
        drop(session);
        let limits = sizes::read_limits(self, &ends).await?;
        #[cfg(debug_assertions)]
        crate::common::pause::at("verify_has_planned").await;

        for (label, result) in Round::new(self, tables, ends, limits).run().await? {
            match result {
                Some(result) => _ = report.tables.insert(label, result),
                None => _ = outdated.insert(label),
            }
        }
        report.set_versions(&scope.units, &captured, began);
        Ok(outdated)
    }
}

fn verify_streaming(connector: &SourceConnector, facts: &StartupFacts) -> Result<(), Failure> {
    let stored = facts.stored.as_ref();
    if stored.is_some_and(|it| it.snapshot == SnapshotState::Unfinished) {
        return Err(Failure::retriable(
            "the connector has not completed its snapshot; try again once it streams",
        ));
    }
    let policy = Policy::of(connector);
    if let (Some(gap), _) = facts.gap(&policy)? {
        return Err(facts.gap_failure(&policy, &gap));
    }
    if !facts.is_slot_active() {
        return Err(Failure::retriable(format!(
            "the connector does not stream from slot {:?}; start it, and try again",
            connector.slot.name
        )));
    }
    Ok(())
}
