//! A background task beside the stream. It runs the heartbeat query, and detects renamed outbox
//! tables and tables that the publication no longer covers. It never advances an offset.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{Instrument, warn};

use super::ownership;
use super::publication::{self, TableLog};
use super::supervisor::Context;
use crate::config::SourceConnector;
use crate::credentials::CredentialSource;
use crate::error::Failure;
use crate::observability::Telemetry;
use crate::offset::Ownership;
use crate::postgres::Session;

/// How often the publication is checked.
const PUBLICATION_INTERVAL: Duration = Duration::from_secs(10);

/// A handle to the task. Dropping it cancels the task.
pub(super) struct HeartbeatTask {
    beats: mpsc::Receiver<()>,
    _cancel_on_drop: DropGuard,
}

impl HeartbeatTask {
    /// Spawns the task, which shares `session` while that is open. The heartbeat query may run for
    /// any length of time, so it gets a separate session.
    pub(super) fn start(context: &Context, session: &Session) -> Self {
        let (sender, beats) = mpsc::channel(1);
        let ended = CancellationToken::new();
        let checks = PeriodicChecks {
            connector: context.connector.clone(),
            credential_source: context.credential_source.clone(),
            ownership: context.ownership.clone(),
            table_log: context.table_log.clone(),
            telemetry: context.telemetry.clone(),
            beats: sender,
            shared_session: session.clone(),
            dedicated_session: None,
            verified_catalog: None,
            last_warning: None,
        };
        let until = ended.clone();
        tokio::spawn(
            async move {
                tokio::select! {
                    () = until.cancelled() => {}
                    () = checks.run() => {}
                }
            }
            .in_current_span(),
        );
        Self {
            beats,
            _cancel_on_drop: ended.drop_guard(),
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

struct PeriodicChecks {
    connector: Arc<SourceConnector>,
    credential_source: Arc<CredentialSource>,
    ownership: Ownership,
    table_log: TableLog,
    telemetry: Telemetry,
    beats: mpsc::Sender<()>,
    shared_session: Session,
    dedicated_session: Option<Session>,
    /// The catalog version at the last check, if that found no problem.
    verified_catalog: Option<String>,
    /// The last warning, so that a persistent condition is logged once.
    last_warning: Option<String>,
}

impl PeriodicChecks {
    async fn run(mut self) {
        let mut publication =
            interval_at(Instant::now() + PUBLICATION_INTERVAL, PUBLICATION_INTERVAL);
        publication.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let pause = self.connector.heartbeat.interval;
        let mut beats = interval(pause.unwrap_or(Duration::from_secs(u64::from(u32::MAX))));
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let outcome = tokio::select! {
                _ = beats.tick(), if pause.is_some() => self.run_heartbeat().await,
                _ = publication.tick() => self.check_publication().await,
            };
            if let Err(failure) = outcome {
                self.dedicated_session = None;
                self.warn_if_new(failure.to_string());
            }
        }
    }

    /// Returns the task's own session, and connects if there is none or it is closed.
    async fn dedicated_session(&mut self) -> Result<Session, Failure> {
        if let Some(session) = self
            .dedicated_session
            .as_ref()
            .filter(|session| !session.is_closed())
        {
            return Ok(session.clone());
        }
        let database = self.credential_source.database(&self.connector.database);
        let session = Session::connect(&database, "heartbeat").await?;
        Ok(self.dedicated_session.insert(session).clone())
    }

    /// Signals that a heartbeat record is due, and runs `heartbeat.action.query` if it is set.
    async fn run_heartbeat(&mut self) -> Result<(), Failure> {
        let connector = self.connector.clone();
        // If the channel is full, the previous heartbeat is still pending, and one record is
        // enough.
        let _ = self.beats.try_send(());
        let Some(query) = &connector.heartbeat.action_query else {
            return Ok(());
        };
        self.dedicated_session().await?.execute(query).await
    }

    /// If the catalog has changed, resolves renamed tables and refreshes the publication.
    async fn check_publication(&mut self) -> Result<(), Failure> {
        let (connector, ownership) = (self.connector.clone(), self.ownership.clone());
        let telemetry = self.telemetry.clone();
        let session = match self.shared_session.is_closed() {
            true => self.dedicated_session().await?,
            false => self.shared_session.clone(),
        };
        // Read first, so that a change during the check leads to another check.
        let catalog = session.catalog_version(ownership.all().into_keys()).await?;
        if self.verified_catalog.as_ref() == Some(&catalog) {
            self.last_warning = None;
            return Ok(());
        }
        let connector =
            ownership::track_renames(&session, &connector, &ownership, &telemetry).await?;
        let database = || self.credential_source.database(&connector.database);
        let log = &self.table_log;
        let refresh =
            publication::refresh(&session, &connector, database, &ownership, log, &telemetry);
        self.verified_catalog = refresh.await?.then_some(catalog);
        self.last_warning = None;
        Ok(())
    }

    fn warn_if_new(&mut self, text: String) {
        if self.last_warning.as_ref() != Some(&text) {
            warn!("{text}");
            self.last_warning = Some(text);
        }
    }
}
