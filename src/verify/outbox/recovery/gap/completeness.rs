//! Collects the reasons why the tables may lack events of a gap, and decides whether a stop could lose further ones.
//!
//! Without a slot, an event lasts only as long as its row. So a stop protects nothing while rows are being deleted.
//!
//! Unless another step could still deliver the events, an automatic recovery therefore continues with a possible loss
//! if the table is empty, if verification has seen rows vanish, if the connector publishes logical messages, or if
//! Postgres has counted deletes that no cleanup explains. If it must stop for another reason, it keeps its new slot in
//! these cases.
//!
//! Unexplained deletes leave a possible loss even if the witness exists, because they may have removed any row. If the
//! statistics were lost, the deletes that the offset has recorded count too. So do the deletes of sent rows in a marked
//! outbox, unless `mark.sent.statement` itself deletes them.
//!
//! A session reports its deletes only after 10 s, and never during a transaction. A recovery therefore waits for the
//! statistics for up to 11 s, and as long again for the open transactions of roles that may delete from the outbox. It
//! leaves a possible loss if one stays open. `check` and a dry run can overlook those last deletes.

use tokio::time::{Instant, sleep_until};

use super::bound::select_gap;
use super::deletes::{
    CleanedTable, find_deletes, find_unreported_session, lacks_row_of_newest_record,
};
use crate::common::error::{Class, Failure};
use crate::common::table::Oid;
use crate::common::text::rfc3339;
use crate::config::SourceConnector;
use crate::postgres::Session;
use crate::source::{ComparedTable, Condition};
use crate::start::{GapRequest, SlotContent, WalHistory};
use crate::verify::outbox::decision::TableRules;
use crate::verify::outbox::horizon::read_deletes;
use crate::verify::outbox::{Comparison, STATISTICS_DELAY};

const MESSAGES: &str = "logical messages exist only in the WAL, so those of the gap are lost";

const COUNTED_DELETES: &str = "the outbox may lack rows of the gap: the server's statistics have counted deletes that \
    sql/cleanup.sql does not explain";

pub(super) struct Completeness<'r> {
    request: &'r GapRequest,
    /// The rows' snapshot was taken before this time.
    began: Instant,
    /// False if `mark.unsent.condition` selects the rows, because an unsent row is still in its table.
    pub(super) needs_evidence: bool,
    doubts: Vec<Doubt>,
    /// Doubts that a published row refutes, each with the index of its table in the comparison with Kafka.
    unless_published: Vec<(usize, Doubt)>,
    cleaned: Vec<CleanedTable>,
}

struct Doubt {
    /// The label of the table; `None` if the connector is known to have events that leave no row.
    table: Option<String>,
    reason: String,
}

impl Doubt {
    fn about(table: &str, reason: &str) -> Self {
        Self {
            table: Some(table.to_owned()),
            reason: format!("table {table} may lack rows of the gap: {reason}"),
        }
    }
}

impl<'r> Completeness<'r> {
    /// Begins with what the configuration and the offset say.
    pub(super) fn new(comparison: &Comparison, request: &'r GapRequest) -> Self {
        let needs_evidence = comparison
            .tables
            .iter()
            .any(|table| table.unsent_condition.is_none());
        let mut reasons = Vec::new();
        if !matches!(request.slot, SlotContent::Intact(_)) {
            if comparison.connector.wants_messages() {
                reasons.push(MESSAGES.to_owned());
            }
            if needs_evidence && let Some(vanished_ms) = request.horizon.last_vanished_ms() {
                reasons.push(format!(
                    "the outbox may lack rows of the gap: at {}, background verification found that rows were \
                     deleted right after their delivery",
                    rfc3339(vanished_ms)
                ));
            }
        }
        let doubts = reasons.into_iter().map(|reason| Doubt {
            table: None,
            reason,
        });
        Self {
            request,
            began: Instant::now(),
            needs_evidence,
            doubts: doubts.collect(),
            unless_published: Vec::new(),
            cleaned: Vec::new(),
        }
    }

    pub(super) fn first_doubt(&self) -> Option<&str> {
        self.doubts.first().map(|doubt| doubt.reason.as_str())
    }

    /// Examines a table that has a gap, and gets this `index` in the comparison with Kafka.
    pub(super) async fn add_table(
        &mut self,
        comparison: &mut Comparison,
        table: &ComparedTable,
        rules: &TableRules,
        index: usize,
    ) -> Result<(), Failure> {
        if !self.needs_evidence {
            return Ok(());
        }
        let request = self.request;
        let Some(reason) = find_deletes(comparison, table, rules, request, self.began).await?
        else {
            self.cleaned.extend(CleanedTable::of(table, rules, request));
            return Ok(());
        };
        let doubt = Doubt::about(&table.label, &reason);
        if rules.gap.has_horizon || matches!(request.slot, SlotContent::Intact(_)) {
            self.doubts.push(doubt);
        } else {
            self.unless_published.push((index, doubt));
        }
        Ok(())
    }

