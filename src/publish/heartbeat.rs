//! Looks after the database beside the stream: runs the heartbeat query, notices when the
//! publication stops serving our tables or one was renamed. It never moves a position.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{Instrument, warn};

use super::ownership;
use super::supervisor::Context;
use crate::config::SourceConnector;
use crate::credentials::CredentialSource;
use crate::error::Failure;
use crate::observability::{Telemetry, Trouble};
use crate::offset::Ownership;
use crate::postgres::Session;

/// How often the publication is looked at.
const PUBLICATION_INTERVAL: Duration = Duration::from_secs(10);

/// The running task; dropping it ends it.
pub(super) struct HeartbeatTask {
    beats: mpsc::Receiver<()>,
    _ends_with_this: DropGuard,
}

impl HeartbeatTask {
    /// Starts looking after the connector's database, in `session` as long as that lasts. The operator's
    /// query may take as long as it likes, so it gets a session of its own.
    pub(super) fn start(context: &Context, session: &Session) -> Self {
        let (sender, beats) = mpsc::channel(1);
        let ended = CancellationToken::new();
        let rounds = Rounds {
            connector: context.connector.clone(),
            access: context.access.clone(),
            ownership: context.ownership.clone(),
            telemetry: context.telemetry.clone(),
            beats: sender,
            shared: session.clone(),
            own: None,
            told: None,
        };
        let until = ended.clone();
        tokio::spawn(
            async move {
                tokio::select! {
                    () = until.cancelled() => {}
                    () = rounds.run() => {}
                }
            }
            .in_current_span(),
        );
        Self {
            beats,
            _ends_with_this: ended.drop_guard(),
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

struct Rounds {
    connector: Arc<SourceConnector>,
    access: Arc<CredentialSource>,
    ownership: Ownership,
    telemetry: Telemetry,
    beats: mpsc::Sender<()>,
    shared: Session,
    own: Option<Session>,
    /// The last thing warned about, so that a lasting condition is said once.
    told: Option<String>,
}

impl Rounds {
    async fn run(mut self) {
        let mut publication =
            interval_at(Instant::now() + PUBLICATION_INTERVAL, PUBLICATION_INTERVAL);
        let pause = self.connector.heartbeat.interval;
        let mut beats = interval(pause.unwrap_or(Duration::from_secs(u64::from(u32::MAX))));
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let outcome = tokio::select! {
                _ = beats.tick(), if pause.is_some() => self.beat().await,
                _ = publication.tick() => self.look_at_publication().await,
            };
            if let Err(failure) = outcome {
                self.own = None;
                self.tell(failure.to_string());
            }
        }
    }

    async fn own(&mut self) -> Result<Session, Failure> {
        if let Some(session) = self.own.as_ref().filter(|session| !session.is_closed()) {
            return Ok(session.clone());
        }
        let database = self.access.database(&self.connector.database);
        let session = Session::connect(&database, "heartbeat").await?;
        Ok(self.own.insert(session).clone())
    }

    async fn beat(&mut self) -> Result<(), Failure> {
        let connector = self.connector.clone();
        // A full channel means the previous beat is still waiting: one record is enough.
        let _ = self.beats.try_send(());
        let Some(query) = &connector.heartbeat.action_query else {
            return Ok(());
        };
        self.own().await?.execute(query).await
    }

    async fn look_at_publication(&mut self) -> Result<(), Failure> {
        let (connector, ownership) = (self.connector.clone(), self.ownership.clone());
        let telemetry = self.telemetry.clone();
        let session = match self.shared.is_closed() {
            true => self.own().await?,
            false => self.shared.clone(),
        };
        let connector = ownership::follow(&session, &connector, &ownership, &telemetry).await?;
        match session.publication_trouble(&connector).await? {
            Some(trouble) => {
                self.telemetry
                    .trouble(Trouble::Publication, Some(trouble.clone()));
                self.tell(trouble);
            }
            None => {
                self.telemetry.trouble(Trouble::Publication, None);
                self.told = None;
            }
        }
        Ok(())
    }

    fn tell(&mut self, text: String) {
        if self.told.as_ref() != Some(&text) {
            warn!("{text}");
            self.told = Some(text);
        }
    }
}
