//! Topics before their first record: found, created, or refused with a name and a remedy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::Producer as _;

use super::client::Client;
use super::rules::Rules;
use crate::config::{KafkaProperties, TopicCreation, TopicGroup};
use crate::error::{Class, Failure};
use crate::kafka::{
    Admin, Leaders, NotCreated, Plan, describe, detached, failed_with, find, list_topics, look,
    verdict,
};

/// How long a broker that creates topics by itself may take.
const AUTO_CREATION: Duration = Duration::from_secs(5);

/// For so long a partition that was not there is believed not to be there.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// After this many lookups, which together took this long, one request lists all topics of the
/// cluster. That response can be large, so connectors with few topics never ask for it.
const LIST_AFTER: (usize, Duration) = (8, Duration::from_millis(100));

/// How long that listing is used.
const LISTING_AGE: Duration = Duration::from_secs(10);

/// What is known of the topics of this run.
pub(super) struct Topics {
    /// Number of partitions, and when they were counted.
    partitions: BTreeMap<String, (i32, Instant)>,
    lookup_time: Duration,
    listing: Option<(Leaders, Instant)>,
    creation: Option<TopicCreation>,
    admin_properties: KafkaProperties,
    client_id: String,
    admin: Option<Admin>,
    pub(super) rules: Rules,
}

impl Topics {
    pub(super) fn new(
        creation: Option<TopicCreation>,
        admin_properties: KafkaProperties,
        client_id: String,
        rules: Rules,
    ) -> Self {
        Self {
            partitions: BTreeMap::new(),
            lookup_time: Duration::ZERO,
            listing: None,
            creation,
            admin_properties,
            client_id,
            admin: None,
            rules,
        }
    }

    /// Number of partitions of a topic that has been prepared.
    pub(super) fn partitions(&self, topic: &str) -> Option<i32> {
        self.partitions
            .get(topic)
            .map(|&(partitions, _)| partitions)
    }

    /// Whether a topic has to be prepared again: it had no such partition when it was last looked
    /// at, and may have grown since.
    pub(super) fn outgrown(&mut self, topic: &str, partition: i32) -> bool {
        let beyond = |&(partitions, counted): &(i32, Instant)| {
            partition >= partitions && counted.elapsed() > LOOK_AGAIN
        };
        let outgrown = self.partitions.get(topic).is_some_and(beyond);
        if outgrown {
            self.partitions.remove(topic);
        }
        outgrown
    }

    /// Finds the topic, or sees to it that it comes to be. The look goes through the producer, so
    /// that it knows the topic's partitions before the first record arrives. Returns their leaders.
    pub(super) async fn prepare(
        &mut self,
        topic: &str,
        producer: &Client,
    ) -> Result<Vec<i32>, Failure> {
        let began = Instant::now();
        let (leaders, at) = match self.listed(topic, producer).await {
            Some(listed) => listed,
            None => (self.find_or_create(topic, producer).await?, Instant::now()),
        };
        self.lookup_time += began.elapsed();
        let counted = (leaders.len() as i32, at);
        self.partitions.insert(topic.to_owned(), counted);
        Ok(leaders)
    }

    async fn listed(&mut self, topic: &str, producer: &Client) -> Option<(Vec<i32>, Instant)> {
        let (lookups, time) = LIST_AFTER;
        if self.listing.is_none() && self.partitions.len() >= lookups && self.lookup_time >= time {
            let client = Arc::clone(producer.client());
            let listed = detached(move || list_topics(client.client()).unwrap_or_default());
            let mut listed = listed.await.unwrap_or_default();
            // A second lookup of a topic is for new partitions, and needs fresh metadata.
            listed.retain(|name, _| !self.partitions.contains_key(name));
            self.listing = Some((listed, Instant::now()));
        }
        let (listed, at) = self.listing.as_mut()?;
        if at.elapsed() > LISTING_AGE {
            listed.clear();
        }
        Some((listed.remove(topic)?, *at))
    }

