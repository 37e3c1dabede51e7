//! The part of `walpost check` that looks at the topics of a source.

use std::collections::{BTreeMap, BTreeSet};

use crate::common::check_result::{Checks, Outcome, Subject, name_topics};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::text::counted;
use crate::config::{
    ChangeTransform, OffsetStorage, Place, SourceConnector, TransformKind, Worker,
};
use crate::kafka::sample::{Evidence, KeySample, Samples, sample_keys};
use crate::kafka::{
    Inspector, KeyPartitioner, Leaders, RequestError, TransportKind, TransportMode, spawn_detached,
};
use crate::postgres::Session;
use crate::producer::{BatchSize, probe_auto_transport, producer_options};
use crate::publish::check::broker::{check_creation_allowed, settings, topic_creation_warning};
use crate::records::{routed_topic, router_of};
use crate::source::ComparedTable;
use crate::verify::outbox::{may_publish_to, sample_routing_values};

const MAX_SAMPLED_TOPICS: usize = 20;
/// Beyond this, librdkafka's requests to one broker dominate the latency.
const MANY_PARTITIONS_PER_BROKER: usize = 16;

/// No result is a failure, because the connector would start. Events have `named` some topics, and
/// the keys of some are already `sampled`.
pub(super) async fn check_topics(
    worker: &Worker,
    connector: &SourceConnector,
    named: BTreeSet<String>,
    sampled: Samples,
    checks: &mut Checks,
) {
    let topics = match Topics::find(worker, connector, named).await {
        Ok(topics) => topics,
        Err(failure) => {
            return checks.add(Subject::Topics, Outcome::not_checked(&failure));
        }
    };
    if let Some(outcome) = topics.creation(connector).await {
        checks.add(Subject::Topics, outcome);
    }
    if !topics.hidden.is_empty() {
        let text = format!(
            "{}: no DESCRIBE ACL, or no leader",
            name_topics(&topics.hidden)
        );
        checks.add(Subject::Topics, Outcome::not_checked(text));
    }
    checks.warn_if_found(Subject::Topics, topics.rejected_truncates(connector).await);
    let is_exactly_once = connector.delivery.exactly_once.is_some();
    checks.warn_of_single_replicas(&topics.unreplicated, is_exactly_once);
    for outcome in topics.partitioner_findings(connector, sampled).await {
        checks.add(Subject::Partitioner, outcome);
    }
    if let Some(advice) = topics.latency_advice(worker, connector).await {
        let subject = if is_exactly_once {
            Subject::Transactions
        } else {
            Subject::Topics
        };
        checks.add(subject, Outcome::Noted(advice));
    }
}

/// The value of `skipped.operations` that also skips truncates.
fn skipped_with_truncates(connector: &SourceConnector) -> String {
    let routing = &connector.routing;
    let operations = [
        ("c", routing.insert_events),
        ("u", routing.update_events),
        ("d", routing.delete_events),
        ("t", false),
    ];
    let skipped = operations.into_iter().filter(|(_, is_sent)| !is_sent);
    Vec::from_iter(skipped.map(|(letter, _)| letter)).join(",")
}

fn not_checked(failure: &Failure) -> Outcome {
    Outcome::not_checked(
        failure
            .diagnostic()
            .within("the partitioner of existing records"),
    )
}

/// Whether a topic's keys fit the configured partitioner, in the order of the report.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    Yes,
    Unknown,
    No,
    /// They fit the partitioner of this name instead.
    Other(&'static str),
}

/// The connector's topics.
struct Topics {
    /// Of those that exist.
    leaders: Leaders,
    /// No row named a topic, so these are all whose names the routing could produce.
    is_guessed: bool,
    missing: Vec<String>,
    /// Neither available nor certainly missing.
    hidden: Vec<String>,
    /// Also its offsets and dead-letter topics.
    unreplicated: Vec<String>,
}

impl Topics {
    async fn find(
        worker: &Worker,
        connector: &SourceConnector,
        named: BTreeSet<String>,
    ) -> Result<Self, Failure> {
        let admin = Inspector::open(&connector.delivery.producer)?;
        let mut leaders = admin.topics().await?;
        let is_guessed = named.is_empty();
        leaders.retain(|topic, _| {
            if is_guessed {
                may_publish_to(connector, topic) && !is_storage_topic(worker, topic)
            } else {
                named.contains(topic)
            }
        });
        // A listing also omits the topics without an ACL or a leader.
        let mut unlisted = named;
        unlisted.retain(|topic| !leaders.contains_key(topic));
        let found = spawn_detached(move || -> Result<_, RequestError> {
            let missing = admin.missing_topics(&unlisted.iter().map(String::as_str).collect())?;
            unlisted.retain(|topic| !missing.contains(topic));
            Ok((
                missing,
                Vec::from_iter(unlisted),
                admin.unreplicated_topics()?,
            ))
        });
        let found = found
            .await
            .map_err(|_| Failure::internal("look up the topics"))?;
        let (missing, hidden, mut unreplicated) =
            found.map_err(|error| error.failure("look up the topics"))?;
        let letters = connector.errors.letters_in_use();
        unreplicated.retain(|topic| {
            leaders.contains_key(topic)
                || is_storage_topic(worker, topic)
                || connector.own_offset_topic.as_ref() == Some(topic)
                || letters.is_some_and(|it| it.topic == *topic || it.audit_topic() == *topic)
        });
        Ok(Self {
            leaders,
            is_guessed,
            missing,
            hidden,
            unreplicated,
        })
    }

