//! The page of one connector: its verdict, charts, recent activity, setup and configuration.

use std::time::Duration;

use askama::Template;
use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::chart::Chart;
use super::figures::Phrase;
use super::view::Row;
use super::words::{bytes, many, sentence};
use super::{Fleet, TWO_UP, Text, html};
use crate::common::diagnostic::{ConnectorFiles, Step};
use crate::common::redact::redact;
use crate::common::text::count;
use crate::config::{Connector, Database, EffectiveConfig, Topics};
use crate::observability::{
    ConnectorStatus, Direction, MarkedTable, RecentActivity, SnapshotPhase, TableSnapshot,
};
use crate::worker::herder::{Herder, Refusal};
use crate::worker::http::access::MayWrite;
use crate::worker::http::connect::{PathParams, encoded};
use crate::worker::http::peers::Peers;
use crate::worker::verdict::marks::comparison_text;

type Pairs = Vec<(String, String)>;

#[derive(Template)]
#[template(path = "connector.html", config = "src/worker/http/page/askama.toml")]
struct Page<'a> {
    root: &'static str,
    fleet: &'a Fleet,
    row: &'a Row,
    charts: Vec<Chart>,
    has_events: bool,
    /// Whether the connector publishes change events, which have no event id for the page to search
    /// by.
    has_change_events: bool,
    /// The number of pending dead-letter records. The page's script reloads their list when the
    /// number changes.
    pending: String,
    missing: Option<Missing<'a>>,
    activity: Vec<Activity>,
    setup: Vec<(&'static str, String)>,
    topics: Pairs,
    operations: Pairs,
    snapshots: Snapshots,
    last_comparison: Option<String>,
    /// How to compare the topics of change events with their tables.
    comparison: Step,
    marked: &'a [MarkedTable],
    config: Vec<Fold>,
}

/// The events that verification has found missing.
struct Missing<'a> {
    summary: String,
    ids: &'a [String],
    /// How to list the ids, if the connector knows none.
    listing: Option<Step>,
    /// The path of the REST request that republishes the missing events.
    path: String,
}

impl<'a> Missing<'a> {
    fn of(figures: &'a ConnectorStatus, files: &ConnectorFiles) -> Option<Self> {
        let (events, ids) = figures.source.missing()?;
        let mut summary = format!("Kafka lacks {} of the outbox", many(events, "event"));
        summary += &match ids.len() as u64 {
            listed @ 1.. if listed < events => format!("; these are {listed} of them."),
            _ => ".".to_owned(),
        };
        let path = format!(
            "connectors/{}/missing-events/repair",
            encoded(&figures.name)
        );
        let listing = ids
            .is_empty()
            .then(|| step("List their ids", &["verify", "--all"], files));
        Some(Self {
            summary,
            ids,
            listing,
            path,
        })
    }
}

fn step(instruction: &str, words: &[&str], files: &ConnectorFiles) -> Step {
    let mut step = Step::walpost(instruction, words);
    step.complete(files);
    step
}

/// The section of a connector's page that shows and controls incremental snapshots.
struct Snapshots {
    tables: Pairs,
    /// The path of the REST request that starts incremental snapshots.
    path: String,
    can_stop: bool,
}

impl Snapshots {
    fn of(connector: &str, snapshots: &[TableSnapshot]) -> Self {
        let progress = |it: &TableSnapshot| {
            let mut text = format!("{}, {}", it.state.label(), many(it.rows, "row"));
            let estimate = it.estimated_rows.filter(|_| !it.state.has_ended());
            text.extend(estimate.map(|rows| format!(" of about {}", count(rows))));
            text.extend(it.cause.as_ref().map(|cause| format!(": {cause}")));
            (it.table.clone(), text)
        };
        Self {
            tables: snapshots.iter().map(progress).collect(),
            path: format!("connectors/{}/snapshots", encoded(connector)),
            can_stop: snapshots
                .iter()
                .any(|it| !it.state.has_ended() || it.state == SnapshotPhase::Failed),
        }
    }
}

