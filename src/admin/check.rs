//! `walpost check`: try all that `run` needs, change nothing, say what is wrong and what to do.

use std::time::Duration;

use crate::config::{
    Config, Connector, DeadLetters, SinkConnector, SnapshotMode, SourceConnector, Worker,
};
use crate::deadletter::Log;
use crate::error::Failure;
use crate::kafka::{Admin, ReadEnd};
use crate::offset::{Decision, OffsetStore, Policy, decide};
use crate::postgres::{ServerIdentity, Session, Transactional};
use crate::producer::{BatchSize, Producer};
use crate::publish::{self, ownership};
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
                look(&config.worker, source, kafka, &mut report).await;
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
    let standing = sink::standing(sink).await;
    let kafka_answers = standing.is_ok();
    report(
        "kafka",
        standing.map(|partitions| {
            let lag: u64 = partitions.iter().map(sink::Standing::lag).sum();
            format!("{} partitions, {lag} records to apply", partitions.len())
        }),
    );
    if kafka_answers {
        report("inbox memory", sink::memory(sink).await);
    }
    if kafka_answers && let Some(topics) = sink.errors.letters_in_use() {
        let log = Log::new(&sink.name, topics, &sink.producer);
        report("dead letters", dead_letters(&log, topics).await);
    }
    let db = match Transactional::connect(&sink.database, "check").await {
        Ok(db) => db,
        Err(failure) => return report("postgres", Err(failure)),
    };
    for (subject, outcome) in sink::check(&db, sink).await {
        report(subject, outcome);
    }
}

/// Looks at all that a source needs, with what is known of `kafka`.
pub(crate) async fn look(
    worker: &Worker,
    connector: &SourceConnector,
    kafka: Result<String, Failure>,
    report: &mut impl FnMut(&'static str, Result<String, Failure>),
) {
    let kafka_answers = kafka.is_ok();
    report("kafka", kafka);
    if kafka_answers && let Some(warning) = topic_creation_warning(connector).await {
        report("topics", Ok(warning));
    }
    let session = match Session::connect(&connector.database, "check").await {
        Ok(session) => session,
        Err(failure) => return report("postgres", Err(failure)),
    };
    if let Some(service) = session.service().await {
        report("service", Ok(service.name.to_owned()));
        if let Some(risk) = service.slot_risk(&connector.slot.name) {
            report("service", Ok(format!("warning: {risk}")));
        }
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
        true => ownership::look(&session, worker, connector, ReadEnd::HighWatermark)
            .await
            .ok(),
        false => None,
    };
    let connector = following.as_ref().unwrap_or(connector);
    match session.preflight(connector).await {
        Ok(preflight) if preflight.outdated.is_empty() => {
            report("database objects", Ok(preflight.summary()));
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
        report("dead letters", dead_letters(&log, topics).await);
    }
    if kafka_answers {
        report("start-up", decision(worker, connector, &session).await);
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

/// A warning if nothing creates missing topics. Brokers need not reveal their settings.
async fn topic_creation_warning(connector: &SourceConnector) -> Option<String> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    if connector.delivery.topic_creation.is_some() {
        return None;
    }
    let admin = Admin::start(&connector.delivery.producer, "walpost-check").ok()?;
    let settings = tokio::time::timeout(TIMEOUT, admin.broker_settings())
        .await
        .ok()?
        .ok()?;
    let enabled = settings.get("auto.create.topics.enable")?.value.as_ref()?;
    (enabled == "false").then(|| {
        "warning: the broker has auto.create.topics.enable=false, so a missing topic blocks delivery; \
         create the topics, or set topic.creation.default.partitions and \
         topic.creation.default.replication.factor"
            .to_owned()
    })
}

/// Whether the dead-letter topic is there; nothing is created.
async fn dead_letters(log: &Log, topics: &DeadLetters) -> Result<String, Failure> {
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
) -> Result<String, Failure> {
    let stored = match OffsetStore::open_existing(worker, connector).await? {
        Some(mut store) => store.load().await?,
        None => None,
    };
    // After the offset, which a running connector moves ahead of any earlier WAL position.
    let server = &session.identify_source(&connector.database).await?;
    let slot = session.slot(&connector.slot.name).await?;
    if server.in_recovery {
        publish::not_promoted(server, slot.as_ref(), stored.as_ref())?;
    }
    crate::offset::verify_takeover(connector, stored.as_ref(), slot.is_some())?;
    let slot = slot.map(publish::slot_facts);
    let mut facts = publish::server_facts(server);
    facts.past_timelines = publish::past_timelines(connector, server, stored.as_ref()).await?;
    let decision = decide(
        stored.as_ref(),
        slot.as_ref(),
        &facts,
        &Policy::of(connector),
    );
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
