//! The routes, status codes and JSON formats of Kafka Connect's REST API. The herder implements the
//! operations.

use std::time::Duration;

use axum::extract::rejection::PathRejection;
use axum::extract::{FromRequestParts, Path, RawQuery, Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::{Extension, Json, Router, middleware};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tokio::time::timeout;

use super::access::{self, AccessPolicy, MayWrite, SecretAccess};
use super::listeners::ListenerInfo;
use super::request_body::{Body, BodyLimit};
use super::{bodies, error, letters, missing, not_found, page, snapshots, startup, worker};
use crate::config::{Properties, Writers};
use crate::worker::herder::{Herder, Info, Refusal, Restart, Status, Target, TaskId, TaskStatus};

/// The time limit of a request handler. It is shorter than the connection timeout, so that the
/// client receives an error response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(9);

pub(super) type Answer<T> = Result<Json<T>, Refusal>;

/// Builds the routes of the REST API and the web UI, with their access check and their time and
/// size limits.
pub(super) fn routes(herder: Herder, writers: Writers) -> Router {
    let policy = AccessPolicy {
        writers,
        has_files: herder.has_files(),
    };
    worker::routes(herder.serves_admin())
        .route("/connectors", get(list).post(create))
        .route("/connectors/{name}", get(info).delete(delete))
        .route(
            "/connectors/{name}/config",
            get(config).put(configure).patch(patch),
        )
        .route("/connectors/{name}/status", get(status))
        .route("/connectors/{name}/restart", post(restart))
        .route("/connectors/{name}/pause", put(pause))
        .route("/connectors/{name}/resume", put(resume))
        .route("/connectors/{name}/stop", put(stop))
        .route("/connectors/{name}/tasks", get(tasks))
        .route("/connectors/{name}/tasks/{task}/status", get(task_status))
        .route(
            "/connectors/{name}/tasks/{task}/restart",
            post(restart_task),
        )
        .route("/connectors/{name}/topics", get(topics))
        .route("/connectors/{name}/topics/reset", put(forget_topics))
        .route(
            "/connectors/{name}/offsets",
            get(offsets)
                .patch(alter_offsets)
                .delete(reset_offsets)
                .layer(Extension(BodyLimit::OFFSETS)),
        )
        .merge(letters::routes())
        .merge(missing::routes())
        .merge(snapshots::routes())
        .merge(page::routes())
        .route_layer(middleware::from_fn(limit_response_time))
        .route_layer(middleware::from_fn_with_state(
            herder.clone(),
            startup::hold_request,
        ))
        .route_layer(middleware::from_fn_with_state(policy, access::guard))
        .with_state(herder)
}

/// Middleware that responds with HTTP 500 if the handler exceeds [`RESPONSE_TIMEOUT`].
async fn limit_response_time(request: Request, next: Next) -> Response {
    let answer = timeout(RESPONSE_TIMEOUT, next.run(request)).await;
    answer.unwrap_or_else(|_| {
        let text = "Request timed out; the operation may still complete";
        error(StatusCode::INTERNAL_SERVER_ERROR, text)
    })
}

/// Extracts the decoded parameters of the request path, and responds with HTTP 404 if they are
/// malformed.
pub(super) struct PathParams<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for PathParams<T> {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Response> {
        let path: Result<Path<T>, PathRejection> = Path::from_request_parts(parts, state).await;
        match path {
            Ok(Path(parts)) => Ok(PathParams(parts)),
            // Invalid UTF-8 or a non-numeric task id cannot name an existing resource.
            Err(_) => Err(not_found().await),
        }
    }
}

/// The raw query string of a request. Unknown parameters are ignored, as in Connect.
pub(super) struct Query(String);

impl<S: Send + Sync> FromRequestParts<S> for Query {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Self::Rejection> {
        let RawQuery(query) = RawQuery::from_request_parts(parts, state).await?;
        Ok(Query(query.unwrap_or_default()))
    }
}

impl Query {
    pub(super) fn has_value(&self, name: &str, value: &str) -> bool {
        let mut given = self.0.split('&').filter_map(|pair| pair.split_once('='));
        given.any(|(key, given)| key == name && given.eq_ignore_ascii_case(value))
    }

    fn names(&self, name: &str) -> bool {
        let mut given = self.0.split('&');
        given.any(|pair| pair.split('=').next() == Some(name))
    }
}

/// The scheme, host and port by which the client has addressed this worker.
struct BaseUrl(String);

impl<S: Send + Sync> FromRequestParts<S> for BaseUrl {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        let scheme = parts
            .extensions
            .get::<ListenerInfo>()
            .map_or("http", |listener| listener.scheme);
        let host = parts.headers.get(header::HOST);
        let host = host.and_then(|host| host.to_str().ok());
        Ok(BaseUrl(format!("{scheme}://{}", host.unwrap_or_default())))
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let (code, text) = match &self {
            Refusal::Unknown(text) => (StatusCode::NOT_FOUND, text),
            Refusal::Exists(text) => (StatusCode::CONFLICT, text),
            Refusal::Invalid(text) => (StatusCode::BAD_REQUEST, text),
            Refusal::Disabled(text) => (StatusCode::FORBIDDEN, text),
            Refusal::Starting(text) => (StatusCode::SERVICE_UNAVAILABLE, text),
            Refusal::Failed(text) => (StatusCode::INTERNAL_SERVER_ERROR, text),
        };
        error(code, text)
    }
}

