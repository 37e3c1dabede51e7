//! Creates many topics with few requests. It is only a shortcut: whatever goes wrong here is tried again, and
//! reported, at a topic's first record.
//!
//! It runs before the initial snapshot, for the tables that have pages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::producer::Producer as _;
use tracing::{debug, info};

use super::creation_group;
use crate::common::error::Failure;
use crate::common::foreign::TopicHandle;
use crate::config::TopicCreation;
use crate::kafka::{
    Inspector, Leaders, LoggingContext, PolledProducer, Settings, TopicSpec, list_topics,
    spawn_detached,
};
use crate::producer::client::Client;

/// A KRaft controller creates at most 10,000 partitions in one request.
const TOPICS_PER_REQUEST: usize = 250;
/// That limit also applies to the topics that a broker creates for one metadata request. librdkafka sends such
/// a request about once a second, so these groups are larger.
const TOPICS_PER_LOOKUP: usize = 1_000;

/// How long to wait for the next topic to appear.
const PATIENCE: Duration = Duration::from_secs(3);
/// A broker lists no further topics while it creates the logs of those that have appeared.
const PATIENCE_PER_TOPIC: Duration = Duration::from_millis(50);
const MAX_PATIENCE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Creates those of the `topics` that are missing, by the `topic.creation` groups or else by the broker. Returns
/// the cluster's topics afterwards. Calls `on_progress` whenever further topics were created.
pub(super) async fn create_missing(
    mut topics: BTreeSet<String>,
    producer: &Client,
    lookup_settings: Settings,
    creation: Option<(&TopicCreation, Inspector)>,
    on_progress: impl Fn() + Send + Sync + 'static,
) -> Result<Leaders, Failure> {
    let client = Arc::clone(producer.client());
    let listed = spawn_detached(move || list_topics(client.client()).ok());
    let Ok(Some(listed)) = listed.await else {
        return Ok(Leaders::new());
    };
    topics.retain(|topic| !listed.contains_key(topic));
    if topics.is_empty() {
        return Ok(listed);
    }
    info!(count = topics.len(), "creating the missing topics");
    let asks_broker = creation.is_none();
    if let Some((creation, admin)) = creation {
        create_by_groups(&topics, creation, &admin, &on_progress).await?;
    }
    let client = Arc::clone(producer.client());
    let appeared = spawn_detached(move || {
        let list = || list_topics(client.client()).unwrap_or_default();
        let topics = Vec::from_iter(topics);
        if !asks_broker {
            return wait_for(&topics, 0, list, &on_progress);
        }
        let mut listed = Leaders::new();
        for (index, group) in topics.chunks(TOPICS_PER_LOOKUP).enumerate() {
            // librdkafka never forgets a topic that had a handle, and visits each one at every request.
            let Some(creator) = connect(&lookup_settings) else {
                break;
            };
            // librdkafka asks for all new handles in one metadata request, which creates their topics with the
            // broker's defaults. CreateTopics would use those of the controller.
            let _handles = Vec::from_iter(
                group
                    .iter()
                    .map(|topic| TopicHandle::new(creator.client(), topic)),
            );
            listed = wait_for(group, index * TOPICS_PER_LOOKUP, list, &on_progress);
            if !group.iter().any(|topic| listed.contains_key(topic)) {
                break;
            }
        }
        listed
    });
    Ok(appeared.await.unwrap_or_default())
}

/// Returns a temporary client that has reached a broker. Blocks.
fn connect(settings: &Settings) -> Option<PolledProducer<LoggingContext>> {
    let producer = PolledProducer::start(settings, LoggingContext::default()).ok()?;
    list_topics(producer.client().client()).ok()?;
    Some(producer)
}

async fn create_by_groups(
    topics: &BTreeSet<String>,
    creation: &TopicCreation,
    admin: &Inspector,
    on_progress: &impl Fn(),
) -> Result<(), Failure> {
    let mut groups = Vec::new();
    for topic in topics {
        groups.extend(creation_group(Some(creation), topic)?.map(|group| (topic, group)));
    }
    let plans: Vec<_> = groups
        .iter()
        .map(|(topic, group)| TopicSpec::of_group(topic, group))
        .collect();
    for plans in plans.chunks(TOPICS_PER_REQUEST) {
        if let Err(error) = admin.create_all(plans).await {
            debug!(code = ?error.code, "the topics are created one by one");
            break;
        }
        on_progress();
    }
    Ok(())
}

/// Lists the topics until all have appeared, or no further one does. `earlier` topics were just created. Blocks.
fn wait_for(
    topics: &[String],
    earlier: usize,
    list: impl Fn() -> Leaders,
    on_progress: &impl Fn(),
) -> Leaders {
    let mut most = 0;
    let mut progressed_at = Instant::now();
    loop {
        let began = Instant::now();
        let listed = list();
        let count = topics.iter().filter(|it| listed.contains_key(*it)).count();
        if count > most {
            most = count;
            on_progress();
            progressed_at = Instant::now();
        }
        let patience = PATIENCE + PATIENCE_PER_TOPIC * (earlier + most) as u32;
        if count == topics.len() || progressed_at.elapsed() > patience.min(MAX_PATIENCE) {
            return listed;
        }
        // Large listings would otherwise take the CPU time that the broker needs for the new topics.
        std::thread::sleep((4 * began.elapsed()).clamp(POLL_INTERVAL, PATIENCE));
    }
}
