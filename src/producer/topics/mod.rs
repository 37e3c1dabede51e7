//! Looks up or creates each topic before its first record. Errors name the topic and a remedy.

mod batch_limits;
mod bulk_creation;
mod compressed;
pub(super) mod limits;
pub(super) mod preparing;
pub(super) mod retention;
mod rules;
mod violation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::Producer as _;

use super::client::Client;
use super::client::transport::lookup_settings;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::record::Record;
use crate::config::{KafkaProperties, TopicCreation, TopicGroup};
use crate::kafka::{
    Creation, Inspector, Leaders, RequestError, Settings, TopicSpec, describe, failed_with,
    find_topic, list_topics, spawn_detached,
};
use batch_limits::TopicBatchLimits;
use bulk_creation::create_missing;
use retention::Retention;
use rules::Rules;

/// How long to wait for a topic that is being created.
const CREATION_TIMEOUT: Duration = Duration::from_secs(5);

/// A lookup of this age no longer justifies rejecting a record.
const MAX_LOOKUP_AGE: Duration = Duration::from_secs(1);

/// The admin client is closed after this long without a request.
const ADMIN_IDLE: Duration = Duration::from_secs(10);

/// After this many lookups, which together took this long, one request lists all topics of the
/// cluster. That response can be large, so connectors with few topics never ask for it.
const LIST_AFTER: (usize, Duration) = (8, Duration::from_millis(100));

/// That listing is discarded when no topic was taken from it for this long. An old entry is safe, because a record
/// waits for fresh metadata before it gets a partition.
const LISTING_IDLE: Duration = Duration::from_secs(10);

/// Decides whether a lookup is recent enough to reject a record. It holds the time at which the
/// current events were read: a limit that was raised before an event was written must apply to that
/// event.
#[derive(Clone, Copy)]
pub(super) struct Freshness(Instant);

impl Freshness {
    pub(super) fn is_stale(self, looked_up_at: Instant) -> bool {
        looked_up_at < self.0 || looked_up_at.elapsed() > MAX_LOOKUP_AGE
    }
}

/// The cached metadata and limits of the topics that one producer uses.
pub(super) struct Topics {
    /// Number of partitions, and when they were counted.
    partitions: BTreeMap<String, (i32, Instant)>,
    /// How many topics were prepared, and in what time, since a listing was last discarded.
    lookups: usize,
    lookup_time: Duration,
    /// When each unfinished lookup began. Its caller may cancel and repeat it, such as for a commit.
    unfinished: BTreeMap<String, Instant>,
    listing: Option<(Leaders, Instant)>,
    listing_used_at: Instant,
    creation: Option<TopicCreation>,
    /// The topics that are known to get records without a key, and so are not created as compacted.
    pub(super) keyless: BTreeSet<String>,
    admin_properties: KafkaProperties,
    lookup_settings: Settings,
    /// The admin client, with the time of its last use.
    admin: Option<(Inspector, Instant)>,
    freshness: Freshness,
    batch_limits: TopicBatchLimits,
    pub(super) rules: Rules,
    pub(super) retention: Retention,
}

impl Topics {
    pub(super) fn new(
        creation: Option<TopicCreation>,
        admin_properties: KafkaProperties,
        settings: &Settings,
    ) -> Self {
        Self {
            partitions: BTreeMap::new(),
            lookups: 0,
            lookup_time: Duration::ZERO,
            unfinished: BTreeMap::new(),
            listing: None,
            listing_used_at: Instant::now(),
            creation,
            keyless: BTreeSet::new(),
            admin_properties,
            lookup_settings: lookup_settings(settings),
            admin: None,
            freshness: Freshness(Instant::now()),
            batch_limits: TopicBatchLimits::default(),
            rules: Rules::new(settings),
            retention: Retention::default(),
        }
    }

    /// Marks all earlier lookups as too old to reject a record, and closes an idle admin client.
    pub(super) fn expire_lookups(&mut self) {
        self.freshness = Freshness(Instant::now());
        self.admin.take_if(|(_, used)| used.elapsed() > ADMIN_IDLE);
    }

