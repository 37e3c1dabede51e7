//! The routes that list, replay and discard dead-letter records. They extend Connect's REST API.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use serde_json::json;

use super::bodies;
use super::connect::{Answer, PathParams};
use super::request_body::Body;
use super::users::AuthenticatedUser;
use crate::admin::dlq::WaitingLetters;
use crate::worker::herder::{Herder, LetterAction, Refusal};

pub(super) fn routes() -> Router<Herder> {
    Router::new()
        .route("/connectors/{name}/dead-letters", get(list))
        .route("/connectors/{name}/dead-letters/replay", post(replay))
        .route("/connectors/{name}/dead-letters/discard", post(discard))
}

async fn list(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
) -> Answer<WaitingLetters> {
    herder.letters(&name).await.map(Json)
}

async fn replay(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
    user: Option<Extension<AuthenticatedUser>>,
    body: Body,
) -> Result<Response, Refusal> {
    settle(&herder, &name, LetterAction::Replay, user, &body).await
}

async fn discard(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
    user: Option<Extension<AuthenticatedUser>>,
    body: Body,
) -> Result<Response, Refusal> {
    settle(&herder, &name, LetterAction::Discard, user, &body).await
}

async fn settle(
    herder: &Herder,
    name: &str,
    action: LetterAction,
    user: Option<Extension<AuthenticatedUser>>,
    body: &Body,
) -> Result<Response, Refusal> {
    let filter = bodies::selection(&body.0)?;
    Ok(
        match herder.settle(name, action, filter, requester(user)).await? {
            Some(done) => Json(json!({ "message": done })).into_response(),
            None => in_progress(),
        },
    )
}

/// Describes the client of a request, for the log and the audit topic.
pub(super) fn requester(user: Option<Extension<AuthenticatedUser>>) -> String {
    match user {
        Some(Extension(AuthenticatedUser(user))) => format!("http, user {user}"),
        None => "http".to_owned(),
    }
}

/// Builds the HTTP 202 response for an operation that continues in the background.
pub(super) fn in_progress() -> Response {
    let message =
        "still in progress; the result will be in the log, and in the connector's recent activity";
    (StatusCode::ACCEPTED, Json(json!({ "message": message }))).into_response()
}
