//! One attempt: from start-up to a clean stop or the first error.

use std::sync::Arc;

use tracing::{info, warn};

use super::dead_letters::ReadFrom;
use super::slot_reader::SlotReader;
use super::startup::{Ready, prepare};
use super::stream::RunningStream;
use super::supervisor::Context;
use super::transfer::EventSource as _;
use super::{creation, snapshot};
use crate::config::{Slot, SnapshotMode, SourceConnector, Worker};
use crate::error::Failure;
use crate::lsn::{Lsn, ResumePoint};
use crate::offset::{Decision, Partial, SlotFate, Stored};
use crate::postgres::{ServerIdentity, Session};
use crate::producer::{BatchSize, Producer, ProducerOptions};
use crate::source::{CreatedSlot, Foreign, Replication, StartOptions};

/// One attempt of one connector.
pub(super) struct Attempt<'c> {
    context: &'c mut Context,
}

impl<'c> Attempt<'c> {
    pub(super) fn new(context: &'c mut Context) -> Self {
        Self { context }
    }

    /// Runs to a clean stop, or to the first error.
    pub(super) async fn run(self) -> Result<(), Failure> {
        let stop = self.context.control.stop.clone();
        // Until the stream runs nothing is confirmed, so a stop may leave it at any point: creating
        // a slot can wait for hours on somebody's open transaction, an answer for minutes.
        let begun = tokio::select! {
            biased;
            begun = self.begin() => begun?,
            () = stop.cancelled() => {
                info!("shutdown requested before streaming started");
                None
            }
        };
        match begun {
            Some(stream) => stream.run().await,
            None => Ok(()),
        }
    }

