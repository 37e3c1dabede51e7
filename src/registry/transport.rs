//! Registry requests: failover, retries and error classification.
//!
//! Error bodies are never quoted: they can contain the schema, and thus member names of a payload.

use backon::{BackoffBuilder as _, ExponentialBuilder};
use bytes::Bytes;
use hyper::header::AUTHORIZATION;
use hyper::{Method, Request, Response, StatusCode};
use serde_json::Value;

use super::auth::{self, Token};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::RegistryAccess;
use crate::outbound::http_client::{HttpClient, HttpOptions, Proxy, is_transient};

/// The credentials are valid, but lack a permission.
#[derive(Debug, thiserror::Error)]
#[error("permission denied; grant access to the subject")]
pub(super) struct Forbidden;

pub(super) struct Transport {
    /// The URL that worked last comes first.
    access: RegistryAccess,
    http: Option<HttpClient>,
    token: Option<Token>,
}

struct Call<'a> {
    method: Method,
    path: &'a str,
    headers: &'a [(&'a str, &'a str)],
    body: Bytes,
}

impl Transport {
    pub(super) fn new(access: &RegistryAccess) -> Self {
        Self {
            access: access.clone(),
            http: None,
            token: None,
        }
    }

    /// The JSON response; `None` if the registry has no such subject or schema.
    pub(super) async fn get(&mut self, path: &str) -> Result<Option<Value>, Failure> {
        self.call(&Call {
            method: Method::GET,
            path,
            headers: &[],
            body: Bytes::new(),
        })
        .await
    }

    /// As [`Transport::get`].
    pub(super) async fn post(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        body: String,
    ) -> Result<Option<Value>, Failure> {
        self.call(&Call {
            method: Method::POST,
            path,
            headers,
            body: body.into(),
        })
        .await
    }

    /// A connection failure is left to the connector's backoff, which reports it.
    async fn call(&mut self, call: &Call<'_>) -> Result<Option<Value>, Failure> {
        let mut waits = ExponentialBuilder::default()
            .with_jitter()
            .with_min_delay(self.access.retry_wait / 2)
            .with_max_delay(self.access.max_retry_wait / 2)
            .with_max_times(self.access.retries)
            .build();
        loop {
            // Boxed, or its size would be copied into every caller's future and stack frame.
            let response = Box::pin(self.send_to_any(call)).await?;
            match waits.next().filter(|_| is_transient(response.status())) {
                Some(wait) => tokio::time::sleep(wait).await,
                None => return interpret(&response),
            }
        }
    }

    async fn send_to_any(&mut self, call: &Call<'_>) -> Result<Response<Bytes>, Failure> {
        for _ in 1..self.access.urls.len() {
            match self.send(call).await {
                Ok(response) if !is_transient(response.status()) => return Ok(response),
                _ => self.access.urls.rotate_left(1),
            }
        }
        self.send(call).await
    }

    async fn send(&mut self, call: &Call<'_>) -> Result<Response<Bytes>, Failure> {
        // Kept only after a response, so that a failure reloads the key stores.
        let http = self.http.take().map_or_else(|| client(&self.access), Ok)?;
        let base = self.access.urls.first().map_or("", String::as_str);
        let mut request = Request::builder()
            .method(&call.method)
            .uri(format!("{base}{}", call.path));
        if let Some(value) = auth::header(&self.access.auth, &http, &mut self.token).await? {
            request = request.header(AUTHORIZATION, value);
        }
        for (name, value) in call.headers {
            request = request.header(*name, *value);
        }
        for (name, value) in &self.access.headers {
            request = request.header(name, value.reveal());
        }
        let request = request.body(call.body.clone());
        let request = request
            .map_err(|_| Failure::config("a token or id is not a valid HTTP header value"))?;
        let response = Box::pin(http.send(request)).await;
        let response = response.map_err(|it| it.or_coded(LogCode::RegistryUnreachable))?;
        self.token
            .take_if(|_| response.status() == StatusCode::UNAUTHORIZED);
        self.http = Some(http);
        Ok(response)
    }
}

fn client(access: &RegistryAccess) -> Result<HttpClient, Failure> {
    let trust = access.stores.iter().find_map(|it| it.trust().transpose());
    let identity = access
        .stores
        .iter()
        .find_map(|it| it.identity().transpose());
    HttpClient::new(HttpOptions {
        trust: trust.transpose()?,
        identity: identity.transpose()?,
        verify_certificate: access.verify_certificate,
        verify_hostname: access.verify_hostname,
        proxy: access.proxy.clone().map_or(Proxy::Direct, Proxy::Url),
        connect_timeout: access.connect_timeout,
        timeout: access.read_timeout,
        ..HttpOptions::default()
    })
}

pub(super) fn unexpected() -> Failure {
    Failure::retriable("unexpected response; check that the URL points to a schema registry")
        .coded(LogCode::RegistryError)
}

fn interpret(response: &Response<Bytes>) -> Result<Option<Value>, Failure> {
    let status = response.status();
    let body = crate::avro::parse_json(response.body());
    if status.is_success() {
        // Apicurio returns artifacts as they are, and a Protobuf schema is not JSON.
        let kind = response.headers().get("x-registry-artifacttype");
        if kind.is_some_and(|kind| kind != "AVRO") {
            return Err(not_avro());
        }
        return body.map(Some).ok_or_else(unexpected);
    }
    let body = body.unwrap_or_default();
    // Confluent identifies errors by code, Apicurio by exception name.
    let message = body["message"].as_str().unwrap_or_default();
    let code = body["error_code"].as_u64();
    let name = body["name"]
        .as_str()
        .unwrap_or_default()
        .trim_end_matches("Exception");
    let http = format!(
        "HTTP {status}{}",
        code.map_or(String::new(), |code| format!(", error code {code}"))
    );
    Err(match (status.as_u16(), code, name) {
        (404, Some(40401..=40403), _)
        | (
            404,
            _,
            "ArtifactNotFound" | "VersionNotFound" | "ContentNotFound" | "GroupNotFound"
            | "BranchNotFound",
        ) => return Ok(None),
        // Two clients created the subject at once; Apicurio's compatible API has no code for it.
        (409, ..) if message.contains("already exists") => {
            Failure::retriable(http).coded(LogCode::RegistryError)
        }
        (409, Some(_), "") | (400 | 409, _, "RuleViolation") => Failure::poison(format!(
            "the schema is incompatible with an earlier version ({http}); change the event or the \
             subject's compatibility level"
        )),
        (422, Some(42201 | 42208 | 42209), _)
        | (413, ..)
        | (400, _, "InvalidArtifactId" | "InvalidGroupId") => {
            Failure::poison(format!("the schema or its subject was rejected ({http})"))
        }
        (401, ..) => Failure::config(format!(
            "authentication failed ({http}); check the converter's credentials"
        ))
        .coded(LogCode::RegistryAccessDenied)
        .about_access(),
        (403, ..) => Failure::retriable(http)
            .coded(LogCode::RegistryAccessDenied)
            .caused_by(Forbidden),
        (300..400 | 404 | 405, ..) => unexpected().within(&http),
        _ if is_transient(status) => Failure::retriable(http).coded(LogCode::RegistryUnreachable),
        _ => Failure::retriable(http).coded(LogCode::RegistryError),
    })
}

pub(super) fn not_avro() -> Failure {
    Failure::poison("the registered schema is not an Avro schema")
}