/// An entry in a connector's recent activity: an error, a recovery, a verification or an action.
struct Activity {
    ago: Phrase,
    title: String,
    detail: Option<String>,
    runbook: String,
}

struct Fold {
    id: String,
    title: String,
    pairs: Pairs,
}

pub(super) async fn page(
    State(herder): State<Herder>,
    Extension(may): Extension<MayWrite>,
    peers: Peers,
    PathParams(name): PathParams<String>,
) -> Response {
    let status = herder.status_or_starting(&name);
    let (status, definition) = match status.and_then(|it| Ok((it, herder.definition_of(&name)?))) {
        Ok(found) => found,
        Err(refusal) => return absent(&refusal),
    };
    let (fleet, connector) = tokio::join!(
        Fleet::see(&herder, TWO_UP, Ok(vec![status]), may, peers),
        resolve(herder.clone(), name)
    );
    // There is one row, because one status was passed.
    let row = &fleet.rows[0];
    let figures = fleet.seen[0].figures.as_ref().ok();
    let files = &fleet.seen[0].files;
    let config = definition.effective();
    html(&Page {
        root: TWO_UP,
        fleet: &fleet,
        row,
        charts: figures.map(Chart::all).unwrap_or_default(),
        has_events: figures.is_none_or(|it| it.direction != Direction::Reconciliation),
        has_change_events: figures.is_some_and(ConnectorStatus::has_change_events)
            || matches!(&connector, Some(Connector::Source(it)) if it.change_events.is_some()),
        pending: figures
            .and_then(|it| it.dead_letters.pending)
            .map(count)
            .unwrap_or_default(),
        missing: figures.and_then(|figures| Missing::of(figures, files)),
        activity: match figures {
            Some(figures) => activity(&figures.recent),
            None => activity(&herder.observability().actions().list(&row.name)),
        },
        setup: setup(connector.as_ref(), &config, figures),
        topics: figures.map(topics).unwrap_or_default(),
        operations: figures.map(operations).unwrap_or_default(),
        snapshots: Snapshots::of(
            &row.name,
            figures.map_or(&[][..], |it| &it.change_events.incremental_snapshots[..]),
        ),
        last_comparison: figures
            .and_then(|it| it.change_events.marks.last_comparison.as_ref())
            .map(comparison_text),
        comparison: step("Compare the topics with the tables", &["verify"], files),
        marked: figures.map_or(&[][..], |it| &it.change_events.marks.marked_tables[..]),
        config: folds(config, fleet.may_write),
    })
}

fn absent(refusal: &Refusal) -> Response {
    let (code, title) = match refusal {
        Refusal::Unknown(_) => (StatusCode::NOT_FOUND, "This connector does not exist"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "walpost is starting"),
    };
    (code, html(&Text::new(title, format!("<h1>{title}</h1>")))).into_response()
}

/// Returns a connector's configuration with placeholders resolved, or `None` if resolving fails or
/// takes over a second.
async fn resolve(herder: Herder, name: String) -> Option<Connector> {
    // While a config provider hangs, refreshes must not pile up threads.
    static RESOLVING: Mutex<()> = Mutex::const_new(());
    let resolving = async {
        let turn = RESOLVING.lock().await;
        let task = tokio::spawn(async move { (herder.connector(&name).await, turn).0 });
        task.await.ok()?.ok()
    };
    let (_, connector) = timeout(Duration::from_secs(1), resolving).await.ok()??;
    Some(connector)
}

