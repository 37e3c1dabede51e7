//! Keeps late records readable.
//!
//! Kafka applies `retention.ms` to record timestamps. After a long outage a record that carries its
//! commit time would be deleted on arrival, or rejected for `message.timestamp.before.max.ms`.
//!
//! For a record that is older than 2 s, the topic's retention is looked up, and a commit time older
//! than half of it is replaced by the current time. Records that have waited that long for their
//! acknowledgement end the attempt instead, and are sent again, within a window like that of a
//! transaction. If a quota slows the producer and `retention.ms` is only a few seconds, a snapshot may therefore
//! never finish.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::common::record::{FastMap, Now, Record};
use crate::kafka::{Inspector, TopicSettings};

/// A record of up to this age is never late, so the normal case needs no lookup.
pub(in crate::producer) const TIMELY_MS: i64 = 2_000;

/// The age from which a record is late if the topic's configuration cannot be read.
const UNKNOWN_LIMIT_MS: i64 = 300_000;

/// How long a topic's limit is used.
const CACHE_TTL: Duration = Duration::from_secs(60);

/// Delivery waits no longer than this for a lookup.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The most topics in one lookup.
const TOPICS_PER_LOOKUP: usize = 200;

/// The age in milliseconds from which a record is late; `None` if the broker did not report the
/// topic's configuration.
type Limit = Option<i64>;

#[derive(Default)]
pub(in crate::producer) struct Retention {
    /// By topic, with the time of the lookup.
    limits: FastMap<String, (Limit, Instant)>,
    /// A task, so that a caller that is cancelled repeatedly still gets the response.
    lookup: Option<JoinHandle<Vec<(String, Limit)>>>,
}

impl Retention {
    /// Whether [`Retention::look_up`] has to come before [`Retention::is_late`].
    pub(super) fn needs_lookup(&self, record: &Record<'_>, now: Now) -> bool {
        age_ms(record, now) > TIMELY_MS && !self.is_cached(&record.topic, now.instant())
    }

    pub(super) fn is_cached(&self, topic: &str, now: Instant) -> bool {
        let entry = self.limits.get(topic);
        entry.is_some_and(|(_, at)| now < *at + CACHE_TTL)
    }

    /// Reads the limit of `topic`, and in the same request those of `others` that are not cached: a
    /// backlog is late in all its topics. Cancel-safe.
    pub(super) async fn look_up<'t>(
        &mut self,
        topic: &'t str,
        others: impl Iterator<Item = &'t str>,
        admin: Inspector,
    ) {
        self.finish_lookup().await;
        let now = Instant::now();
        if self.is_cached(topic, now) {
            return;
        }
        let others = others.filter(|other| *other != topic && !self.is_cached(other, now));
        let topics = std::iter::once(topic).chain(others).take(TOPICS_PER_LOOKUP);
        let topics: Vec<String> = topics.map(str::to_owned).collect();
        self.lookup = Some(tokio::spawn(read_limits(topics, admin)));
        self.finish_lookup().await;
    }

    /// Waits for the running lookup, if any, and caches its results.
    async fn finish_lookup(&mut self) {
        let Some(lookup) = &mut self.lookup else {
            return;
        };
        let limits = lookup.await.unwrap_or_default();
        self.lookup = None;
        for (topic, limit) in limits {
            let known = self.limits.get(&topic).and_then(|(limit, _)| *limit);
            self.limits.insert(topic, (limit.or(known), Instant::now()));
        }
    }

    /// Whether the record is older than half of the age that its topic allows. `assume_default`
    /// applies [`UNKNOWN_LIMIT_MS`] to a topic whose limit is unknown.
    pub(super) fn is_late(&self, record: &Record<'_>, assume_default: bool, now: Now) -> bool {
        let limit = self.limit(&record.topic, assume_default);
        limit.is_some_and(|limit| age_ms(record, now) > limit)
    }

    /// How long a record that was not late when it was enqueued can wait without expiring.
    pub(in crate::producer) fn longest_wait(&self, topic: &str) -> Duration {
        let limit = self.limit(topic, true).unwrap_or(UNKNOWN_LIMIT_MS);
        Duration::from_millis(limit.unsigned_abs())
    }

    fn limit(&self, topic: &str, assume_default: bool) -> Limit {
        let (limit, _) = self.limits.get(topic)?;
        let limit = limit.or(assume_default.then_some(UNKNOWN_LIMIT_MS))?;
        Some(limit.max(TIMELY_MS))
    }
}

async fn read_limits(topics: Vec<String>, admin: Inspector) -> Vec<(String, Limit)> {
    let response = tokio::time::timeout(TIMEOUT, admin.settings_of_topics(&topics)).await;
    let mut configs = response.ok().and_then(Result::ok).into_iter().flatten();
    let with_limit = |topic| (topic, configs.next().as_ref().and_then(limit_ms));
    topics.into_iter().map(with_limit).collect()
}

fn age_ms(record: &Record<'_>, now: Now) -> i64 {
    let age = |timestamp: i64| now.wall_ms().saturating_sub(timestamp);
    record.timestamp_ms.map_or(0, age)
}

/// Half of the record age that a topic allows; `None` if the broker withheld the configuration.
fn limit_ms(settings: &TopicSettings) -> Limit {
    let limits = [
        Some(settings.expiry_ms()?).filter(|ms| *ms < i64::MAX),
        settings.timestamp_before_max_ms,
        settings.timestamp_difference_max_ms,
    ];
    let limit = limits.into_iter().flatten().min();
    let limit = limit.filter(|_| !settings.has_log_append_time);
    Some(limit.map_or(i64::MAX, |ms| ms / 2))
}
