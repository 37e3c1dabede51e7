//! The last phase of a start: opens the stream, and hands everything over to it.
//!
//! The slot's confirmed LSN is read again once the stream holds the slot, because it may have moved since the plan.

use std::sync::Arc;

use tokio::time::Instant;
use tracing::info;

use super::{Prepared, Started, source_time};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::Slot;
use crate::offset::{DecodingOptions, Partial, Stored};
use crate::publish::context::{Context, Learned};
use crate::publish::incremental::IncrementalSnapshots;
use crate::publish::observers::ObserverTasks;
use crate::publish::pipeline::EventSource as _;
use crate::publish::stream::RunningStream;
use crate::publish::stream::slot_reader::SlotReader;
use crate::publish::tasks::AttemptTasks;
use crate::records::route_table;
use crate::source::{
    Catalog, Foreign, ProtocolSwitch, PublishedUpdates, Replication, ReplicationSlot, SlotState,
    Source, StartOptions, StreamFacts,
};
use crate::verify::outbox::requirements::background_interval;
use crate::verify::outbox::{begin_with_stream, last_routing_change, note_routing};

/// Where the stream begins, and on which connection.
pub(super) struct StreamOrigin {
    pub(super) replication: Replication,
    pub(super) at: ResumePoint,
    /// The part of the first transaction that is already delivered.
    pub(super) partial: Option<Partial>,
    /// The offset that a snapshot or a recovery has stored.
    pub(super) stored: Option<Stored>,
}

/// Starts replication, releases the setup lock, and confirms the offset of a snapshot or a recovery.
pub(super) async fn open<'c>(
    context: &'c Context,
    learned: &'c mut Learned,
    mut ready: Prepared,
    tasks: AttemptTasks,
    from: StreamOrigin,
) -> Result<Started<'c>, Failure> {
    let at = from.at;
    if from.partial.is_some() {
        // The next event may be the one that ended the last stream.
        ready.pipeline.sender.producer.precheck_records();
    }
    // The server starts at the slot's confirmed LSN if that is later.
    let expected = ready
        .facts
        .confirmed()
        .map_or(at.lsn(), |seen| seen.max(at.lsn()));
    if from.stored.is_none() {
        source_time::resume(&ready, expected).await?;
    }
    let options = start_options(context, at, from.partial, ready.foreign);
    let mut source = replicate(
        context,
        learned,
        &ready,
        from.replication,
        options,
        expected,
    )
    .await?;
    let slot = ReplicationSlot::of(&ready.session, &context.connector)
        .verify_has_not_moved(expected)
        .await?;
    let evidence = ready.store.wal_evidence().clone();
    let seen = evidence.begin_stream(expected, DecodingOptions::of(&context.connector));
    source.continue_after(expected, seen);
    begin_verification(context, &mut ready, at).await?;
    source.skip_recovered(context.observers.horizon.current().1.recovered);
    if let Some(lock) = ready.lock {
        // From here on the active slot excludes other instances, and only while this process is
        // responsive.
        lock.release().await?;
    }
    context
        .monitor
        .set_stream(Some((source.backend_pid(), &ready.session)));
    log_stream_start(&context.connector.slot, at.lsn(), slot);
    learned.lacked_publication = false;
    learned.dropped_slot = None;
    if std::mem::replace(&mut learned.has_streamed, true) {
        context.telemetry.reconnected();
    }
    let mut reader = SlotReader::new(context, source, at.lsn(), evidence, &mut learned.stored);
    if let Some(stored) = from.stored {
        reader.confirm(stored).await?;
    }
    ready
        .pipeline
        .stream_from(at, from.partial, reader.unfinished());
    let ends = ready.pipeline.sender.producer.end_offsets();
    let probe = ready.pipeline.sender.producer.topic_probe();
    Ok(Started::Streaming(Box::new(RunningStream {
        context,
        reader,
        snapshots: IncrementalSnapshots::start(context, &ready.store, at.lsn(), probe)?,
        observers: ObserverTasks::start(context, ready.sampler, &ready.session, &ready.store, ends),
        pipeline: ready.pipeline,
        session: ready.session,
        tasks,
        _permit: ready.permit,
        outdated: ready.outdated,
        metrics_due: Instant::now(),
    })))
}

