//! Reads the body of a request, up to its size limit.

use std::time::Duration;

use axum::body::{Bytes, HttpBody as _};
use axum::extract::{FromRequest, Request};
use axum::http::{StatusCode, header};
use axum::response::Response;
use http_body_util::BodyExt as _;
use tokio::time::timeout;

use super::error;

/// How long the rest of a body above its limit is read. It is shorter than the time limit of a
/// request handler.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The size limit of a request body. A route sets its own as an extension of the request.
#[derive(Clone, Copy)]
pub(super) struct BodyLimit {
    mebibytes: usize,
}

impl BodyLimit {
    /// It exceeds any realistic connector configuration.
    const DEFAULT: Self = Self { mebibytes: 1 };

    /// Offsets grow with the tables, and are sent back as they were read.
    pub(super) const OFFSETS: Self = Self { mebibytes: 16 };

    fn bytes(self) -> usize {
        self.mebibytes << 20
    }
}

/// Extracts the unparsed request body. Responds with HTTP 415 if its content type is not JSON, and
/// with HTTP 413 if it exceeds its [`BodyLimit`].
pub(super) struct Body(pub(super) Bytes);

impl<S: Send + Sync> FromRequest<S> for Body {
    type Rejection = Response;

    async fn from_request(request: Request, _: &S) -> Result<Self, Response> {
        let sent = request.headers().get(header::CONTENT_TYPE);
        let is_json = match sent {
            Some(sent) => {
                let sent = sent.as_bytes().to_ascii_lowercase();
                sent.starts_with(b"application/json")
            }
            // An empty body needs no content type; the handler decides whether it is valid.
            None => request.body().size_hint().exact() == Some(0),
        };
        if !is_json {
            let code = StatusCode::UNSUPPORTED_MEDIA_TYPE;
            return Err(error(code, "HTTP 415 Unsupported Media Type"));
        }
        let own_limit = request.extensions().get::<BodyLimit>().copied();
        let limit = own_limit.unwrap_or(BodyLimit::DEFAULT);
        let mut body = request.into_body();
        let mut bytes: Vec<u8> = Vec::new();
        while let Some(frame) = body.frame().await {
            let data = match frame {
                // Trailers are no part of the body.
                Ok(frame) => frame.into_data().unwrap_or_default(),
                Err(cause) => {
                    let text = format!("Failed to read the request body: {cause}");
                    return Err(error(StatusCode::BAD_REQUEST, &text));
                }
            };
            if bytes.len() + data.len() > limit.bytes() {
                return Err(reject_too_large(body, limit).await);
            }
            bytes.extend_from_slice(&data);
        }
        Ok(Body(Bytes::from(bytes)))
    }
}

/// Discards the rest of the body first. Closing a connection with unread data resets it, and a client
/// that is still sending would never see the response.
async fn reject_too_large(mut rest: axum::body::Body, limit: BodyLimit) -> Response {
    let discard = async { while let Some(Ok(_)) = rest.frame().await {} };
    let _ = timeout(DISCARD_TIMEOUT, discard).await;
    let text = format!(
        "The request body exceeds the limit of {} MiB ({} bytes)",
        limit.mebibytes,
        limit.bytes()
    );
    error(StatusCode::PAYLOAD_TOO_LARGE, &text)
}
