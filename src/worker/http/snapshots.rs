//! The routes for incremental snapshots, and for drift between tables and their change event
//! topics. They extend Connect's REST API.

use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, RequestPartsExt as _, Router};
use serde_json::value::RawValue;

use super::connect::{Answer, PathParams, Query, encoded};
use super::gather::connector_figures;
use super::letters::requester;
use super::peers::Peers;
use super::request_body::Body;
use super::snapshot_bodies::{
    Clearance, Cleared, InvalidKey, KeyLookup, Listing, OldKeysRequest, Receipt, RemainingMarks,
    Selection,
};
use crate::admin::named_keys::{KeyOptions, Lookup, OmittedKeys};
use crate::config::SnapshotRequest;
use crate::config::syntax::key_list::{
    DEFAULT_MAX_DELETES, MAX_DRY_RUN_KEYS, MAX_REQUEST_BYTES, MAX_REQUEST_KEYS, key_bytes,
};
use crate::observability::{ConcernKind, MarkedTable};
use crate::source::tables::ComparisonResult;
use crate::worker::herder::{Herder, Refusal, receipt_message};

const TOO_MANY_KEYS: &str = "it has more than 1,000 keys, or more than 48 KiB of them";

pub(super) fn routes() -> Router<Herder> {
    Router::new()
        .route(
            "/connectors/{name}/snapshots",
            get(list).post(change::<false>),
        )
        .route("/connectors/{name}/snapshots/stop", post(change::<true>))
        .route(
            "/connectors/{name}/drift/clear",
            post(clear_possible_losses),
        )
        .route("/connectors/{name}/drift/comparison", post(comparison))
        .route("/connectors/{name}/drift/old-keys", post(old_keys))
}

impl Selection<Box<RawValue>> {
    fn fault(&self, is_stop: bool) -> Option<&'static str> {
        match &self.keys {
            None if self.dry_run || self.max_deletes.is_some() => {
                Some("dry_run and max_deletes need keys")
            }
            None => self
                .pin_to_partition
                .then_some("pin_to_partition needs keys"),
            Some(_) if is_stop || self.condition.is_some() => {
                Some("keys go with neither a stop nor a condition")
            }
            Some(keys) if self.dry_run => {
                (keys.len() > MAX_DRY_RUN_KEYS).then_some("it has more than 10,000 keys")
            }
            Some(keys) if keys.len() > MAX_REQUEST_KEYS => Some(TOO_MANY_KEYS),
            Some(keys) => keys.is_empty().then_some("it names no key"),
        }
    }
}

async fn list(
    State(herder): State<Herder>,
    peers: Peers,
    PathParams(name): PathParams<String>,
) -> Answer<Listing> {
    let figures = connector_figures(&herder, &peers, &name).await?;
    let has_withheld_table = figures.concerns.iter().any(|it| {
        matches!(
            it.kind,
            ConcernKind::WithheldTable | ConcernKind::WithheldSnapshot | ConcernKind::GuardedTable
        )
    });
    let marked = &figures.change_events.marks.marked_tables;
    let may_lack_rows = !figures.source.loss_causes.is_empty()
        || has_withheld_table
        || marked.iter().any(MarkedTable::may_lack_records);
    Ok(Json(Listing {
        snapshots: figures.change_events.incremental_snapshots,
        initial_load: figures.change_events.initial_load,
        connector_state: figures.state,
        may_lack_rows,
        is_listing_tables: figures.change_events.is_listing_tables,
    }))
}

async fn change<const IS_STOP: bool>(call: Call, body: Body) -> Result<Response, Refusal> {
    let selection: Selection<Box<RawValue>> = match body.0.trim_ascii() {
        b"" => Selection::default(),
        json => serde_json::from_slice(json).map_err(|_| {
            let text = r#"the body must be {"tables": ["schema.table", …]}, optionally with a "condition" or "keys""#;
            Refusal::Invalid(text.to_owned())
        })?,
    };
    if let Some(cause) = selection.fault(IS_STOP) {
        return Err(invalid(cause));
    }
    let mut request = SnapshotRequest::new(IS_STOP, selection.tables, selection.condition)
        .map_err(|cause| invalid(&cause))?;
    let route = if IS_STOP {
        "snapshots/stop"
    } else {
        "snapshots"
    };
    if let Some(response) = call.forward(route, body).await? {
        return Ok(response);
    }
    let mut omitted = OmittedKeys::default();
    if let Some(keys) = selection.keys {
        let max_deletes = selection.max_deletes.unwrap_or(DEFAULT_MAX_DELETES);
        let options = KeyOptions {
            max_deletes,
            pin_to_partition: selection.pin_to_partition,
        };
        let found = match call
            .herder
            .look_up_keys(&call.name, request, keys, options)
            .await?
        {
            Lookup::Found(found) => found,
            Lookup::Invalid(index, cause) => return Ok(invalid_key(index, &cause)),
        };
        // Postgres may spell a key longer than the client did.
        let groups = &found.named.groups;
        let bytes: usize = groups.iter().flat_map(|it| &it.keys).map(key_bytes).sum();
        if !selection.dry_run && bytes > 4 * MAX_REQUEST_BYTES {
            return Err(invalid(TOO_MANY_KEYS));
        }
        let absent = found.absent;
        omitted = found.omitted;
        if selection.dry_run {
            let answer = KeyLookup {
                tables: [found.table],
                key_columns: found.columns,
                absent,
                omitted,
            };
            return Ok(Json(answer).into_response());
        } else if absent > max_deletes {
            return Err(Refusal::Invalid(format!(
                "{absent} of the keys have no row, and max_deletes allows {max_deletes}"
            )));
        }
        request = SnapshotRequest::for_keys(found.table, found.named);
    }
    let receipt = call
        .herder
        .snapshot(&call.name, request, call.requester)
        .await?;
    let mut message = receipt_message(&receipt, IS_STOP);
    message.extend(omitted.notes().iter().map(|note| format!("; {note}")));
    let code = if IS_STOP {
        StatusCode::OK
    } else {
        StatusCode::ACCEPTED
    };
    let answer = Receipt {
        message,
        tables: receipt.tables,
        refused: receipt.refused,
        omitted,
    };
    Ok((code, Json(answer)).into_response())
}

