//! Publishes heartbeats, and runs their query.
//!
//! Heartbeats have their own producer, so that a missing or offline topic delays no event. The stream's
//! loop admits each one, so that they end when the loop is blocked.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep};

use crate::common::error::Failure;
use crate::common::log::warn;
use crate::common::record::{Record, wall_clock_ms};
use crate::config::{SourceConnector, Worker};
use crate::observability::Telemetry;
use crate::outbound::credentials::CredentialSource;
use crate::postgres::{LockTimeout, Session};
use crate::producer::Producer;
use crate::publish::context::Context;
use crate::publish::produce;
use crate::records::{Pending, RecordBuilder};
use crate::registry::Resolver;

/// How long Kafka may take to acknowledge a heartbeat.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after a failed heartbeat, because the next one opens new connections.
const RETRY_DELAY: Duration = Duration::from_secs(5);

pub(super) struct Publisher {
    worker: Arc<Worker>,
    pub(super) connector: Arc<SourceConnector>,
    pub(super) credentials: Arc<CredentialSource>,
    telemetry: Telemetry,
}

/// The clients that heartbeats use until one of them fails.
struct Clients {
    producer: Producer,
    resolver: Resolver,
}

impl Publisher {
    pub(super) fn new(context: &Context) -> Self {
        Self {
            worker: Arc::clone(&context.worker),
            connector: Arc::clone(&context.connector),
            credentials: Arc::clone(&context.credential_source),
            telemetry: context.telemetry.clone(),
        }
    }

    pub(super) async fn run(&self, requests: &mpsc::Sender<Result<(), Failure>>) {
        let Some(mut ticks) = heartbeat_ticks(&self.connector) else {
            return;
        };
        let mut record_builder = RecordBuilder::new(&self.connector, "");
        let mut clients = None;
        let mut warning = LastWarning::default();
        loop {
            ticks.tick().await;
            // The channel has room again once the stream has received the request.
            let (Ok(()), Ok(permit)) = (requests.send(Ok(())).await, requests.reserve().await)
            else {
                return;
            };
            let heartbeat = match record_builder.convert_heartbeat(wall_clock_ms()) {
                Ok(Some(heartbeat)) => heartbeat,
                Ok(None) => continue,
                Err(failure) => return permit.send(Err(failure)),
            };
            let published = self
                .publish(&mut clients, &mut record_builder, heartbeat)
                .await;
            let class = published.as_ref().err().map(Failure::class);
            warning.log_if_new(published.map_err(|failure| failure.within("skipping a heartbeat")));
            if let Some(class) = class {
                self.telemetry.error(class);
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Leaves `clients` empty after an error.
    async fn publish(
        &self,
        clients: &mut Option<Clients>,
        record_builder: &mut RecordBuilder,
        (mut record, pending): (Record<'static>, Option<Box<Pending>>),
    ) -> Result<(), Failure> {
        let mut open = clients.take().map_or_else(|| self.open_clients(), Ok)?;
        if let Some(mut pending) = pending {
            open.resolver
                .complete(record_builder, &mut record, &mut pending, wall_clock_ms())
                .await??;
        }
        open.producer.expire_lookups();
        open.producer.prepare_for(&record).await?;
        produce::send(&mut open.producer, &record, None).await?;
        produce::flush_within(&mut open.producer, ACK_TIMEOUT).await?;
        self.telemetry
            .topic(&record.topic)
            .without_events()
            .add_heartbeat(record.size() as u64);
        *clients = Some(open);
        Ok(())
    }

    fn open_clients(&self) -> Result<Clients, Failure> {
        let mut worker = Arc::clone(&self.worker);
        let mut connector = Arc::clone(&self.connector);
        self.credentials
            .now()
            .apply_to_source(&mut worker, &mut connector);
        Ok(Clients {
            producer: produce::open(&worker, &connector, "heartbeat")?,
            resolver: Resolver::new(&connector.routing.converters),
        })
    }
}

/// `None` if heartbeats are disabled.
fn heartbeat_ticks(connector: &SourceConnector) -> Option<Interval> {
    let mut ticks = interval(connector.heartbeat.interval?);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    Some(ticks)
}

/// Runs `heartbeat.action.query`, if it is set. It may take any length of time, so it has its own session.
pub(super) async fn run_action_query(
    connector: &SourceConnector,
    credentials: &Arc<CredentialSource>,
) {
    let (Some(query), Some(mut ticks)) = (
        &connector.heartbeat.action_query,
        heartbeat_ticks(connector),
    ) else {
        return;
    };
    let mut session = None::<Session>;
    let mut warning = LastWarning::default();
    loop {
        ticks.tick().await;
        let executing = async {
            let open = match session.take().filter(|session| !session.is_closed()) {
                Some(open) => open,
                None => {
                    let database = credentials.database(&connector.database);
                    let open = Session::open(&database, "heartbeat").await?;
                    let timeout = LockTimeout::Long.for_session();
                    open.run("configure the session", &timeout).await?;
                    open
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
pub(in crate::publish) struct LastWarning(Option<String>);

impl LastWarning {
    pub(in crate::publish) fn log_if_new(&mut self, outcome: Result<(), Failure>) {
        let text = outcome.as_ref().err().map(ToString::to_string);
        if let Err(failure) = &outcome
            && text != self.0
        {
            warn!(failure.code(), "{failure}");
        }
        self.0 = text;
    }
}
