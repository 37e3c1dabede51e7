//! Looks up topics. A producer or consumer asks through its own client, which thereby learns their
//! partitions and opens no further connection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::client::Client;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::metadata::{Metadata, MetadataTopic};
use rdkafka::producer::{BaseProducer, Producer as _, ProducerContext};

use super::retry::{BROKER_TIMEOUT, REQUEST_TIMEOUT, ask_producer};
use super::{Inspector, RequestError, TopicPartition};
use crate::common::error::{Class, Failure};
use crate::common::foreign::{
    ANY_TOPIC, TopicDescription, describe_topics, describe_topics_with_acls,
};
use crate::common::log::{CodedMessage, LogCode};
use crate::kafka::{
    ClientErrors, RebootstrapContext, advertised, code_of, describe, log_code, rebootstrap_if_lost,
    unreachable,
};

/// The leader of each partition, by topic.
pub(crate) type Leaders = BTreeMap<String, Vec<i32>>;

impl Inspector {
    /// The metadata of one topic, or of all that the principal may describe.
    pub(crate) fn metadata(&self, topic: Option<&str>) -> Result<Metadata, RequestError> {
        self.ask(|timeout| fetch_metadata(self.client(), topic, timeout))
    }

    /// Every available topic that the principal may describe.
    pub(crate) async fn topics(&self) -> Result<Leaders, Failure> {
        let listed = self.detached(|it| Ok(available(&it.metadata(None)?))).await;
        listed.map_err(|error| error.failure("list the topics"))
    }

    /// The partitions of a topic; none if it is still missing after `missing_timeout`. Metadata
    /// with a topic-level error lists none either, which is not "missing".
    pub(crate) fn partitions(
        &self,
        topic: &str,
        missing_timeout: Duration,
    ) -> Result<Vec<TopicPartition>, RequestError> {
        let began = Instant::now();
        let leaders = self.ask(|timeout| {
            let is_final = began.elapsed() >= missing_timeout;
            fetch_leaders(self.client(), topic, is_final, timeout)
        })?;
        let numbers = (0..).take(leaders.unwrap_or_default().len());
        Ok(numbers.map(|number| (topic.to_owned(), number)).collect())
    }