    /// Everything up to the running stream; `None` when there is nothing to stream.
    async fn begin(self) -> Result<Option<RunningStream<'c>>, Failure> {
        let Some((ready, decision)) = prepare(self.context).await? else {
            return Ok(None);
        };
        self.context.connector = Arc::clone(&ready.connector);
        match ready.outdated {
            Some((until, _)) if decision.streams() => info!(
                %until,
                "the database no longer matches the configuration; delivering the earlier rows, then \
                 stopping"
            ),
            Some((_, failure)) if !matches!(decision, Decision::Stop(_)) => return Err(failure),
            _ => {}
        }
        let slot = &self.context.connector.slot.name;
        match decision {
            Decision::Create { snapshot } => {
                self.begin_anew(ready, SlotFate::Create, snapshot).await
            }
            Decision::SnapshotAgain { slot, reason } => {
                let always = self.context.connector.snapshot.mode == SnapshotMode::Always;
                match slot {
                    SlotFate::Keep(_) if always => info!("{reason}"),
                    _ => warn!("{reason}"),
                }
                self.begin_anew(ready, slot, true).await
            }
            Decision::Done => {
                info!(
                    "the snapshot is already complete; nothing is left to do in snapshot.mode=initial_only"
                );
                Ok(None)
            }
            Decision::Adopt { at } => {
                info!(
                    slot,
                    lsn = %at.lsn(),
                    "no stored offset: streaming from the slot's confirmed LSN; rows older than the \
                     slot are not published again, insert them again if they are needed"
                );
                self.go_on(ready, at, None, false).await
            }
            Decision::Resume {
                at,
                partial,
                advance_slot_to,
            } => {
                if let Some(to) = advance_slot_to {
                    warn!(lsn = %to, "advancing the slot to the stored offset (offset.mismatch.strategy)");
                    ready.session.advance_slot(slot, to).await?;
                }
                let store = ready.store.describe();
                info!(lsn = %at.lsn(), store, "resuming from the stored offset");
                self.go_on(ready, at, partial, true).await
            }
            Decision::Stop(failure) => Err(failure),
            Decision::Wait { .. } => {
                Err(Failure::internal("startup ended while the slot was in use"))
            }
        }
    }

    /// Streams from the slot that is there. `resumes`: its rows were streamed before.
    async fn go_on(
        self,
        mut ready: Ready,
        at: ResumePoint,
        partial: Option<Partial>,
        resumes: bool,
    ) -> Result<Option<RunningStream<'c>>, Failure> {
        let connector = &self.context.connector;
        let report = ready.session.ensure_publication(connector).await?;
        if resumes && !report.statements.is_empty() {
            warn!(
                statements = report.statements.join("; "),
                "changed the publication of an existing slot: rows that were written while it lacked their \
                 table are not sent, insert them again if they are needed"
            );
        }
        self.look_at_stop(&mut ready, at).await?;
        let mut replication = match ready.replication.take() {
            Some(made) => made,
            None => Replication::connect_for(connector).await?,
        };
        replication.expect(&ready.server).await?;
        let (transfer, again) = (&mut ready.transfer, ReadFrom::Stream(at.lsn(), partial));
        transfer.open_dead_letters(self.context, again).await?;
        self.stream(ready, replication, at, partial, None).await
    }

    /// Reads the existing rows, if asked to, and streams what follows.
    ///
    /// Publication first, then the slot: pgoutput looks a publication up as it was at each
    /// position, so one that is younger than the slot would be missing for the first rows.
    async fn begin_anew(
        self,
        mut ready: Ready,
        slot: SlotFate,
        with_snapshot: bool,
    ) -> Result<Option<RunningStream<'c>>, Failure> {
        let connector = self.context.connector.clone();
        if with_snapshot {
            ready.session.check_snapshot(&connector).await?;
        }
        if slot == SlotFate::Replace {
            ready.session.drop_slot(&connector.slot.name).await?;
        }
        ready.session.ensure_publication(&connector).await?;
        let mut replication = self.replication(&ready.server).await?;
        if with_snapshot {
            // Written before the slot exists, so that a crash from here on is not mistaken for a
            // slot that somebody else prepared.
            ready.transfer.begin_snapshot().await?;
        }
        let created = self.create_slot(&ready, &mut replication, slot).await?;
        let (snapshot, at) = match (created, slot) {
            (Some(created), _) => (Some(created.snapshot_name), created.consistent_point),
            // What changed between the two comes twice, nothing is left out.
            (None, SlotFate::Keep(at)) => (None, ResumePoint::slot_start(at)),
            (None, _) => return Err(Failure::internal("no slot was created")),
        };
        let again = match with_snapshot {
            true => ReadFrom::Snapshot(at.lsn()),
            false => ReadFrom::Stream(at.lsn(), None),
        };
        let transfer = &mut ready.transfer;
        transfer.open_dead_letters(self.context, again).await?;
        let mut stored = None;
        if with_snapshot {
            stored = snapshot::take(self.context, &mut ready, snapshot.as_deref(), at).await?;
            if stored.is_none() {
                return Ok(None);
            }
        }
        if connector.snapshot.mode == SnapshotMode::InitialOnly {
            info!("the snapshot is complete; stopping (snapshot.mode=initial_only)");
            return Ok(None);
        }
        if slot == SlotFate::PassOver {
            // The temporary slot ends with its connection, so that it holds back no wal any more.
            replication = self.replication(&ready.server).await?;
        }
        self.stream(ready, replication, at, None, stored).await
    }

    /// Creates the slot, unless it is kept. Where it is passed over, a temporary one says where the
    /// snapshot stands.
    async fn create_slot(
        &self,
        ready: &Ready,
        replication: &mut Replication,
        fate: SlotFate,
    ) -> Result<Option<CreatedSlot>, Failure> {
        let connector = &self.context.connector;
        let mut slot = connector.slot.clone();
        let temporary = match fate {
            SlotFate::Keep(_) => return Ok(None),
            SlotFate::PassOver => {
                slot.name = format!("{:.54}_snapshot", slot.name);
                true
            }
            SlotFate::Create | SlotFate::Replace => {
                connector.snapshot.mode == SnapshotMode::InitialOnly
            }
        };
        let creation = async {
            match temporary {
                true => replication.create_temporary_slot(&slot).await,
                false => replication.create_slot(&slot).await,
            }
        };
        let created = creation::of(self.context, &ready.session, &slot.name, creation).await?;
        info!(
            slot = slot.name,
            lsn = %created.consistent_point.lsn(),
            temporary,
            "created the slot; it retains WAL until it is read, drop it with \
             `SELECT pg_drop_replication_slot(...)` when it is no longer needed"
        );
        Ok(Some(created))
    }

    /// Connects for the stream, to the server on which the decision was made: behind a proxy even
    /// one address can lead to two.
    async fn replication(&self, server: &ServerIdentity) -> Result<Replication, Failure> {
        let mut replication = Replication::connect_for(&self.context.connector).await?;
        replication.expect(server).await?;
        Ok(replication)
    }

    /// Where an event has stopped the connector before: whether it still would, before anything is
    /// produced. The slot is free again afterwards.
    async fn look_at_stop(&self, ready: &mut Ready, at: ResumePoint) -> Result<(), Failure> {
        let behind = ready.store.stopped_behind();
        let Some(behind) = behind.filter(|_| !self.context.connector.errors.tolerate) else {
            return Ok(());
        };
        let replication = self.replication(&ready.server).await?;
        let options = self.start_options(at, Some(behind), ready.foreign);
        let mut source = replication.start(options).await?;
        ready.transfer.be_wary();
        ready.transfer.look(&mut source, &ready.session).await?;
        source.stop().await
    }

    fn start_options(
        &self,
        at: ResumePoint,
        partial: Option<Partial>,
        foreign: Foreign,
    ) -> StartOptions {
        let connector = &self.context.connector;
        StartOptions {
            slot: connector.slot.name.clone(),
            publication: connector.publication.name.clone(),
            at: at.lsn(),
            messages: connector.wants_messages(),
            tables: connector.tables.clone(),
            ownership: self.context.ownership.clone(),
            foreign,
            stream_params: connector.slot.stream_params.clone(),
            status_interval: connector.status_interval,
            // Where Debezium did not say which transaction it stopped in, all of it comes again.
            skip: partial.filter(|partial| partial.xid.is_some()),
        }
    }

    async fn stream(
        self,
        mut ready: Ready,
        replication: Replication,
        at: ResumePoint,
        partial: Option<Partial>,
        stored: Option<Stored>,
    ) -> Result<Option<RunningStream<'c>>, Failure> {
        let connector = self.context.connector.clone();
        let options = self.start_options(at, partial, ready.foreign);
        if partial.is_some() {
            // What ended the last stream there may come first.
            ready.transfer.be_wary();
        }
        let source = replication.start(options).await?;
        if let Some(lock) = ready.lock {
            // From here on the slot itself keeps others out, and only for a process that still answers.
            lock.release().await?;
        }
        let served = (source.backend_pid(), &ready.session);
        self.context.monitor.streams(Some(served));
        announce(&connector.slot, at.lsn(), &ready.session).await?;
        if std::mem::replace(&mut self.context.has_worked, true) {
            self.context.telemetry.reconnected();
        }
        let context = &*self.context;
        let mut reader = SlotReader::new(context, source, at.lsn());
        if let Some(stored) = stored {
            reader.confirm(stored).await?;
        }
        ready.transfer.stream_from(at, partial, reader.unfinished());
        Ok(Some(RunningStream {
            context,
            reader,
            transfer: ready.transfer,
            session: ready.session,
            heartbeat: ready.heartbeat,
            _seat: ready.seat,
            outdated: ready.outdated,
        }))
    }
}

