//! Rows that existed before the slot, read under its exported snapshot and produced like any other.

use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, interval};
use tracing::info;

use super::startup::Ready;
use super::supervisor::Context;
use super::transfer::{EventSource, Reached};
use crate::error::Failure;
use crate::lsn::ResumePoint;
use crate::observability::{SnapshotView, State};
use crate::offset::Stored;
use crate::source::row::Event;
use crate::source::{SnapshotReader, Unfinished};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const VIEW_INTERVAL: Duration = Duration::from_millis(500);

/// Produces every existing row, waits until Kafka has them all and stores the slot's consistent
/// point: from there the stream takes over without a gap. `None`: a stop was asked for; the
/// snapshot is taken again at the next start.
///
/// In transactions all rows are committed at once, together with that point, unless they are too
/// many for one.
pub(super) async fn take(
    context: &Context,
    ready: &mut Ready,
    snapshot_name: Option<&str>,
    at: ResumePoint,
) -> Result<Option<Stored>, Failure> {
    let taken = read(context, ready, snapshot_name, at).await;
    if ready.transfer.has_found_topic() {
        context.kafka_authenticated.set(true);
    }
    if let Ok(Some(_)) = &taken {
        ready.transfer.tell_telemetry();
        context.telemetry.snapshot_completed();
    }
    context.telemetry.snapshot(None);
    ready.transfer.abandon().await;
    taken.map_err(|failure| ready.transfer.name(failure))
}

async fn read(
    context: &Context,
    ready: &mut Ready,
    snapshot_name: Option<&str>,
    at: ResumePoint,
) -> Result<Option<Stored>, Failure> {
    let connector = &context.connector;
    let transfer = &mut ready.transfer;
    let mut control = context.control.clone();
    tell_state(context);
    let mut snapshot =
        SnapshotReader::open(&connector.database, connector, snapshot_name, at).await?;
    let mut views = Views::new(context);
    let mut ticks = interval(VIEW_INTERVAL);
    let mut unread = true;
    loop {
        // While rows pour in nothing else would get a word in: the session with the lock has to be heard of.
        yield_now().await;
        let reads = transfer.has_room() && !control.is_paused();
        let holds = transfer.is_holding_record();
        tokio::select! {
            biased;
            () = context.control.stop.cancelled() => {
                info!("shutdown requested during the snapshot; it will be taken again at the next start");
                return Ok(None);
            }
            () = control.pause_changed() => tell_state(context),
            reached = transfer.progressed() => match reached? {
                Some(Reached::Delivered(_)) => {
                    // Whoever has it by now may have replaced the slot.
                    if let Some(lock) = &ready.lock {
                        lock.check().await?;
                    }
                }
                Some(Reached::Stored(stored)) => {
                    views.end(&snapshot);
                    return Ok(Some(stored));
                }
                None => {}
            },
            _ = ticks.tick() => {
                views.show(&snapshot);
                transfer.tell_telemetry();
            }
            () = std::future::ready(()), if reads && holds => {
                transfer.read(&mut snapshot, &ready.session, false).await?;
            }
            filled = snapshot.fill(), if unread && reads => {
                filled?;
                unread = snapshot.ask().await?;
                if unread {
                    transfer.read(&mut snapshot, &ready.session, false).await?;
                } else {
                    transfer.end_snapshot(at)?;
                }
            }
        }
    }
}

fn tell_state(context: &Context) {
    context.telemetry.state(match context.control.is_paused() {
        true => State::Paused,
        false => State::Snapshotting,
    });
}

impl EventSource for SnapshotReader {
    fn next_event(&mut self) -> Result<Option<Event<'_>>, Failure> {
        SnapshotReader::next_event(self)
    }

    fn unfinished(&self) -> Unfinished {
        Unfinished {
            is_open: true,
            ..Unfinished::default()
        }
    }
}

/// Shows how far a snapshot has come.
struct Views<'c> {
    context: &'c Context,
    began: Instant,
    told: Instant,
}

impl<'c> Views<'c> {
    fn new(context: &'c Context) -> Self {
        let began = Instant::now();
        Self {
            context,
            began,
            told: began,
        }
    }

    fn show(&mut self, snapshot: &SnapshotReader) {
        let view = self.view(snapshot);
        if self.told.elapsed() >= PROGRESS_INTERVAL {
            self.told = Instant::now();
            info!(
                rows = view.rows,
                estimated_rows = view.estimated_rows,
                rows_per_second = view.rows_per_second as u64,
                "snapshot in progress"
            );
        }
    }

    fn end(&self, snapshot: &SnapshotReader) {
        let (rows, seconds) = (self.view(snapshot).rows, self.began.elapsed().as_secs());
        info!(rows, seconds, "snapshot complete");
    }

    fn view(&self, snapshot: &SnapshotReader) -> SnapshotView {
        let progress = snapshot.progress();
        let seconds = self.began.elapsed().as_secs_f64().max(0.001);
        let view = SnapshotView {
            rows: progress.rows,
            estimated_rows: progress.estimated_rows,
            tables_done: progress.tables_done,
            tables: progress.tables_total,
            rows_per_second: progress.rows as f64 / seconds,
        };
        self.context.telemetry.snapshot(Some(view));
        view
    }
}