    /// The number of partitions of a configured topic, once all have a leader. `None` if it is still
    /// missing after `missing_timeout`.
    pub(crate) async fn partition_count(
        &self,
        topic: &str,
        missing_timeout: Duration,
    ) -> Result<Option<i32>, Failure> {
        let inspector = self.within(BROKER_TIMEOUT);
        let name = topic.to_owned();
        let found = inspector.detached(move |it| it.partitions(&name, missing_timeout));
        match found.await.map_err(|error| lookup_failure(topic, &error)) {
            Ok(partitions) => Ok(Some(partitions.len() as i32).filter(|count| *count > 0)),
            // The name does not come from an event.
            Err(failure) if failure.class() == Class::Poison => {
                Err(Failure::of(Class::Config, failure.diagnostic()))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Describes `topics`, each with its own error code. Waits for those that are being created.
    pub(crate) fn describe_topics(
        &self,
        topics: &BTreeSet<&str>,
        with_acls: bool,
    ) -> Result<Vec<TopicDescription>, RequestError> {
        if topics.is_empty() {
            return Ok(Vec::new());
        }
        self.ask(|timeout| {
            let client = self.client();
            let names = topics.iter().copied();
            let described = if with_acls {
                describe_topics_with_acls(client, names, None, timeout)?
            } else {
                describe_topics(client, names, None, timeout)?
            };
            let is_new = |topic: &TopicDescription| match topic.error {
                Code::NoError => topic.leaders.is_empty(),
                code => code == Code::LeaderNotAvailable,
            };
            if described.iter().any(is_new) {
                Err(Code::LeaderNotAvailable)
            } else {
                Ok(described)
            }
        })
    }

    /// Those of `topics` that certainly do not exist.
    pub(crate) fn missing_topics(
        &self,
        topics: &BTreeSet<&str>,
    ) -> Result<Vec<String>, RequestError> {
        let described = self.describe_topics(topics, false)?.into_iter();
        let missing = described.filter(|topic| topic.error == Code::UnknownTopicOrPartition);
        Ok(missing.map(|topic| topic.name).collect())
    }

    /// The topics with a partition that has one replica, unless the cluster has only one broker.
    pub(crate) fn unreplicated_topics(&self) -> Result<Vec<String>, RequestError> {
        let metadata = self.metadata(None)?;
        let topics = metadata.topics().iter().filter(|topic| {
            metadata.brokers().len() > 1
                && topic
                    .partitions()
                    .iter()
                    .any(|one| one.replicas().len() == 1)
        });
        let names = BTreeSet::from_iter(topics.map(|topic| topic.name().to_owned()));
        Ok(names.into_iter().collect())
    }

    /// Waits until some broker responds, and tries the addresses that the cluster advertises. Fails if
    /// all are unreachable, and returns a warning if some are.
    pub(crate) async fn check_brokers(&self) -> Result<Option<String>, Failure> {
        let inspector = self.within(BROKER_TIMEOUT);
        let response = inspector.detached(|it| {
            let metadata = it.metadata(Some(ANY_TOPIC))?;
            let untried = advertised::untried(&metadata, bootstrap_servers(it.client()));
            Ok((advertised::unreachable(&untried), metadata.brokers().len()))
        });
        let (unreachable, brokers) = response
            .await
            .map_err(|error| error.failure("connect to Kafka"))?;
        let hint = advertised::hint(&unreachable.join(", "));
        match unreachable.len() {
            0 => Ok(None),
            count if count < brokers => Ok(Some(format!("a broker is unreachable; {hint}"))),
            _ => Err(Failure::retriable(format!("connect to Kafka: {hint}"))
                .coded(LogCode::KafkaUnreachable)),
        }
    }

    /// Checks with one try that some broker responds, and otherwise returns the reason.
    pub(crate) fn check_reachable(&self) -> Result<(), CodedMessage> {
        let response = self.within(Duration::ZERO).metadata(Some(ANY_TOPIC));
        response.map(drop).map_err(|error| {
            let latest = self.client().context().errors().current();
            match latest {
                Some((message, _)) => message,
                None => CodedMessage::new(log_code(error.code), describe(error.code)),
            }
        })
    }

    /// The cluster ID, or `None` if no broker returns it within `timeout`.
    pub(crate) fn cluster_id(&self, timeout: Duration) -> Option<String> {
        self.client().fetch_cluster_id(timeout)
    }
}

/// The partitions of the topics that `includes` accepts. It also learns whether a partition has a leader.
pub(crate) fn partitions_of(
    metadata: &Metadata,
    includes: impl Fn(&str, bool) -> bool,
) -> Vec<TopicPartition> {
    let mut found = Vec::new();
    for topic in metadata.topics() {
        let partitions = topic.partitions().iter();
        let included = partitions.filter(|one| includes(topic.name(), one.leader() >= 0));
        found.extend(included.map(|one| (topic.name().to_owned(), one.id())));
    }
    found
}

pub(super) fn fetch_metadata<C: RebootstrapContext>(
    client: &Client<C>,
    topic: Option<&str>,
    timeout: Duration,
) -> Result<Metadata, Code> {
    rebootstrap_if_lost(client);
    let metadata = client.fetch_metadata(topic, timeout);
    let metadata = metadata.map_err(|error| code_of(&error))?;
    client.context().rebootstrap().record_response();
    unreachable::record_response(bootstrap_servers(client));
    advertised::record_response(&metadata, bootstrap_servers(client));
    Ok(metadata)
}

pub(super) fn bootstrap_servers<C: RebootstrapContext>(client: &Client<C>) -> &str {
    client.context().rebootstrap().servers()
}

/// The leader of each partition. Fails unless all have one.
fn leaders(topic: &MetadataTopic) -> Result<Vec<i32>, Code> {
    let partitions = topic.partitions().iter();
    let by_id: BTreeMap<_, _> = partitions.map(|one| (one.id(), one.leader())).collect();
    match topic.error() {
        Some(error) => Err(error.into()),
        None if by_id.values().min() < Some(&0) => Err(Code::LeaderNotAvailable),
        None => Ok(by_id.into_values().collect()),
    }
}

fn available(metadata: &Metadata) -> Leaders {
    let named = |topic: &MetadataTopic| Some((topic.name().to_owned(), leaders(topic).ok()?));
    metadata.topics().iter().filter_map(named).collect()
}

/// One try. An unknown topic is `None` if that answer `is_final`, and otherwise an error to retry.
fn fetch_leaders<C: RebootstrapContext>(
    client: &Client<C>,
    topic: &str,
    is_final: bool,
    timeout: Duration,
) -> Result<Option<Vec<i32>>, Code> {
    let metadata = fetch_metadata(client, Some(topic), timeout)?;
    // A response that omits the topic proves nothing about it.
    let found = metadata.topics().iter().find(|one| one.name() == topic);
    match leaders(found.ok_or(Code::LeaderNotAvailable)?) {
        Err(Code::UnknownTopicOrPartition | Code::UnknownTopic) if is_final => Ok(None),
        leaders => leaders.map(Some),
    }
}

fn lookup_failure(topic: &str, error: &RequestError) -> Failure {
    match error.code {
        Code::LeaderNotAvailable => Failure::retriable(format!(
            "wait for topic {topic:?}: not every partition has a leader"
        ))
        .coded(LogCode::KafkaPartitionUnavailable),
        _ => error.failure(&format!("look up topic {topic:?}")),
    }
}

/// Waits until every partition of the topic has a leader, and returns the leaders. Returns `None` if
/// the topic is still missing after `missing_timeout`.
pub(crate) async fn find_topic<C: ProducerContext + RebootstrapContext + 'static>(
    producer: &Arc<BaseProducer<C>>,
    errors: &ClientErrors,
    topic: &str,
    missing_timeout: Duration,
) -> Result<Option<Vec<i32>>, Failure> {
    let servers = bootstrap_servers(producer.client());
    let producer = Arc::clone(producer);
    let name = topic.to_owned();
    let began = Instant::now();
    let found = ask_producer(errors, servers, move || {
        let is_final = began.elapsed() >= missing_timeout;
        fetch_leaders(producer.client(), &name, is_final, REQUEST_TIMEOUT)
    });
    found.await.map_err(|error| lookup_failure(topic, &error))
}

/// Checks that some broker responds to a metadata request. Blocks.
pub(crate) fn ping<C: RebootstrapContext>(client: &Client<C>) -> Result<(), Code> {
    fetch_metadata(client, Some(ANY_TOPIC), REQUEST_TIMEOUT).map(drop)
}

/// Every available topic that the client may describe. Blocks.
pub(crate) fn list_topics<C: RebootstrapContext>(client: &Client<C>) -> Result<Leaders, Code> {
    Ok(available(&fetch_metadata(client, None, REQUEST_TIMEOUT)?))
}

/// The partition count of every topic that the client may describe, also of an offline one. It is 0 for a
/// topic with an error. Blocks.
pub(crate) fn partition_counts<C: RebootstrapContext>(
    client: &Client<C>,
    timeout: Duration,
) -> Result<BTreeMap<String, i32>, Code> {
    let metadata = fetch_metadata(client, None, timeout)?;
    let count = |topic: &MetadataTopic| (topic.name().to_owned(), topic.partitions().len() as i32);
    Ok(metadata.topics().iter().map(count).collect())
}

/// The partition leaders of those `topics` that are available. Blocks.
pub(crate) fn leaders_of<C: RebootstrapContext>(
    client: &Client<C>,
    topics: &[Arc<str>],
) -> Result<Leaders, Code> {
    /// rdkafka names one topic per request, and a connection has this many requests in flight.
    const CONCURRENT: usize = 5;
    let lookup = |topics: &[Arc<str>]| {
        let mut found = Leaders::new();
        for topic in topics {
            let metadata = fetch_metadata(client, Some(topic), REQUEST_TIMEOUT)?;
            found.extend(available(&metadata));
        }
        Ok(found)
    };
    std::thread::scope(|scope| {
        let shares = topics.chunks(topics.len().div_ceil(CONCURRENT).max(1));
        let threads: Vec<_> = shares
            .map(|share| scope.spawn(move || lookup(share)))
            .collect();
        let mut found = Leaders::new();
        for thread in threads {
            found.extend(thread.join().unwrap_or(Err(Code::Fail))?);
        }
        Ok(found)
    })
}
