//! Detects the end of a Postgres or Kafka outage. Attempts are expensive and back off, whereas
//! probing an unavailable server is cheap enough to do often.

use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::common::error::Class;
use crate::config::SourceConnector;
use crate::outbound::backoff::jittered;
use crate::postgres::Session;

/// The minimum time between two probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

const BROKER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Resolves when Postgres or Kafka was unavailable and is reachable again; never if both were
/// available.
pub(super) async fn wait_for_recovery(connector: &SourceConnector) {
    let postgres = async || match Session::open(&connector.database, "outage").await {
        Ok(_) => true,
        Err(failure) => failure.class() != Class::Retriable,
    };
    let servers = connector.delivery.producer.get("bootstrap.servers");
    let kafka = async || any_broker_reachable(servers.unwrap_or_default()).await;
    tokio::select! {
        () = wait_until_available_again(postgres) => {}
        () = wait_until_available_again(kafka) => {}
    }
}

/// Resolves when `probe` succeeds after having failed; never if the first probe succeeds.
async fn wait_until_available_again(probe: impl AsyncFn() -> bool) {
    let mut was_unavailable = false;
    for pause in jittered(PROBE_INTERVAL) {
        let began = Instant::now();
        if probe().await {
            if was_unavailable {
                return;
            }
            break;
        }
        was_unavailable = true;
        // Probe less often if probes are slow, such as an authentication that fails late.
        sleep(pause + began.elapsed() * 5).await;
    }
    std::future::pending().await
}

/// Whether any of these brokers accepts a TCP connection.
async fn any_broker_reachable(servers: &str) -> bool {
    for server in servers.split(',') {
        let connecting = TcpStream::connect(server.trim());
        if matches!(timeout(BROKER_CONNECT_TIMEOUT, connecting).await, Ok(Ok(_))) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_return_is_seen_soon_and_presence_is_none() {
        let began = Instant::now();
        let away_for = Duration::from_secs(3600);
        let looks = Cell::new(0);
        wait_until_available_again(async || {
            looks.set(looks.get() + 1);
            began.elapsed() >= away_for
        })
        .await;
        assert!(
            began.elapsed() - away_for <= PROBE_INTERVAL * 2,
            "{:?}",
            began.elapsed()
        );
        assert!(looks.get() > 1000);
        let present = timeout(away_for, wait_until_available_again(async || true));
        assert!(present.await.is_err(), "it never went");
    }
}