    /// Completes the doubts. `has_published` says for each table whether the comparison has found a row in Kafka.
    pub(super) async fn add_comparison(
        &mut self,
        comparison: &mut Comparison,
        has_published: &[bool],
    ) -> Result<(), Failure> {
        let session = &comparison.router.session;
        let others = CleanedTable::find_other_deletes(&self.cleaned, session, self.began).await?;
        for (table, reason) in others {
            self.doubts.push(Doubt::about(&table.label, &reason));
        }
        // Without a horizon, a published row of the table serves as the witness, unless a later one is gone.
        let lacks_last = !self.unless_published.is_empty()
            && has_published.contains(&true)
            && lacks_row_of_newest_record(comparison).await?;
        for (index, doubt) in self.unless_published.drain(..) {
            if lacks_last || has_published.get(index) != Some(&true) {
                self.doubts.push(doubt);
            }
        }
        Ok(())
    }

    /// Whether the events of a stop could leave no row. Call this only if there is a doubt.
    pub(super) async fn loses_by_waiting(
        &self,
        comparison: &mut Comparison,
    ) -> Result<bool, Failure> {
        for doubt in &self.doubts {
            let Some(label) = &doubt.table else {
                return Ok(true);
            };
            let reader = &mut comparison.router.reader;
            if let Some(table) = comparison.tables.iter().find(|table| table.label == *label)
                && !reader.has_row(table, &Condition::All).await?
            {
                return Ok(true);
            }
        }
        self.has_counted_deletes(comparison, self.began + STATISTICS_DELAY)
            .await
    }

    /// Looks for the deletes that no witness shows, because they have spared the older rows. With `waits`, that
    /// includes those that the statistics have yet to count.
    pub(super) async fn find_counted_deletes(
        &self,
        comparison: &mut Comparison,
        waits: bool,
    ) -> Result<Option<String>, Failure> {
        // Without a horizon, nothing dates a delete.
        if self.request.horizon.samples.is_empty()
            || comparison.connector.recovery.deletes_sent_rows()
        {
            return Ok(None);
        }
        let waits = waits && !skips_wait();
        let until = if waits {
            self.began + STATISTICS_DELAY
        } else {
            self.began
        };
        if self.has_counted_deletes(comparison, until).await? {
            return Ok(Some(COUNTED_DELETES.to_owned()));
        }
        if !waits {
            return Ok(None);
        }
        let unreported = find_unreported_session(comparison).await?;
        if self.has_counted_deletes(comparison, until).await? {
            return Ok(Some(COUNTED_DELETES.to_owned()));
        }
        Ok(unreported.map(|pid| {
            format!(
                "the outbox may lack rows of the gap: the server's statistics lack any earlier deletes of the \
                 session with pid {pid}, which is in a long transaction"
            )
        }))
    }

    async fn has_counted_deletes(
        &self,
        comparison: &mut Comparison,
        until: Instant,
    ) -> Result<bool, Failure> {
        let tables: Vec<Oid> = comparison.tables.iter().map(ComparedTable::oid).collect();
        let horizon = &self.request.horizon;
        let has_same_wal = self.request.history == WalHistory::Same;
        loop {
            let is_final = Instant::now() >= until;
            let statistics = read_deletes(&comparison.router.session, &tables).await?;
            let has_deletes = horizon.may_precede_deletes(statistics.as_ref(), has_same_wal);
            if has_deletes || is_final {
                return Ok(has_deletes);
            }
            sleep_until(until).await;
        }
    }
}

/// In a debug build, tests can spare a recovery without any doubt its wait for the statistics.
fn skips_wait() -> bool {
    cfg!(debug_assertions)
        && std::env::var("WALPOST_SKIP_STATISTICS_WAIT").is_ok_and(|value| value == "true")
}

/// Why a snapshot may lack events of the gap that it passes. It reads no topic. If the slot has had every event since
/// `closed`, this waits until the server's statistics have counted all earlier deletes.
pub(crate) async fn find_loss_of_snapshot(
    session: &Session,
    connector: &SourceConnector,
    request: &GapRequest,
    closed: Option<Instant>,
) -> Result<Option<String>, Failure> {
    let finding = async {
        let mut comparison =
            Comparison::open_with_header(session, connector, None, String::new()).await?;
        let mut completeness = Completeness::new(&comparison, request);
        completeness.began = closed.unwrap_or(completeness.began);
        for (index, table) in comparison.tables.clone().iter().enumerate() {
            let (_, rules) = select_gap(&mut comparison, table, request).await?;
            completeness
                .add_table(&mut comparison, table, &rules, index)
                .await?;
        }
        completeness.add_comparison(&mut comparison, &[]).await?;
        if let Some(reason) = completeness.first_doubt() {
            return Ok::<_, Failure>(Some(reason.to_owned()));
        }
        completeness
            .find_counted_deletes(&mut comparison, closed.is_some())
            .await
    };
    match finding.await {
        // A snapshot has fewer requirements than a comparison.
        Err(failure) if failure.class() == Class::Config => Ok(Some(failure.diagnostic().summary)),
        found => found,
    }
}
