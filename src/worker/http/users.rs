//! HTTP basic authentication, with the file of `user=password` lines that Connect's basic-auth
//! extension uses.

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
use crate::config::{Login, UsersFile};

/// The paths that need no authentication, because health probes and metrics scrapers have no
/// credentials.
const PUBLIC_PATHS: [&str; 6] = [
    "/metrics",
    "/health",
    "/health/live",
    "/livez",
    "/health/ready",
    "/readyz",
];

/// The name of the authenticated user who has sent the request.
#[derive(Debug, Clone)]
pub(super) struct AuthenticatedUser(pub(super) String);

/// Middleware that responds with HTTP 401 if authentication is configured and the request lacks
/// valid credentials. Health probes and metrics are exempt.
pub(super) async fn check(
    State(login): State<Option<Login>>,
    mut request: Request,
    next: Next,
) -> Response {
    if let Some(Login { users }) = login
        && !PUBLIC_PATHS.contains(&request.uri().path())
    {
        let Some(user) = user(request.headers(), users.as_deref()).await else {
            return (
                StatusCode::UNAUTHORIZED,
                [(header::WWW_AUTHENTICATE, "Basic realm=\"connect\"")],
                "User cannot access the resource.",
            )
                .into_response();
        };
        request.extensions_mut().insert(AuthenticatedUser(user));
    }
    next.run(request).await
}

/// Returns the user name if the request's credentials match the users `file`. The file is read for
/// each request, so a changed password applies immediately.
async fn user(headers: &HeaderMap, file: Option<&Path>) -> Option<String> {
    let (name, password) = credentials(headers)?;
    let file = file?;
    let path = file.to_owned();
    let read = tokio::task::spawn_blocking(|| crate::common::file::read(path)).await;
    match read.unwrap_or_else(|error| Err(error.into())) {
        Ok(bytes) => {
            let UsersFile { users, problem } = UsersFile::parse(&bytes);
            if is_one_of(&users, &name, &password) {
                return Some(name);
            }
            if let Some(problem) = problem {
                warn!(
                    LogCode::ListenerFailed,
                    "rest.users.file {} {problem}",
                    file.display()
                );
            }
            None
        }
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

/// Whether `users` contains `name` with `password`. The comparison takes constant time, so timing
/// does not reveal valid credentials.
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