fn setup(
    connector: Option<&Connector>,
    config: &EffectiveConfig,
    figures: Option<&ConnectorStatus>,
) -> Vec<(&'static str, String)> {
    let database = |db: &Database| {
        let hosts: Vec<_> = db.hosts.iter().map(ToString::to_string).collect();
        format!("{} on {}, as {}", db.dbname, hosts.join(", "), db.user)
    };
    let subscription = |topics: &Topics| match topics {
        Topics::Named(names) => names.join(", "),
        Topics::Matching(_) => format!(
            "matching {}",
            config.get("topics.regex").unwrap_or_default()
        ),
    };
    let mut facts = Vec::new();
    match connector {
        Some(Connector::Source(source)) => facts.extend([
            ("Database", database(&source.database)),
            ("Tables", tables(config)),
            ("Publication", source.publication.name.clone()),
            ("Slot", source.slot.name.clone()),
        ]),
        Some(Connector::Sink(sink)) => facts.extend([
            ("Subscription", subscription(&sink.topics)),
            ("Database", database(&sink.database)),
        ]),
        Some(Connector::Reconciliation(reconciliation)) => {
            facts.push(("Database", database(&reconciliation.database)));
            if let Some(read) = &reconciliation.read {
                facts.push(("Slot", read.slot.clone()));
                facts.push(("Topics", subscription(&read.topics)));
                facts.push(("Read model", database(&read.database)));
            }
        }
        None => facts.push((
            "Database",
            "unknown: the configuration cannot be resolved".to_owned(),
        )),
    }
    if let Some(figures) = figures {
        let status = figures
            .source
            .slot
            .as_ref()
            .and_then(|slot| slot.wal_status.clone());
        facts.extend(status.map(|status| ("WAL status", status)));
        facts.push(("Offsets", figures.offsets.clone()));
        facts.extend(
            figures
                .dead_letters
                .topic
                .clone()
                .map(|topic| ("Dead letters", topic)),
        );
    }
    facts.retain(|(_, value)| !value.is_empty());
    let redacted = |(name, value): (_, String)| (name, redact(&value).into_owned());
    facts.into_iter().map(redacted).collect()
}

fn tables(config: &EffectiveConfig) -> String {
    let list = |name: &str| config.get(name).filter(|list| !list.is_empty());
    let mut text = list("table.include.list").unwrap_or("all").to_owned();
    for (words, name) in [
        ("except", "table.exclude.list"),
        ("in schemas", "schema.include.list"),
        ("not in schemas", "schema.exclude.list"),
    ] {
        text.extend(list(name).map(|list| format!(", {words} {list}")));
    }
    text
}

fn topics(figures: &ConnectorStatus) -> Pairs {
    if let Some(lags) = &figures.sink.lag_records {
        let behind = |(topic, lag): (&String, &u64)| {
            (topic.clone(), format!("{} behind", many(*lag, "record")))
        };
        return lags.iter().map(behind).collect();
    }
    let topics = figures.topics.iter();
    topics
        .map(|(topic, it)| {
            (
                topic.clone(),
                format!("{} · {}", many(it.events, "event"), bytes(it.bytes)),
            )
        })
        .collect()
}

fn operations(figures: &ConnectorStatus) -> Pairs {
    let counted = |(operation, count): (&String, &u64)| (operation.clone(), many(*count, "record"));
    figures
        .change_events
        .operations
        .iter()
        .map(counted)
        .collect()
}

fn activity(recent: &[RecentActivity]) -> Vec<Activity> {
    let entry = |one: &RecentActivity| Activity {
        ago: Phrase::ago("", one.seconds_ago),
        title: sentence(&one.kind).trim_end_matches('.').to_owned(),
        detail: Some(one.text.clone()),
        runbook: one.runbook.clone(),
    };
    recent.iter().map(entry).collect()
}

/// Groups a connector's effective configuration into collapsible sections. Properties inherited
/// from the worker need `may_write`, because the REST API does not show them.
fn folds(config: EffectiveConfig, may_write: bool) -> Vec<Fold> {
    let fold = |id: &str, title: &str, pairs| Fold {
        id: id.to_owned(),
        title: title.to_owned(),
        pairs,
    };
    let mut folds = vec![fold("own", "Set in the connector", config.own)];
    if may_write && !config.inherited.is_empty() {
        folds.push(fold("inherited", "Set in the worker", config.inherited));
    }
    for (index, (title, pairs)) in config.defaults.into_iter().enumerate() {
        folds.push(fold(
            &format!("defaults-{index}"),
            &format!("Defaults: {title}"),
            pairs,
        ));
    }
    folds
}
