//! Measures the lag of a failed sink, which grows until an operator acts.
//!
//! A failed sink has no partitions of its own, so this is the lag of all of them. The monitor does not join the
//! consumer group and keeps no session, so that `walpost offsets` and other processes work beside it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::DropGuard;

use crate::common::background;
use crate::common::error::Failure;
use crate::config::{Definition, SinkConnector};
use crate::observability::Telemetry;
use crate::sink::credentials::SinkCredentials;
use crate::sink::position::offsets::partition_lags;

/// The process may be about to exit.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// Each measurement connects to both servers.
const INTERVAL: Duration = Duration::from_secs(10);

/// Reports the lag to `telemetry` from a new thread, until the result is dropped.
pub(crate) fn monitor_failed_sink(
    sink: &Arc<SinkConnector>,
    definition: &Definition,
    telemetry: &Telemetry,
) -> Result<DropGuard, Failure> {
    let mut credentials = SinkCredentials::new(definition.clone(), sink);
    let mut sink = Arc::clone(sink);
    let telemetry = telemetry.clone();
    background::spawn("lag-monitor", async move || {
        // The heartbeat also samples the charts of the web UI.
        tokio::spawn(telemetry.clone().beating());
        sleep(FIRST_PAUSE).await;
        loop {
            credentials.refresh(&mut sink);
            telemetry.total_lag(lag_by_topic(&sink).await.ok());
            sleep(INTERVAL).await;
        }
    })
}

async fn lag_by_topic(sink: &SinkConnector) -> Result<BTreeMap<String, u64>, Failure> {
    let mut records = BTreeMap::new();
    for partition in partition_lags(sink).await? {
        *records.entry(partition.topic.clone()).or_default() += partition.lag();
    }
    Ok(records)
}
