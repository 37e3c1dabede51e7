//! An operator's change of a source's offset, during which the connector must not run or start.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::skipped::SkipCheck;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;
use crate::config::{SourceConnector, Worker};
use crate::offset::{
    ExistingRowsLoss, HiddenNames, Mode, OffsetStore, Ownership, PossibleLoss, SnapshotState,
    StoredOffset,
};
use crate::postgres::Session;
use crate::producer::{BatchSize, Producer, producer_options};
use crate::source::{ReplicationSlot, Server, SetupLock, SlotState, may_have_rows};
use crate::start::{location, slot_owner};
use crate::verify::changes::unmatched_rules::unmatched_rules;

/// The session of a connector that has just stopped may keep the setup lock for a moment.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The store of a connector that is not running: a running one would overwrite the change.
pub(super) struct OffsetChange {
    pub(super) store: OffsetStore,
    /// A start, a recovery and other changes wait for this lock.
    pub(super) lock: SetupLock,
    check: SkipCheck,
}

impl OffsetChange {
    /// `verb` names the change in errors.
    pub(super) async fn begin(
        worker: &Worker,
        connector: &SourceConnector,
        verb: &str,
    ) -> Result<Self, Failure> {
        let session = Session::open(&connector.database, "offsets").await?;
        let (lock, slot) = lock_free_slot(&session, connector, verb).await?;
        let server = Server::new(&session).identify(&connector.database).await?;
        let mut store = OffsetStore::open_or_create(worker, connector).await?;
        store.locate(location(connector, slot.as_ref(), &server));
        if connector.delivery.exactly_once.is_some() {
            // A frozen process could otherwise commit an older offset afterwards.
            let options = producer_options(worker, connector, BatchSize::default());
            Producer::open(&options)?.fence().await?;
        }
        let check = SkipCheck::before(&session, connector, &mut store, slot, server).await;
        #[cfg(debug_assertions)]
        crate::common::pause::at("offset_change_locked").await;
        lock.check().await?;
        Ok(Self { store, lock, check })
    }

    /// Also returns the previous offset.
    ///
    /// A new offset must keep the table oids of the one it replaces. It does not show that Kafka has the
    /// existing rows, so a snapshot that was owed becomes a possible loss. So do the events that it skips.
    pub(super) async fn begin_overwrite(
        worker: &Worker,
        source: &SourceConnector,
        new_lsn: Option<Lsn>,
        new_state: SnapshotState,
    ) -> Result<(Self, Option<StoredOffset>), Failure> {
        let mut change = Self::begin(worker, source, "set").await?;
        let store = &mut change.store;
        let previous = store.load_even_if_invalid().await?;
        store.verify_loaded_mode()?;
        // An offset at the slot's position would keep the next start from looking for the slot's owner.
        let session = Session::open(&source.database, "offsets").await?;
        if let Err(failure) = Box::pin(slot_owner::read_and_verify(worker, source, &session)).await
            && failure.code() != LogCode::OffsetInvalid
        {
            return Err(failure);
        }
        store.recall(Ownership::default(), previous.as_ref());
        if let Some(lsn) = new_lsn
            && change.check.skips_events(source, previous.as_ref(), lsn)
        {
            if Mode::of(source) == Mode::Outbox {
                store.note_skipped_rows(change.check.skipped_rows(&session, source, lsn).await?);
            }
            store.possible_losses().raise(match Mode::of(source) {
                Mode::Outbox => PossibleLoss::ExistingRows(ExistingRowsLoss::OffsetSet),
                Mode::ChangeEvents => PossibleLoss::Gap,
            });
        }
        let has_names = store.with_hidden_names(HiddenNames::hides_anything);
        if store.has_foreign_tables() && source.hides_by_name() && !has_names {
            raise_unknown_rules(store, source).await?;
        }
        let abandons_snapshot = new_state != SnapshotState::Unfinished
            && previous
                .as_ref()
                .is_some_and(|previous| previous.snapshot == SnapshotState::Unfinished);
        if abandons_snapshot && Box::pin(may_have_rows(&session, source)).await? {
            let loss = PossibleLoss::ExistingRows(ExistingRowsLoss::AbandonedSnapshot);
            store.possible_losses().raise(loss);
        }
        Ok((change, previous))
    }

    /// Warns if the change skips events, and lets the connector start. Fails if the lock was lost,
    /// because a start may then have read the previous offset.
    pub(super) async fn finish(mut self, source: &SourceConnector) -> Result<(), Failure> {
        self.check.warn(source, &mut self.store).await;
        self.lock.release().await
    }
}

/// An offset of 0.9.0 or earlier knows what was hidden only by the OIDs of its own database. A rule that matches nothing
/// is then the only trace of a rename, so no table gets a snapshot until an operator confirms the rules.
async fn raise_unknown_rules(store: &OffsetStore, source: &SourceConnector) -> Result<(), Failure> {
    let losses = store.possible_losses();
    losses.raise(PossibleLoss::ExistingRows(ExistingRowsLoss::UnknownRules));
    let session = Session::open(&source.database, "offsets").await?;
    let unmatched = unmatched_rules(&session, &source.tables, &source.routing.columns).await?;
    if !unmatched.is_empty() {
        losses.raise(PossibleLoss::LostTables);
        let warning = Diagnostic::new(format!(
            "these exclusions or masks match nothing in the new database: {}",
            unmatched.join(", ")
        ))
        .detail(
            "Change them to the current names before you start the connector. It publishes no existing rows until \
             you have confirmed its rules.",
        )
        .see("docs/change-events-tables.md#withheld-tables");
        warn!(LogCode::TableWithheld, message = warning.as_field());
    }
    Ok(())
}

/// Takes the setup lock, and returns the state of the slot under it. The slot is inactive during a
/// snapshot or a recovery, so only the lock shows those.
async fn lock_free_slot(
    session: &Session,
    connector: &SourceConnector,
    verb: &str,
) -> Result<(SetupLock, Option<SlotState>), Failure> {
    let name = &connector.slot.name;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    let obstacle = loop {
        let lock = SetupLock::try_acquire(session, name).await?;
        let slot = ReplicationSlot::of(session, connector).state().await?;
        if let Some(pid) = slot.as_ref().and_then(|slot| slot.active_pid) {
            break format!("is in use by server process {pid}; stop the connector first");
        }
        if let Some(lock) = lock {
            return Ok((lock, slot));
        }
        if Instant::now() >= deadline {
            break "is in use by a start, a snapshot, a recovery or another command, which holds its \
                   setup lock; stop the connector first, or wait for the command"
                .to_owned();
        }
        sleep(LOCK_POLL_INTERVAL).await;
    };
    Err(Failure::config(format!(
        "{verb} the stored offset of {:?}: slot {name:?} {obstacle}",
        connector.name
    ))
    .coded(LogCode::SlotInUse))
}
