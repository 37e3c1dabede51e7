//! Questions to the cluster about topics, and their creation.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rdkafka::admin::{AdminClient, AdminOptions, ConfigResource, ResourceSpecifier};
use rdkafka::client::Client;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::metadata::{Metadata, MetadataBroker, MetadataTopic};
use rdkafka::producer::{BaseProducer, Producer as _};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::{
    ClientLog, ClientTrouble, LOOK, NotCreated, Plan, Rebootstraps, Role, Settings, code_of,
    describe, failed_with, rebootstrap_if_lost, verdict,
};
use crate::config::KafkaProperties;
use crate::error::{Class, Failure};
use crate::foreign::create_topic;

/// How long brokers may be silent before the attempt is given up.
const REACH: Duration = Duration::from_secs(30);
/// One question.
const ANSWER: Duration = Duration::from_secs(2);
/// For so long what a client has to say is listened to after a question without an answer. Asked
/// without any time it says one thing only, and log lines, of which there may be many, come before
/// the errors.
const HEARING: Duration = Duration::from_millis(20);
/// Between two questions.
const PAUSE: Duration = Duration::from_millis(50);
/// Longer pause, when the first questions did not help.
const LONG_PAUSE: Duration = Duration::from_millis(500);

/// What one look at the metadata showed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TopicState {
    /// The topic is there, with the leader of each partition.
    Exists(Vec<i32>),
    /// Just created; not every partition has a leader.
    NotYet,
    /// The cluster does not know it.
    Missing,
}

/// One blocking look.
pub(crate) fn look<C: Rebootstraps>(client: &Client<C>, topic: &str) -> Result<TopicState, Code> {
    let metadata = ask(client, topic)?;
    let Some(found) = metadata.topics().iter().find(|t| t.name() == topic) else {
        return Ok(TopicState::Missing);
    };
    state_of(found)
}

fn state_of(found: &MetadataTopic) -> Result<TopicState, Code> {
    match found.error().map(Code::from) {
        None if found.partitions().is_empty() => Ok(TopicState::NotYet),
        None if found.partitions().iter().any(|p| p.leader() < 0) => Ok(TopicState::NotYet),
        None => {
            let partitions = found.partitions().iter();
            let by_id: BTreeMap<_, _> = partitions.map(|p| (p.id(), p.leader())).collect();
            Ok(TopicState::Exists(by_id.into_values().collect()))
        }
        Some(Code::UnknownTopicOrPartition | Code::UnknownTopic) => Ok(TopicState::Missing),
        Some(Code::LeaderNotAvailable) => Ok(TopicState::NotYet),
        Some(other) => Err(other),
    }
}

/// The leader of each partition, by topic.
pub(crate) type Leaders = BTreeMap<String, Vec<i32>>;

/// Every available topic that the client may describe. Blocks.
pub(crate) fn list_topics<C: Rebootstraps>(client: &Client<C>) -> Result<Leaders, Code> {
    let metadata = client
        .fetch_metadata(None, ANSWER)
        .map_err(|error| code_of(&error))?;
    let available = |topic: &MetadataTopic| match state_of(topic) {
        Ok(TopicState::Exists(leaders)) => Some((topic.name().to_owned(), leaders)),
        _ => None,
    };
    Ok(metadata.topics().iter().filter_map(available).collect())
}