/// Starts replication, with in-progress transactions if the server and the connector allow them.
async fn replicate(
    context: &Context,
    learned: &Learned,
    ready: &Prepared,
    replication: Replication,
    options: StartOptions,
    slot_confirmed: Lsn,
) -> Result<Source, Failure> {
    // The publication's options are then certain for the first transaction that this stream waits for.
    let facts = StreamFacts::default();
    if context.connector.doubts_null_payloads() {
        let catalog = Catalog::new(&ready.session);
        Box::pin(PublishedUpdates::read(
            catalog,
            &context.connector,
            Some(&facts),
        ))
        .await?;
    }
    let mut source = if learned.streaming.is_usable(ready.facts.server.version) {
        let switch = ProtocolSwitch {
            streaming: learned.streaming.clone(),
            connector: Arc::clone(&context.connector),
            credentials: Arc::clone(&context.credential_source),
            server: ready.facts.server.clone(),
            session: ready.session.clone().into(),
            options,
            slot_confirmed,
        };
        replication.start_streaming(switch).await?
    } else {
        replication.start(options).await?
    };
    source.set_routing(context.connector.clone(), route_table);
    source.set_facts(facts);
    source.report_to(context.losses.clone());
    Ok(source)
}

/// Runs before the connector is ready, or `verify` could not vouch for its first events.
async fn begin_verification(
    context: &Context,
    ready: &mut Prepared,
    at: ResumePoint,
) -> Result<(), Failure> {
    let connector = &context.connector;
    let horizon = &context.observers.horizon;
    ready.sampler.start_scope(&ready.session).await?;
    let verifies =
        background_interval(connector).is_some() || horizon.current().1.verified.is_some();
    let is_rerouted = last_routing_change(connector, &horizon.current().1).is_some();
    let now = if verifies || is_rerouted {
        ready.sampler.sample(&ready.session).await?
    } else {
        None
    };
    note_routing(connector, horizon, now.as_ref());
    if verifies && let Some(now) = now {
        begin_with_stream(&ready.session, connector, horizon, at, &now).await?;
    }
    Ok(())
}

/// Reads the slot on a new connection, ahead of the stream. The caller confirms nothing.
pub(super) async fn read_slot(
    context: &Context,
    ready: &Prepared,
    at: ResumePoint,
    partial: Option<Partial>,
) -> Result<Source, Failure> {
    let replication = ready.connect_replication().await?;
    let options = start_options(context, at, partial, ready.foreign);
    let mut source = replication.start(options).await?;
    source.set_routing(context.connector.clone(), route_table);
    Ok(source)
}

fn start_options(
    context: &Context,
    at: ResumePoint,
    partial: Option<Partial>,
    foreign: Foreign,
) -> StartOptions {
    let connector = &context.connector;
    let ownership = context.ownership.clone();
    StartOptions {
        foreign,
        // If Debezium stored no transaction id, the whole transaction is redelivered.
        skip: partial.filter(|partial| partial.xid.is_some()),
        ..StartOptions::new(connector, &connector.slot.name, at.lsn(), ownership)
    }
}

/// Logs that streaming has started, and how much WAL the slot retains.
fn log_stream_start(slot: &Slot, at: Lsn, state: Option<SlotState>) {
    info!(
        slot = slot.name,
        lsn = %at,
        retained_bytes = state.and_then(|state| state.retained_bytes),
        "streaming has started"
    );
    if slot.drop_on_stop {
        warn!(
            LogCode::SlotDropOnStop,
            slot = slot.name,
            "slot.drop.on.stop is true: the slot is dropped at every clean shutdown, and events written \
             until the next start are lost"
        );
    }
}
