//! `walpost check`: try all that `run` needs, change nothing, say what is wrong and what to do.

mod changes;
mod database;
mod events;
pub(crate) mod order;
pub(crate) mod snapshot;
mod topics;

use crate::common::check_result::{Checks, Outcome, Subject};
use crate::common::text::counted;
use crate::config::{Config, Connector, OffsetStorage, SinkConnector, SourceConnector, Worker};
use crate::deadletter::Log;
use crate::dry_run::changed_defaults;
use crate::dry_run::relay::{Likeness, RelayRows, RelaySample};
use crate::kafka::sample::Samples;
use crate::kafka::{Inspector, KeyPartitioner};
use crate::postgres::Transactional;
use crate::publish::check::{check_dead_letters, probe};
use crate::sink;
use crate::start::listing_in;
use crate::verify::outbox::outbox_tables;
use changes::check_change_events;
use database::check_database;
use events::{CheckedSource, check_start_and_events};
use order::check_recovery_order;
use topics::{check_topics, topics_of_rows};

/// Checks every connector. The steps of each finding name the files of its connector. Only a command may call
/// this, because it must have the thread to itself.
pub(crate) async fn check_connectors(config: &Config) -> Vec<Checks> {
    let mut report = Vec::new();
    for connector in &config.connectors {
        config.definition.files_of(connector).assign_to_thread();
        report.push(check_connector(&config.worker, connector).await);
    }
    report
}

async fn check_connector(worker: &Worker, connector: &Connector) -> Checks {
    let mut checks = Checks::new(connector.name());
    if let Some(converters) = connector.converters() {
        for outcome in crate::registry::check(converters).await {
            checks.add(Subject::SchemaRegistry, outcome);
        }
    }
    match connector {
        Connector::Source(source) => check_for_production(worker, source, &mut checks).await,
        Connector::Sink(sink) => check_sink(sink, &mut checks).await,
        Connector::Reconciliation(it) => crate::reconcile::check(it, &mut checks).await,
    }
    checks
}

/// Checks that a source would start, and warns about what would hurt it later.
async fn check_for_production(worker: &Worker, source: &SourceConnector, checks: &mut Checks) {
    // Managed services limit new connections, so all questions go through the same clients.
    let has_offsets_topic = matches!(worker.offsets, OffsetStorage::Topic(_));
    let of_worker = has_offsets_topic.then_some(&worker.client);
    let clients = of_worker.into_iter().chain([&source.delivery.producer]);
    let _held: Vec<_> = clients
        .flat_map(Inspector::open)
        .map(|it| it.hold())
        .collect();
    checks.add(Subject::Kafka, probe(worker, source).await);
    if !checks.has_failed(Subject::Kafka)
        && let Ok(inspector) = Inspector::open(&source.delivery.producer)
    {
        checks.warn_if_found(Subject::Kafka, inspector.check_brokers().await);
    }
    let Some(CheckedSource {
        session,
        source,
        facts,
        mut topics,
    }) = Box::pin(check_start_and_events(worker, source, checks)).await
    else {
        return;
    };
    changed_defaults::check_source(worker, &session, &source, facts.as_ref(), checks).await;
    let tables = outbox_tables(&session, &source).await;
    let tables = tables.unwrap_or_else(|failure| {
        let text = failure
            .diagnostic()
            .within("the rows and columns of the outbox tables");
        checks.add(Subject::DatabaseObjects, Outcome::not_checked(text));
        Vec::new()
    });
    if let Err(failure) = check_database(&session, &source, &tables, checks).await {
        checks.add(Subject::WalRetention, Outcome::not_checked(&failure));
    }
    if source.change_events.is_none() {
        check_recovery_order(&session, &source, &tables, checks).await;
    } else {
        let earlier = facts.as_ref().map(listing_in).unwrap_or_default();
        match check_change_events(&session, &source, &earlier, checks).await {
            Ok(named) => topics.extend(named),
            Err(failure) => checks.add(Subject::Records, Outcome::not_checked(&failure)),
        }
    }
    if !checks.has_failed(Subject::Kafka) {
        let sampled = check_relay_records(&source, checks).await;
        topics.extend(topics_of_rows(&session, &source, &tables, checks).await);
        check_topics(worker, &source, topics, sampled, checks).await;
    }
}

/// Only warns: the differences may have been accepted. Returns the keys that it has sampled.
async fn check_relay_records(source: &SourceConnector, checks: &mut Checks) -> Samples {
    let Some(rows) = RelayRows::of(source) else {
        return Samples::new();
    };
    let sample = RelaySample::read(source, &rows, &[]).await;
    let comparison = sample.compare(KeyPartitioner::of(&source.delivery.producer));
    match &comparison.likeness {
        different @ Likeness::Different(_) => checks.warn(Subject::Records, different.to_string()),
        identical @ Likeness::Identical(_) => checks.add(Subject::Records, identical.to_string()),
        unproven @ Likeness::NotProven(_) => {
            let text = format!("a match with the old relay's records is {unproven}");
            checks.add(Subject::Records, Outcome::not_checked(text));
        }
    }
    for warning in comparison.warnings() {
        checks.warn(Subject::Records, warning);
    }
    if let Some(doubt) = comparison.marker {
        checks.warn(Subject::Records, doubt.to_string());
    }
    sample.keys
}

async fn check_sink(sink: &SinkConnector, checks: &mut Checks) {
    let lags = sink::partition_lags(sink).await.map(|partitions| {
        let lag: u64 = partitions.iter().map(sink::PartitionLag::lag).sum();
        let partitions = counted(partitions.len(), "partition", "partitions");
        format!(
            "{partitions}, {} to apply",
            counted(lag, "record", "records")
        )
    });
    let kafka_answers = lags.is_ok();
    checks.add(Subject::Kafka, lags);
    if kafka_answers {
        let retention = sink::check_inbox_retention(sink).await;
        checks.add(Subject::InboxRetention, retention);
    }
    if kafka_answers && let Some(topics) = sink.errors.letters_in_use() {
        let log = Log::new(&sink.name, topics, &sink.producer);
        checks.add(
            Subject::DeadLetters,
            check_dead_letters(&log, topics, true).await,
        );
    }
    if let Some(warning) = sink::order_warning(sink) {
        checks.warn(Subject::DeadLetters, warning);
    }
    let db = match Transactional::connect(&sink.database, "check").await {
        Ok(db) => db,
        Err(failure) => return checks.add(Subject::Postgres, Outcome::Failed(failure)),
    };
    if kafka_answers && let Err(failure) = sink::check_topics(&db, sink, checks).await {
        checks.add(Subject::Topics, Outcome::Failed(failure));
    }
    if kafka_answers && !checks.has_failed(Subject::Topics) {
        match sink::check_records(sink).await {
            Ok(outcomes) => {
                for outcome in outcomes {
                    checks.add(Subject::Records, outcome);
                }
            }
            Err(failure) => checks.add(Subject::Records, Outcome::not_checked(&failure)),
        }
    }
    sink::check(&db, sink, checks).await;
    changed_defaults::check_sink(&db, sink, checks).await;
    if checks.results.iter().all(|(_, it)| it.failure().is_none()) {
        sink::check_backlog(sink, checks).await;
    }
}