/// Those of `topics` that are available. Blocks.
pub(crate) fn leaders_of<C: Rebootstraps>(
    client: &Client<C>,
    topics: &[Arc<str>],
) -> Result<Leaders, Code> {
    /// rdkafka names one topic per request, and a connection has this many requests in flight.
    const CONCURRENT: usize = 5;
    let lookup = |topics: &[Arc<str>]| {
        let mut found = Leaders::new();
        for topic in topics {
            let state = ask(client, topic)?.topics().first().map(state_of);
            if let Some(Ok(TopicState::Exists(leaders))) = state {
                found.insert(topic.to_string(), leaders);
            }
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

/// Looks until the topic is there, or has been missing for `patience`. `look` blocks, so it runs
/// on the blocking pool.
pub(crate) async fn find<L>(
    topic: &str,
    trouble: &ClientTrouble,
    patience: Duration,
    look: L,
) -> Result<Option<Vec<i32>>, Failure>
where
    L: Fn() -> Result<TopicState, Code> + Clone + Send + 'static,
{
    let began = Instant::now();
    loop {
        let seen = tokio::task::spawn_blocking(look.clone())
            .await
            .map_err(|error| {
                Failure::internal(format!("describe topic {topic:?}")).caused_by(error)
            })?;
        let waited = began.elapsed();
        match seen {
            Ok(TopicState::Exists(leaders)) => return Ok(Some(leaders)),
            Ok(TopicState::Missing) if waited >= patience => return Ok(None),
            Ok(TopicState::Missing | TopicState::NotYet) if waited < REACH => {}
            Ok(_) => {
                return Err(Failure::retriable(format!(
                    "wait for topic {topic:?}: not every partition has a leader"
                )));
            }
            // The broker answered: asking again at once cannot help, saying it at once does.
            Err(
                code @ (Code::TopicAuthorizationFailed
                | Code::ClusterAuthorizationFailed
                | Code::InvalidReplicationFactor),
            ) => {
                return Err(failed_with(&format!("look up topic {topic:?}"), code));
            }
            Err(code) => {
                let attempt = format!("look up topic {topic:?}");
                unanswered(&attempt, trouble, code, waited >= REACH)?;
            }
        }
        sleep(if waited < 4 * PAUSE {
            PAUSE
        } else {
            LONG_PAUSE.min(waited)
        })
        .await;
    }
}

/// A topic to name in a question that is about none.
pub(super) const ANY_TOPIC: &str = "__consumer_offsets";

/// One blocking question that any broker can answer.
pub(crate) fn answers<C: Rebootstraps>(client: &Client<C>) -> Result<(), Code> {
    ask(client, ANY_TOPIC).map(drop)
}

fn ask<C: Rebootstraps>(client: &Client<C>, topic: &str) -> Result<Metadata, Code> {
    rebootstrap_if_lost(client);
    client
        .fetch_metadata(Some(topic), ANSWER)
        .map_err(|error| code_of(&error))
}

/// Asks until someone answers.
pub(crate) async fn reach<A>(trouble: &ClientTrouble, ask: A) -> Result<(), Failure>
where
    A: Fn() -> Result<(), Code> + Clone + Send + 'static,
{
    let began = Instant::now();
    loop {
        let answer = tokio::task::spawn_blocking(ask.clone())
            .await
            .map_err(|error| Failure::internal("connect to Kafka").caused_by(error))?;
        match answer {
            Ok(()) => return Ok(()),
            Err(code) => unanswered("connect to Kafka", trouble, code, began.elapsed() >= REACH)?,
        }
        sleep(LONG_PAUSE).await;
    }
}

/// Whether asking again can help.
fn unanswered(
    attempt: &str,
    trouble: &ClientTrouble,
    code: Code,
    late: bool,
) -> Result<(), Failure> {
    if let Some((cause, text)) = trouble.hopeless() {
        return Err(failed_with(&format!("{attempt}: {text}"), cause));
    }
    if verdict(code).0 != Class::Retriable {
        return Err(failed_with(attempt, code));
    }
    if late {
        let aside = trouble.aside();
        let attempt = format!("{attempt}: no broker of bootstrap.servers is reachable{aside}");
        return Err(failed_with(&attempt, code));
    }
    Ok(())
}

/// Runs blocking work on its own thread. Unlike tokio's blocking pool, it does not delay shutdown.
pub(crate) fn detached<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> oneshot::Receiver<T> {
    let (sender, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("kafka-request".to_owned());
    // If the thread cannot start, the receiver reports the dropped sender.
    let _ = thread.spawn(move || drop(sender.send(work())));
    result
}

/// A connection for looking up, creating and describing topics.
pub(crate) struct Admin {
    /// Asks what exists. A producer, since an admin client keeps to itself what it hears of refused
    /// logins, certificates and names: nobody can poll it.
    scout: Arc<BaseProducer<ClientLog>>,
    settings: Settings,
    client: OnceLock<Arc<AdminClient<ClientLog>>>,
    trouble: Arc<ClientTrouble>,
}

impl Admin {
    /// Connects in the background.
    pub(crate) fn start(java: &KafkaProperties, client_id: &str) -> Result<Self, Failure> {
        let mut settings = Settings::translate(java, Role::Admin, client_id)?;
        settings.force("allow.auto.create.topics", "false");
        let trouble = Arc::default();
        let scout = settings.create(ClientLog::of(&trouble))?;
        Ok(Self {
            scout,
            settings,
            client: OnceLock::new(),
            trouble,
        })
    }

    /// Made when it is needed: most starts find everything in place.
    fn client(&self) -> Result<Arc<AdminClient<ClientLog>>, Code> {
        if let Some(client) = self.client.get() {
            rebootstrap_if_lost(client.inner());
            return Ok(Arc::clone(client));
        }
        let created = self.settings.create(ClientLog::of(&self.trouble));
        // The same settings have made a client already.
        let client = created.map_err(|_| Code::InvalidConfig)?;
        Ok(Arc::clone(self.client.get_or_init(|| client)))
    }

    /// The members of `group`, as they call themselves, if it is of this kind: `connect` are Kafka
    /// Connect's workers, `consumer` whoever reads topics.
    pub(crate) async fn members(
        &self,
        group: &str,
        kind: &'static str,
    ) -> Result<Vec<String>, Failure> {
        let (scout, name) = (Arc::clone(&self.scout), group.to_owned());
        let asked = tokio::task::spawn_blocking(move || {
            rebootstrap_if_lost(scout.client());
            let found = scout.client().fetch_group_list(Some(&name), ANSWER)?;
            let groups = found.groups().iter();
            let members = groups
                .filter(|group| group.protocol_type() == kind)
                .flat_map(|group| group.members());
            Ok(members
                .map(|member| member.client_id().to_owned())
                .collect())
        });
        let attempt = format!("look for members of group {group:?}");
        let answer = asked
            .await
            .map_err(|error| Failure::internal(attempt.clone()).caused_by(error))?;
        answer.map_err(|error: KafkaError| failed_with(&attempt, code_of(&error)))
    }

    /// Asks any broker anything. The error says why none answers. Blocks, but not for long.
    pub(crate) fn answers(&self) -> Result<(), String> {
        let Err(code) = answers(self.scout.client()) else {
            self.trouble.clear();
            return Ok(());
        };
        self.scout.poll(HEARING);
        let heard = self.trouble.current();
        Err(heard.map_or_else(|| describe(code).to_string(), |(text, _)| text))
    }

    /// The cluster's id; `None` when nobody says it within `patience`. Blocks.
    pub(crate) fn cluster_id(&self, patience: Duration) -> Option<String> {
        self.scout.client().fetch_cluster_id(patience)
    }

    /// What its connections are struggling with.
    pub(crate) fn trouble(&self) -> &ClientTrouble {
        &self.trouble
    }

    /// Number of partitions of a topic; `None` when it is still missing after `patience`.
    pub(crate) async fn find(
        &self,
        topic: &str,
        patience: Duration,
    ) -> Result<Option<i32>, Failure> {
        let scout = Arc::clone(&self.scout);
        let name = topic.to_owned();
        let look = move || {
            let seen = look(scout.client(), &name);
            if seen.is_err() {
                scout.poll(HEARING);
            }
            seen
        };
        let found = find(topic, self.trouble(), patience, look).await;
        let found = found.map(|leaders| Some(leaders?.len() as i32));
        // These names come from the configuration, not from an event.
        found.map_err(|failure| match failure.class() {
            Class::Poison => Failure::config(failure.to_string()),
            _ => failure,
        })
    }

    /// Creates a topic. That it exists by now is no error.
    pub(crate) async fn create(&self, plan: &Plan<'_>) -> Result<(), NotCreated> {
        let topic = plan.request().map_err(|_| Code::InvalidConfig)?;
        let client = self.client()?;
        let creator = Arc::clone(&client);
        let result =
            detached(move || create_topic(creator.inner(), &topic, REACH.as_millis() as i32));
        let result = async { result.await.map_err(|_| KafkaError::Canceled) };
        match attend(&client, result).await? {
            (Code::NoError | Code::TopicAlreadyExists, _) => Ok(()),
            (code, message) => Err(NotCreated { code, message }),
        }
    }

    /// The value of one topic setting; `None` when the cluster does not say.
    pub(crate) async fn setting(&self, topic: &str, name: &str) -> Result<Option<String>, Code> {
        let settings = self.topic_settings(topic).await?;
        Ok(settings.get(name).and_then(|entry| entry.value.clone()))
    }

    /// The settings of a topic.
    pub(crate) async fn topic_settings(&self, topic: &str) -> Result<ConfigResource, Code> {
        self.describe(&ResourceSpecifier::Topic(topic)).await
    }

    /// Deletes a consumer group and its offsets. That there is none is no error.
    pub(crate) async fn forget_group(&self, group: &str) -> Result<(), Failure> {
        let failed = |code| {
            let attempt = format!("delete consumer group {group:?} (needs DELETE on it)");
            failed_with(&attempt, code)
        };
        let options = AdminOptions::new().request_timeout(Some(REACH));
        let client = self.client().map_err(failed)?;
        let deleted = attend(&client, client.delete_groups(&[group], &options)).await;
        match deleted.map_err(failed)?.into_iter().next() {
            None | Some(Ok(_) | Err((_, Code::GroupIdNotFound))) => Ok(()),
            Some(Err((_, code))) => Err(failed(code)),
        }
    }

    /// The settings of one broker, which stands for all.
    pub(crate) async fn broker_settings(&self) -> Result<ConfigResource, Code> {
        let scout = Arc::clone(&self.scout);
        let asked = tokio::task::spawn_blocking(move || {
            let metadata = ask(scout.client(), ANY_TOPIC)?;
            let broker = metadata.brokers().first().map(MetadataBroker::id);
            broker.ok_or(Code::AllBrokersDown)
        });
        let broker = asked.await.map_err(|_| Code::Fail)??;
        self.describe(&ResourceSpecifier::Broker(broker)).await
    }

    async fn describe(&self, what: &ResourceSpecifier<'_>) -> Result<ConfigResource, Code> {
        let options = AdminOptions::new().request_timeout(Some(REACH));
        let client = self.client()?;
        let results = attend(&client, client.describe_configs([what], &options)).await?;
        results.into_iter().next().unwrap_or(Err(Code::Fail))
    }
}

/// Awaits what `client` was asked to do. By itself it does not ask a second time who is in the cluster,
/// and where it was told of nobody it would wait in vain.
async fn attend<T>(
    client: &Arc<AdminClient<ClientLog>>,
    answer: impl Future<Output = KafkaResult<T>>,
) -> Result<T, Code> {
    let mut answer = pin!(answer);
    loop {
        if let Ok(answer) = timeout(LOOK, &mut answer).await {
            return answer.map_err(|error| code_of(&error));
        }
        let client = Arc::clone(client);
        // What it learns shows in the answer.
        let _ = tokio::task::spawn_blocking(move || answers(client.inner())).await;
    }
}

impl Drop for Admin {
    /// A client's own goodbye waits for its threads, which must not hold up the caller.
    fn drop(&mut self) {
        let clients = (Arc::clone(&self.scout), self.client.take());
        std::thread::spawn(move || drop(clients));
    }
}
