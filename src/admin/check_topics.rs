//! The part of `walpost check` that looks at the existing topics of a source.

use std::collections::{BTreeMap, BTreeSet};

use super::partitioner::{Evidence, KeySample, sample_keys};
use crate::check_result::{Checks, Outcome, Subject};
use crate::config::internal::{SourceConnector, TransformKind};
use crate::config::{OffsetStorage, Place, Worker};
use crate::error::Failure;
use crate::kafka::{Inspector, KeyPartitioner, Leaders};
use crate::outbox::{routed_topic, router_of};
use crate::postgres::Session;
use crate::recovery::{may_publish_to, outbox_tables};

const MAX_SAMPLED_TOPICS: usize = 20;
/// Beyond this, the round trips of a transaction to one broker dominate its latency.
const MANY_PARTITIONS_PER_BROKER: usize = 16;

/// No result is a failure, because delivery does not depend on them.
pub(super) async fn check_topics(
    worker: &Worker,
    connector: &SourceConnector,
    checks: &mut Checks,
) {
    let topics = match Topics::find(worker, connector).await {
        Ok(topics) => topics,
        Err(failure) => return checks.add(Subject::Partitioner, not_checked(&failure)),
    };
    for outcome in topics.partitioner_findings(connector).await {
        checks.add(Subject::Partitioner, outcome);
    }
    if let Some(text) = topics.transaction_latency(connector) {
        checks.add(Subject::Transactions, text);
    }
}

fn not_checked(failure: &Failure) -> Outcome {
    Outcome::NotChecked(format!("the partitioner of existing records: {failure}"))
}

/// Whether a topic's keys fit the configured partitioner, in the order of the report.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    Yes,
    Unknown,
    No,
}

/// The connector's topics that exist.
struct Topics {
    leaders: Leaders,
    /// No row named a topic, so these are all whose names the routing could produce.
    is_guessed: bool,
}

impl Topics {
    async fn find(worker: &Worker, connector: &SourceConnector) -> Result<Self, Failure> {
        let admin = Inspector::open(&connector.delivery.producer)?;
        let mut leaders = admin.topics().await?;
        // Streaming does not need the SELECT privilege.
        let named = topics_of_rows(connector).await.unwrap_or_default();
        leaders.retain(|topic, _| match named.is_empty() {
            true => may_publish_to(connector, topic) && !is_storage_topic(worker, topic),
            false => named.contains(topic),
        });
        Ok(Self {
            leaders,
            is_guessed: named.is_empty(),
        })
    }

    fn caveat(&self) -> &'static str {
        match self.is_guessed {
            true => {
                " (without outbox rows, topics are found by name and may not be the connector's)"
            }
            false => "",
        }
    }

    /// One finding for each group of topics with the same result.
    async fn partitioner_findings(&self, connector: &SourceConnector) -> Vec<Outcome> {
        let partitioned = self.leaders.iter().filter(|(_, leaders)| leaders.len() > 1);
        let mut topics: Vec<String> = partitioned.map(|(topic, _)| topic.clone()).collect();
        if topics.is_empty() || has_partition_column(connector) {
            return Vec::new();
        }
        let omitted = topics.split_off(topics.len().min(MAX_SAMPLED_TOPICS)).len();
        let producer = &connector.delivery.producer;
        let samples = match sample_keys(producer, &topics).await {
            Ok(samples) => samples,
            Err(failure) => return vec![not_checked(&failure)],
        };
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
                Fit::Unknown => Outcome::NotChecked(text),
                Fit::No => Outcome::Warning(text),
            }
        });
        let omitted = (omitted > 0)
            .then(|| Outcome::NotChecked(format!("the partitioner of {omitted} further topics")));
        findings.chain(omitted).collect()
    }

    fn transaction_latency(&self, connector: &SourceConnector) -> Option<String> {
        connector.delivery.exactly_once.as_ref()?;
        let mut by_broker = BTreeMap::<i32, usize>::new();
        for leader in self.leaders.values().flatten() {
            *by_broker.entry(*leader).or_default() += 1;
        }
        let most = by_broker.into_values().max()?;
        (most > MANY_PARTITIONS_PER_BROKER).then(|| {
            format!(
                "one broker leads {most} partitions of the topics, and exactly-once latency grows \
                 with each partition that a transaction writes; for lower latency, deliver at least \
                 once and deduplicate with the inbox, or split the outbox{}",
                self.caveat()
            )
        })
    }
}

/// `None` if the sample shows nothing.
fn judge(sample: &KeySample, configured: KeyPartitioner) -> Option<(Fit, String)> {
    let (evidence, name) = (sample.evidence(), configured.name());
    Some(match evidence.partitioner() {
        None if evidence == Evidence::Nothing => return None,
        Some(found) if found == configured => (Fit::Yes, format!("{evidence}, as configured")),
        Some(found) => (
            Fit::No,
            format!(
                "{evidence}, but the connector uses {name}, so keys would change partition and lose \
                 their order; set producer.override.partitioner={}",
                found.name()
            ),
        ),
        None if sample.fits(configured) => (Fit::Yes, format!("{evidence}; {name} fits them")),
        None => (
            Fit::No,
            format!(
                "{evidence}; {name} puts some in another partition, so let consumers catch up \
                 before the connector takes over from another producer"
            ),
        ),
    })
}

/// The topics of some rows of each outbox table.
async fn topics_of_rows(connector: &SourceConnector) -> Result<BTreeSet<String>, Failure> {
    let session = Session::open(&connector.database, "check").await?;
    let mut topics = BTreeSet::new();
    for table in outbox_tables(&session, connector).await? {
        let values = session.sample_routing_values(&table).await?;
        for (schema, name) in table.sent_names() {
            let routed = |value: &String| routed_topic(connector, schema, name, value);
            topics.extend(values.iter().filter_map(routed));
            if router_of(connector, schema, name).is_ok_and(|it| it.options.route_by.is_empty()) {
                topics.extend(routed(&String::new()));
            }
        }
    }
    Ok(topics)
}

fn has_partition_column(connector: &SourceConnector) -> bool {
    connector.routing.transforms.iter().any(|transform| {
        matches!(&transform.kind, TransformKind::EventRouter(router)
            if router.placements.iter().any(|one| one.place == Place::Partition))
    })
}

fn is_storage_topic(worker: &Worker, topic: &str) -> bool {
    matches!(&worker.offsets, OffsetStorage::Topic(offsets) if offsets.name == topic)
        || (worker.cluster.as_ref()).is_some_and(|cluster| cluster.states.name == topic)
}
