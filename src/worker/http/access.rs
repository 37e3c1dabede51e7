//! Decides which clients may change connectors and read their secrets.
//!
//! Authenticated users may do both, and with `rest.write=all` so may any client. Other clients of a
//! loopback listener may write, but do not see the secrets of connector files. Cross-origin browser
//! requests may do neither. With `rest.write=localhost`, every listener counts as a loopback listener.
//!
//! The listener decides, never the client's address, because a proxy on the same host makes every client look local. A
//! container cannot see that its port is published only on loopback, so `rest.write=localhost` states that. A change is
//! forwarded to another worker only after it has passed this check.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;

use super::error;
use super::listeners::ListenerInfo;
use super::users::AuthenticatedUser;
use crate::config::{Properties, Writers};

const FORWARDED_HOST: header::HeaderName = header::HeaderName::from_static("x-forwarded-host");

/// The worker's settings that decide on access.
#[derive(Debug, Clone, Copy)]
pub(super) struct AccessPolicy {
    pub(super) writers: Writers,
    /// Whether the connectors come from files.
    pub(super) has_files: bool,
}

/// Whether the request's client may change connectors. The row keys in offsets are masked for a
/// client that may not.
#[derive(Debug, Clone, Copy)]
pub(super) struct MayWrite(pub(super) bool);

/// What the request's client sees of the secrets in a connector's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SecretAccess {
    Values,
    Placeholders,
    Nothing,
}

impl SecretAccess {
    /// `config` as the client may see it.
    pub(super) fn show(self, mut config: Properties) -> Properties {
        match self {
            Self::Values => {}
            Self::Placeholders => config.mask_literals(),
            Self::Nothing => config.mask(),
        }
        config
    }
}

/// Middleware that limits clients without write access to GET and HEAD, and attaches [`MayWrite`]
/// and [`SecretAccess`] to the requests that pass.
pub(super) async fn guard(
    State(policy): State<AccessPolicy>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let is_trusted =
        policy.writers == Writers::All || parts.extensions.get::<AuthenticatedUser>().is_some();
    let listener = parts.extensions.get::<ListenerInfo>();
    let local =
        policy.writers == Writers::Localhost || listener.is_some_and(|listener| listener.local);
    let verdict = may_write(is_trusted, local, &parts);
    if let Err(why) = &verdict
        && !matches!(parts.method, Method::GET | Method::HEAD)
    {
        return error(StatusCode::FORBIDDEN, why);
    }
    // Every local user reaches a loopback listener, whatever the permissions of the files are. In a
    // cluster, masking would protect nothing: a writer can point a connector at its own server.
    let secrets = if verdict.is_err() {
        SecretAccess::Nothing
    } else if policy.has_files && !is_trusted {
        SecretAccess::Placeholders
    } else {
        SecretAccess::Values
    };
    parts.extensions.insert(MayWrite(verdict.is_ok()));
    parts.extensions.insert(secrets);
    next.run(Request::from_parts(parts, body)).await
}

/// Checks whether a request has write access. The error is the explanation for the client.
fn may_write(is_trusted: bool, local: bool, parts: &Parts) -> Result<(), &'static str> {
    if !local && !is_trusted {
        return Err(
            "this listener is read-only because it is reachable from other hosts without \
             authentication; to change connectors from its own host, use an additional loopback listener, as in \
             listeners=http://:8083,http://127.0.0.1:8084; for other hosts, set \
             rest.users.file, or rest.write=all on a trusted network (in a container: \
             CONNECT_LISTENERS, CONNECT_REST_USERS_FILE, CONNECT_REST_WRITE=all)",
        );
    }
    let host = header(&parts.headers, header::HOST).map(str::to_ascii_lowercase);
    let host = host.unwrap_or_default();
    // With DNS rebinding, a foreign web page reaches this machine under the page's own host name.
    if local && !is_local(&host) {
        return Err("the Host header names another machine; use http://localhost");
    }
    // Browsers let any page send a request, but name the page's site in the Origin header.
    let origin = header(&parts.headers, header::ORIGIN).map(str::to_ascii_lowercase);
    // A proxy may rewrite the Host header. Pages cannot send X-Forwarded-Host to other sites.
    let asked = header(&parts.headers, FORWARDED_HOST).map(str::to_ascii_lowercase);
    let foreign = origin.is_some_and(|origin| {
        let authority = origin.split_once("://").map(|(_, authority)| authority);
        authority.is_none_or(|authority| authority != host && asked.as_deref() != Some(authority))
    });
    if foreign {
        Err("the Origin header names another site; cross-origin requests are rejected")
    } else {
        Ok(())
    }
}

fn header(headers: &HeaderMap, name: header::HeaderName) -> Option<&str> {
    // A header that is not ASCII must not count as absent.
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// Whether `host`, with or without a port, can only mean this machine.
fn is_local(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let address: Option<IpAddr> = name.trim_matches(['[', ']']).parse().ok();
    name == "localhost" || address.is_some_and(|address| address.is_loopback())
}
