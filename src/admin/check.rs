//! `walpost check`: try all that `run` needs, change nothing, say what is wrong and what to do.

use std::sync::Arc;

use super::check_broker::{NOT_CHECKED, topic_creation_warning, transaction_timeout};
use super::check_topics::check_topics;
use super::recover::{check_comparison, stored_late_tables};
use crate::config::{
    Config, Connector, DeadLetters, RecoveryOptions, SinkConnector, SnapshotMode, SourceConnector,
    Worker,
};
use crate::deadletter::Log;
use crate::error::Failure;
use crate::kafka::ReadEnd;
use crate::offset::{Decision, OffsetStore, Policy};
use crate::postgres::{ServerIdentity, Session, Transactional};
use crate::producer::{BatchSize, Producer};
use crate::publish::{self, Facts, Recovery, ownership};
use crate::recovery::State;
use crate::sink;
use crate::source::{Preflight, Replication, SYNCHRONOUS_STANDBY, SlotHolder, UNIDENTIFIED_HOLDER};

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

/// Looks at everything; each finding stands by itself.
pub async fn check(config: &Config) -> Vec<Finding> {
    let mut findings = Vec::new();
    for connector in &config.connectors {
        let mut report = |subject, outcome| {
            findings.push(Finding {
                connector: connector.name().to_owned(),
                subject,
                outcome,
            });
        };
        if let Some(converters) = connector.converters() {
            for outcome in crate::registry::check(converters).await {
                report("schema registry", outcome);
            }
        }
        match connector {
            Connector::Source(source) => {
                let kafka = probe(&config.worker, source).await;
                let options = config.definition.recovery_options(source);
                let mut is_reachable = true;
                let mut note = |subject, outcome: Result<_, _>| {
                    is_reachable &= outcome.is_ok() || !matches!(subject, "kafka" | "postgres");
                    report(subject, outcome);
                };
                look(&config.worker, source, &options, kafka, &mut note).await;
                if is_reachable {
                    for (subject, text) in check_topics(&config.worker, source).await {
                        report(subject, Ok(text));
                    }
                }
            }
            Connector::Sink(sink) => look_at_sink(sink, &mut report).await,
            Connector::Reconciliation(reconciliation) => {
                for (subject, outcome) in crate::reconcile::check(reconciliation).await {
                    report(subject, outcome);
                }
            }
        }
    }
    findings
}