async fn list(
    State(herder): State<Herder>,
    Extension(secrets): Extension<SecretAccess>,
    query: Query,
) -> Answer<Value> {
    let names = herder.names()?;
    if !query.names("expand") {
        return Ok(Json(json!(names)));
    }
    let mut all = Map::new();
    for name in names {
        let mut one = Map::new();
        // A connector that is deleted concurrently is omitted.
        if query.has_value("expand", "status") {
            let Ok(status) = herder.status(&name) else {
                continue;
            };
            one.insert("status".to_owned(), json!(status));
        }
        if query.has_value("expand", "info") {
            let Ok(info) = herder.info(&name) else {
                continue;
            };
            one.insert("info".to_owned(), json!(mask_for_client(info, secrets)));
        }
        all.insert(name, Value::Object(one));
    }
    Ok(Json(Value::Object(all)))
}

async fn create(
    State(herder): State<Herder>,
    base: BaseUrl,
    body: Body,
) -> Result<Response, Refusal> {
    let creation = bodies::creation(&body.0)?;
    let info = herder.create(creation.config, creation.target).await?;
    Ok(created(&base, info))
}

async fn info(
    State(herder): State<Herder>,
    Extension(secrets): Extension<SecretAccess>,
    PathParams(name): PathParams<String>,
) -> Answer<Info> {
    herder
        .info(&name)
        .map(|info| Json(mask_for_client(info, secrets)))
}

