//! `walpost check`: try all that `run` needs, change nothing, say what is wrong and what to do.

use std::sync::Arc;

use super::check_broker::{check_transaction_timeout, topic_creation_warning};
use super::check_topics::check_topics;
use super::recover::{check_comparison, stored_late_tables};
use crate::check_result::{Checks, Outcome, Subject};
use crate::config::internal::{Config, Connector, SinkConnector, SourceConnector};
use crate::config::{DeadLetters, SnapshotMode, Worker};
use crate::deadletter::Log;
use crate::dry_run::relay::{Likeness, RelayRows, RelaySample};
use crate::error::Failure;
use crate::kafka::{KeyPartitioner, ReadEnd};
use crate::offset::{Decision, OffsetStore, Policy};
use crate::postgres::{ServerIdentity, Session, Transactional};
use crate::producer::{BatchSize, Producer};
use crate::publish::{self, Facts, Recovery, ownership};
use crate::recovery::State;
use crate::sink;
use crate::source::{Replication, SYNCHRONOUS_STANDBY, SlotHolder, UNIDENTIFIED_HOLDER};

/// One line of the report.
#[derive(Debug)]
pub struct Finding {
    /// The connector it is about.
    pub connector: String,
    /// What was looked at.
    pub subject: &'static str,
    /// What was found.
    pub outcome: Result<String, Failure>,
}

pub(crate) async fn check_connectors(config: &Config) -> Vec<Checks> {
    let (worker, mut report) = (&config.worker, Vec::new());
    for connector in &config.connectors {
        let mut checks = Checks::new(connector.name());
        if let Some(converters) = connector.converters() {
            for outcome in crate::registry::check(converters).await {
                checks.add(Subject::SchemaRegistry, outcome);
            }
        }
        match connector {
            Connector::Source(source) => {
                checks.add(Subject::Kafka, probe(worker, source).await);
                check_source(worker, source, &mut checks).await;
                if !checks.has_failed(Subject::Kafka) && !checks.has_failed(Subject::Postgres) {
                    check_relay_records(source, &mut checks).await;
                    check_topics(worker, source, &mut checks).await;
                }
            }
            Connector::Sink(sink) => check_sink(sink, &mut checks).await,
            Connector::Reconciliation(it) => crate::reconcile::check(it, &mut checks).await,
        }
        report.push(checks);
    }
    report
}

/// Only warns: the differences may have been accepted.
async fn check_relay_records(source: &SourceConnector, checks: &mut Checks) {
    let Some(rows) = RelayRows::of(source) else {
        return;
    };
    let sample = RelaySample::read(source, &rows, &[]).await;
    let comparison = sample.compare(KeyPartitioner::of(&source.delivery.producer));
    match &comparison.likeness {
        different @ Likeness::Different(_) => checks.warn(Subject::Records, different),
        other => checks.add(Subject::Records, other.to_string()),
    }
    for warning in comparison.warnings() {
        checks.warn(Subject::Records, warning);
    }
    if let Some(doubt) = comparison.marker {
        checks.warn(Subject::Records, doubt);
    }
}

async fn check_sink(sink: &SinkConnector, checks: &mut Checks) {
    let lags = sink::partition_lags(sink).await.map(|partitions| {
        let lag: u64 = partitions.iter().map(sink::PartitionLag::lag).sum();
        format!("{} partitions, {lag} records to apply", partitions.len())
    });
    let kafka_answers = lags.is_ok();
    checks.add(Subject::Kafka, lags);
    if kafka_answers {
        let retention = sink::check_inbox_retention(sink).await;
        checks.add(Subject::InboxRetention, retention);
    }
    if kafka_answers && let Some(topics) = sink.errors.letters_in_use() {
        let log = Log::new(&sink.name, topics, &sink.producer);
        checks.add(Subject::DeadLetters, dead_letters(&log, topics, true).await);
    }
    let db = match Transactional::connect(&sink.database, "check").await {
        Ok(db) => db,
        Err(failure) => return checks.add(Subject::Postgres, Outcome::Failed(failure)),
    };
    if kafka_answers {
        checks.add(Subject::Topics, sink::check_topics(&db, sink).await);
    }
    if kafka_answers && !checks.has_failed(Subject::Topics) {
        match sink::check_records(sink).await {
            Ok(warnings) => {
                for warning in warnings {
                    checks.warn(Subject::Records, warning);
                }
            }
            Err(failure) => checks.add(Subject::Records, Outcome::NotChecked(failure.to_string())),
        }
    }
    sink::check(&db, sink, checks).await;
}

