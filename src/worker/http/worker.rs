//! The routes of Connect's REST API that describe the worker itself: version, health, plugins and
//! loggers.

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use axum::{Extension, Json, Router};
use serde_json::{Value, json};

use super::access::{MayWrite, SecretAccess};
use super::connect::{Answer, PathParams, Query};
use super::peers::Peers;
use super::request_body::Body;
use super::{bodies, page};
use crate::config::{Field, Plugin, Validation, plugins};
use crate::observability::{Health, Logger, loggers, set_logger};
use crate::worker::herder::{Herder, Refusal};

/// The version of Kafka Connect whose REST API walpost implements. Clients parse it to decide which
/// endpoints they can use.
const VERSION: &str = "4.3.1";

pub(super) fn routes(with_admin: bool) -> Router<Herder> {
    let routes = Router::new()
        .route("/", get(root))
        .route("/health", get(health))
        .route("/connector-plugins", get(list_plugins))
        .route("/connector-plugins/{plugin}/config", get(fields))
        .route("/connector-plugins/{plugin}/config/validate", put(validate));
    if !with_admin {
        return routes;
    }
    routes
        .route("/admin/loggers", get(all_loggers))
        .route("/admin/loggers/{logger}", get(logger).put(change_logger))
}

async fn root(
    State(herder): State<Herder>,
    Extension(may): Extension<MayWrite>,
    peers: Peers,
    headers: HeaderMap,
) -> Response {
    if page::is_wanted(&headers) {
        return page::whole(&herder, may, peers).await;
    }
    let answer = Json(json!({
        "version": VERSION,
        "commit": concat!(env!("CARGO_PKG_NAME"), "-", env!("CARGO_PKG_VERSION")),
        "kafka_cluster_id": herder.cluster_id().await,
    }));
    ([(header::VARY, "Accept")], answer).into_response()
}

/// Handles Connect's `GET /health`, which reports whether the worker has started and is live. A
/// failed connector does not make the worker unhealthy.
async fn health(State(herder): State<Herder>) -> Response {
    let (code, status, message) = if !Health::live(herder.observability()).is_good() {
        let message = "Worker was unable to handle this request and may be unable to handle other \
                       requests. /health/live reports the cause.";
        (StatusCode::INTERNAL_SERVER_ERROR, "unhealthy", message)
    } else if herder.names().is_err() {
        let message = "Worker is still starting up. It reads the cluster's topics first.";
        (StatusCode::SERVICE_UNAVAILABLE, "starting", message)
    } else {
        let message = "Worker has completed startup and is ready to handle requests.";
        (StatusCode::OK, "healthy", message)
    };
    (code, Json(json!({ "status": status, "message": message }))).into_response()
}

async fn list_plugins(query: Query) -> Json<Vec<Plugin>> {
    let all = query.has_value("connectorsOnly", "false");
    let plugins = plugins().into_iter();
    Json(
        plugins
            .filter(|plugin| all || plugin.is_connector())
            .collect(),
    )
}

async fn fields(PathParams(plugin): PathParams<String>) -> Answer<Vec<Field>> {
    Herder::plugin_fields(&plugin).map(Json)
}

async fn validate(
    State(herder): State<Herder>,
    Extension(secrets): Extension<SecretAccess>,
    PathParams(plugin): PathParams<String>,
    body: Body,
) -> Answer<Validation> {
    // A validation reads any file that a placeholder names, and sends passwords to the server that the
    // request names.
    if secrets != SecretAccess::Values {
        return Err(Refusal::Disabled(
            "a validation can reveal the secrets of this worker's connector files; run `walpost \
             check FILE` instead, or set rest.users.file or rest.write=all in the worker file"
                .to_owned(),
        ));
    }
    let config = bodies::config(None, &body.0)?;
    herder.validate(&plugin, config).await.map(Json)
}

async fn all_loggers() -> Json<Value> {
    Json(json!(loggers()))
}

async fn logger(PathParams(name): PathParams<String>) -> Answer<Logger> {
    let logger = loggers().remove(&name);
    logger
        .map(Json)
        .ok_or_else(|| Refusal::Unknown(format!("Logger {name} not found.")))
}

async fn change_logger(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
    query: Query,
    body: Body,
) -> Result<Response, Refusal> {
    let level = bodies::level(&body.0)?;
    let Some(changed) = set_logger(&name, &level) else {
        return Err(Refusal::Unknown(format!("invalid log level '{level}'.")));
    };
    Ok(if query.has_value("scope", "cluster") {
        herder.log_at_everywhere(&name, &level).await?;
        StatusCode::NO_CONTENT.into_response()
    } else {
        Json(changed).into_response()
    })
}
