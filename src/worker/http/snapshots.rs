//! Incremental snapshots. Connect has no such paths.

use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};

use super::connect::{Answer, Body, Of, Query, encoded};
use super::gather::see;
use super::letters::requester;
use super::peers::Peers;
use super::users::LoggedIn;
use crate::config::SnapshotRequest;
use crate::observability::SnapshotReceipt;
use crate::worker::herder::{Herder, Refusal};

pub(super) fn routes() -> Router<Herder> {
    Router::new()
        .route(
            "/connectors/{name}/snapshots",
            get(list).post(change::<false>),
        )
        .route("/connectors/{name}/snapshots/stop", post(change::<true>))
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Selection {
    tables: Vec<String>,
    condition: Option<String>,
}

async fn list(
    State(herder): State<Herder>,
    Extension(peers): Extension<Peers>,
    Of(name): Of<String>,
    headers: HeaderMap,
) -> Answer<Value> {
    let login = headers.get(header::AUTHORIZATION).cloned();
    let mut seen = see(&herder, vec![herder.status(&name)?], &peers, login).await;
    let figures = seen.remove(0).figures.map_err(Refusal::Failed)?;
    Ok(Json(json!({ "snapshots": figures.incremental_snapshots })))
}

async fn change<const IS_STOP: bool>(
    State(herder): State<Herder>,
    Extension(peers): Extension<Peers>,
    Of(name): Of<String>,
    (query, headers): (Query, HeaderMap),
    user: Option<Extension<LoggedIn>>,
    body: Body,
) -> Result<Response, Refusal> {
    let selection = match body.0.trim_ascii() {
        b"" => Selection::default(),
        json => serde_json::from_slice(json).map_err(|_| {
            let text = r#"the body must be {"tables": ["schema.table", …]}, optionally with a "condition""#;
            Refusal::Invalid(text.to_owned())
        })?,
    };
    let request = SnapshotRequest::new(IS_STOP, selection.tables, selection.condition)
        .map_err(|cause| Refusal::Invalid(format!("invalid request: {cause}")))?;
    if let Some(worker) = herder
        .other_worker(&name)?
        .filter(|_| !query.says("forward", "false"))
    {
        let action = if IS_STOP { "/stop" } else { "" };
        let path = format!(
            "connectors/{}/snapshots{action}?forward=false",
            encoded(&name)
        );
        let login = headers.get(header::AUTHORIZATION).cloned();
        let (code, body) = peers
            .post(&worker, &path, body.0, login)
            .await
            .map_err(|error| Refusal::Failed(format!("the connector's worker {worker} {error}")))?;
        let json = [(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/json"),
        )];
        return Ok((code, json, body).into_response());
    }
    let SnapshotReceipt { tables, refused } =
        herder.snapshot(&name, request, requester(user)).await?;
    let mut message = match (IS_STOP, tables.join(", ")) {
        (true, names) if names.is_empty() => "no such snapshot is running".to_owned(),
        (true, names) => format!("stopped the snapshot of {names}"),
        (false, names) => format!("queued a snapshot of {names}"),
    };
    message.extend(refused.iter().map(|cause| format!("; refused {cause}")));
    let code = if IS_STOP {
        StatusCode::OK
    } else {
        StatusCode::ACCEPTED
    };
    let answer = json!({ "message": message, "tables": tables, "refused": refused });
    Ok((code, Json(answer)).into_response())
}
