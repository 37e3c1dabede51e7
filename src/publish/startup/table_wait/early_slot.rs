//! The slot of an outbox connector that waits for its table. Only a slot that precedes the table has the rows
//! that the application deletes at once.
//!
//! The table may never come, so the slot is advanced meanwhile, and retains little WAL.

use std::time::Duration;

use tokio::time::Instant;
use tracing::debug;

use super::acquire_setup_lock;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::config::SnapshotMode;
use crate::offset::{EarlySlot, OffsetStore};
use crate::postgres::{ServerIdentity, Session, is_refusal};
use crate::publish::context::Context;
use crate::publish::startup::slot_creation;
use crate::source::{
    Catalog, Replication, ReplicationSlot, create_provisional_publication, may_publish_new_table,
    position_before_tables,
};
use crate::start::SlotAction;

const ADVANCE_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct SlotKeeper<'a> {
    context: &'a Context,
    session: &'a Session,
    server: &'a ServerIdentity,
    /// `None` if the connector waits without a slot.
    due: Option<Instant>,
}

impl<'a> SlotKeeper<'a> {
    /// Also creates a publication that covers the future table, if possible.
    pub(super) async fn start(
        context: &'a Context,
        session: &'a Session,
        server: &'a ServerIdentity,
    ) -> Result<Self, Failure> {
        let connector = &context.connector;
        // A topic of change events equals its table anyway, and advancing a slot would skip logical messages.
        let needs_slot = connector.change_events.is_none()
            && !connector.decodes_messages()
            && connector.snapshot.mode != SnapshotMode::InitialOnly
            && !server.in_recovery;
        if needs_slot
            && ReplicationSlot::of(session, connector)
                .state()
                .await?
                .is_none()
            && Catalog::new(session)
                .selected_tables(&connector.tables)
                .await?
                .is_empty()
        {
            create_provisional_publication(session, connector).await?;
        }
        Ok(Self {
            context,
            session,
            server,
            due: needs_slot.then(Instant::now),
        })
    }

    /// Creates or advances the slot if that is due. No table may match the connector's lists.
    pub(super) async fn maintain(&mut self) -> Result<(), Failure> {
        let connector = &self.context.connector;
        if self.due.is_none_or(|due| Instant::now() < due)
            || !may_publish_new_table(self.session, connector).await?
        {
            return Ok(());
        }
        let store = OffsetStore::open_or_create(&self.context.worker, connector).await?;
        let lock = acquire_setup_lock(self.session, connector).await?;
        self.create_or_advance(&store).await?;
        lock.release().await
    }

    async fn create_or_advance(&mut self, store: &OffsetStore) -> Result<(), Failure> {
        let (context, session) = (self.context, self.session);
        let connector = &context.connector;
        let slot = ReplicationSlot::of(session, connector).state().await?;
        let exists = slot.is_some();
        let confirmed = slot.and_then(|slot| slot.confirmed).map_or(0, Lsn::as_u64);
        let stored = store
            .read_table_wait()
            .await?
            .and_then(|wait| wait.early_slot);
        // A slot that another client has created or read may have its events.
        let is_foreign =
            exists && stored.is_none_or(|early| early.lsn != 0 && early.lsn < confirmed);
        if is_foreign {
            self.due = None;
            return Ok(());
        }
        if position_before_tables(session, connector, self.server)
            .await?
            .is_none()
        {
            return Ok(());
        }
        if !exists {
            // Stored first, so that the slot is known as ours after a crash.
            if !store.set_early_slot(EarlySlot::default()).await? {
                self.due = None;
                return Ok(());
            }
            let mut replication = Replication::connect_for(connector).await?;
            replication.expect(self.server).await?;
            let action = SlotAction::Create {
                replaces: false,
                is_temporary: false,
            };
            slot_creation::create(context, session, &mut replication, action).await?;
            replication.close().await;
        }
        let Some(early_slot) = position_before_tables(session, connector, self.server).await?
        else {
            return Ok(());
        };
        if store.set_early_slot(early_slot).await?
            && exists
            && let Some(lsn) = Lsn::new(early_slot.lsn)
        {
            match ReplicationSlot::of(session, connector).advance(lsn).await {
                // The start reports an unusable slot.
                Err(error) if is_refusal(&error) => debug!(%error, "cannot advance the slot"),
                advanced => advanced?,
            }
        }
        self.due = Some(Instant::now() + ADVANCE_INTERVAL);
        Ok(())
    }
}