/// Says what the slot costs, and what frees it: a slot that is forgotten fills the disk.
async fn announce(slot: &Slot, at: Lsn, session: &Session) -> Result<(), Failure> {
    let state = session.slot(&slot.name).await?;
    info!(
        slot = slot.name,
        lsn = %at,
        retained_bytes = state.and_then(|state| state.retained_bytes),
        "streaming; the slot retains WAL until it is read, so once walpost is retired run: \
         SELECT pg_drop_replication_slot('{}')",
        slot.name
    );
    if slot.drop_on_stop {
        warn!(
            slot = slot.name,
            "slot.drop.on.stop is true: the slot is dropped at every clean shutdown, and events written \
             until the next start are lost"
        );
    }
    Ok(())
}

/// How the connector produces.
pub(crate) fn producer_options(
    worker: &Worker,
    connector: &SourceConnector,
    batch_size: BatchSize,
) -> ProducerOptions {
    ProducerOptions {
        delivery: connector.delivery.clone(),
        admin: worker.client.clone(),
        batch_size,
        client_id: format!("connector-producer-{}-0", connector.name),
    }
}

pub(super) fn open_producer(context: &Context) -> Result<Producer, Failure> {
    Producer::open(&producer_options(
        &context.worker,
        &context.connector,
        context.batch_size.clone(),
    ))
}
