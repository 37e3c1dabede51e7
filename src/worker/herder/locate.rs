//! The web UI's search for an event. A process runs one search at a time, on a separate thread.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;

use super::letters::resolved;
use super::offsets::run_local_on_thread;
use super::{Herder, REQUEST_TIMEOUT, Refusal};
use crate::admin::locate::{Located, locate};
use crate::admin::verify::SlotUse;
use crate::common::error::Failure;
use crate::common::record::wall_clock_ms;
use crate::config::{Config, Connector, Definition, SinkConnector, SourceConnector, Topics};
use crate::sink::partition_lags;
use crate::verify::outbox::{EventQuery, may_publish_to};

const TIME_LIMIT: Duration = Duration::from_secs(30);

/// How soon a client must repeat its request to rejoin an unfinished event search, which can
/// outlast an HTTP connection.
const REPEAT_WITHIN: Duration = Duration::from_secs(3);

const MAX_TARGET_BYTES: usize = 1024;

/// Makes Postgres cancel a query when the client disconnects, on servers that can detect a
/// disconnect.
const END_WITH_CLIENT: &str = "DO $$ BEGIN SET client_connection_check_interval = 500; \
                               EXCEPTION WHEN OTHERS THEN NULL; END $$";

/// The result of a search for events by id or key.
pub(crate) struct EventSearchResult {
    /// The configuration of the source and the sinks that were searched.
    pub(crate) config: Config,
    pub(crate) events: Vec<Located>,
    /// Messages that explain why some connectors were not searched.
    pub(crate) omissions: Vec<String>,
    /// When the search began, in milliseconds since the Unix epoch.
    pub(crate) began_ms: i64,
}

/// Holds an unfinished event search between requests, with the time at which its last request
/// ended. The mutex is locked while a request waits for the search.
pub(super) type Searches = Arc<Mutex<Option<(Search, Instant)>>>;

/// A running event search, which is cancelled when this value is dropped.
pub(super) struct Search {
    question: (String, EventQuery),
    task: AbortOnDropHandle<Result<EventSearchResult, Refusal>>,
    _cancel: DropGuard,
}

impl Herder {
    /// Finds events in a source and its sinks; `name` is the source or one of the sinks. Returns
    /// `None` if the search is still running. A prompt call with the same arguments then rejoins
    /// the search.
    pub(crate) async fn locate(
        &self,
        name: &str,
        query: EventQuery,
    ) -> Result<Option<EventSearchResult>, Refusal> {
        let text = &query.text;
        if text.is_empty() || text.len() > MAX_TARGET_BYTES || text.contains('\0') {
            let text = format!("an id or key must have 1 to {MAX_TARGET_BYTES} bytes, and no NUL");
            return Err(Refusal::Invalid(text));
        }
        let Ok(mut unfinished) = self.searches.try_lock() else {
            let text = "another search is running; try again in a few seconds";
            return Err(Refusal::Exists(text.to_owned()));
        };
        let question = (name.to_owned(), query);
        let mut search = match unfinished.take() {
            Some((it, since)) if it.question == question && since.elapsed() < REPEAT_WITHIN => it,
            _ => self.start_search(question)?,
        };
        match timeout(REQUEST_TIMEOUT, &mut search.task).await {
            Ok(Ok(found)) => found.map(Some),
            Ok(Err(error)) => Err(Failure::internal("search").caused_by(error).into()),
            Err(_) => {
                *unfinished = Some((search, Instant::now()));
                Ok(None)
            }
        }
    }

    fn start_search(&self, question: (String, EventQuery)) -> Result<Search, Refusal> {
        let (name, query) = question.clone();
        let own = self.definition_of(&name)?;
        let others = self.names()?.into_iter().filter(|other| *other != name);
        let others: Vec<_> = others
            .filter_map(|name| self.definition_of(&name).ok())
            .collect();
        let cancel = CancellationToken::new();
        let _cancel = cancel.clone().drop_guard();
        let task = tokio::spawn(run_local_on_thread(move || async move {
            let work = cancel.run_until_cancelled(search(&own, &others, &query));
            let ended = timeout(TIME_LIMIT, work).await.ok().flatten();
            ended.unwrap_or_else(|| {
                Err(Failure::retriable(format!(
                    "timed out after {} s; \"walpost locate\" has no time limit",
                    TIME_LIMIT.as_secs()
                )))
            })
        }));
        Ok(Search {
            question,
            task: AbortOnDropHandle::new(task),
            _cancel,
        })
    }
}

