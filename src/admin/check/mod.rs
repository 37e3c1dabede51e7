//! `walpost check`: try all that `run` needs, change nothing, say what is wrong and what to do.
//!
//! It predicts the next start, with the exceptions below.
//!
//! It fails although a start would not exit at once:
//!
//! - Postgres, Kafka or the schema registry is unavailable, or an ACL is missing. A start retries and delivers
//!   nothing.
//! - A killed process has left a Kafka transaction open for over 70 s. A start aborts it, but `check` must wait.
//! - The publication does not send a selected table, or a rename has left an include entry without a table.
//! - The slot has changes from a time without the publication, and nothing is delivered yet. No retry gets past them.
//! - A table has an incomplete key, or a rule does not hide its column. The start stops at the table's next change.
//! - Marking, a recovery or verification that the file sets lacks a requirement. It streams without that feature.
//! - A row that `snapshot.method=incremental` reads is poison. Only that table's snapshot would fail.
//!
//! It passes although a start can stop:
//!
//! - Another process holds the slot. A copy would spill to the server's disk, and the holder reports its own events.
//! - No slot or WAL sender is free, or walpost would count as a synchronous standby, so no copy can be read.
//! - The event lies beyond 30 s of reading or 100,000 rows of a snapshot. The result is `SKIP`, with how far it got.
//! - The event follows a gap. Only the recovery decides where the stream resumes.
//! - A recovery is tried again once the events before its gap are delivered, and depends on that delivery.
//! - A table, a topic or an Avro schema does not exist yet, or `check` lacks a permission that a start does not need.
//! - Another process holds a port of `listeners`. It may be the process that the deployment replaces.
//! - The broker rejects a record for another reason than its topic's settings, or the waiting events exceed a limit
//!   of the dead-letter queue. `check` produces no record.
//! - `apply.statement` fails for a waiting event. Running it would lock the application's rows.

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
