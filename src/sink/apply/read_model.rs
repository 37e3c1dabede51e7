//! One transaction: the offsets advance, the inbox selects the events to apply, and `apply.statement`
//! applies them. On a direct connection that is one round trip, and the commit another.
//!
//! Each statement ends with Sync, so that `idle_in_transaction_session_timeout` applies.
//!
//! A temporary function applies a whole batch. Events get individual statements in a session's
//! first transaction, after a slow one, after an error that names no event, and without the `TEMPORARY`
//! privilege. So do an event that is tried alone after an error, and the events of a sink that keeps the
//! headers and value of waiting events.
//!
//! COMMIT is sent only after every statement has succeeded.
//!
//! Events that change no row are not counted. That count would miss most wrong results, and a type that is ignored on
//! purpose would raise it.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio_postgres::Row;
use tracing::info;

use super::inbox::{self, ATTEMPT};
use super::inbox_schemas::explain_missing;
use super::leftovers;
use super::row_security;
use super::targets;
use super::waiting;
use crate::common::error::{Class, Failure};
use crate::config::{SinkConnector, Versions};
use crate::postgres::{Query, Transactional, is_refusal, sqlstate};
use crate::sink::consume::event::Event;
use crate::sink::consume::{needs, resent};
use crate::sink::position::store::{self, OffsetChanges, OffsetWriter};

/// The statement timeout is meant for one event. After a transaction that takes longer than the
/// timeout divided by this, each event gets its own statement.
const TIMEOUT_DIVISOR: u32 = 8;

/// The inbox's SQLSTATE for an id or version that it has with other content.
pub(in crate::sink) const COLLISION: &str = "WP001";

/// A connection to the read model's database.
pub(in crate::sink) struct ReadModel {
    db: Transactional,
    sink: SinkConnector,
    offsets: OffsetWriter,
    accept: Query,
    apply: Query,
    /// `accept` and `apply` in one statement, where a temporary function is possible.
    combined: Option<Query>,
    /// Whether to use `combined` next: the last transaction was fast, and had no error or named its event.
    use_combined: AtomicBool,
    /// See [`Self::skipping_gaps`].
    skips_gaps: bool,
}

/// An event to apply now.
struct DueEvent<'e> {
    /// The batch index of the event, or of the event that released it.
    index: usize,
    /// It had waited for an earlier version.
    waited: bool,
    event: Cow<'e, Event<'e>>,
}

impl DueEvent<'_> {
    fn rejection(&self, failure: Failure) -> Box<Rejection> {
        Box::new(Rejection {
            failure,
            index: Some(self.index),
            waited: self
                .waited
                .then(|| Box::new(Event::clone(&self.event).into_owned())),
        })
    }
}

/// What a transaction did.
#[derive(Debug, Default)]
pub(in crate::sink) struct Applied {
    /// For each applied event, its batch index (or that of the event that released it) and whether
    /// it had waited for an earlier version.
    pub(in crate::sink) effects: Vec<(usize, bool)>,
    /// Events that were applied before, or are outdated.
    pub(in crate::sink) duplicates: u64,
}

/// Why a transaction failed.
pub(in crate::sink) struct Rejection {
    pub(in crate::sink) failure: Failure,
    /// The batch index of the event that caused the failure, if known. Among several events, it is only
    /// the likely one; see [`suspect`].
    pub(in crate::sink) index: Option<usize>,
    /// The rejected event, if it came from `inbox_waiting`. `index` is then the event that released
    /// it.
    pub(in crate::sink) waited: Option<Box<Event<'static>>>,
}

impl Rejection {
    /// The rejection of the batch's own event at `index`, if that is known.
    pub(in crate::sink) fn at(index: Option<usize>, failure: Failure) -> Box<Self> {
        Box::new(Self {
            failure,
            index,
            waited: None,
        })
    }
}

impl From<Failure> for Box<Rejection> {
    fn from(failure: Failure) -> Self {
        Rejection::at(None, failure)
    }
}

/// The stored offsets were changed by another task or a restore. The task rereads them without
/// reporting an error.
#[derive(Debug, thiserror::Error)]
#[error("they were changed by another task or a restore")]
pub(in crate::sink) struct Fenced;

impl Fenced {
    pub(in crate::sink) fn failure() -> Failure {
        Failure::retriable("the stored offsets are not the expected ones").caused_by(Self)
    }
}

