//! Inbox cleanup: a row outlives both the configured retention and the oldest record in the topics.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::topic_partition_list::Offset;
use tracing::debug;

use crate::common::check_result::Outcome;
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::common::record::wall_clock_ms;
use crate::common::text::counted;
use crate::config::SinkConnector;
use crate::kafka::{Inspector, TopicSettings};
use crate::postgres::{Transactional, literal};
use crate::sink::Context;
use crate::sink::consume::offset_client::{OffsetClient, blocking};
use crate::sink::position::TopicPartition;

/// By default the inbox keeps rows this much longer than the topics' `retention.ms`.
pub(in crate::sink) const RETENTION_MARGIN: Duration = Duration::from_secs(24 * 3600);

/// The interval between cleanups, and the delay before the first retry of a failed one.
const INTERVAL: Duration = Duration::from_secs(3600);
const RETRY: Duration = Duration::from_secs(2);

/// How long a topic keeps its records. Of several topics, the greatest value counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Retention {
    Limited(Duration),
    /// DescribeConfigs is denied or not supported.
    Unknown,
    Unlimited,
    /// `cleanup.policy=compact`, without `delete`.
    Compacted,
}

/// Fetches the retention of each of `topics`.
async fn topic_retentions<'t>(
    sink: &SinkConnector,
    topics: BTreeSet<&'t str>,
) -> Result<Vec<(Retention, &'t str)>, Failure> {
    let inspector = Inspector::open(&sink.consumer)?;
    let topics = Vec::from_iter(topics);
    let settings = inspector.settings_of_topics(&topics).await;
    let settings = settings.map_err(|error| error.failure("read the retention of the topics"))?;
    let retention = |settings: &TopicSettings| match (settings.cleanup_policy, settings.expiry_ms())
    {
        (Some(policy), _) if policy.compacts && !policy.deletes => Retention::Compacted,
        (_, Some(i64::MAX)) => Retention::Unlimited,
        (_, Some(ms)) => Retention::Limited(Duration::from_millis(ms.unsigned_abs())),
        (_, None) => Retention::Unknown,
    };
    Ok(settings.iter().map(retention).zip(topics).collect())
}

/// Those of `topics` from which only compaction removes records.
pub(in crate::sink) async fn compacted_topics<'t>(
    sink: &SinkConnector,
    topics: BTreeSet<&'t str>,
) -> Result<BTreeSet<&'t str>, Failure> {
    let all = topic_retentions(sink, topics).await?.into_iter();
    Ok(all
        .filter(|it| it.0 == Retention::Compacted)
        .map(|it| it.1)
        .collect())
}

/// How long inbox rows are kept.
enum InboxRetention {
    AtLeast(Duration),
    /// `apply.inbox.keep.ms`, which could not be compared with the retention of every topic.
    Unchecked(Duration),
    Forever,
    /// Forever, for this reason, which the operator should fix.
    Unknown(String),
    /// `apply.inbox.keep.ms` is too short.
    Invalid(Failure),
}

/// Derives the inbox retention from `apply.inbox.keep.ms` and the longest topic retention.
async fn inbox_retention(
    sink: &SinkConnector,
    topic_partitions: &[TopicPartition],
) -> Result<InboxRetention, Failure> {
    let topics = topic_partitions
        .iter()
        .map(|topic_partition| topic_partition.0.as_str());
    let longest = topic_retentions(sink, topics.collect())
        .await?
        .into_iter()
        .max();
    let invalid = |topic: &str, limit: &str| {
        InboxRetention::Invalid(Failure::config(format!(
            "apply.inbox.keep.ms is shorter than the retention of topic {topic:?} ({limit}), so a \
             duplicate could be applied again; raise or remove the property"
        ))
        .coded(LogCode::InboxRetentionTooShort))
    };
    Ok(match (longest, sink.inbox_keep) {
        (Some((Retention::Limited(limit), topic)), Some(keep)) if keep < limit => {
            invalid(topic, &format!("retention.ms={}", limit.as_millis()))
        }
        (Some((Retention::Unlimited | Retention::Compacted, topic)), Some(_)) => {
            invalid(topic, "unlimited")
        }
        (Some((Retention::Unknown, _)), Some(keep)) => InboxRetention::Unchecked(keep),
        (_, Some(keep)) => InboxRetention::AtLeast(keep),
        (Some((Retention::Limited(limit), _)), None) => {
            InboxRetention::AtLeast(limit.saturating_add(RETENTION_MARGIN))
        }
        (Some((Retention::Unknown, topic)), None) => InboxRetention::Unknown(format!(
            "the inbox is never cleaned up, because the retention of topic {topic:?} cannot be read; \
             grant the DescribeConfigs ACL on it, or set apply.inbox.keep.ms"
        )),
        (_, None) => InboxRetention::Forever,
    })
}

/// Describes how long inbox rows are kept, for `walpost check`.
pub(crate) async fn check_inbox_retention(sink: &SinkConnector) -> Result<Outcome, Failure> {
    let topic_partitions = OffsetClient::new(sink)?
        .run_once(sink, OffsetClient::partitions)
        .await?;
    Ok(inbox_retention(sink, &topic_partitions).await?.into())
}