    async fn find_or_create(
        &mut self,
        topic: &str,
        producer: &Client,
    ) -> Result<Vec<i32>, Failure> {
        let patience = match self.creation {
            Some(_) => Duration::ZERO,
            None => AUTO_CREATION,
        };
        let found = match Self::find(topic, producer, patience).await? {
            Some(leaders) => leaders,
            None => {
                let Some(group) = self.group(topic)? else {
                    return Err(failed_with(
                        &format!("produce to topic {topic:?}"),
                        Code::UnknownTopic,
                    ));
                };
                self.create(topic, &group).await?;
                Self::find(topic, producer, AUTO_CREATION)
                    .await?
                    .ok_or_else(|| {
                        Failure::retriable(format!(
                            "create topic {topic:?}: it has not appeared yet"
                        ))
                    })?
            }
        };
        Ok(found)
    }

    async fn find(
        topic: &str,
        producer: &Client,
        patience: Duration,
    ) -> Result<Option<Vec<i32>>, Failure> {
        let client = Arc::clone(producer.client());
        let name = topic.to_owned();
        let look = move || look(client.client(), &name);
        find(topic, producer.trouble(), patience, look).await
    }

    /// The first group that takes the topic.
    fn group(&self, topic: &str) -> Result<Option<TopicGroup>, Failure> {
        let Some(creation) = &self.creation else {
            return Ok(None);
        };
        for group in &creation.groups {
            let any = |expressions: &[fancy_regex::Regex]| -> Result<bool, Failure> {
                for expression in expressions {
                    if expression.is_match(topic).map_err(|error| {
                        Failure::config(format!(
                            "match topic {topic:?} against topic.creation.{}",
                            group.name
                        ))
                        .caused_by(error)
                    })? {
                        return Ok(true);
                    }
                }
                Ok(false)
            };
            let included = group.include.is_empty() || any(&group.include)?;
            if included && !any(&group.exclude)? {
                return Ok(Some(group.clone()));
            }
        }
        Ok(None)
    }

    /// Asks for the rules of a topic. Returns the largest batch that it takes, where it says so.
    pub(super) async fn learn_rules(&mut self, topic: &str) -> Result<Option<usize>, Failure> {
        let admin = self.take_admin()?;
        Ok(self.rules.learn(topic, self.admin.insert(admin)).await)
    }

    fn take_admin(&mut self) -> Result<Admin, Failure> {
        match self.admin.take() {
            Some(admin) => Ok(admin),
            None => Admin::start(&self.admin_properties, &self.client_id),
        }
    }

    async fn create(&mut self, topic: &str, group: &TopicGroup) -> Result<(), Failure> {
        let admin = self.take_admin()?;
        let plan = Plan {
            topic,
            partitions: group.partitions,
            replication_factor: group.replication_factor,
            settings: &group.settings,
        };
        let created = admin.create(&plan).await;
        let admin = self.admin.insert(admin);
        match created {
            Ok(()) => {
                tracing::info!(topic, group = group.name, "created the topic");
                Ok(())
            }
            Err(error) => Err(not_created(&plan, group, &error, admin)),
        }
    }
}

fn not_created(plan: &Plan<'_>, group: &TopicGroup, error: &NotCreated, admin: &Admin) -> Failure {
    let code = error.code;
    let by = format!("topic.creation.{}", group.name);
    let attempt = format!("create topic {:?} by {by}", plan.topic);
    match code {
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => {
            Failure::retriable(format!(
                "{attempt}: {}; grant CREATE on the topic or the cluster to the principal of the \
                 worker's own properties, or create the topic yourself",
                describe(code)
            ))
            .about_rights()
        }
        // The name comes from the event.
        Code::InvalidTopic => Failure::poison(plan.failure(&attempt, &by, error).to_string()),
        _ => match (admin.trouble().hopeless(), verdict(code).0) {
            (Some((cause, text)), Class::Retriable) => {
                failed_with(&format!("{attempt}: connect to Kafka: {text}"), cause)
            }
            _ => plan.failure(&attempt, &by, error),
        },
    }
}
