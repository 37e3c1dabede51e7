//! The worker's settings.

use std::path::PathBuf;
use std::time::Duration;

use super::problem::Findings;
use super::properties::WORKER;
use super::settings::{Settings, View};
use super::validated::{ClusterTopics, Listener, OffsetStorage, StorageTopic, Worker, Writers};
use super::{kafka, rest, value};

/// Reads the worker's settings, merged from connector files, worker file and environment.
pub(super) fn read(settings: &Settings, findings: &mut Findings) -> Worker {
    let view = settings.view("", &WORKER);
    let listeners = listeners(settings);
    Worker {
        group_id: view.text("group.id"),
        offsets: offsets(settings, findings),
        cluster: cluster(settings),
        flush_interval: flush_interval(&view, findings),
        shutdown_timeout: view.millis("task.shutdown.graceful.timeout.ms"),
        https: listeners
            .iter()
            .any(|listener| listener.tls)
            .then(|| rest::https(settings, findings))
            .flatten(),
        login: rest::login(settings, findings),
        listeners,
        advertised_host: view.optional("rest.advertised.host.name"),
        advertised_port: Some(view.number("rest.advertised.port")).filter(|port| *port > 0),
        writers: match view.choice("rest.write") {
            "all" => Writers::All,
            "localhost" => Writers::Localhost,
            _ => Writers::Local,
        },
        client: kafka::client(settings, findings),
        familiar_metrics: view.flag("metrics.compatibility"),
        topic_creation: view.flag("topic.creation.enable"),
        exactly_once: view.choice("exactly.once.source.support") == "enabled",
    }
}

fn offsets(settings: &Settings, findings: &mut Findings) -> OffsetStorage {
    let view = settings.view("", &WORKER);
    if let Some(file) = view.optional("offset.storage.file.filename") {
        if settings.get("offset.storage.topic").is_some() {
            findings.problem(
                settings.origin_of("offset.storage.file.filename"),
                "offset.storage.file.filename",
                "contradicts offset.storage.topic: offsets are stored in one place; remove one of \
                 the two",
            );
        }
        return OffsetStorage::File(PathBuf::from(file));
    }
    OffsetStorage::Topic(storage(settings, "offset"))
}

fn cluster(settings: &Settings) -> Option<ClusterTopics> {
    let topic = |stem| Some(storage(settings, stem)).filter(|topic| !topic.name.trim().is_empty());
    Some(ClusterTopics {
        configs: topic("config")?,
        states: topic("status")?,
    })
}

/// `<stem>.storage.*`.
fn storage(settings: &Settings, stem: &str) -> StorageTopic {
    let prefix = format!("{stem}.storage.");
    let view = settings.view("", &WORKER);
    let own = ["topic", "partitions", "replication.factor", "file.filename"];
    let factor = format!("{prefix}replication.factor");
    StorageTopic {
        name: view.text(&format!("{prefix}topic")),
        partitions: match stem {
            // Only one keeps the order in which connectors are changed.
            "config" => 1,
            _ => view.number(&format!("{prefix}partitions")),
        },
        replication_factor: view.configured(&factor).map(|_| view.number(&factor)),
        settings: settings
            .below(&prefix)
            .filter(|(name, _)| !own.contains(name) && *name != "cleanup.policy")
            .map(|(name, setting)| (name.to_owned(), setting.value.clone()))
            .collect(),
    }
}

/// `listeners`, or its old form `rest.host.name` and `rest.port`.
pub(super) fn listeners(settings: &Settings) -> Vec<Listener> {
    let view = settings.view("", &WORKER);
    let old = ["rest.host.name", "rest.port"]
        .iter()
        .any(|name| settings.get(name).is_some());
    if old && settings.get("listeners").is_none() {
        return vec![Listener {
            host: view.text("rest.host.name"),
            port: view.number("rest.port"),
            tls: false,
        }];
    }
    value::listeners(&view.text("listeners")).unwrap_or_default()
}

/// In Connect and Debezium Server, 0 asks for a commit after every batch.
fn flush_interval(view: &View<'_>, findings: &mut Findings) -> Duration {
    const NAME: &str = "offset.flush.interval.ms";
    let interval = view.millis(NAME);
    if !interval.is_zero() {
        return interval;
    }
    view.warn(NAME, "0 counts as 50 ms; remove it", findings);
    Duration::from_millis(50)
}
