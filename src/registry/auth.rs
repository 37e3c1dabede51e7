//! The `Authorization` header of registry requests.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, StatusCode};
use serde_json::Value;

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{RegistryAuth, Secret};
use crate::outbound::http_client::{HttpClient, encode_component};

/// Assumed when the issuer omits `expires_in`.
const DEFAULT_LIFETIME_S: u64 = 60;

/// An OAuth access token.
pub(super) struct Token {
    value: Secret,
    requested: Instant,
    lifetime: Duration,
}

/// The header value. `cached` is renewed after three quarters of its lifetime.
pub(super) async fn header(
    auth: &RegistryAuth,
    http: &HttpClient,
    cached: &mut Option<Token>,
) -> Result<Option<String>, Failure> {
    let token = match auth {
        RegistryAuth::None => return Ok(None),
        RegistryAuth::Basic(credentials) => return Ok(Some(basic(credentials.reveal()))),
        RegistryAuth::Bearer(token) => token,
        RegistryAuth::OAuth {
            endpoint,
            client_id,
            client_secret,
            scope,
        } => {
            let token = match cached.take() {
                Some(token) if token.requested.elapsed() < token.lifetime / 4 * 3 => token,
                _ => {
                    let client = format!("{client_id}:{}", client_secret.reveal());
                    let fetched = fetch(http, endpoint, &client, scope.as_deref()).await;
                    fetched.map_err(|failure| failure.within("request an OAuth token"))?
                }
            };
            &cached.insert(token).value
        }
    };
    Ok(Some(format!("Bearer {}", token.reveal())))
}

fn basic(credentials: &str) -> String {
    format!("Basic {}", BASE64.encode(credentials))
}

async fn fetch(
    http: &HttpClient,
    endpoint: &str,
    client: &str,
    scope: Option<&str>,
) -> Result<Token, Failure> {
    let scope = scope.map_or(String::new(), |scope| {
        format!("&scope={}", encode_component(scope))
    });
    let request = Request::post(endpoint)
        .header(AUTHORIZATION, basic(client))
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(format!("grant_type=client_credentials{scope}").into())
        .map_err(|_| {
            Failure::config("the token endpoint is not a valid URL")
                .coded(LogCode::CredentialsUnavailable)
        })?;
    let requested = Instant::now();
    let response = Box::pin(http.send(request)).await;
    let response = response.map_err(|it| it.or_coded(LogCode::CredentialsUnavailable))?;
    let status = response.status();
    if matches!(
        status,
        StatusCode::BAD_REQUEST | StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN
    ) {
        return Err(Failure::config(format!(
            "HTTP {status}; check the client id, secret and scope"
        ))
        .coded(LogCode::CredentialsUnavailable)
        .about_access());
    }
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let token = body["access_token"]
        .as_str()
        .filter(|_| status.is_success());
    let token = token.ok_or_else(|| {
        Failure::retriable(format!("HTTP {status} without an access token"))
            .coded(LogCode::CredentialsUnavailable)
    })?;
    Ok(Token {
        value: Secret::new(token),
        requested,
        lifetime: Duration::from_secs(body["expires_in"].as_u64().unwrap_or(DEFAULT_LIFETIME_S)),
    })
}