async fn search(
    own: &Definition,
    others: &[Definition],
    query: &EventQuery,
) -> Result<EventSearchResult, Failure> {
    let began_ms = wall_clock_ms();
    let own = resolved(own).await?;
    let mut configs = Vec::new();
    let mut omissions = Vec::new();
    for other in others {
        let written = other.connector();
        match resolved(other).await {
            Ok(config) => configs.push(config),
            Err(_) if other.is_supported() || written.class().is_empty() => {
                omissions.push(format!("{} has an invalid configuration", written.name()));
            }
            Err(_) => {}
        }
    }
    let mut config = source_and_sinks(own, configs).await?;
    config.connectors.iter_mut().for_each(limit_queries);
    let events = match locate(&config, query, SlotUse::Never).await {
        // A sink's outage must not hide what the source knows.
        Err(failure) if config.connectors.len() > 1 => {
            omissions.push(format!("sinks were not searched: {failure}"));
            config.connectors.truncate(1);
            locate(&config, query, SlotUse::Never).await?
        }
        events => events?,
    };
    Ok(EventSearchResult {
        config,
        events,
        omissions,
        began_ms,
    })
}

/// Selects the connectors to search, the source first. If `own` is a source, adds the sinks that
/// may consume its topics. If `own` is a sink, adds its outbox source, and fails unless there is
/// exactly one.
async fn source_and_sinks(mut own: Config, mut others: Vec<Config>) -> Result<Config, Failure> {
    match own.connectors.first().cloned() {
        Some(Connector::Source(source)) => {
            let all = others.into_iter().flat_map(|other| other.connectors);
            let is_fed = |it: &Connector| matches!(it, Connector::Sink(sink) if feeds(&source, &sink.topics));
            own.connectors.extend(all.filter(is_fed));
            Ok(own)
        }
        Some(Connector::Sink(sink)) => {
            let topics = current_topics(&sink).await;
            others.retain(|other| match &other.connectors[..] {
                [Connector::Source(source)] => source.has_event_ids() && feeds(source, &topics),
                _ => false,
            });
            match (others.pop(), others.is_empty()) {
                (Some(mut source), true) => {
                    source.connectors.push(Connector::Sink(sink));
                    Ok(source)
                }
                (Some(_), false) => Err(Failure::config(
                    "several sources may publish to this sink's topics; search on the page of the event's source",
                )),
                (None, _) => Err(Failure::config(
                    "the search finds only outbox events, and this worker has no outbox connector for the sink's topics",
                )
                .detail(
                    "If the sink reads change events, they have no event id; run \"walpost verify\" with the \
                     source's file to compare its topics with its tables.",
                )
                .detail(
                    "If it reads an outbox of another process, run \"walpost locate\" with the files of \
                     the source and the sink.",
                )),
            }
        }
        _ => Err(Failure::config(
            "a reconciliation has no events; search on the page of its source",
        )),
    }
}

/// The sink's subscription, with a pattern replaced by the topics that it matches if those are known.
async fn current_topics(sink: &SinkConnector) -> Topics {
    if let Topics::Matching(_) = sink.topics
        && let Ok(partitions) = partition_lags(sink).await
        && !partitions.is_empty()
    {
        return Topics::Named(partitions.into_iter().map(|lag| lag.topic).collect());
    }
    sink.topics.clone()
}

fn feeds(source: &SourceConnector, topics: &Topics) -> bool {
    match topics {
        Topics::Named(topics) => topics.iter().any(|topic| may_publish_to(source, topic)),
        Topics::Matching(_) => true,
    }
}

/// Sets query timeouts on `connector`, so that Postgres ends the queries of a cancelled search.
fn limit_queries(connector: &mut Connector) {
    match connector {
        Connector::Source(source) => {
            let limit = format!("SET statement_timeout = {}", TIME_LIMIT.as_millis());
            let statements = &mut Arc::make_mut(source).database.initial_statements;
            statements.extend([limit, END_WITH_CLIENT.to_owned()]);
        }
        Connector::Sink(sink) => Arc::make_mut(sink).database.query_timeout = REQUEST_TIMEOUT,
        Connector::Reconciliation(_) => {}
    }
}