    /// Whether the topics exist, or will be created. `None` if there is nothing to report.
    async fn creation(&self, connector: &SourceConnector) -> Option<Outcome> {
        let warning = topic_creation_warning(connector).await;
        let is_ours = connector.delivery.topic_creation.is_some();
        if self.missing.is_empty() {
            return warning.map(|warning| {
                if is_ours || self.leaders.is_empty() {
                    Outcome::warning(warning)
                } else {
                    Outcome::Passed(
                    "the broker creates none, so create each further topic before its first event"
                        .to_owned(),
                )
                }
            });
        }
        let missing = format!("events need the missing {}", name_topics(&self.missing));
        if let Some(warning) = warning {
            return Some(Outcome::warning(warning.within(&missing)));
        }
        let is_created = is_ours
            || settings(connector)
                .await
                .is_some_and(|it| it.auto_create_topics == Some(true));
        Some(if is_created {
            match check_creation_allowed(connector, &self.missing).await {
                Ok(()) => Outcome::Passed(format!("{missing}, which will be created")),
                Err(failure) => Outcome::not_checked(failure.diagnostic().within(&missing)),
            }
        } else {
            Outcome::not_checked(format!(
                "{missing}; whether the broker creates topics needs DESCRIBE_CONFIGS on the cluster"
            ))
        })
    }

    async fn rejected_truncates(
        &self,
        connector: &SourceConnector,
    ) -> Result<Option<Diagnostic>, Failure> {
        const ATTEMPT: &str = "look for compacted topics, which reject truncates";
        let producer = &connector.delivery.producer;
        if !connector.publishes_truncates() {
            return Ok(None);
        }
        let topics: Vec<String> = self.leaders.keys().cloned().collect();
        let admin = Inspector::open(producer)?;
        let settings = admin.settings_of_topics(&topics).await;
        let settings = settings.map_err(|error| error.failure(ATTEMPT))?;
        let has_unknown = settings.iter().any(|it| it.cleanup_policy.is_none());
        let compacted = topics
            .into_iter()
            .zip(settings)
            .filter_map(|(topic, it)| it.is_compacted()?.then_some(topic));
        let compacted: Vec<String> = compacted.collect();
        if compacted.is_empty() && has_unknown {
            return Err(Failure::config(format!(
                "{ATTEMPT}: grant DESCRIBE_CONFIGS on the topics"
            )));
        }
        Ok((!compacted.is_empty()).then(|| {
            Diagnostic::new(format!(
                "a truncate has no key, so it is poison in the compacted {}{}",
                name_topics(&compacted),
                self.caveat()
            ))
            .step(Step::setting(
                "Skip truncates",
                "skipped.operations",
                &skipped_with_truncates(connector),
            ))
        }))
    }

