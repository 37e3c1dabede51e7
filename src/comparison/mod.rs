//! Compares outbox rows with the connector's topics. It writes nothing. Change events are not compared, because a
//! table keeps no history.
//!
//! Four modules use the comparison: `recovery` closes a gap in the slot, `verify` checks a period on request,
//! `background` checks each new row while the connector runs, and `locate` finds single events. They share the rest.
//!
//! Rows are routed with the connector's configuration and reduced to fingerprints, which one scan of
//! the topics ticks off. Only if some remain are the rows read again, to explain each absence.
//!
//! Before a verification reports a loss, it repeats the scan from the start of the topics, in case
//! the time column is wrong.

mod background;
mod decision;
mod edited;
mod evidence;
mod fingerprints;
mod letters;
mod locate;
mod progress;
pub(crate) mod recovery;
mod report;
mod rows;
mod state;
mod topics;
mod unsent;
mod verify;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::common::error::Failure;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::internal::SourceConnector;
use crate::postgres::Session;
use crate::records::router_of;
use crate::source::{ComparedTable, Condition, OutboxReader, RowId, Selection};
pub(crate) use background::{
    Finished, LOG_LOST, Request, TableDoubts, Verification, begin_with_snapshot, begin_with_stream,
    explain_unverified,
};
use decision::{Evidence, LastEvents, Rules, TableRules};
use fingerprints::{Fingerprint, Fingerprints};
pub(crate) use letters::blocked_aggregates;
pub use locate::Target;
pub(crate) use locate::{LocateRequest, LocatedEvent, may_publish_to};
pub(crate) use progress::log_progress;
pub(crate) use report::Report;
pub(crate) use rows::id_header;
use rows::{Routed, Row, RowRouter};
use state::RowDecision;
pub(crate) use state::{Reason, State};
use topics::Topics;
pub(crate) use verify::{VerifyRequest, wait_for_connector};

/// Up to this many rows are kept in memory instead of being read again.
const CACHED_ROWS: usize = 100_000;

/// Allows for the clocks of brokers, and for commits that became visible late.
const SCAN_MARGIN_MS: i64 = 60_000;

/// The rows of one snapshot, and access to the topics.
pub(crate) struct Comparison {
    connector: Arc<SourceConnector>,
    tables: Vec<ComparedTable>,
    router: RowRouter,
    topics: Topics,
    selections: Vec<Selection>,
    /// The selected rows with their ids, if there are few.
    cache: Option<Vec<(Row, String)>>,
    /// The rows that a recovery or repair has to publish.
    to_publish: HashSet<RowId>,
    /// See [`LastEvents::deferred`].
    deferred: HashSet<RowId>,
}

/// The connector's outbox tables that a router takes.
pub(crate) async fn outbox_tables(
    session: &Session,
    connector: &SourceConnector,
) -> Result<Vec<ComparedTable>, Failure> {
    routed_tables(session, connector, true).await
}

/// See [`ComparedTable::read_all`].
async fn routed_tables(
    session: &Session,
    connector: &SourceConnector,
    with_row_filters: bool,
) -> Result<Vec<ComparedTable>, Failure> {
    let router =
        |schema: &str, table: &str| Some(router_of(connector, schema, table).ok()?.options);
    ComparedTable::read_all(session, connector, router, with_row_filters).await
}

/// Fails unless every table can be compared with Kafka.
fn check_tables(connector: &SourceConnector, tables: &[ComparedTable]) -> Result<(), Failure> {
    tables
        .iter()
        .try_for_each(|table| table.check(&connector.database.user, &connector.recovery))
}

fn no_table() -> Failure {
    Failure::config(
        "no table matches table.include.list and a router; logical messages cannot be verified",
    )
}

impl Comparison {
    /// Takes a snapshot of the server of `session`, or imports a slot's, which ends at its point.
    pub(crate) async fn open(
        session: &Session,
        connector: &SourceConnector,
        exported: Option<(&str, ResumePoint)>,
    ) -> Result<Self, Failure> {
        let connector = Arc::new(connector.at(session.host()));
        let header = id_header(&connector)?;
        let tables = outbox_tables(session, &connector).await?;
        check_tables(&connector, &tables)?;
        let at = exported.map_or(ResumePoint::slot_start(Lsn::MIN), |(_, at)| at);
        let reader = OutboxReader::open(&connector.database, exported.map(|(name, _)| name), at);
        let mut reader = reader.await?;
        // A recovery keeps its locks, so that no partition with rows of the gap is dropped under it.
        if exported.is_none() {
            reader.yield_to_locks(session).await?;
        }
        Ok(Self {
            topics: Topics::open(&connector, header.clone(), reader.time_ms)?,
            router: RowRouter::new(session, &connector, header, reader),
            connector,
            tables,
            selections: Vec::new(),
            cache: None,
            to_publish: HashSet::new(),
            deferred: HashSet::new(),
        })
    }

