//! The REST routes of one running connector with change events.

use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tracing::info;

use super::status::{request_to, text};
use crate::common::error::Failure;
use crate::outbound::http_client::{HttpClient, HttpOptions};

/// Between two looks at the snapshots. A few named keys take less than the longest one.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// With two standbys behind a load balancer, all attempts miss the active process once in 190,000 times.
const ATTEMPTS_TO_REACH_ACTIVE: usize = 30;

/// Logs why a snapshot is waiting, whenever the table or the cause changes.
#[derive(Default)]
pub(super) struct WaitLog {
    last: String,
}

impl WaitLog {
    pub(super) fn report(&mut self, snapshots: &[Value]) {
        let Some(waiting) = snapshots.iter().find(|it| it["state"] == "waiting") else {
            return;
        };
        let [table, cause] = ["table", "cause"].map(|member| text(waiting, member));
        let line = format!("the snapshot of {table} is waiting: {cause}");
        if line != self.last {
            info!("{line}");
            self.last = line;
        }
    }
}

pub(super) struct ConnectorApi {
    /// It may have a password.
    url: String,
    connector: String,
}

impl ConnectorApi {
    pub(super) fn new(url: &str, connector: &str) -> Self {
        Self {
            url: url.to_owned(),
            connector: connector.to_owned(),
        }
    }

    /// The whole response to `GET …/snapshots`.
    pub(super) async fn snapshot_listing(&self) -> Result<Value, Failure> {
        let answer = self.send(Method::GET, "snapshots", Bytes::new()).await?;
        answer.into_body()
    }

    pub(super) async fn snapshots(&self) -> Result<Vec<Value>, Failure> {
        let listing = self.snapshot_listing().await?;
        let snapshots = listing["snapshots"].as_array().cloned();
        Ok(snapshots.unwrap_or_default())
    }

    /// Returns the snapshots of `tables` once all have ended.
    pub(super) async fn wait_for_snapshots(&self, tables: &[Value]) -> Result<Vec<Value>, Failure> {
        let has_ended = |it: &Value| {
            matches!(
                it["state"].as_str(),
                Some("completed" | "stopped" | "failed")
            )
        };
        let mut interval = FIRST_POLL_INTERVAL;
        let mut log = WaitLog::default();
        loop {
            let mut snapshots = self.snapshots().await?;
            // Another table may hold up the queue.
            log.report(&snapshots);
            snapshots.retain(|it| tables.contains(&it["table"]));
            if snapshots.len() < tables.len() {
                return Err(Failure::retriable(
                    "this process no longer reports the snapshot; it continues wherever the connector streams",
                ));
            }
            if snapshots.iter().all(has_ended) {
                return Ok(snapshots);
            }
            tokio::time::sleep(interval).await;
            interval = POLL_INTERVAL.min(interval * 2);
        }
    }

    /// Returns once the connector has taken all tombstones, or has refused.
    pub(super) async fn delete_old_keys(&self, request: &Value) -> Result<Answer, Failure> {
        let mut answer = self.post("drift/old-keys", request).await?;
        while answer.status == StatusCode::ACCEPTED {
            tokio::time::sleep(POLL_INTERVAL).await;
            let poll = json!({ "id": answer.body["id"] });
            answer = self.post("drift/old-keys", &poll).await?;
        }
        Ok(answer)
    }

    /// `route` is relative to the connector's.
    pub(super) async fn post(&self, route: &str, body: &Value) -> Result<Answer, Failure> {
        self.send(Method::POST, route, body.to_string().into())
            .await
    }

    /// Repeats a request that a standby rejects. Each attempt has a new connection, which a load
    /// balancer such as a Kubernetes Service may pass to the active process.
    pub(super) async fn post_to_active(
        &self,
        route: &str,
        body: &Value,
    ) -> Result<Answer, Failure> {
        for _ in 1..ATTEMPTS_TO_REACH_ACTIVE {
            let answer = self.post(route, body).await?;
            if answer.status != StatusCode::CONFLICT {
                return Ok(answer);
            }
            tokio::time::sleep(FIRST_POLL_INTERVAL).await;
        }
        self.post(route, body).await
    }

    async fn send(&self, method: Method, route: &str, body: Bytes) -> Result<Answer, Failure> {
        let client = HttpClient::new(HttpOptions {
            timeout: Duration::from_secs(15),
            max_response_bytes: 64 << 20,
            ..HttpOptions::default()
        })?;
        let name = utf8_percent_encode(&self.connector, NON_ALPHANUMERIC);
        let request = request_to(
            &self.url,
            method,
            &format!("connectors/{name}/{route}"),
            body,
        )?;
        let response = client.send(request).await;
        let response = response.map_err(|failure| failure.within("reach a running walpost"))?;
        Ok(Answer {
            status: response.status(),
            body: serde_json::from_slice(response.body()).unwrap_or_default(),
        })
    }
}

pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) body: Value,
}

impl Answer {
    /// The body of a success.
    pub(super) fn into_body(self) -> Result<Value, Failure> {
        let Self { status, body } = self;
        let message = format!("{} (HTTP {status})", text(&body, "message"));
        match status {
            _ if status.is_success() && body.is_object() => Ok(body),
            StatusCode::UNAUTHORIZED => Err(Failure::config(
                "authentication failed; put the credentials into the URL, as http://user:password@host:8083",
            )),
            _ if status.is_server_error() || status == StatusCode::CONFLICT => {
                Err(Failure::retriable(message))
            }
            _ => Err(Failure::config(message)),
        }
    }
}
