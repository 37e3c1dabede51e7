//! The web UI, which shows each connector's throughput, lag, problems and available actions. Its
//! data is the `/status` of the worker that runs the connector.
//!
//! This module only presents that data. Its buttons call the REST API.
//!
//! Pages are rendered on the server, and their script patches the DOM to preserve focus.

mod actions;
mod chart;
mod connector;
mod figures;
mod letters;
mod manual;
mod manual_files;
mod search;
mod view;

use askama::Template;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};

use super::access::MayWrite;
use super::connect::PathParams;
use super::gather::{see, see_with_edits, statuses};
use super::peers::Peers;
use super::{error, not_found, probe_kafka};
use crate::worker::herder::{Herder, Refusal, Status};
use crate::worker::verdict::{ObservedConnector, Verdict, words};
use view::Row;

/// The web UI's content security policy, which forbids other origins, inline scripts and styles,
/// and framing.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; \
                      img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The content security policy of the manual's SVG images, which allows inline styles but no
/// scripts when an image is opened directly.
const PICTURE_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'";

/// The relative URL of the web UI's root, from the pages below `page/connectors/` and `page/docs/`.
const TWO_UP: &str = "../../";

/// The start of the default `Accept` header of Java's HTTP client, which lists HTML although the
/// client expects JSON.
const JAVA_DEFAULT_ACCEPT: &str = "text/html, image/gif, image/jpeg, *";

pub(super) fn routes() -> Router<Herder> {
    Router::new()
        .route("/page/fleet", get(fleet))
        .route("/page/connectors/{name}", get(connector::page))
        .route("/page/connectors/{name}/dead-letters", get(letters::list))
        .route("/page/connectors/{name}/search", post(search::find))
        .route("/page/docs/{file}", get(manual_file))
        .route(
            "/page/style.css",
            get(async || file("text/css", include_str!("style.css"))),
        )
        .route(
            "/page/script.js",
            get(async || file("text/javascript", include_str!("script.js"))),
        )
}

/// Whether the `Accept` header comes from a browser, for which `GET /` returns the web UI instead
/// of Connect's JSON.
pub(super) fn is_wanted(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(header::ACCEPT).iter();
    let mut accepted = accepted.filter_map(|accepted| accepted.to_str().ok());
    accepted.any(|accepted| {
        accepted.contains("text/html") && !accepted.starts_with(JAVA_DEFAULT_ACCEPT)
    })
}

/// Renders the complete overview page of the web UI.
pub(super) async fn whole(herder: &Herder, may: MayWrite, peers: Peers) -> Response {
    html(&Page {
        root: "",
        fleet: Fleet::see(herder, "", statuses(herder), may, peers).await,
    })
}

/// Renders the part of the overview page that the script refreshes: the health summary and the list
/// of connectors.
async fn fleet(
    State(herder): State<Herder>,
    Extension(may): Extension<MayWrite>,
    peers: Peers,
) -> Response {
    html(&Fleet::see(&herder, "", statuses(&herder), may, peers).await)
}

async fn manual_file(PathParams(name): PathParams<String>) -> Response {
    match manual_files::file(&name) {
        Some(picture) if name.ends_with(".svg") => {
            let policy = [(header::CONTENT_SECURITY_POLICY, PICTURE_POLICY)];
            (policy, file("image/svg+xml", picture)).into_response()
        }
        Some(markdown) => {
            let page = manual::render(markdown);
            html(&Text::new(&page.title, page.html))
        }
        None => not_found().await,
    }
}

fn file(kind: &'static str, content: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "no-cache"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, content).into_response()
}

fn html(part: &impl Template) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::VARY, "Accept"),
    ];
    match part.render() {
        Ok(page) => (headers, page).into_response(),
        Err(_) => error(StatusCode::INTERNAL_SERVER_ERROR, "render the web UI"),
    }
}

#[derive(Template)]
#[template(path = "page.html", config = "src/worker/http/page/askama.toml")]
struct Page {
    /// The relative URL of the overview page. Links are relative, so that they work below a path
    /// prefix.
    root: &'static str,
    fleet: Fleet,
}

/// The template for a page of the manual or an error page.
#[derive(Template)]
#[template(path = "text.html", config = "src/worker/http/page/askama.toml")]
struct Text {
    root: &'static str,
    title: String,
    html: String,
}

impl Text {
    fn new(title: &str, html: String) -> Self {
        Self {
            root: TWO_UP,
            title: title.to_owned(),
            html,
        }
    }
}

#[derive(Template)]
#[template(path = "footer.html", config = "src/worker/http/page/askama.toml")]
struct Footer {
    root: &'static str,
    may_write: bool,
    worker: String,
    version: &'static str,
    time: String,
}

/// The template for the health summary and the list of connectors, with the most severe problems
/// first.
#[derive(Template)]
#[template(path = "fleet.html", config = "src/worker/http/page/askama.toml")]
struct Fleet {
    root: &'static str,
    verdict: Verdict,
    rows: Vec<Row>,
    seen: Vec<ObservedConnector>,
    may_write: bool,
    footer: Footer,
}

impl Fleet {
    async fn see(
        herder: &Herder,
        root: &'static str,
        statuses: Result<Vec<Status>, Refusal>,
        MayWrite(may_write): MayWrite,
        peers: Peers,
    ) -> Self {
        let (verdict, seen) = match statuses {
            Ok(statuses) => judge(herder, statuses, &peers).await,
            Err(refusal) => {
                let verdict = Verdict::new(Err(&refusal), None);
                (
                    verdict.with_edited_files(herder.edited_files().await),
                    Vec::new(),
                )
            }
        };
        let rows = verdict.connectors.iter().filter_map(|connector| {
            let seen = seen.iter().find(|it| it.status.name == connector.name)?;
            Some(Row::new(seen, connector))
        });
        let rows = rows.collect();
        let time = format!("{:.0}", jiff::Timestamp::now());
        Self {
            root,
            verdict,
            rows,
            seen,
            may_write,
            footer: Footer {
                root,
                may_write,
                worker: herder.worker_id().to_owned(),
                version: env!("CARGO_PKG_VERSION"),
                time: time.replace('T', " ").replace('Z', " UTC"),
            },
        }
    }
}

/// Returns the verdict on the connectors with the statuses `shown`, and what it was derived from.
async fn judge(
    herder: &Herder,
    shown: Vec<Status>,
    peers: &Peers,
) -> (Verdict, Vec<ObservedConnector>) {
    let own_edits = herder.edited_files().await;
    let (gathered, outage) = tokio::join!(
        see_with_edits(herder, shown, peers, own_edits),
        probe_kafka(herder)
    );
    let seen = gathered.connectors;
    let mut verdict =
        Verdict::new(Ok(&seen), outage.clone()).with_edited_files(gathered.edited_files);
    // The page of one connector asks the workers of the others only during an outage.
    if let [only] = &seen[..]
        && verdict.may_share_a_cause()
        && let Ok(all) = statuses(herder)
        && all.len() > 1
    {
        let all = see(herder, all, peers).await;
        verdict.share_causes_with(Verdict::new(Ok(&all), outage), &only.status.name);
    }
    (verdict.with_config_loss(herder.config_loss()), seen)
}
