//! The pending dead-letter records of a connector, as a part of its page.

use askama::Template;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use serde_json::{Value, json};

use super::html;
use super::words::{lasting, many};
use crate::common::text::count;
use crate::sink::REPLAY_CAVEAT;
use crate::worker::herder::{Herder, Kind};
use crate::worker::http::access::MayWrite;
use crate::worker::http::connect::{PathParams, encoded};

#[derive(Template)]
#[template(path = "letters.html", config = "src/worker/http/page/askama.toml")]
struct Letters {
    path: String,
    may_write: bool,
    summary: String,
    failed: bool,
    letters: Vec<Letter>,
    all: String,
    /// The request body that limits a replay or discard of all dead-letter records to those that
    /// existed when the list was read.
    seen: String,
    replay: String,
    /// Whether a replay could overwrite newer state with an older event.
    is_replay_grave: bool,
}

struct Letter {
    record: String,
    /// The body of the REST request that replays or discards only this dead-letter record.
    body: String,
    event: String,
    time: String,
    age: String,
    origin: String,
    reason: String,
    blocked: bool,
}

pub(super) async fn list(
    State(herder): State<Herder>,
    Extension(MayWrite(may_write)): Extension<MayWrite>,
    PathParams(name): PathParams<String>,
) -> Response {
    let (found, error) = match herder.letters(&name).await {
        Ok(found) => (found, None),
        Err(refusal) => (Default::default(), Some(refusal.to_string())),
    };
    let pending = found.waiting as u64;
    let listed = found.letters.len() as u64;
    let is_sink = herder.status(&name).is_ok_and(|it| it.kind == Kind::Sink);
    let may_reorder = found
        .letters
        .iter()
        .any(|letter| letter["replay_may_reorder"] == true);
    html(&Letters {
        path: format!("connectors/{}/dead-letters", encoded(&name)),
        may_write,
        failed: error.is_some(),
        summary: error.unwrap_or_else(|| match pending {
            0 => "No pending records.".to_owned(),
            1 => "1 pending.".to_owned(),
            _ if pending > listed => {
                format!("{} pending; these are the oldest {listed}.", count(pending))
            }
            _ => format!("{pending} pending, the oldest first."),
        }),
        letters: found.letters.iter().map(Letter::from).collect(),
        all: format!("{} of {name}", many(pending, "dead letter")),
        seen: json!({ "until": found.until }).to_string(),
        is_replay_grave: may_reorder,
        replay: if !is_sink {
            "A replay publishes events now, using the current configuration. Consumers may see \
             them after newer events."
                .to_owned()
        } else if may_reorder {
            format!(
                "The sink blocks no key, so {REPLAY_CAVEAT}. The answer names \
                 each such event."
            )
        } else {
            "A replay applies events now. The inbox prevents duplicates.".to_owned()
        },
    })
}

impl From<&Value> for Letter {
    fn from(summary: &Value) -> Self {
        let text = |name: &str| summary[name].as_str().map(str::to_owned);
        let record = text("record").unwrap_or_default();
        Self {
            body: json!({ "record": record }).to_string(),
            record: encoded(&record),
            event: text("event_id").unwrap_or_else(|| "without an id".to_owned()),
            time: text("time").unwrap_or_default(),
            age: lasting(summary["age_ms"].as_f64().unwrap_or_default() / 1e3),
            origin: text("table")
                .or_else(|| text("topic"))
                .unwrap_or_else(|| "logical message".to_owned()),
            reason: text("reason").unwrap_or_default(),
            blocked: summary["blocked"] == true,
        }
    }
}