async fn delete(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, Refusal> {
    herder.delete(&name).await.map(|()| StatusCode::NO_CONTENT)
}

async fn config(
    State(herder): State<Herder>,
    Extension(secrets): Extension<SecretAccess>,
    PathParams(name): PathParams<String>,
) -> Answer<Properties> {
    herder
        .info(&name)
        .map(|info| Json(secrets.show(info.config)))
}

async fn configure(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
    base: BaseUrl,
    body: Body,
) -> Result<Response, Refusal> {
    let config = bodies::config(Some(&name), &body.0)?;
    let (info, is_new) = herder.configure(config).await?;
    Ok(if is_new {
        created(&base, info)
    } else {
        Json(info).into_response()
    })
}

async fn patch(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
    body: Body,
) -> Answer<Info> {
    let changes = bodies::changes(&body.0)?;
    herder.patch(&name, changes).await.map(Json)
}

async fn status(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
) -> Answer<Status> {
    herder.status(&name).map(Json)
}

async fn restart(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
    query: Query,
) -> Result<Response, Refusal> {
    let restart = Restart {
        include_tasks: query.has_value("includeTasks", "true"),
        only_failed: query.has_value("onlyFailed", "true"),
    };
    let status = herder.restart(&name, restart).await?;
    Ok(if restart == Restart::default() {
        StatusCode::NO_CONTENT.into_response()
    } else {
        (StatusCode::ACCEPTED, Json(status)).into_response()
    })
}

async fn pause(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, Refusal> {
    let paused = herder.direct(&name, Target::Paused).await;
    paused.map(|()| StatusCode::ACCEPTED)
}

async fn resume(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, Refusal> {
    let resumed = herder.direct(&name, Target::Running).await;
    resumed.map(|()| StatusCode::ACCEPTED)
}

async fn stop(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, Refusal> {
    let stopped = herder.direct(&name, Target::Stopped).await;
    stopped.map(|()| StatusCode::NO_CONTENT)
}

async fn tasks(
    State(herder): State<Herder>,
    Extension(secrets): Extension<SecretAccess>,
    PathParams(name): PathParams<String>,
) -> Answer<Vec<Value>> {
    let tasks = herder.tasks(&name)?.into_iter().zip(0_u32..);
    let tasks = tasks.map(|(config, task)| {
        let config = secrets.show(config);
        let connector = name.clone();
        json!({ "id": TaskId { connector, task }, "config": config })
    });
    Ok(Json(tasks.collect()))
}

async fn task_status(
    State(herder): State<Herder>,
    PathParams((name, task)): PathParams<(String, u32)>,
) -> Answer<TaskStatus> {
    let tasks = herder.status(&name).map(|status| status.tasks);
    let found = tasks
        .unwrap_or_default()
        .into_iter()
        .find(|one| one.id == task);
    found
        .map(Json)
        .ok_or_else(|| Refusal::Unknown(format!("No status found for task {name}-{task}")))
}

async fn restart_task(
    State(herder): State<Herder>,
    PathParams((name, task)): PathParams<(String, u32)>,
) -> Result<StatusCode, Refusal> {
    herder.restart_task(&name, task).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn topics(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
) -> Answer<Value> {
    let topics = herder.topics(&name)?;
    Ok(Json(json!({ name: { "topics": topics } })))
}

async fn forget_topics(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, Refusal> {
    herder.forget_topics(&name).await?;
    Ok(StatusCode::ACCEPTED)
}

async fn offsets(
    State(herder): State<Herder>,
    Extension(MayWrite(may_write)): Extension<MayWrite>,
    PathParams(name): PathParams<String>,
) -> Answer<Value> {
    let offsets = if may_write {
        herder.offsets(&name).await?
    } else {
        herder.masked_offsets(&name).await?
    };
    Ok(Json(json!({ "offsets": offsets })))
}

async fn alter_offsets(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
    body: Body,
) -> Answer<Value> {
    let offsets = bodies::offsets(&body.0)?;
    let mut message = "The offsets for this connector have been altered successfully".to_owned();
    if let Some(note) = herder.alter_offsets(&name, offsets).await? {
        message = format!("{message}. Note: {note}");
    }
    Ok(done(&message))
}

async fn reset_offsets(
    State(herder): State<Herder>,
    PathParams(name): PathParams<String>,
) -> Answer<Value> {
    herder.reset_offsets(&name).await?;
    Ok(done(
        "The offsets for this connector have been reset successfully",
    ))
}

fn done(message: &str) -> Json<Value> {
    Json(json!({ "message": message }))
}

fn mask_for_client(mut info: Info, secrets: SecretAccess) -> Info {
    info.config = secrets.show(info.config);
    info
}

/// Builds the HTTP 201 response for a new connector, with its URL in the `Location` header.
fn created(BaseUrl(base): &BaseUrl, info: Info) -> Response {
    let location = format!("{base}/connectors/{}", encoded(&info.name));
    (
        StatusCode::CREATED,
        [(header::LOCATION, location)],
        Json(info),
    )
        .into_response()
}

/// Percent-encodes `text` as one segment of a URL path.
pub(super) fn encoded(text: &str) -> String {
    // Everything but `pchar` of RFC 3986.
    #[rustfmt::skip]
    const ESCAPED: &AsciiSet = &CONTROLS
        .add(b' ').add(b'"').add(b'#').add(b'%').add(b'/').add(b'<').add(b'>').add(b'?')
        .add(b'[').add(b'\\').add(b']').add(b'^').add(b'`').add(b'{').add(b'|').add(b'}');
    utf8_percent_encode(text, ESCAPED).to_string()
}