impl From<InboxRetention> for Outcome {
    fn from(retention: InboxRetention) -> Self {
        match retention {
            InboxRetention::AtLeast(keep) => Self::Passed(format!(
                "inbox rows are kept for {}, and longer while the topics have older records",
                counted(keep.as_secs() / 3600, "hour", "hours")
            )),
            InboxRetention::Unchecked(_) => Self::not_checked(
                "whether apply.inbox.keep.ms covers the retention of the topics, which needs the \
                 DescribeConfigs ACL"
                    .to_owned(),
            ),
            InboxRetention::Forever => Self::Passed("inbox rows are kept forever".to_owned()),
            InboxRetention::Unknown(warning) => Self::warning(warning),
            InboxRetention::Invalid(failure) => Self::Failed(failure),
        }
    }
}

/// Cleans up periodically. Returns only if `apply.inbox.keep.ms` is invalid.
pub(in crate::sink) async fn run(mut context: Context) -> Failure {
    let mut retry = RETRY;
    loop {
        context.refresh();
        let wait = match clean(&context).await {
            Ok(Some(invalid)) => return invalid,
            Ok(None) => {
                retry = RETRY;
                INTERVAL
            }
            Err(failure) => {
                // The tasks report an outage, or stop, long before the fourth attempt.
                if failure.class() != Class::Retriable && retry > RETRY * 4 || retry == INTERVAL {
                    warn!(
                        LogCode::InboxCleanupFailed,
                        "inbox cleanup failed: {failure}"
                    );
                } else {
                    debug!("inbox cleanup failed: {failure}");
                }
                retry = INTERVAL.min(retry * 2);
                retry
            }
        };
        tokio::time::sleep(wait).await;
    }
}

/// Deletes expired inbox rows once. Returns `Ok(Some(..))` if `apply.inbox.keep.ms` is invalid.
async fn clean(context: &Context) -> Result<Option<Failure>, Failure> {
    let shared = || (context.offset_client.clone(), Arc::clone(&context.sink));
    let (offset_client, sink) = shared();
    let topic_partitions =
        blocking(move || offset_client.with(&sink, |it| it.partitions(&sink))).await?;
    match inbox_retention(&context.sink, &topic_partitions).await? {
        InboxRetention::AtLeast(keep) | InboxRetention::Unchecked(keep) => {
            let (offset_client, sink) = shared();
            let age = blocking(move || {
                offset_client.with(&sink, |it| {
                    age_beyond_oldest_record(it, &topic_partitions, keep)
                })
            });
            if let Some(age_ms) = age.await? {
                delete_older_than(&context.sink, age_ms).await?;
            }
        }
        InboxRetention::Forever => {}
        InboxRetention::Unknown(warning) => warn!(LogCode::TopicSettingsUnknown, "{warning}"),
        InboxRetention::Invalid(failure) => return Ok(Some(failure)),
    }
    Ok(None)
}

/// An age in milliseconds, at least `keep`, that exceeds the age of every partition's first record;
/// `None` if there is none. Brokers delete whole segments, so records can far outlive
/// `retention.ms`.
fn age_beyond_oldest_record(
    offset_client: &OffsetClient,
    topic_partitions: &[TopicPartition],
    keep: Duration,
) -> Result<Option<i64>, Failure> {
    let oldest = offset_client.offsets(topic_partitions, Offset::Offset(0))?;
    let now = wall_clock_ms();
    let mut age = i64::try_from(keep.as_millis()).unwrap_or(i64::MAX);
    while age < now {
        // The allowance is for producers whose clocks are ahead.
        let young =
            offset_client.offsets(topic_partitions, Offset::Offset(now - age + age / 20))?;
        if oldest
            .iter()
            .all(|(topic_partition, first)| young.get(topic_partition) == Some(first))
        {
            return Ok(Some(age));
        }
        age += age / 4 + 1000;
    }
    Ok(None)
}

/// Deletes the sink's inbox rows older than `age_ms`, in batches. The SQL routine
/// `inbox_delete_older_than` is not used because it commits by itself, which would reset the
/// transaction's settings.
async fn delete_older_than(sink: &SinkConnector, age_ms: i64) -> Result<(), Failure> {
    let db = Transactional::connect(&sink.database, "cleanup").await?;
    let consumer = literal(&sink.name);
    let mut from = literal("-infinity");
    loop {
        let delete = format!(
            "WITH deleted AS (DELETE FROM inbox WHERE consumer = {consumer} AND event_id = ANY (ARRAY(\
             SELECT event_id FROM inbox WHERE consumer = {consumer} AND applied_at >= {from} \
             AND applied_at < now() - interval '1 ms' * {age_ms} ORDER BY applied_at LIMIT 5000 \
             FOR UPDATE SKIP LOCKED)) RETURNING applied_at) \
             SELECT max(applied_at) FROM deleted HAVING count(*) = 5000"
        );
        let reached: Vec<String> = db.rows("clean up the inbox", &delete).await?;
        match reached.first() {
            Some(reached) => from = literal(reached),
            None => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_topic_retention_is_a_warning_of_check() {
        let unchecked = InboxRetention::Unchecked(INTERVAL);
        assert!(matches!(Outcome::from(unchecked), Outcome::NotChecked(_)));
        let unknown = InboxRetention::Unknown("never cleaned up".to_owned());
        assert!(matches!(Outcome::from(unknown), Outcome::Warning(_)));
        assert!(matches!(
            Outcome::from(InboxRetention::Forever),
            Outcome::Passed(_)
        ));
    }
}