impl ReadModel {
    /// Connects, and has the server validate the statements. Fails while `pg_restore` is connected.
    pub(in crate::sink) async fn open(sink: &SinkConnector) -> Result<Self, Failure> {
        let db = Transactional::connect(&sink.database, &format!("sink {}", sink.name)).await?;
        let accept = db.validate(ATTEMPT, &inbox::accept(sink)).await;
        let accept = explain_missing(&db, sink, accept).await?;
        let apply = db.validate("apply.statement", &sink.statement).await;
        let apply = row_security::explained(&db, apply).await?;
        let mut combined = None;
        if db.is_pooled() {
            info!(
                "connected through a pooler or proxy; events are applied one by one, which is slower"
            );
        } else if !waiting::keeps_originals(sink) {
            match db
                .transact(db.session().define("apply", &sink.statement))
                .await
            {
                Ok(()) => {
                    combined = Some(
                        db.prepare("apply.statement", &inbox::accept_and_apply(sink))
                            .await?,
                    )
                }
                Err(failure) if is_refusal(&failure) => {
                    info!("events are applied one by one, which is slower: {failure}")
                }
                Err(failure) => return Err(failure),
            }
        }
        let offsets = OffsetWriter::prepare(&db, sink).await;
        // A migration that drops the inbox's tables leaves its functions, so `accept` is still valid.
        let offsets = explain_missing(&db, sink, offsets).await;
        let offsets = row_security::explained(&db, offsets).await?;
        store::ensure_no_restore_running(&db).await?;
        Ok(Self {
            offsets,
            sink: sink.clone(),
            use_combined: AtomicBool::new(false),
            skips_gaps: false,
            db,
            accept,
            apply,
            combined,
        })
    }

    /// Makes each transaction also skip the versions for which the keys of its events would wait next.
    pub(super) fn skipping_gaps(mut self) -> Self {
        self.skips_gaps = true;
        self
    }

    pub(in crate::sink) fn db(&self) -> &Transactional {
        &self.db
    }

    /// Gives each event of the next transaction its own statement, whose error names it exactly.
    pub(in crate::sink) fn apply_next_individually(&self) {
        self.use_combined.store(false, Ordering::Relaxed);
    }

    /// Whether the connection is gone. The task's runtime does not run between transactions, so this gives
    /// the driver time to notice.
    pub(in crate::sink) async fn is_closed(&self) -> bool {
        tokio::time::sleep(Duration::from_millis(1)).await;
        self.db.session().is_closed()
    }

    /// Writes offsets and blocks alone. Returns `false`, and changes nothing, if one is not as expected.
    pub(in crate::sink) async fn store(&self, changes: &OffsetChanges) -> Result<bool, Failure> {
        let pipeline = async {
            tokio::join!(biased;
                self.offsets.write(changes),
                changes.blocks.write(&self.db, &self.sink),
            )
        };
        let (advanced, blocks) = self.db.begin(pipeline).await?;
        if advanced? {
            blocks?;
            self.db.commit().await.map(|()| true)
        } else {
            self.db.rollback().await.map(|()| false)
        }
    }

