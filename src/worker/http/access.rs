//! Who may change connectors, and see their secrets: whoever logs in; without logins whoever can only be on
//! this machine, or everybody where the operator says so. A web page in somebody's browser never may.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;

use super::error;
use super::listeners::ListenerInfo;
use super::users::LoggedIn;
use crate::config::Writers;

const FORWARDED_HOST: header::HeaderName = header::HeaderName::from_static("x-forwarded-host");

/// Whether whoever asks may change connectors; if not, secrets are masked for him.
#[derive(Debug, Clone, Copy)]
pub(super) struct MayWrite(pub(super) bool);

/// Refuses what may not be written, and notes for the rest what may be shown.
pub(super) async fn guard(
    State(writers): State<Writers>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let verdict = may_write(writers, &parts);
    if let Err(why) = &verdict
        && !matches!(parts.method, Method::GET | Method::HEAD)
    {
        return error(StatusCode::FORBIDDEN, why);
    }
    parts.extensions.insert(MayWrite(verdict.is_ok()));
    next.run(Request::from_parts(parts, body)).await
}

/// The error says what would help.
fn may_write(writers: Writers, parts: &Parts) -> Result<(), &'static str> {
    let is_known = parts.extensions.get::<LoggedIn>().is_some();
    let local = parts
        .extensions
        .get::<ListenerInfo>()
        .is_some_and(|listener| listener.local);
    if !local && !is_known && writers == Writers::Local {
        return Err(
            "this listener is read-only because it is reachable from other hosts without \
             authentication; to change connectors, set rest.users.file or rest.write=all in the \
             worker file",
        );
    }
    let host = header(&parts.headers, header::HOST).map(str::to_ascii_lowercase);
    let host = host.unwrap_or_default();
    // A page may have had its own name resolved to this machine.
    if local && !is_local(&host) {
        return Err("the Host header names another machine; use http://localhost");
    }
    // Browsers say who asks, and let every page ask.
    let origin = header(&parts.headers, header::ORIGIN).map(str::to_ascii_lowercase);
    // A proxy may ask under a name of its own. Pages cannot send this header to other sites.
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
    // What is no text names nobody we know.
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
