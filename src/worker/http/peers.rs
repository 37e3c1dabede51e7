//! Requests to the other workers of a cluster, on behalf of a viewer of the web UI.
//!
//! Their addresses come from the status topic, which proves nothing about who listens there. The
//! viewer's credentials are therefore forwarded only over TLS, to a worker that the listeners' trust
//! store verifies. The system's CA certificates do not count: they vouch for any public host.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::FromRequestParts;
use axum::extract::rejection::ExtensionRejection;
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderValue, Request, StatusCode, header};
use bytes::Bytes;

use super::tls::ListenerTls;
use crate::common::error::Failure;
use crate::outbound::http_client::{HttpClient, HttpOptions};

/// The timeout for fetching another worker's status. It is shorter than the web UI's refresh
/// interval of two seconds.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout of a request that is forwarded to another worker. It exceeds the time that the other
/// worker waits for its connector.
const POST_TIMEOUT: Duration = Duration::from_millis(8_500);

/// The size limit of another worker's response, which is enough for the status of thousands of
/// connectors.
const MAX_STATUS_BYTES: usize = 64 << 20;

/// The TLS stores for requests to other workers; `None` unless this worker advertises an
/// `https://` listener.
#[derive(Debug, Clone)]
pub(super) struct PeerTls(pub(super) Option<Arc<ListenerTls>>);

/// An HTTP client for the cluster's other workers, which are assumed to advertise the same URL
/// scheme as this worker.
#[derive(Clone)]
pub(super) struct Peers {
    tls: Option<Arc<ListenerTls>>,
    /// The `Authorization` header of the request that is being answered.
    authorization: Option<HeaderValue>,
}

impl<S: Send + Sync> FromRequestParts<S> for Peers {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Self::Rejection> {
        let Extension(PeerTls(tls)) =
            Extension::<PeerTls>::from_request_parts(parts, state).await?;
        let authorization = parts.headers.get(header::AUTHORIZATION).cloned();
        Ok(Self { tls, authorization })
    }
}

/// Why a request to another worker has failed. Each message completes a sentence that starts with
/// the worker's address.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub(super) enum PeerError {
    #[error("is unreachable")]
    Unreachable,
    #[error("fails TLS verification; check listeners.https.ssl.truststore.location")]
    Unverified,
    #[error(
        "requires authentication. Credentials are forwarded only to https:// listeners that \
         listeners.https.ssl.truststore.location verifies; open that worker's own web UI"
    )]
    Unauthorized,
    #[error("sends a status that this version of walpost cannot read; ask that worker itself")]
    Unreadable,
    /// Probably a worker of Kafka Connect in the same cluster.
    #[error("is not a walpost worker")]
    Foreign,
}

impl Peers {
    /// The body of `GET /status` at `address`.
    pub(super) async fn status(&self, address: &str) -> Result<Bytes, PeerError> {
        match self.ask(address, "status?scope=worker", None).await? {
            (StatusCode::OK, body) => Ok(body),
            (StatusCode::NOT_FOUND, _) => Err(PeerError::Foreign),
            _ => Err(PeerError::Unreachable),
        }
    }

    /// Forwards a request that only the worker at `address` can answer.
    pub(super) async fn post(
        &self,
        address: &str,
        path: &str,
        json: Bytes,
    ) -> Result<(StatusCode, Bytes), PeerError> {
        self.ask(address, path, Some(json)).await
    }

    async fn ask(
        &self,
        address: &str,
        path: &str,
        json: Option<Bytes>,
    ) -> Result<(StatusCode, Bytes), PeerError> {
        let response = self.send(address, path, json).await.map_err(|error| {
            tracing::debug!(%error, address, "send a request to another worker");
            if error.is_about_access() {
                PeerError::Unverified
            } else {
                PeerError::Unreachable
            }
        })?;
        match response.status() {
            StatusCode::UNAUTHORIZED => Err(PeerError::Unauthorized),
            status => Ok((status, response.into_body())),
        }
    }

    /// Sends a request to the worker at `address`: a POST if there is a `json` body, otherwise a
    /// GET. `authorization` is forwarded only over TLS that the listeners' trust store verifies.
    async fn send(
        &self,
        address: &str,
        path: &str,
        json: Option<Bytes>,
    ) -> Result<hyper::Response<Bytes>, Failure> {
        let invalid = || Failure::config("invalid worker id");
        // Rejects an id that brings a path of its own.
        let address: Authority = address.parse().map_err(|_| invalid())?;
        let options = HttpOptions {
            timeout: if json.is_some() {
                POST_TIMEOUT
            } else {
                TIMEOUT
            },
            max_response_bytes: MAX_STATUS_BYTES,
            ..HttpOptions::default()
        };
        let (scheme, (client, verified)) = match &self.tls {
            Some(tls) => ("https", tls.peer_client(options)?),
            None => ("http", (HttpClient::new(options)?, false)),
        };
        let mut request = Request::get(format!("{scheme}://{address}/{path}"));
        if json.is_some() {
            request = request
                .method("POST")
                .header(header::CONTENT_TYPE, "application/json");
        }
        if verified && let Some(authorization) = self.authorization.clone() {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        client
            .send(
                request
                    .body(json.unwrap_or_default())
                    .map_err(|_| invalid())?,
            )
            .await
    }
}