    fn caveat(&self) -> &'static str {
        if self.is_guessed {
            " (without rows, topics are found by name and may not be the connector's)"
        } else {
            ""
        }
    }

    /// One finding for each group of topics with the same result.
    async fn partitioner_findings(
        &self,
        connector: &SourceConnector,
        mut samples: Samples,
    ) -> Vec<Outcome> {
        let partitioned = self.leaders.iter().filter(|(_, leaders)| leaders.len() > 1);
        let mut topics: Vec<String> = partitioned.map(|(topic, _)| topic.clone()).collect();
        if topics.is_empty() || has_partition_column(connector) {
            return Vec::new();
        }
        let omitted = topics.split_off(topics.len().min(MAX_SAMPLED_TOPICS)).len();
        let producer = &connector.delivery.producer;
        samples.retain(|topic, _| topics.contains(topic));
        topics.retain(|topic| !samples.contains_key(topic));
        if !topics.is_empty() {
            match sample_keys(producer, &topics).await {
                Ok(further) => samples.extend(further),
                Err(failure) => return vec![not_checked(&failure)],
            }
        }
        let mut groups = BTreeMap::<_, Vec<String>>::new();
        for (topic, sample) in samples {
            let result = match sample {
                Ok(sample) => judge(&sample, KeyPartitioner::of(producer)),
                Err(_) => Some((Fit::Unknown, "sampling keys needs the READ ACL".to_owned())),
            };
            if let Some(result) = result {
                groups.entry(result).or_default().push(topic);
            }
        }
        let findings = groups.iter().map(|((fit, text), topics)| {
            let text = format!("{}: {text}{}", topics.join(", "), self.caveat());
            match fit {
                Fit::Yes => Outcome::Passed(text),
                Fit::Unknown => Outcome::not_checked(text),
                Fit::No => Outcome::warning(Diagnostic::new(text).detail(
                    "Let consumers catch up before the connector takes over from another producer.",
                )),
                Fit::Other(name) => Outcome::warning(Diagnostic::new(text).step(Step::setting(
                    "Keep the keys in their partitions",
                    "producer.override.partitioner",
                    name,
                ))),
            }
        });
        let omitted = (omitted > 0).then(|| {
            Outcome::not_checked(format!(
                "the partitioner of {}",
                counted(omitted, "further topic", "further topics")
            ))
        });
        findings.chain(omitted).collect()
    }

    /// Advice for a connector that would send to many partitions with librdkafka.
    async fn latency_advice(
        &self,
        worker: &Worker,
        connector: &SourceConnector,
    ) -> Option<Diagnostic> {
        let mut by_broker = BTreeMap::<i32, usize>::new();
        for leader in self.leaders.values().flatten() {
            *by_broker.entry(*leader).or_default() += 1;
        }
        let most = by_broker.into_values().max()?;
        let mode = TransportMode::of(&connector.delivery);
        if most <= MANY_PARTITIONS_PER_BROKER
            || mode == TransportMode::Fixed(TransportKind::Batching)
        {
            return None;
        }
        let options = producer_options(worker, connector, BatchSize::default());
        let advice = Diagnostic::new(format!(
            "one broker leads {most} partitions of the topics, and librdkafka sends a request for each{}",
            self.caveat()
        ));
        Some(match Box::pin(probe_auto_transport(options)).await.ok()?.kind {
            TransportKind::Batching if mode == TransportMode::Auto => return None,
            TransportKind::Batching => advice.step(Step::setting(
                "For lower latency, let walpost choose the transport",
                "producer.override.transport",
                "auto",
            )),
            TransportKind::Librdkafka if connector.delivery.exactly_once.is_none() => return None,
            TransportKind::Librdkafka if connector.change_events.is_some() => {
                advice.detail("For lower latency, deliver at least once.")
            }
            TransportKind::Librdkafka => advice.detail(
                "For lower latency, deliver at least once and deduplicate with the inbox, or split the outbox.",
            ),
        })
    }
}

/// `None` if the sample shows nothing.
fn judge(sample: &KeySample, configured: KeyPartitioner) -> Option<(Fit, String)> {
    let evidence = sample.evidence();
    let name = configured.name();
    Some(match evidence.partitioner() {
        None if evidence == Evidence::Nothing => return None,
        Some(found) if found == configured => (Fit::Yes, format!("{evidence}, as configured")),
        Some(found) => (
            Fit::Other(found.name()),
            format!(
                "{evidence}, but the connector uses {name}, so keys would change partition and lose \
                 their order"
            ),
        ),
        None if sample.fits(configured) => (Fit::Yes, format!("{evidence}; {name} fits them")),
        None => (
            Fit::No,
            format!("{evidence}; {name} puts some in another partition"),
        ),
    })
}

/// The topics of some rows of each outbox table.
pub(super) async fn topics_of_rows(
    session: &Session,
    connector: &SourceConnector,
    tables: &[ComparedTable],
    checks: &mut Checks,
) -> BTreeSet<String> {
    let mut topics = BTreeSet::new();
    for table in tables {
        // Streaming does not need the SELECT privilege.
        let sampled = sample_routing_values(session, connector, table).await;
        let values = sampled.unwrap_or_else(|failure| {
            let text = failure.diagnostic().within("the topics of existing rows");
            checks.add(Subject::Topics, Outcome::not_checked(text));
            Vec::new()
        });
        for name in table.sent_names() {
            let routed = |value: &String| routed_topic(connector, name, value);
            topics.extend(values.iter().filter_map(routed));
            if router_of(connector, name).is_ok_and(|it| it.options.route_by.is_empty()) {
                topics.extend(routed(&String::new()));
            }
        }
    }
    // A row with any other name is poison, and needs no topic.
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    topics.retain(|topic: &String| (1..=249).contains(&topic.len()) && topic.bytes().all(is_legal));
    topics
}

fn has_partition_column(connector: &SourceConnector) -> bool {
    let mut transforms = connector.routing.transforms.iter();
    transforms.any(|transform| match &transform.kind {
        TransformKind::EventRouter(router) => {
            let mut placements = router.placements.iter();
            placements.any(|one| one.place == Place::Partition)
        }
        kind => matches!(kind, TransformKind::Change(ChangeTransform::Partition(_))),
    })
}

fn is_storage_topic(worker: &Worker, topic: &str) -> bool {
    matches!(&worker.offsets, OffsetStorage::Topic(offsets) if offsets.name == topic)
        || worker
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.states.name == topic)
}