    /// Atomically writes offsets, deletes `removed` from `inbox_waiting`, and applies those of
    /// `events` that the inbox accepts. The connection stays usable after a poison event and after
    /// [`Fenced`].
    pub(in crate::sink) async fn apply(
        &self,
        changes: &OffsetChanges,
        events: &[&Event<'_>],
        removed: &[Event<'static>],
    ) -> Result<Applied, Box<Rejection>> {
        if let Some(unfit) = needs::first_unfit(&self.db, &self.sink, events).await? {
            return Err(Rejection::at(Some(unfit.index), unfit.failure));
        }
        let outcome = self.apply_unchanged(changes, events, removed).await;
        let is_collision = |it: &Rejection| sqlstate(&it.failure) == Some(COLLISION);
        if outcome.as_ref().is_err_and(|it| is_collision(it))
            && let Some(events) = resent::as_first_received(&self.db, &self.sink, events).await?
        {
            let events: Vec<_> = events.iter().collect();
            return self.apply_unchanged(changes, &events, removed).await;
        }
        outcome
    }

    async fn apply_unchanged(
        &self,
        changes: &OffsetChanges,
        events: &[&Event<'_>],
        removed: &[Event<'static>],
    ) -> Result<Applied, Box<Rejection>> {
        let mut combined = self
            .combined
            .as_ref()
            .filter(|_| self.use_combined.swap(false, Ordering::Relaxed));
        #[cfg(feature = "sabotage")]
        combined.take_if(|_| crate::common::sabotage::is("split"));
        loop {
            let began = Instant::now();
            let outcome = self.transaction(combined, changes, events, removed).await;
            let is_named = outcome
                .as_ref()
                .is_err_and(|it| it.index.is_some() && it.failure.class() == Class::Poison);
            if outcome.is_ok() || is_named {
                let timeout = self.sink.database.query_timeout;
                let is_fast = timeout.is_zero() || began.elapsed() < timeout / TIMEOUT_DIVISOR;
                self.use_combined.store(is_fast, Ordering::Relaxed);
            }
            let rejection = match outcome {
                Ok(applied) => return Ok(applied),
                Err(rejection) => rejection,
            };
            let failure = &rejection.failure;
            if failure.class() == Class::Poison || failure.is_caused_by::<Fenced>() {
                self.db.rollback().await?;
            } else if !is_refusal(failure) || self.db.rollback().await.is_err() {
                return Err(rejection);
            }
            // Retry with one statement per event, to find out which event the server rejects.
            if is_named || combined.take().is_none() || !is_refusal(failure) {
                let mut rejection = rejection;
                rejection.failure =
                    targets::name_too_short_columns(&self.db, &self.sink, rejection.failure)
                        .await?;
                rejection.failure = row_security::explain(&self.db, rejection.failure).await;
                return Err(rejection);
            }
        }
    }

    /// Runs one attempt of [`Self::apply`], with the `combined` statement if given. The caller
    /// rolls back on failure.
    async fn transaction(
        &self,
        combined: Option<&Query>,
        changes: &OffsetChanges,
        events: &[&Event<'_>],
        removed: &[Event<'static>],
    ) -> Result<Applied, Box<Rejection>> {
        let batch = inbox::encode_batch(&self.sink, events)?;
        let batch = [Some(batch.as_str())];
        let mut rows = Vec::new();
        let pipeline = async {
            tokio::join!(biased;
                self.offsets.write(changes),
                changes.blocks.write(&self.db, &self.sink),
                self.remove_waiting(removed),
                self.adopt_legacy_ids(events),
                combined.unwrap_or(&self.accept).rows_into(&batch, &mut rows),
            )
        };
        let (advanced, blocks, removed, adopted, accepted) = self.db.begin(pipeline).await?;
        if !advanced? {
            return Err(Fenced::failure().into());
        }
        // The caller rolls back only after an error of an event or of the server.
        if let Err(failure) = blocks {
            if failure.class() == Class::Config && !is_refusal(&failure) {
                self.db.rollback().await?;
            }
            return Err(failure.into());
        }
        if let Err(failure) = removed.and(adopted).and(accepted) {
            let index = suspect(&rows, events.len());
            return Err(Rejection::at(index, explain_collision(failure)));
        }
        #[cfg(feature = "sabotage")]
        if crate::common::sabotage::is("split") {
            self.db.commit().await?;
            self.db.begin(async {}).await?;
            if crate::common::sabotage::interrupts() {
                return Err(Failure::retriable("the connection was lost").into());
            }
        }
        let mut due = due_events(&rows, events)?;
        if self.sink.versions != Versions::None {
            self.complete_released(events, &mut due).await?;
            self.keep_waiting(events, &due).await?;
        }
        if combined.is_none() {
            self.apply_each(&due).await?;
        }
        if self.skips_gaps {
            leftovers::skip_next_gaps(&self.db, &self.sink, events).await?;
        }
        // After an error in the count, COMMIT rolls back.
        let (duplicates, committed) = if self.db.is_pooled() {
            (
                self.count_duplicates(events, &due).await,
                self.db.commit().await,
            )
        } else {
            tokio::join!(biased; self.count_duplicates(events, &due), self.db.commit())
        };
        let duplicates = duplicates?;
        committed?;
        let effects = due.iter().map(|due| (due.index, due.waited)).collect();
        Ok(Applied {
            effects,
            duplicates,
        })
    }

    /// Passes `events` through the inbox, plans `apply.statement` for the first due one, and rolls back.
    pub(in crate::sink) async fn try_accept(&self, events: &[&Event<'_>]) -> Result<(), Failure> {
        // In a conflict with the running sink, this transaction ends before a deadlock is detected.
        const TIMEOUTS: &str =
            "SET LOCAL lock_timeout = '200ms'; SET LOCAL statement_timeout = '5s'";
        if let Some(unfit) = needs::first_unfit(&self.db, &self.sink, events).await? {
            return Err(unfit.failure);
        }
        let batch = inbox::encode_batch(&self.sink, events)?;
        let accepting = async {
            self.db.session().run(ATTEMPT, TIMEOUTS).await?;
            self.adopt_legacy_ids(events).await?;
            let rows = self.accept.rows(&[Some(&batch)]).await?;
            let due = due_events(&rows, events)?;
            match due.first() {
                Some(first) if !first.waited && !first.event.is_skipped => {
                    self.plan_for(&first.event).await
                }
                _ => Ok(()),
            }
        };
        let accepted = self.db.begin(accepting).await?;
        self.db.rollback().await?;
        row_security::explained(&self.db, accepted.map_err(explain_collision)).await
    }

    /// Fails if the planner rejects a value of `event`, as in a cast. That predicts only a session's first
    /// event: later ones can get a generic plan, which may never evaluate the expression.
    async fn plan_for(&self, event: &Event<'_>) -> Result<(), Failure> {
        let mut explain = self.sink.statement.clone();
        explain.sql.insert_str(0, "EXPLAIN (ANALYZE false) ");
        let parameters = self.sink.statement.parameters.iter();
        let texts: Vec<_> = parameters.map(|it| event.parameter(it.name)).collect();
        let values: Vec<Option<&str>> = texts.iter().map(Option::as_deref).collect();
        let query = self.db.unnamed("apply.statement", explain);
        match query.rows(&values).await {
            Err(failure) if failure.class() == Class::Poison => Err(failure),
            // A statement without a plan, such as CALL, has its own finding.
            _ => Ok(()),
        }
    }

    /// Gives the events that have waited their headers and value.
    async fn complete_released(
        &self,
        events: &[&Event<'_>],
        due: &mut [DueEvent<'_>],
    ) -> Result<(), Box<Rejection>> {
        let mut released = Vec::new();
        for due in due.iter_mut().filter(|due| due.waited) {
            released.push(due.event.to_mut());
        }
        waiting::restore(&self.db, &self.sink, released).await?;
        // Nothing was stored for an event that has waited for a later one of the same batch.
        let mut in_batch = HashMap::new();
        for event in events {
            if let Some(original) = &event.original {
                in_batch.entry(&*event.id).or_insert(original);
            }
        }
        for due in due {
            if due.event.original.is_none()
                && let Some(&original) = in_batch.get(&*due.event.id)
            {
                due.event.to_mut().original = Some(original.clone());
            }
            waiting::require_parameters(&self.sink, &due.event).map_err(|it| due.rejection(it))?;
        }
        Ok(())
    }

    /// Stores the headers and value of the events that have to wait.
    async fn keep_waiting(
        &self,
        events: &[&Event<'_>],
        due: &[DueEvent<'_>],
    ) -> Result<(), Failure> {
        if !waiting::keeps_originals(&self.sink) {
            return Ok(());
        }
        let applied: HashSet<&str> = due.iter().map(|due| &*due.event.id).collect();
        let mut rest = events.to_vec();
        rest.retain(|event| !applied.contains(&*event.id));
        waiting::store(&self.db, &self.sink, &rest).await
    }

    async fn apply_each(&self, due: &[DueEvent<'_>]) -> Result<(), Box<Rejection>> {
        let due: Vec<&DueEvent<'_>> = due.iter().filter(|due| !due.event.is_skipped).collect();
        let parameters = &self.sink.statement.parameters;
        let mut texts = Vec::with_capacity(due.len() * parameters.len());
        for due in &due {
            texts.extend(parameters.iter().map(|it| due.event.parameter(it.name)));
        }
        let count = parameters.len();
        let values = (0..due.len()).map(|index| {
            let values = texts[index * count..][..count].iter().map(Option::as_deref);
            values.collect::<smallvec::SmallVec<_, 8>>()
        });
        for (due, result) in due.iter().zip(self.apply.run_each(values).await) {
            // The first error causes all later ones.
            result.map_err(|failure| due.rejection(failure))?;
        }
        Ok(())
    }

    async fn remove_waiting(&self, events: &[Event<'_>]) -> Result<(), Failure> {
        if events.is_empty() {
            return Ok(());
        }
        let sql = inbox::remove_waiting(&self.sink, events);
        self.db.session().run(ATTEMPT, &sql).await
    }

    async fn adopt_legacy_ids(&self, events: &[&Event<'_>]) -> Result<(), Failure> {
        let renamed = events
            .iter()
            .copied()
            .filter(|event| event.legacy_id.is_some());
        if let Some(renamed) = inbox::identities(renamed) {
            let adopt = self
                .db
                .unnamed(ATTEMPT, inbox::adopt_legacy_ids(&self.sink));
            adopt.rows(&[Some(&renamed)]).await?;
        }
        Ok(())
    }

    /// How many events are neither applied now nor waiting.
    async fn count_duplicates(
        &self,
        events: &[&Event<'_>],
        due: &[DueEvent<'_>],
    ) -> Result<u64, Failure> {
        let mut rest: Vec<_> = events.iter().copied().map(Some).collect();
        let mut released = HashSet::new();
        for due in due {
            if due.waited {
                released.insert(&*due.event.id);
            } else {
                rest[due.index] = None;
            }
        }
        // An event may have waited for a later one of the same batch.
        let rest: Vec<_> = rest
            .into_iter()
            .flatten()
            .filter(|it| !released.remove(&*it.id))
            .collect();
        let mut count = rest.len() as u64;
        if self.sink.versions == Versions::Delta
            && let Some(rest) = inbox::identities(rest.into_iter())
        {
            let waiting = self.db.unnamed(ATTEMPT, inbox::count_waiting(&self.sink));
            for row in waiting.rows(&[Some(&rest)]).await? {
                count = count.saturating_sub(row.get::<_, i64>(0).unsigned_abs());
            }
        }
        Ok(count)
    }

    /// Fetches waiting events that `inbox_repair` has made due or outdated.
    pub(in crate::sink) async fn repaired(
        &self,
        topic: &str,
    ) -> Result<Vec<Event<'static>>, Failure> {
        let rows: Vec<(String, String, String, Option<String>)> =
            self.db.rows(ATTEMPT, &inbox::repaired(&self.sink)).await?;
        let mut events = Vec::new();
        for (id, key, version, content) in rows {
            let event =
                inbox::waiting_event(topic, &id, Some(&key), Some(version), content.as_deref())?;
            events.push(event.into_owned());
        }
        if !events.is_empty() {
            let restoring = waiting::restore(&self.db, &self.sink, events.iter_mut().collect());
            self.db.transact(restoring).await?;
        }
        Ok(events)
    }
}

/// Adds an explanation to the inbox's id collision error. The server's message is withheld, like
/// that of any SQL function.
fn explain_collision(failure: Failure) -> Failure {
    match sqlstate(&failure) {
        Some(COLLISION) => failure.within(
            "id collision: the inbox has this id with another key or content, or this version with another id",
        ),
        _ => failure,
    }
}

/// The batch index of the event at which the combined statement has probably failed. The server sends a
/// row for each event that it has applied, so the suspect follows the last of `rows`.
///
/// The guess is wrong if the inbox has skipped that event, or the last one has released another. One of the
/// next attempts then fails at its first or last event, which gives no suspect and so individual statements.
fn suspect(rows: &[Row], count: usize) -> Option<usize> {
    let last_place = usize::try_from(rows.last()?.get::<_, i64>(0)).ok()?;
    (last_place < count).then_some(last_place)
}

/// Maps the rows that the inbox returned to the events to apply.
fn due_events<'e>(rows: &'e [Row], events: &[&'e Event<'_>]) -> Result<Vec<DueEvent<'e>>, Failure> {
    let due = rows.iter().map(|row| {
        let index = usize::try_from(row.get::<_, i64>(0) - 1).unwrap_or(usize::MAX);
        let event = *events
            .get(index)
            .ok_or_else(|| Failure::internal("the inbox returned an event outside the batch"))?;
        let Some(content) = row.get::<_, Option<&str>>(3) else {
            return Ok(DueEvent {
                index,
                waited: false,
                event: Cow::Borrowed(event),
            });
        };
        let version = row
            .get::<_, Option<i64>>(2)
            .map(|version| version.to_string());
        let event = inbox::waiting_event(
            &event.topic,
            row.get(1),
            event.key.as_deref(),
            version,
            Some(content),
        )?;
        Ok(DueEvent {
            index,
            waited: true,
            event: Cow::Owned(event),
        })
    });
    due.collect()
}
