//! The REST routes of one running connector.

use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use super::status::request_to;
use crate::common::error::Failure;
use crate::common::log::note;
use crate::common::text::escape_line;
use crate::observability::{SnapshotPhase, TableSnapshot};
use crate::outbound::http_client::{HttpClient, encode_component};
use crate::worker::http::snapshot_bodies::{Listing, OldKeysRequest, Selection};

/// A request for snapshots. A key is the text of each of its columns.
pub(super) type TableSelection = Selection<Vec<String>>;

/// Between two looks at the snapshots. A few named keys take less than the longest one.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// A restart is answered only after the graceful stop.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);

/// With two standbys behind a load balancer, all attempts miss the active process once in 190,000 times.
const ATTEMPTS_TO_REACH_ACTIVE: usize = 30;

/// Logs why a snapshot is waiting, whenever the table or the cause changes.
#[derive(Default)]
pub(super) struct WaitLog {
    last: String,
}

impl WaitLog {
    pub(super) fn report(&mut self, snapshots: &[TableSnapshot]) {
        let Some(waiting) = snapshots
            .iter()
            .find(|it| it.state == SnapshotPhase::Waiting)
        else {
            return;
        };
        let cause = waiting.cause.as_deref().unwrap_or_default();
        let line = format!("the snapshot of {} is waiting: {cause}", waiting.table);
        if line != self.last {
            note!("{line}");
            self.last = line;
        }
    }
}

pub(super) struct ConnectorApi {
    /// It may have a password.
    url: String,
    connector: String,
    /// What to check if no process responds at `url`, or if it lacks the connector.
    hint: Option<String>,
}

impl ConnectorApi {
    pub(super) fn new(url: &str, connector: &str, hint: Option<String>) -> Self {
        Self {
            url: url.to_owned(),
            connector: connector.to_owned(),
            hint,
        }
    }

    pub(super) fn connector(&self) -> &str {
        &self.connector
    }

    /// The connector's state in Kafka Connect, such as `RUNNING`.
    pub(super) async fn state(&self) -> Result<String, Failure> {
        let answer = self.send(Method::GET, "status", Bytes::new()).await?;
        let status: Value = answer.into_body()?;
        let state = status["connector"]["state"].as_str();
        Ok(state.unwrap_or_default().to_owned())
    }

    pub(super) async fn is_sink(&self) -> Result<bool, Failure> {
        let answer = self.send(Method::GET, "status", Bytes::new()).await?;
        Ok(answer.into_body::<Value>()?["type"] == "sink")
    }

    /// Returns once the restart is accepted. In cluster mode, it happens afterwards.
    pub(super) async fn restart(&self) -> Result<(), Failure> {
        let route = "restart?includeTasks=true";
        let answer = self.send_within(RESTART_TIMEOUT, Method::POST, route, Bytes::new());
        answer.await?.into_body::<Value>().map(drop)
    }

    pub(super) async fn snapshot_listing(&self) -> Result<Listing, Failure> {
        let answer = self.send(Method::GET, "snapshots", Bytes::new()).await?;
        answer.into_body()
    }

    /// Returns the snapshots of `tables` once all have ended.
    pub(super) async fn wait_for_snapshots(
        &self,
        tables: &[String],
    ) -> Result<Vec<TableSnapshot>, Failure> {
        let began = Instant::now();
        let mut log = WaitLog::default();
        loop {
            let mut snapshots = self.snapshot_listing().await?.snapshots;
            // Another table may hold up the queue.
            log.report(&snapshots);
            snapshots.retain(|it| tables.contains(&it.table));
            if snapshots.len() < tables.len() {
                return Err(Failure::retriable(
                    "this process no longer reports the snapshot; it continues wherever the connector streams",
                ));
            }
            if snapshots.iter().all(|it| it.state.has_ended()) {
                return Ok(snapshots);
            }
            // A long list of keys pays for a late look once per request.
            let interval = (began.elapsed() / 8).clamp(FIRST_POLL_INTERVAL, POLL_INTERVAL);
            tokio::time::sleep(interval).await;
        }
    }

