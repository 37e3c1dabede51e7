//! The checks of `walpost run`, applied by the same code and without producing.

use std::collections::HashSet;
use std::time::Duration;

use super::causes::Cause;
use super::changed_defaults;
use super::report::Report;
use super::topics::Topics;
use crate::common::check_result::{Checks, Outcome, Subject};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::record::{Now, Origin, Record};
use crate::config::{SnapshotMode, SourceConnector, TopicCreation, Worker};
use crate::producer::{BatchSize, Producer, producer_options};
use crate::publish::check::{check_source, probe};
use crate::records::{Poison, PoisonCause};

/// Well below the timeout of the temporary slot's walsender, which gets no status updates meanwhile.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);

/// Fails if `run` would not start. Reports the changed defaults, and the checks that were skipped for lack of an
/// ACL, since shadow may have other credentials than `run`.
pub(super) async fn startup(
    worker: &Worker,
    connector: &SourceConnector,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut checks = Checks::new(&connector.name);
    if let Err(failure) = crate::registry::verify_access(&connector.routing.converters).await {
        checks.add(Subject::SchemaRegistry, Outcome::Failed(failure));
    }
    checks.add(Subject::Kafka, probe(worker, connector).await);
    if let Some((session, source, start)) = check_source(worker, connector, &mut checks).await {
        let facts = start.map(|start| start.facts);
        changed_defaults::check_source(worker, &session, &source, facts.as_ref(), &mut checks)
            .await;
    }
    let mut failures = Vec::new();
    let unchecked = &mut report.unchecked;
    for (subject, outcome) in checks.results {
        match outcome {
            Outcome::Warning(notice) if subject == Subject::ChangedDefault => {
                report.changed_defaults.push(notice);
            }
            Outcome::Passed(_) | Outcome::Noted(_) | Outcome::WouldRun(_) | Outcome::Warning(_) => {
            }
            Outcome::WouldCreateSlot { .. } => {
                let slot = &connector.slot.name;
                warn!(
                    LogCode::SlotMissing,
                    "slot {slot:?} does not exist, so walpost {outcome}"
                );
                unchecked.push(format!(
                    "whether a new slot {slot:?} starts where the live connector stops"
                ));
            }
            Outcome::NotChecked(text) => unchecked.push(text.to_string()),
            Outcome::Failed(failure) if failure.is_about_rights() => {
                unchecked.push(format!("{}: {failure}", subject.label()));
            }
            Outcome::Failed(failure) => failures.push(failure),
        }
    }
    if failures.is_empty() {
        Ok(())
    } else {
        Err(crate::publish::combine_failures(failures).within("walpost run would not start"))
    }
}

/// A difference if `run` would not simply continue the live connector's stream.
pub(super) fn snapshot_difference(connector: &SourceConnector) -> Option<Cause> {
    let cause = match connector.snapshot.mode {
        SnapshotMode::InitialOnly => {
            "with snapshot.mode=initial_only, walpost would stop instead of streaming"
        }
        SnapshotMode::Always => "with snapshot.mode=always, walpost would publish all rows again",
        SnapshotMode::Initial | SnapshotMode::NoData | SnapshotMode::WhenNeeded => return None,
    };
    Some(Cause::new(
        format!("snapshot: {cause}"),
        "snapshot.mode=initial",
    ))
}

/// A producer that checks records and sends none.
pub(super) struct RecordChecks {
    producer: Producer,
    prepared: HashSet<String>,
}

impl RecordChecks {
    pub(super) fn open(worker: &Worker, connector: &SourceConnector) -> Result<Self, Failure> {
        let mut options = producer_options(worker, connector, BatchSize::default());
        options.delivery.exactly_once = None;
        // Without a group walpost creates no topic, and forbids the broker to.
        options.delivery.topic_creation = Some(TopicCreation { groups: Vec::new() });
        let mut producer = Producer::open(&options)?;
        producer.precheck_records();
        Ok(Self {
            producer,
            prepared: HashSet::new(),
        })
    }

    /// Why the record could not be produced. A topic that does not exist yet has no limits.
    pub(super) async fn rejection(
        &mut self,
        record: &Record<'_>,
        origin: Origin,
        topics: &Topics,
    ) -> Result<Option<Poison>, Failure> {
        if topics.exists(&record.topic) {
            self.prepare(record).await?;
        }
        let reason = self.producer.rejection_reason(record);
        Ok(reason.map(|reason| Poison {
            cause: PoisonCause::Unpublishable,
            reason: format!("produce to topic {:?}: {reason}", record.topic),
            event_id: record.event_id(),
            table: None,
            column: None,
            remedy: None,
            lsn: origin.lsn,
        }))
    }

    async fn prepare(&mut self, record: &Record<'_>) -> Result<(), Failure> {
        if self.prepared.contains(&*record.topic)
            && !self.producer.needs_lookup(record, Now::read())
        {
            return Ok(());
        }
        let lookup = self.producer.prepare_for(record);
        let topic = &record.topic;
        tokio::time::timeout(LOOKUP_TIMEOUT, lookup)
            .await
            .map_err(|_| {
                Failure::retriable(format!("look up topic {topic:?}: timed out"))
                    .coded(LogCode::KafkaUnreachable)
            })??;
        self.prepared.insert(topic.to_string());
        Ok(())
    }
}
