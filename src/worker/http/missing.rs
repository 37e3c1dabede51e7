//! The routes that list and repair the events that verification has found missing from Kafka. They
//! extend Connect's REST API.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use serde_json::{Value, json};

use super::connect::{Answer, PathParams};
use super::gather::connector_figures;
use super::letters::{in_progress, requester};
use super::peers::Peers;
use super::request_body::Body;
use super::users::AuthenticatedUser;
use crate::worker::herder::{Herder, Refusal};

pub(super) fn routes() -> Router<Herder> {
    Router::new()
        .route("/connectors/{name}/missing-events", get(list))
        .route("/connectors/{name}/missing-events/repair", post(repair))
}

/// Lists the missing events that the last verification has found, without querying the database.
async fn list(
    State(herder): State<Herder>,
    peers: Peers,
    PathParams(name): PathParams<String>,
) -> Answer<Value> {
    let figures = connector_figures(&herder, &peers, &name).await?;
    let found = figures.source.verification.unwrap_or_default();
    Ok(Json(
        json!({ "missing": found.missing_events, "events": found.missing_ids }),
    ))
}

async fn repair(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
    user: Option<Extension<AuthenticatedUser>>,
    body: Body,
) -> Result<Response, Refusal> {
    // A client that sends a filter must not have all events published.
    if !matches!(body.0.trim_ascii(), b"" | b"{}") {
        let text = "a repair takes no filter; it publishes all missing events";
        return Err(Refusal::Invalid(text.to_owned()));
    }
    Ok(match herder.repair(&name, requester(user)).await? {
        Some(done) if done.has_failed => (StatusCode::CONFLICT, Json(done)).into_response(),
        Some(done) => Json(done).into_response(),
        None => in_progress(),
    })
}
