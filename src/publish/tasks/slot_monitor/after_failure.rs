//! Measures the slot of a failed source, which retains more WAL until an operator acts.
//!
//! The monitor only runs queries. It neither acquires nor drops the slot, and takes no lock, so that
//! `walpost recover`, `walpost offsets` and other processes work beside it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{AttemptState, SlotMonitor};
use crate::common::background;
use crate::common::error::{Class, Failure};
use crate::config::{Definition, SourceConnector, Worker};
use crate::observability::{Progress, SAMPLE_INTERVAL, Telemetry};
use crate::outbound::credentials::{CredentialSource, Credentials};

/// Postgres logs each rejected connection.
const REJECTED_INTERVAL: Duration = Duration::from_secs(30);

/// Reports the slot to `telemetry` from a new thread, until the result is dropped.
pub(crate) fn monitor_failed_source(
    worker: &Worker,
    connector: &SourceConnector,
    definition: &Definition,
    telemetry: &Telemetry,
) -> Result<DropGuard, Failure> {
    let credentials = Credentials::of_source(worker, connector);
    let credentials = CredentialSource::new(definition.clone(), credentials);
    let mut connector = connector.clone();
    // The forecast must not count on a limit that nothing enforces now.
    connector.slot.retained_wal.drop = None;
    let telemetry = telemetry.clone();
    background::spawn("slot-monitor", async move || {
        // The heartbeat also samples the charts of the web UI.
        tokio::spawn(telemetry.clone().beating());
        let stop = CancellationToken::new();
        let (monitor, _) = SlotMonitor::new(&connector, credentials, telemetry, stop);
        measure(monitor, Arc::new(connector)).await;
    })
}

async fn measure(mut monitor: SlotMonitor, connector: Arc<SourceConnector>) {
    let attempt = AttemptState::default();
    let mut first_confirmed = None;
    loop {
        let mut pause = SAMPLE_INTERVAL;
        match monitor.sample(&connector).await {
            Ok(sample) => {
                let confirmed = sample.slot.as_ref().and_then(|slot| slot.confirmed);
                if *first_confirmed.get_or_insert(confirmed) != confirmed {
                    // Another process has moved the slot, so this one no longer knows the lag.
                    monitor.telemetry.progress(&Progress::default());
                }
                monitor.assess(&connector, &attempt, sample);
            }
            Err(failure) => {
                monitor.on_sample_error(&attempt, &failure);
                if failure.class() != Class::Retriable {
                    pause = REJECTED_INTERVAL;
                }
            }
        }
        sleep(pause).await;
    }
}