    /// Whether [`Topics::look_up_rules`] must be called before this record.
    pub(super) fn needs_rules_lookup(&self, record: &Record<'_>) -> bool {
        let batch_limit = self.batch_limits.get(&record.topic);
        self.rules.needs_lookup(record, batch_limit, self.freshness)
    }

    /// Number of partitions of a topic that has been prepared.
    pub(super) fn partitions(&self, topic: &str) -> Option<i32> {
        self.partitions
            .get(topic)
            .map(|&(partitions, _)| partitions)
    }

    /// Drops a topic's cached partition count if it is stale and lacks `partition`. Returns whether
    /// it did, in which case the topic must be prepared again.
    pub(super) fn evict_if_partition_unknown(&mut self, topic: &str, partition: i32) -> bool {
        let beyond = |&(partitions, counted): &(i32, Instant)| {
            partition >= partitions && self.freshness.is_stale(counted)
        };
        let outgrown = self.partitions.get(topic).is_some_and(beyond);
        if outgrown {
            self.partitions.remove(topic);
        }
        outgrown
    }

    /// Looks up or creates the topic. The lookup uses the producer's client, so that the client
    /// knows the partitions before the first record. Returns their leaders and the time of the
    /// metadata.
    pub(super) async fn prepare(
        &mut self,
        topic: &str,
        producer: &Client,
    ) -> Result<(Vec<i32>, Instant), Failure> {
        let began = Instant::now();
        let (leaders, at) = match self.take_from_listing(topic, producer).await {
            Some(listed) => listed,
            None => (self.find_or_create(topic, producer).await?, Instant::now()),
        };
        if !self.batch_limits.contains(topic) {
            let admin = self.admin()?;
            let listed = self.listing.as_ref().map(|(listed, _)| listed);
            self.batch_limits.look_up(topic, listed, admin).await;
        }
        self.lookups += 1;
        self.lookup_time += began.elapsed();
        let counted = (leaders.len() as i32, at);
        self.partitions.insert(topic.to_owned(), counted);
        Ok((leaders, at))
    }

    /// Creates and looks up these topics together, if they are so many that this is faster.
    pub(super) async fn expect(
        &mut self,
        topics: BTreeSet<String>,
        producer: &Client,
        on_progress: impl Fn() + Send + Sync + 'static,
    ) -> Result<(), Failure> {
        if topics.len() < LIST_AFTER.0 {
            return Ok(());
        }
        let admin = self.creation.is_some().then(|| self.admin()).transpose()?;
        let creation = self.creation.as_ref().zip(admin);
        let settings = self.lookup_settings.clone();
        let mut listed = create_missing(topics, producer, settings, creation, on_progress).await?;
        listed.retain(|name, _| !self.partitions.contains_key(name));
        self.listing = Some((listed, Instant::now()));
        Ok(())
    }

    /// Takes a topic's leaders from the listing of all topics, which is fetched once single lookups
    /// have become slow.
    async fn take_from_listing(
        &mut self,
        topic: &str,
        producer: &Client,
    ) -> Option<(Vec<i32>, Instant)> {
        if let Some((_, at)) = &self.listing
            && self.listing_used_at.max(*at).elapsed() > LISTING_IDLE
        {
            self.listing = None;
            self.lookups = 0;
            self.lookup_time = Duration::ZERO;
        }
        let (lookups, time) = LIST_AFTER;
        if self.listing.is_none()
            && self.lookups.min(self.partitions.len()) >= lookups
            && self.lookup_time >= time
        {
            let client = Arc::clone(producer.client());
            let listed = spawn_detached(move || list_topics(client.client()).unwrap_or_default());
            let mut listed = listed.await.unwrap_or_default();
            // A second lookup of a topic is for new partitions, and needs fresh metadata.
            listed.retain(|name, _| !self.partitions.contains_key(name));
            self.listing = Some((listed, Instant::now()));
        }
        let (listed, at) = self.listing.as_mut()?;
        let leaders = listed.remove(topic)?;
        self.listing_used_at = Instant::now();
        Some((leaders, *at))
    }

