//! The largest batch that each topic accepts, read before the topic's first record.
//!
//! A broker rejects a larger batch, which fails the producer. A limit that is known here ends batches, and shows
//! which records `rules` must examine. It rejects no record itself, so it may be old.

use std::time::Duration;

use tokio::task::JoinHandle;

use crate::common::record::FastMap;
use crate::kafka::{Inspector, Leaders, TopicSettings};

/// A topic's first record waits no longer than this for a lookup.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The most topics in one lookup.
const TOPICS_PER_LOOKUP: usize = 200;

/// In bytes; `None` if the broker did not report the topic's configuration.
type Limit = Option<usize>;

#[derive(Default)]
pub(super) struct TopicBatchLimits {
    limits: FastMap<String, Limit>,
    /// A task, so that a caller that is cancelled repeatedly still gets the response.
    lookup: Option<JoinHandle<Vec<(String, Limit)>>>,
}

impl TopicBatchLimits {
    pub(super) fn get(&self, topic: &str) -> Limit {
        self.limits.get(topic).copied().flatten()
    }

    pub(super) fn set(&mut self, topic: &str, bytes: usize) {
        self.limits.insert(topic.to_owned(), Some(bytes));
    }

    /// Whether `topic` has been looked up, with or without a result.
    pub(super) fn contains(&self, topic: &str) -> bool {
        self.limits.contains_key(topic)
    }

    /// Reads the limit of `topic`, and in the same request those of `listed` topics that will probably follow.
    /// Cancel-safe.
    pub(super) async fn look_up(
        &mut self,
        topic: &str,
        listed: Option<&Leaders>,
        admin: Inspector,
    ) {
        self.finish_lookup().await;
        if self.contains(topic) {
            return;
        }
        let topics = self.topics_to_look_up(topic, listed);
        self.lookup = Some(tokio::spawn(read_limits(topics, admin)));
        self.finish_lookup().await;
    }

    /// `topic`, and listed topics with the same first part of the name that have not been looked up.
    fn topics_to_look_up(&self, topic: &str, listed: Option<&Leaders>) -> Vec<String> {
        let prefix = topic.split_once('.').map_or("", |(prefix, _)| prefix);
        let similar = listed
            .into_iter()
            .flat_map(Leaders::keys)
            .map(String::as_str)
            .filter(|name| name.starts_with(prefix) && *name != topic && !self.contains(name));
        std::iter::once(topic)
            .chain(similar)
            .take(TOPICS_PER_LOOKUP)
            .map(str::to_owned)
            .collect()
    }

    /// Waits for the running lookup, if any, and caches its results.
    async fn finish_lookup(&mut self) {
        if let Some(lookup) = &mut self.lookup {
            let limits = lookup.await.unwrap_or_default();
            self.lookup = None;
            self.limits.extend(limits);
        }
    }
}

async fn read_limits(topics: Vec<String>, admin: Inspector) -> Vec<(String, Limit)> {
    let response = tokio::time::timeout(TIMEOUT, admin.settings_of_topics(&topics)).await;
    let mut settings = response.ok().and_then(Result::ok).into_iter().flatten();
    topics
        .into_iter()
        .map(|topic| (topic, settings.next().as_ref().and_then(limit_of)))
        .collect()
}

fn limit_of(settings: &TopicSettings) -> Limit {
    let limits = [settings.max_message_bytes, settings.segment_bytes];
    limits.into_iter().flatten().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_of_topics_share_few_lookups_also_without_a_result() {
        let listed: Leaders = (0..3000)
            .map(|number| (format!("shop.schema{number}.orders"), Vec::new()))
            .collect();
        let mut limits = TopicBatchLimits::default();
        let mut lookups = 0;
        for topic in listed.keys().rev() {
            if !limits.contains(topic) {
                let names = limits.topics_to_look_up(topic, Some(&listed));
                limits
                    .limits
                    .extend(names.into_iter().map(|name| (name, None)));
                lookups += 1;
            }
        }
        assert_eq!(lookups, 15);
    }
}
