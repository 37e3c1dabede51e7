//! The HTTP server: metrics, health probes, status, the web UI and Kafka Connect's REST API.
//!
//! The server has its own thread and runtime, and delegates operations on connectors to the herder.

mod access;
pub(crate) mod bodies;
mod connect;
mod gather;
mod letters;
mod listeners;
mod missing;
mod page;
mod peers;
mod probe;
mod request_body;
pub(crate) mod snapshot_bodies;
mod snapshots;
mod startup;
mod tls;
mod users;
mod worker;

use std::time::Duration;

use axum::extract::{RawQuery, Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router, middleware};

pub(crate) use listeners::Listeners;
pub(crate) use probe::probe;

use crate::config::{EditedFile, Login, Writers};
use crate::observability::{Health, MetricsFormat, Observability, ProcessStatus};
use crate::worker::herder::{Herder, KafkaOutage};
use crate::worker::verdict::{self, Verdict};
use peers::Peers;

fn router(herder: Herder, writers: Writers, login: Option<Login>) -> Router {
    let observability = herder.observability().clone();
    let pages = Router::new()
        .route("/health/live", get(live))
        .route("/livez", get(live))
        .route("/health/ready", get(ready))
        .route("/readyz", get(ready))
        .with_state(observability)
        .route("/status", get(status).with_state(herder.clone()))
        .route("/metrics", get(metrics).with_state(herder.clone()));
    let routes = pages
        .merge(connect::routes(herder, writers))
        .fallback(not_found)
        .method_not_allowed_fallback(method_not_allowed);
    // An outer router is needed, because a layer of `routes` would rewrite the path only after
    // routing.
    Router::new()
        .fallback_service(routes)
        .layer(middleware::from_fn_with_state(login, users::check))
        .layer(middleware::map_request(without_trailing_slash))
}

/// Removes trailing slashes from the request path, because Connect accepts them on every route.
async fn without_trailing_slash(mut request: Request) -> Request {
    let path = request.uri().path();
    let trimmed = path.trim_end_matches('/');
    if path.len() > 1 && trimmed.len() < path.len() {
        let query = request.uri().query().map(|query| format!("?{query}"));
        let target = format!(
            "/{}{}",
            trimmed.trim_start_matches('/'),
            query.unwrap_or_default()
        );
        if let Ok(uri) = target.parse() {
            *request.uri_mut() = uri;
        }
    }
    request
}

async fn metrics(State(herder): State<Herder>, headers: HeaderMap) -> Response {
    let accept = headers
        .get(header::ACCEPT)
        .and_then(|value| value.to_str().ok());
    let format = MetricsFormat::negotiate(accept);
    let levels = verdict::levels(&gather::see_own(&herder), herder.config_loss().as_deref());
    match herder.metrics(format, &levels) {
        Ok(page) => ([(header::CONTENT_TYPE, format.content_type())], page).into_response(),
        Err(_) => error(StatusCode::INTERNAL_SERVER_ERROR, "write the metrics"),
    }
}

async fn live(State(observability): State<Observability>) -> Response {
    health(Health::live(&observability))
}

async fn ready(State(observability): State<Observability>) -> Response {
    health(Health::ready(&observability))
}

/// Handles `GET /status`: the details of this process's connectors, and a health summary of the
/// connectors of all workers.
async fn status(State(herder): State<Herder>, peers: Peers, RawQuery(query): RawQuery) -> Response {
    #[derive(serde::Serialize)]
    struct WithVerdict {
        #[serde(skip_serializing_if = "Option::is_none")]
        verdict: Option<Verdict>,
        #[serde(flatten)]
        status: ProcessStatus,
        /// Those of this process.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        edited_files: Vec<EditedFile>,
    }
    let has = |parameter: &str| {
        query
            .iter()
            .any(|it| it.split('&').any(|it| it == parameter))
    };
    let edited_files = herder.edited_files().await;
    let verdict = match gather::statuses(&herder) {
        // The request comes from another worker, so querying the other workers would recurse.
        _ if has("scope=worker") => None,
        Ok(statuses) => {
            let statuses = gather::selected(statuses, query.as_deref().unwrap_or_default());
            // Pollers must not cost a Kafka connection, or wait for one.
            let outage = if has("probe=kafka") {
                probe_kafka(&herder).await
            } else {
                herder.last_kafka_away()
            };
            let seen =
                gather::see_with_edits(&herder, statuses, &peers, edited_files.clone()).await;
            Some(
                Verdict::new(Ok(&seen.connectors), outage)
                    .with_config_loss(herder.config_loss())
                    .with_edited_files(seen.edited_files),
            )
        }
        Err(refusal) => {
            Some(Verdict::new(Err(&refusal), None).with_edited_files(edited_files.clone()))
        }
    };
    let status = ProcessStatus::new(herder.observability());
    Json(WithVerdict {
        verdict,
        status,
        edited_files,
    })
    .into_response()
}

/// Probes Kafka repeatedly. Returns `None` once a broker responds, or the outage once it has lasted
/// long enough to report.
async fn probe_kafka(herder: &Herder) -> Option<KafkaOutage> {
    loop {
        let outage = herder.kafka_away().await?;
        if outage.since.elapsed().as_secs_f64() >= verdict::NOTICEABLE {
            return Some(outage);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn health(health: Health) -> Response {
    let code = if health.is_good() {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (code, Json(health)).into_response()
}

async fn not_found() -> Response {
    error(StatusCode::NOT_FOUND, "HTTP 404 Not Found")
}

/// Responds to a method that the route does not handle: HTTP 200 for OPTIONS, otherwise 405. The
/// router adds the `Allow` header.
async fn method_not_allowed(method: Method) -> Response {
    if method == Method::OPTIONS {
        return StatusCode::OK.into_response();
    }
    error(
        StatusCode::METHOD_NOT_ALLOWED,
        "HTTP 405 Method Not Allowed",
    )
}

/// Builds an error response in the JSON format of Connect's REST API.
fn error(code: StatusCode, message: &str) -> Response {
    let body = serde_json::json!({ "error_code": code.as_u16(), "message": message });
    (code, Json(body)).into_response()
}

#[cfg(test)]
mod tests;