    async fn find_or_create(
        &mut self,
        topic: &str,
        producer: &Client,
    ) -> Result<Vec<i32>, Failure> {
        let began = self.unfinished.entry(topic.to_owned());
        let waited = began.or_insert_with(Instant::now).elapsed();
        let timeout = match self.creation {
            Some(_) => Duration::ZERO,
            None => CREATION_TIMEOUT.saturating_sub(waited),
        };
        let find = |timeout| find_topic(producer.client(), producer.errors(), topic, timeout);
        let found = find(timeout).await;
        self.unfinished.remove(topic);
        let found = match found? {
            Some(leaders) => leaders,
            None => {
                let Some(mut group) = creation_group(self.creation.as_ref(), topic)? else {
                    let attempt = format!("produce to topic {topic:?}");
                    let step = producer.tools.create_topic("Create the topic", topic);
                    return Err(failed_with(&attempt, Code::UnknownTopic).step(step));
                };
                if self.keyless.contains(topic) && group.leave_out_compaction() {
                    tracing::info!(
                        topic,
                        "the topic gets records without a key, so it is not compacted"
                    );
                }
                self.create(topic, &group).await?;
                find(CREATION_TIMEOUT).await?.ok_or_else(|| {
                    Failure::retriable(format!("create topic {topic:?}: it has not appeared yet"))
                        .coded(LogCode::TopicMissing)
                })?
            }
        };
        Ok(found)
    }

    /// Looks up the limits of the record's topic.
    pub(super) async fn look_up_rules(&mut self, record: &Record<'_>) -> Result<(), Failure> {
        let admin = self.admin()?;
        if let Some(bytes) = self.rules.look_up(record, &admin).await {
            self.batch_limits.set(&record.topic, bytes);
        }
        Ok(())
    }

    /// Looks up the retention of `topic`, and of the topics that will probably follow: those in use, and
    /// the listed ones that have the same prefix.
    pub(super) async fn look_up_retention(&mut self, topic: &str) -> Result<(), Failure> {
        let admin = self.admin()?;
        let used = self.partitions.keys().map(String::as_str);
        let prefix = topic.rsplit_once('.').map_or("", |(prefix, _)| prefix);
        let listed = self.listing.iter().flat_map(|(listed, _)| listed.keys());
        let similar = listed
            .map(String::as_str)
            .filter(|name| name.starts_with(prefix));
        self.retention
            .look_up(topic, used.chain(similar), admin)
            .await;
        Ok(())
    }

    /// Returns the admin client, and starts one if there is none.
    fn admin(&mut self) -> Result<Inspector, Failure> {
        let admin = match self.admin.take() {
            Some((admin, _)) => admin,
            None => Inspector::open(&self.admin_properties)?,
        };
        self.admin = Some((admin.clone(), Instant::now()));
        Ok(admin)
    }

    async fn create(&mut self, topic: &str, group: &TopicGroup) -> Result<(), Failure> {
        let admin = self.admin()?;
        let plan = TopicSpec::of_group(topic, group);
        let is_new = admin
            .create(&plan, Creation::Create)
            .await
            .map_err(|error| creation_failure(&plan, group, &error))?;
        if is_new {
            tracing::info!(topic, group = group.name, "created the topic");
        }
        Ok(())
    }
}

/// Classifies a failed topic creation and adds a remedy.
fn creation_failure(plan: &TopicSpec<'_>, group: &TopicGroup, error: &RequestError) -> Failure {
    let code = error.code;
    let by = format!("topic.creation.{}", group.name);
    let attempt = format!("create topic {:?} by {by}", plan.topic);
    match code {
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => {
            Failure::retriable(format!("{attempt}: {}", describe(code)))
                .detail(
                    "Grant CREATE on the topic or the cluster to the principal of the worker's own \
                 properties, or create the topic yourself.",
                )
                .coded(LogCode::KafkaAclMissing)
                .about_rights()
        }
        // The name comes from the event.
        Code::InvalidTopic => Failure::of(Class::Poison, &plan.failure(&attempt, &by, error)),
        _ => plan.failure(&attempt, &by, error),
    }
}

/// The first `topic.creation` group that matches the topic.
pub(crate) fn creation_group(
    creation: Option<&TopicCreation>,
    topic: &str,
) -> Result<Option<TopicGroup>, Failure> {
    let Some(creation) = creation else {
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
