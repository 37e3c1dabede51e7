//! `walpost snapshot`: starts, stops or lists the incremental snapshots of a running connector.

use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::snapshot_keys::snapshot_keys;
use super::status::{request_to, text};
use crate::cli::snapshot::Snapshot;
use crate::common::error::Failure;
use crate::outbound::http_client::{HttpClient, HttpOptions};

/// The exit code if a table is refused, or its snapshot has not completed.
pub(super) const INCOMPLETE: u8 = 3;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the output and the exit code.
pub(crate) async fn snapshot(options: &Snapshot) -> Result<(String, u8), Failure> {
    if options.tables.is_empty() && !options.stop {
        return Ok((render(&list(options).await?), 0));
    }
    if let Some(path) = &options.keys {
        return snapshot_keys(options, path).await;
    }
    let body = json!({ "tables": options.tables, "condition": options.condition });
    let action = if options.stop { "/stop" } else { "" };
    let answer = send(options, Method::POST, action, body.to_string().into()).await?;
    let receipt = answer.into_body()?;
    let mut output = text(&receipt, "message") + "\n";
    let mut is_complete = receipt["refused"][0].is_null();
    let tables = receipt["tables"].as_array().cloned().unwrap_or_default();
    if options.wait {
        let snapshots = wait(options, &tables).await?;
        is_complete &= snapshots.iter().all(|it| it["state"] == "completed");
        output += &render(&snapshots);
    }
    Ok((output, if is_complete { 0 } else { INCOMPLETE }))
}

/// Returns the snapshots of `tables` once all have ended.
pub(super) async fn wait(options: &Snapshot, tables: &[Value]) -> Result<Vec<Value>, Failure> {
    let has_ended = |it: &Value| {
        matches!(
            it["state"].as_str(),
            Some("completed" | "stopped" | "failed")
        )
    };
    loop {
        let mut snapshots = list(options).await?;
        snapshots.retain(|it| tables.contains(&it["table"]));
        if snapshots.len() < tables.len() {
            return Err(Failure::retriable(
                "this process no longer reports the snapshot; it continues wherever the connector streams",
            ));
        }
        if snapshots.iter().all(has_ended) {
            return Ok(snapshots);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn list(options: &Snapshot) -> Result<Vec<Value>, Failure> {
    let answer = send(options, Method::GET, "", Bytes::new())
        .await?
        .into_body()?;
    Ok(answer["snapshots"].as_array().cloned().unwrap_or_default())
}

pub(super) async fn post(options: &Snapshot, body: &Value) -> Result<Answer, Failure> {
    send(options, Method::POST, "", body.to_string().into()).await
}

async fn send(
    options: &Snapshot,
    method: Method,
    action: &str,
    body: Bytes,
) -> Result<Answer, Failure> {
    let client = HttpClient::new(HttpOptions {
        timeout: Duration::from_secs(15),
        max_response_bytes: 64 << 20,
        ..HttpOptions::default()
    })?;
    let name = utf8_percent_encode(&options.connector, NON_ALPHANUMERIC);
    let request = request_to(
        &options.url,
        method,
        &format!("connectors/{name}/snapshots{action}"),
        body,
    )?;
    let response = client.send(request).await;
    let response = response.map_err(|failure| failure.within("reach a running walpost"))?;
    Ok(Answer {
        status: response.status(),
        body: serde_json::from_slice(response.body()).unwrap_or_default(),
    })
}

pub(super) struct Answer {
    status: StatusCode,
    pub(super) body: Value,
}

impl Answer {
    /// The body of a success.
    pub(super) fn into_body(self) -> Result<Value, Failure> {
        let Self { status, body } = self;
        let message = format!("{} (HTTP {status})", text(&body, "message"));
        match status {
            _ if status.is_success() && body.is_object() => Ok(body),
            StatusCode::UNAUTHORIZED => Err(Failure::config(
                "authentication failed; put the credentials into the URL, as http://user:password@host:8083",
            )),
            _ if status.is_server_error() || status == StatusCode::CONFLICT => {
                Err(Failure::retriable(message))
            }
            _ => Err(Failure::config(message)),
        }
    }
}

pub(super) fn render(snapshots: &[Value]) -> String {
    if snapshots.is_empty() {
        return "no incremental snapshots\n".to_owned();
    }
    let lines = snapshots.iter().map(|it| {
        let [table, state, cause] = ["table", "state", "cause"].map(|member| text(it, member));
        let deletes = it["deletes"].as_u64().filter(|count| *count > 0);
        let deletes = deletes.map_or_else(String::new, |count| format!(", {count} deletes"));
        let line = format!("{table}  {state}  {} rows{deletes}  {cause}", it["rows"]);
        line.trim_end().to_owned() + "\n"
    });
    lines.collect()
}