async fn clear_possible_losses(call: Call, body: Body) -> Result<Response, Refusal> {
    let Clearance { id, tables } = match body.0.trim_ascii() {
        b"" => Clearance::default(),
        json => serde_json::from_slice(json)
            .map_err(|_| invalid(r#"the body must be empty, {"id": "…"} or {"tables": […]}"#))?,
    };
    if let Some(response) = call.forward("drift/clear", body).await? {
        return Ok(response);
    }
    if let Some(tables) = tables {
        let request = SnapshotRequest::new(false, tables, None).map_err(|cause| invalid(&cause))?;
        let tables = call
            .herder
            .dismiss_marks(&call.name, request, call.requester)
            .await?;
        let message = format!(
            "the status no longer reports {} as outdated",
            tables.join(", ")
        );
        let tables = Some(tables);
        return Ok(Json(Cleared { message, tables }).into_response());
    }
    call.herder
        .clear_possible_losses(&call.name, id, call.requester)
        .await?;
    let message = "the status no longer warns that changes may be missing".to_owned();
    Ok(Json(Cleared {
        message,
        tables: None,
    })
    .into_response())
}

async fn comparison(call: Call, body: Body) -> Result<Response, Refusal> {
    let result: ComparisonResult = serde_json::from_slice(&body.0)
        .map_err(|_| invalid("the body must be a result of \"walpost verify\""))?;
    if let Some(response) = call.forward("drift/comparison", body).await? {
        return Ok(response);
    }
    let marked_tables = call
        .herder
        .apply_comparison(&call.name, result, call.requester)
        .await?;
    Ok(Json(RemainingMarks { marked_tables }).into_response())
}

async fn old_keys(call: Call, body: Body) -> Result<Response, Refusal> {
    let request: OldKeysRequest = serde_json::from_slice(&body.0).map_err(|_| {
        invalid(r#"the body must have "table" and optionally "max_deletes", or "id""#)
    })?;
    if let Some(response) = call.forward("drift/old-keys", body).await? {
        return Ok(response);
    }
    let id = match request {
        OldKeysRequest::Start { table, max_deletes } => {
            call.herder
                .delete_old_keys(&call.name, table, max_deletes, call.requester)
                .await?
        }
        OldKeysRequest::Poll { id } => match call.herder.deleted_old_keys(&call.name, &id)? {
            Some(deleted) => return Ok(Json(deleted).into_response()),
            None => id,
        },
    };
    Ok((StatusCode::ACCEPTED, Json(OldKeysRequest::Poll { id })).into_response())
}

/// A request that the worker which runs the connector must handle.
struct Call {
    herder: Herder,
    peers: Peers,
    name: String,
    may_forward: bool,
    requester: String,
}

impl FromRequestParts<Herder> for Call {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, herder: &Herder) -> Result<Self, Response> {
        let (peers, PathParams(name), query, user): (Peers, _, Query, _) =
            parts.extract_with_state(herder).await?;
        Ok(Self {
            herder: herder.clone(),
            peers,
            name,
            may_forward: !query.has_value("forward", "false"),
            requester: requester(user),
        })
    }
}

impl Call {
    /// Forwards the request to the worker that runs the connector, and returns the response. Returns
    /// `None` if this worker must handle the request itself.
    async fn forward(&self, route: &str, body: Body) -> Result<Option<Response>, Refusal> {
        let worker = match self.herder.other_worker(&self.name)? {
            Some(worker) if self.may_forward => worker,
            _ => return Ok(None),
        };
        let path = format!("connectors/{}/{route}?forward=false", encoded(&self.name));
        let (code, body) = self
            .peers
            .post(&worker, &path, body.0)
            .await
            .map_err(|error| Refusal::Failed(format!("the connector's worker {worker} {error}")))?;
        // A loopback client's write access does not extend to another worker's listener.
        if code == StatusCode::FORBIDDEN {
            return Err(Refusal::Disabled(format!(
                "the connector runs on worker {worker}, which rejects changes from other hosts; run the \
                 command on that worker, or set rest.write=all (CONNECT_REST_WRITE=all) there"
            )));
        }
        let json = [(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/json"),
        )];
        Ok(Some((code, json, body).into_response()))
    }
}

fn invalid(cause: &str) -> Refusal {
    Refusal::Invalid(format!("invalid request: {cause}"))
}

fn invalid_key(index: usize, cause: &str) -> Response {
    let code = StatusCode::BAD_REQUEST;
    let answer = InvalidKey {
        error_code: code.as_u16(),
        message: format!("the key at index {index} {cause}"),
        key_index: index,
        cause: cause.to_owned(),
    };
    (code, Json(answer)).into_response()
}