    /// Checks that the topics of the existing rows may be read, and returns their number.
    pub(crate) async fn check_topics(&mut self) -> Result<usize, Failure> {
        self.find_all_topics().await?;
        let names = self.router.topic_names();
        self.topics.check_access(names.to_vec()).await?;
        Ok(names.len())
    }

    /// A reader of the rows that the comparison has chosen to publish, each key's in order.
    pub(crate) fn into_rows_to_publish(self) -> OutboxReader {
        let mut reader = self.router.reader;
        reader.select_in_order(&self.selections, self.to_publish, self.deferred);
        reader
    }

    /// Makes later scans cover the topics of rows that are not selected.
    async fn find_all_topics(&mut self) -> Result<(), Failure> {
        let selections = self.in_every_table(&Condition::OnePerRoute);
        self.router.read(&selections, |_, _| {}).await
    }

    fn in_every_table(&self, condition: &Condition) -> Vec<Selection> {
        let selection = |table: &ComparedTable| Selection {
            table: Arc::new(table.clone()),
            conditions: vec![condition.clone()],
        };
        self.tables.iter().map(selection).collect()
    }

    /// Gives each selected row a state. `tables` are the selections with their rules.
    async fn run(
        &mut self,
        tables: Vec<(Selection, TableRules)>,
        rules: &Rules,
    ) -> Result<Report, Failure> {
        let (selections, table_rules): (_, Vec<_>) = tables.into_iter().unzip();
        self.selections = selections;
        self.cache = None;
        (self.to_publish, self.deferred) = Default::default();
        let mut report = Report::default();
        let (mut rows, mut absent) = self.find_absent(&table_rules, rules).await?;
        while self.has_missed_topic(&absent, &table_rules).await? {
            (rows, absent) = self.find_absent(&table_rules, rules).await?;
        }
        if rows.unrouted == 0 && absent.is_empty() {
            report.add_count(State::Published, rows.total - rows.dropped);
            report.add_count(State::Dropped, rows.dropped);
            report.tables_with_published = rows.tables_with_records;
            return Ok(report);
        }
        let edited = self.find_edited(&absent, &table_rules, rules).await?;
        let evidence = self.gather_evidence(&absent, &table_rules, rules).await?;
        report.tables_with_published = evidence.published.iter().map(Option::is_some).collect();
        let decide = |row: &Row| -> RowDecision {
            if row.is_published(&absent) {
                return State::Published.into();
            }
            let decision = evidence.decide(row, &table_rules, rules);
            let is_open = decision.state == State::Missing || decision.needs_force;
            *edited.get(&row.id).filter(|_| is_open).unwrap_or(&decision)
        };
        let last_events = self
            .find_last_events(&evidence, &table_rules, rules, &decide)
            .await?;
        let mut to_publish = HashSet::new();
        let mut key_tables = HashMap::new();
        self.for_each_row(|row, id| {
            let decision = last_events.judge(row, decide(row), rules);
            report.add(id, decision);

            report.has_new_missing |=
                decision.state == State::Missing && !rules.is_known_missing(row);
            if rules.publishes && decision.is_to_be_published() {
                to_publish.insert(row.id);
                if let Some(key) = row
                    .record()
                    .and_then(|record| record.key)
                    .filter(|_| table_rules.len() > 1)
                {
                    report.has_key_in_several_tables |=
                        *key_tables.entry(key).or_insert(row.table) != row.table;
                }
            }
        })
        .await?;
        #[cfg(feature = "sabotage")]
        crate::common::sabotage::omit_one(&mut to_publish);
        self.to_publish = to_publish;
        self.deferred = last_events.deferred();
        Ok(report)
    }

    /// Finds each key's last event among the rows that `decide` would publish to a compacted topic.
    async fn find_last_events(
        &mut self,
        evidence: &Evidence,
        tables: &[TableRules],
        rules: &Rules,
        decide: impl Fn(&Row) -> RowDecision,
    ) -> Result<LastEvents, Failure> {
        let mut last = LastEvents::default();
        let key = |row: &Row| {
            evidence
                .compacted_key(row)
                .filter(|_| decide(row).is_to_be_published())
        };
        if rules.publishes && evidence.has_compacted_topic() {
            self.for_each_row(|row, _| {
                key(row)
                    .into_iter()
                    .for_each(|key| last.propose(key, row, tables))
            })
            .await?;
        }
        if last.has_key_with_several_rows() {
            self.for_each_row(|row, _| {
                key(row)
                    .into_iter()
                    .for_each(|key| last.confirm(key, row, tables))
            })
            .await?;
        }
        Ok(last)
    }