async fn look_at_sink(
    sink: &SinkConnector,
    report: &mut impl FnMut(&'static str, Result<String, Failure>),
) {
    let standing = sink::partition_lags(sink).await;
    let kafka_answers = standing.is_ok();
    report(
        "kafka",
        standing.map(|partitions| {
            let lag: u64 = partitions.iter().map(sink::PartitionLag::lag).sum();
            format!("{} partitions, {lag} records to apply", partitions.len())
        }),
    );
    if kafka_answers {
        report("inbox memory", sink::describe_inbox_retention(sink).await);
    }
    if kafka_answers && let Some(topics) = sink.errors.letters_in_use() {
        let log = Log::new(&sink.name, topics, &sink.producer);
        report("dead letters", dead_letters(&log, topics, true).await);
    }
    let db = match Transactional::connect(&sink.database, "check").await {
        Ok(db) => db,
        Err(failure) => return report("postgres", Err(failure)),
    };
    if kafka_answers {
        let topics = sink::check_topics(&db, sink).await;
        let is_readable = topics.is_ok();
        report("topics", topics);
        if is_readable {
            match sink::check_records(sink).await {
                Ok(warnings) => {
                    for warning in warnings {
                        report("records", Ok(format!("warning: {warning}")));
                    }
                }
                Err(failure) => report("records", Ok(format!("{NOT_CHECKED}{failure}"))),
            }
        }
    }
    for (subject, outcome) in sink::check(&db, sink).await {
        report(subject, outcome);
    }
}

/// Looks at all that a source needs, with what is known of `kafka`.
pub(crate) async fn look(
    worker: &Worker,
    connector: &SourceConnector,
    options: &RecoveryOptions,
    kafka: Result<String, Failure>,
    report: &mut impl FnMut(&'static str, Result<String, Failure>),
) {
    let kafka_answers = kafka.is_ok();
    report("kafka", kafka);
    if kafka_answers && let Some(warning) = topic_creation_warning(connector).await {
        report("topics", Ok(warning));
    }
    if kafka_answers {
        for outcome in transaction_timeout(connector).await {
            report("transactions", outcome);
        }
    }
    let session = match Session::connect(&connector.database, "check").await {
        Ok(session) => session,
        Err(failure) => return report("postgres", Err(failure)),
    };
    let service = session.service().await;
    if let Some(service) = service {
        report("service", Ok(service.name.to_owned()));
        if let Some(risk) = service.slot_risk(&connector.slot.name) {
            report("service", Ok(format!("warning: {risk}")));
        }
    }
    if connector.slot.failover
        && let Some(risk) = session.failover_slot_risk(service).await
    {
        report("failover", Ok(format!("warning: {risk}")));
    }
    let server = session.identify_source(&connector.database).await;
    report("postgres", server.map(|server| describe(&session, &server)));
    let connector = &connector.at(session.host());
    let replication = Replication::connect(&connector.database).await;
    report(
        "replication",
        replication.map(|_| "opened a replication connection".to_owned()),
    );
    if let Ok(true) = session.would_be_synchronous_standby().await {
        report(
            "synchronous replication",
            Ok(format!("warning: {SYNCHRONOUS_STANDBY}")),
        );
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
    match session.preflight(connector).await {
        Ok(mut preflight) if preflight.outdated.is_empty() => {
            let is_warning = |note: &mut String| note.starts_with(Preflight::WARNING);
            let warnings: Vec<String> = preflight.notes.extract_if(.., is_warning).collect();
            report("database objects", Ok(preflight.summary()));
            for warning in warnings {
                report("database objects", Ok(warning));
            }
        }
        Ok(Preflight {
            outdated: failures, ..
        })
        | Err(failures) => {
            for failure in failures {
                report("database objects", Err(failure));
            }
        }
    }
    if kafka_answers {
        report("offsets", OffsetStore::survey(worker, connector).await);
    }
    if kafka_answers && let Some(topics) = connector.errors.letters_in_use() {
        let log = Log::new(&connector.name, topics, &connector.delivery.producer);
        report(
            "dead letters",
            dead_letters(&log, topics, topics.by_aggregate).await,
        );
    }
    if options.mark_statement.is_some() || options.unsent_condition.is_some() {
        let outcome = crate::mark::check(&session, connector, options).await;
        report("marking", outcome);
    }
    if kafka_answers && options.reads_topics() {
        report(
            "comparison",
            check_comparison(&session, connector, options).await,
        );
    }
    if kafka_answers {
        report(
            "start-up",
            decision(worker, connector, options, &session).await,
        );
    } else if connector.snapshot.mode != SnapshotMode::NoData
        && let Ok(None) = session.slot(&connector.slot.name).await
        && let Err(failure) = session.check_snapshot(connector).await
    {
        report("start-up", Err(failure));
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
    options: &RecoveryOptions,
    session: &Session,
) -> Result<String, Failure> {
    let facts = Facts::read(worker, connector, session).await?;
    facts.verify(connector)?;
    let policy = Policy::of(connector);
    let decision = facts.decide(&policy);
    let late_tables = stored_late_tables(&Arc::new(connector.clone()), options.clone(), &facts);
    let recovery = Recovery::plan(session, &facts, (&policy, &decision), &late_tables, None);
    if let Some(recovery) = recovery.await? {
        let reason = recovery.reason.clone();
        let recovered = recovery.dry_run(session, &late_tables).await?;
        let rows = recovered.report.count(State::Missing);
        return Ok(format!(
            "warning: {reason}; would recover {rows} rows, then stream"
        ));
    }
    if let Decision::Create { snapshot: true } | Decision::SnapshotAgain { .. } = decision {
        session.check_snapshot(connector).await?;
    }
    match decision {
        Decision::Stop(failure) => Err(failure),
        Decision::Create { snapshot: true } => {
            Ok("would create the slot, publish the existing rows, then stream".to_owned())
        }
        Decision::Create { snapshot: false } => Ok("would create the slot and stream".to_owned()),
        Decision::Adopt { at } => Ok(format!(
            "would stream from the slot's confirmed LSN, {}",
            at.lsn()
        )),
        Decision::Resume { at, .. } => Ok(format!("would resume from {}", at.lsn())),
        Decision::Wait { holder } => {
            let waits = format!("would wait as standby: the slot is in use by {holder}");
            Ok(match session.verify_holder(connector).await? {
                SlotHolder::Unidentified => format!("{waits}; warning: {UNIDENTIFIED_HOLDER}"),
                SlotHolder::None | SlotHolder::SameConnector => waits,
            })
        }
        Decision::SnapshotAgain { reason, .. } => {
            Ok(format!("would start the snapshot again: {reason}"))
        }
        Decision::Done => Ok("nothing left to do in snapshot.mode=initial_only".to_owned()),
    }
}
