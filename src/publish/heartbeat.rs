//! A background task beside the stream. It schedules heartbeats, runs their query, and checks the
//! publication. It never advances an offset.

use std::future::pending;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, warn};

use super::context::Context;
use super::publication::PublicationCheck;
use crate::config::internal::SourceConnector;
use crate::credentials::CredentialSource;
use crate::error::Failure;
use crate::postgres::Session;

/// A handle to the task. Dropping it cancels the task.
pub(super) struct HeartbeatTask {
    beats: mpsc::Receiver<()>,
    _task: AbortOnDropHandle<()>,
}

impl HeartbeatTask {
    pub(super) fn start(context: &Context, session: &Session) -> Self {
        let (sender, beats) = mpsc::channel(1);
        let (connector, credentials) =
            (context.connector.clone(), context.credential_source.clone());
        let check = PublicationCheck::new(context, session);
        let task = async move {
            // Either may wait for a lock, which must not hold up the other.
            tokio::join!(run_heartbeats(connector, credentials, sender), check.run());
        };
        Self {
            beats,
            _task: AbortOnDropHandle::new(tokio::spawn(task.in_current_span())),
        }
    }

    /// Resolves when a heartbeat record is due. Cancel-safe.
    ///
    /// # Errors
    /// The task has ended, which it never does by itself.
    pub(super) async fn due(&mut self) -> Result<(), Failure> {
        self.beats
            .recv()
            .await
            .ok_or_else(|| Failure::internal("the database monitoring task has ended unexpectedly"))
    }
}

/// Signals each heartbeat, and runs `heartbeat.action.query` if it is set. The query may take any
/// length of time, so it has its own session.
async fn run_heartbeats(
    connector: Arc<SourceConnector>,
    credentials: Arc<CredentialSource>,
    beats: mpsc::Sender<()>,
) {
    let Some(period) = connector.heartbeat.interval else {
        return pending().await;
    };
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut session, mut warning) = (None::<Session>, LastWarning::default());
    loop {
        ticks.tick().await;
        // If the channel is full, the previous heartbeat is still pending, and one record is enough.
        let _ = beats.try_send(());
        let Some(query) = &connector.heartbeat.action_query else {
            continue;
        };
        let executing = async {
            let open = match session.take().filter(|session| !session.is_closed()) {
                Some(open) => open,
                None => {
                    let database = credentials.database(&connector.database);
                    Session::open(&database, "heartbeat").await?
                }
            };
            open.execute(query).await?;
            session = Some(open);
            Ok(())
        };
        warning.log_if_new(executing.await);
    }
}

/// Logs a persistent failure of periodic work once.
#[derive(Default)]
pub(super) struct LastWarning(Option<String>);

impl LastWarning {
    pub(super) fn log_if_new(&mut self, outcome: Result<(), Failure>) {
        let text = outcome.err().map(|failure| failure.to_string());
        if let Some(new) = text.as_ref().filter(|_| text != self.0) {
            warn!("{new}");
        }
        self.0 = text;
    }
}
