//! Logins: Connect's basic-auth extension, with its file of `user=password` lines.

use std::path::Path;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

use crate::common::log::{LogCode, warn};
use crate::config::{Login, users};

/// What probes and scrapers ask for; they have no passwords.
const OPEN: [&str; 6] = [
    "/metrics",
    "/health",
    "/health/live",
    "/livez",
    "/health/ready",
    "/readyz",
];

/// Whoever asks has logged in, by this name.
#[derive(Debug, Clone)]
pub(super) struct LoggedIn(pub(super) String);

/// Lets nobody in without a login, where one is asked for.
pub(super) async fn check(
    State(login): State<Option<Login>>,
    mut request: Request,
    next: Next,
) -> Response {
    if let Some(Login { users }) = login
        && !OPEN.contains(&request.uri().path())
    {
        let Some(user) = user(request.headers(), users.as_deref()).await else {
            return (
                StatusCode::UNAUTHORIZED,
                [(header::WWW_AUTHENTICATE, "Basic realm=\"connect\"")],
                "User cannot access the resource.",
            )
                .into_response();
        };
        request.extensions_mut().insert(LoggedIn(user));
    }
    next.run(request).await
}

/// The name under which somebody has logged in. The file is read each time, so that a changed password
/// counts at once.
async fn user(headers: &HeaderMap, file: Option<&Path>) -> Option<String> {
    let (name, password) = credentials(headers)?;
    let file = file?;
    let path = file.to_owned();
    let read = tokio::task::spawn_blocking(|| crate::common::file::read(path)).await;
    match read.unwrap_or_else(|error| Err(error.into())) {
        Ok(bytes) => is_one_of(&users(&bytes), &name, &password).then_some(name),
        Err(error) => {
            warn!(
                LogCode::ListenerFailed,
                "read rest.users.file {}: {error}",
                file.display()
            );
            None
        }
    }
}

fn credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let sent = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = sent.split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let decoded = String::from_utf8(decoded).ok()?;
    let (name, password) = decoded.split_once(':')?;
    scheme
        .eq_ignore_ascii_case("basic")
        .then(|| (name.to_owned(), password.to_owned()))
}

/// Takes as long for any name and any password, right or wrong.
fn is_one_of(users: &[(String, String)], name: &str, password: &str) -> bool {
    let same = |one: &str, other: &str| {
        let one = Sha256::digest(one);
        let other = Sha256::digest(other);
        one.as_slice().ct_eq(other.as_slice())
    };
    let known = users.iter().fold(Choice::from(0), |known, (user, secret)| {
        known | (same(user, name) & same(secret, password))
    });
    known.into()
}
