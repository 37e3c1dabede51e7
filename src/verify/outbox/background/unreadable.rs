//! The topics that verification needs, and may not read. Each run looks again, also without new rows.

use super::logs::Follower;
use super::reasons::TOPIC_UNREADABLE;
use crate::common::error::Failure;
use crate::config::SourceConnector;
use crate::offset::VerifiedPosition;
use crate::verify::outbox::topics::Topics;

/// The most unreadable topics that the stored offset lists, because it is written many times a second.
const TOPICS_LISTED: usize = 10;

/// Lists the topics that verification needs and lacks the `Read` ACL on. `position` must have the topics of
/// this run, and the unreadable topics of the previous run.
pub(super) async fn find(
    connector: &SourceConnector,
    topics: &Topics,
    follower: &Follower,
    position: &VerifiedPosition,
) -> Result<Vec<String>, Failure> {
    let has_rows = |topic: &&String| position.topics.contains_key(*topic);
    let mut unreadable = Vec::from_iter(follower.unreadable().filter(has_rows).cloned());
    // No run follows the dead-letter queue, or a topic whose rows have been deleted.
    let mut others = position.unreadable_topics.clone();
    if let Some(letters) = &connector.errors.dead_letters {
        others.extend([letters.topic.clone(), letters.audit_topic()]);
    }
    others.retain(|topic| !position.topics.contains_key(topic));
    if position.unverified.contains_key(TOPIC_UNREADABLE) && !others.is_empty() {
        let ids = topics.blocking(move |reader, _| reader.ids_of_readable_topics(&others));
        let denied = ids.await?.into_iter().filter(|(_, id)| id.is_none());
        unreadable.extend(denied.map(|(topic, _)| topic));
    }
    unreadable.truncate(TOPICS_LISTED);
    Ok(unreadable)
}