    /// Returns once the connector has taken all tombstones, or has refused.
    pub(super) async fn delete_old_keys(
        &self,
        request: &OldKeysRequest,
    ) -> Result<Answer, Failure> {
        let mut answer = self.post("drift/old-keys", request).await?;
        while answer.status == StatusCode::ACCEPTED {
            tokio::time::sleep(POLL_INTERVAL).await;
            let poll: OldKeysRequest = answer.into_body()?;
            answer = self.post("drift/old-keys", &poll).await?;
        }
        Ok(answer)
    }

    /// `route` is relative to the connector's.
    pub(super) async fn post(&self, route: &str, body: &impl Serialize) -> Result<Answer, Failure> {
        let json = serde_json::to_vec(body)
            .map_err(|error| Failure::internal("encode the request").caused_by(error))?;
        self.send(Method::POST, route, json.into()).await
    }

    /// Repeats a request that a standby rejects. Each attempt has a new connection, which a load
    /// balancer such as a Kubernetes Service may pass to the active process.
    pub(super) async fn post_to_active(
        &self,
        route: &str,
        body: &impl Serialize,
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
        self.send_within(REQUEST_TIMEOUT, method, route, body).await
    }

    async fn send_within(
        &self,
        timeout: Duration,
        method: Method,
        route: &str,
        body: Bytes,
    ) -> Result<Answer, Failure> {
        let client = HttpClient::for_walpost(timeout)?;
        let name = encode_component(&self.connector);
        let request = request_to(
            &self.url,
            method,
            &format!("connectors/{name}/{route}"),
            body,
        )?;
        let response = client.send(request).await;
        let hinted = |failure| with_hint(failure, self.hint.as_deref());
        let response =
            response.map_err(|failure| hinted(failure.within("reach a running walpost")))?;
        let answer = Answer {
            status: response.status(),
            body: response.into_body(),
        };
        if answer.status == StatusCode::NOT_FOUND {
            return Err(hinted(answer.failure()));
        }
        Ok(answer)
    }
}

/// Adds `hint`, which lacks its final period, as a detail.
pub(super) fn with_hint(failure: Failure, hint: Option<&str>) -> Failure {
    match hint {
        Some(hint) => failure.detail(format!("{hint}.")),
        None => failure,
    }
}

pub(super) struct Answer {
    pub(super) status: StatusCode,
    body: Bytes,
}

impl Answer {
    /// The body of a success.
    pub(super) fn into_body<T: DeserializeOwned>(self) -> Result<T, Failure> {
        if !self.status.is_success() {
            return Err(self.failure());
        }
        // The parser's error could quote the response.
        self.parsed().ok_or_else(|| {
            Failure::config(format!(
                "the response (HTTP {}) has an unknown format; the URL must be that of a walpost that is \
                 not newer than this one",
                self.status
            ))
        })
    }

    pub(super) fn parsed<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.body).ok()
    }

    /// The message of an error, as one line.
    pub(super) fn message(&self) -> String {
        #[derive(Deserialize)]
        struct Error {
            message: String,
        }
        let error = self.parsed::<Error>();
        error.map_or_else(String::new, |it| escape_line(&it.message))
    }

    fn failure(&self) -> Failure {
        let status = self.status;
        let mut message = self.message();
        // The response may be that of a proxy.
        if message.is_empty() {
            message = format!("the request has failed with HTTP {status}");
        }
        match status {
            StatusCode::UNAUTHORIZED => Failure::config(
                "authentication failed; put the credentials into the URL, as http://user:password@host:8083",
            ),
            _ if status.is_server_error() || status == StatusCode::CONFLICT => {
                Failure::retriable(message)
            }
            _ => Failure::config(message),
        }
    }
}