/// Checks all that a source needs. `checks` already has the result of [`probe`].
pub(crate) async fn check_source(
    worker: &Worker,
    connector: &SourceConnector,
    checks: &mut Checks,
) {
    let kafka_answers = !checks.has_failed(Subject::Kafka);
    if kafka_answers {
        if let Some(warning) = topic_creation_warning(connector).await {
            checks.warn(Subject::Topics, warning);
        }
        check_transaction_timeout(connector, checks).await;
    }
    let session = match Session::open(&connector.database, "check").await {
        Ok(session) => session,
        Err(failure) => return checks.add(Subject::Postgres, Outcome::Failed(failure)),
    };
    let service = session.service().await;
    if let Some(service) = service {
        checks.add(Subject::Service, service.name.to_owned());
        if let Some(risk) = service.slot_risk(&connector.slot.name) {
            checks.warn(Subject::Service, risk);
        }
    }
    if connector.slot.failover
        && let Some(risk) = session.failover_slot_risk(service).await
    {
        checks.warn(Subject::Failover, risk);
    }
    let server = session.identify_source(&connector.database).await;
    checks.add(Subject::Postgres, server.map(|it| describe(&session, &it)));
    let connector = &connector.at(session.host());
    let replication = Replication::open(&connector.database).await;
    let opened = replication.map(|_| "opened a replication connection".to_owned());
    checks.add(Subject::Replication, opened);
    if let Ok(true) = session.would_be_synchronous_standby().await {
        checks.warn(Subject::SynchronousReplication, SYNCHRONOUS_STANDBY);
    }
    let following = match kafka_answers {
        true => {
            ownership::resolve_stored_renames(&session, worker, connector, ReadEnd::HighWatermark)
                .await
                .ok()
        }
        false => None,
    };
    let connector = following.as_ref().unwrap_or(connector);
    for outcome in session.preflight_outcomes(connector).await {
        checks.add(Subject::DatabaseObjects, outcome);
    }
    if kafka_answers {
        checks.add(
            Subject::Offsets,
            OffsetStore::check_location(worker, connector).await,
        );
    }
    if kafka_answers && let Some(topics) = connector.errors.letters_in_use() {
        let log = Log::new(&connector.name, topics, &connector.delivery.producer);
        let outcome = dead_letters(&log, topics, topics.by_aggregate).await;
        checks.add(Subject::DeadLetters, outcome);
    }
    if connector.recovery.mark_statement.is_some() || connector.recovery.unsent_condition.is_some()
    {
        let outcome = crate::mark::check(&session, connector).await;
        checks.add(Subject::Marking, outcome);
    }
    if kafka_answers && connector.recovery.reads_topics() {
        let outcome = check_comparison(&session, connector).await;
        checks.add(Subject::Comparison, outcome);
    }
    if kafka_answers {
        let outcome = decision(worker, connector, &session, checks).await;
        checks.add(Subject::Startup, outcome);
    } else if connector.snapshot.mode != SnapshotMode::NoData
        && let Ok(None) = session.slot(&connector.slot.name).await
        && let Err(failure) = session.check_snapshot(connector).await
    {
        checks.add(Subject::Startup, Outcome::Failed(failure));
    }
}

fn describe(session: &Session, server: &ServerIdentity) -> String {
    format!(
        "{} {}, version {}, database {}, timeline {}, wal at {}",
        if server.in_recovery {
            "standby"
        } else {
            "primary"
        },
        session.host(),
        server.version,
        server.database,
        server.timeline,
        server.wal_position
    )
}

/// Whether a broker answers.
pub(crate) async fn probe(worker: &Worker, connector: &SourceConnector) -> Result<String, Failure> {
    let options = publish::producer_options(worker, connector, BatchSize::default());
    Producer::open(&options)?.probe().await?;
    Ok("connected to a broker".to_owned())
}

/// Whether the dead-letter topic, and the audit topic if `audited`, can be used; nothing is created.
async fn dead_letters(log: &Log, topics: &DeadLetters, audited: bool) -> Result<String, Failure> {
    log.validate(audited).await?;
    Ok(match log.exists().await? {
        true => format!("topic {:?} exists", topics.topic),
        false => format!("would create topic {:?}", topics.topic),
    })
}

/// What `run` would do now.
async fn decision(
    worker: &Worker,
    connector: &SourceConnector,
    session: &Session,
    checks: &mut Checks,
) -> Result<Outcome, Failure> {
    let facts = Facts::read(worker, connector, session).await?;
    facts.verify(connector)?;
    let policy = Policy::for_source(connector);
    let decision = facts.decide(&policy);
    let late_tables = stored_late_tables(&Arc::new(connector.clone()), &facts);
    let recovery = Recovery::plan(session, &facts, (&policy, &decision), &late_tables, None);
    if let Some(recovery) = recovery.await? {
        let reason = recovery.reason.clone();
        let recovered = recovery.dry_run(session, &late_tables).await?;
        let rows = recovered.report.count(State::Missing);
        let text = format!("{reason}; would recover {rows} rows, then stream");
        return Ok(Outcome::Warning(text));
    }
    if let Decision::Create { snapshot: true } | Decision::SnapshotAgain { .. } = decision {
        session.check_snapshot(connector).await?;
    }
    Ok(Outcome::Passed(match decision {
        Decision::Stop(failure) => return Err(failure),
        Decision::Create { snapshot } => return Ok(Outcome::WouldCreateSlot { snapshot }),
        Decision::Adopt { at } => {
            format!("would stream from the slot's confirmed LSN, {}", at.lsn())
        }
        Decision::Resume { at, .. } => format!("would resume from {}", at.lsn()),
        Decision::Wait { holder } => {
            if let SlotHolder::Unidentified = session.verify_holder(connector).await? {
                checks.warn(Subject::Startup, UNIDENTIFIED_HOLDER);
            }
            format!("would wait as standby: the slot is in use by {holder}")
        }
        Decision::SnapshotAgain { reason, .. } => {
            format!("would start the snapshot again: {reason}")
        }
        Decision::Done => "nothing left to do in snapshot.mode=initial_only".to_owned(),
    }))
}