    /// Counts the selected rows, and returns the fingerprints that the topics lack. If there are too
    /// many for memory, rows and topics are read once for each range of fingerprints.
    async fn find_absent(
        &mut self,
        table_rules: &[TableRules],
        rules: &Rules,
    ) -> Result<(RowCounts, Fingerprints), Failure> {
        let mut absent = Fingerprints::default();
        let mut next = Some(Fingerprints::default());
        let mut counts = RowCounts::default();
        // A recovery expects absent rows, and would only read them twice.
        let mut is_brief = !rules.is_recovery;
        while let Some(mut expected) = next {
            counts = RowCounts::default();
            // `None` is the start of the topics.
            let mut from_ms = Some(rules.unmatched_from_ms.unwrap_or(i64::MAX));
            let visit = |row: &Row, _: &str| {
                counts.total += 1;
                match &row.routed {
                    Routed::Dropped => counts.dropped += 1,
                    Routed::Poison => counts.unrouted += 1,
                    Routed::Record(record) => {
                        expected.add(record.fingerprint);
                        counts.tables_with_records.resize(table_rules.len(), false);
                        counts.tables_with_records[row.table] = true;
                        from_ms = from_ms.min(table_rules[row.table].earliest_record_ms(row));
                    }
                }
            };
            if !self.identify_rows(is_brief, visit).await? {
                is_brief = false;
                absent = Fingerprints::default();
                next = Some(Fingerprints::default());
                continue;
            }
            // A recovery must also find the record of a row whose timestamp column was updated.
            self.topics.earliest_column_ms =
                (!rules.is_recovery).then(|| self.router.earliest_timestamp_ms());
            let from_ms = from_ms.filter(|_| !rules.reads_from_start);
            let from_ms = from_ms.map(|ms| ms.saturating_sub(SCAN_MARGIN_MS));
            #[cfg(feature = "sabotage")]
            let from_ms = crate::common::sabotage::scan_start(from_ms);
            let names = self.router.topic_names().to_vec();
            let scan = self
                .topics
                .scan(names, from_ms, expected, rules.unmatched_from_ms);
            next = scan.await?.move_unseen_to(&mut absent);
        }
        Ok((counts, absent))
    }

    /// Counts those of some records, given with their event ids, that belong to no row.
    async fn count_records_without_row(
        &mut self,
        mut unmatched: HashMap<Fingerprint, String>,
    ) -> Result<u64, Failure> {
        if !unmatched.is_empty() {
            let ids = Condition::IdIn(unmatched.values().cloned().collect());
            let selections = self.in_every_table(&ids);
            let reading = self.router.read(&selections, |row, _| {
                if let Routed::Record(record) = &row.routed {
                    unmatched.remove(&record.fingerprint);
                }
            });
            reading.await?;
        }
        Ok(unmatched.len() as u64)
    }

    /// Visits the selected rows. A brief row is quicker to read, but has only its fingerprint, topic, times
    /// and transaction id. Returns `false` if the rows must be visited again, and not briefly.
    async fn identify_rows(
        &mut self,
        is_brief: bool,
        mut visit: impl FnMut(&Row, &str),
    ) -> Result<bool, Failure> {
        if is_brief && self.cache.is_none() {
            let visit = |row: &Row, id: &str, _: Option<&[u8]>| visit(row, id);
            return self
                .router
                .read_identified(&self.selections, true, visit)
                .await;
        }
        self.for_each_row(visit).await.map(|()| true)
    }

    async fn for_each_row(&mut self, mut visit: impl FnMut(&Row, &str)) -> Result<(), Failure> {
        if let Some(rows) = &self.cache {
            rows.iter().for_each(|(row, id)| visit(row, id));
            return Ok(());
        }
        let mut cache = Some(Vec::new());
        let reading = self.router.read(&self.selections, |row, id| {
            visit(row, id);
            match &mut cache {
                Some(rows) if rows.len() < CACHED_ROWS => rows.push((row.clone(), id.to_owned())),
                _ => cache = None,
            }
        });
        reading.await?;
        self.cache = cache;
        Ok(())
    }
}

#[derive(Default)]
struct RowCounts {
    total: u64,
    dropped: u64,
    /// Poison rows, which have no topic.
    unrouted: u64,
    /// By selection.
    tables_with_records: Vec<bool>,
}
