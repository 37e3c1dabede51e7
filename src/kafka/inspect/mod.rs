//! The client that asks Kafka about topics, offsets, settings and groups, and sends admin requests.
//!
//! It neither fetches nor produces. When ListOffsets meets a leader change, librdkafka 2.16 frees the
//! topic's cached metadata on the caller's thread. When Fetch or Produce meets one, its main thread
//! uses that entry without a lock.
//!
//! Managed services limit new connections, so callers with equal settings and credentials share one
//! client. Keys and certificates are compared by content. A client gets no new caller after a
//! failed question.
//!
//! A question is retried on the same client. Commands other than `run` and `shadow` stop after one try if every
//! bootstrap server refuses or does not resolve.

mod admin;
mod metadata;
mod offsets;
mod retry;
mod settings;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rdkafka::client::Client;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::sync::oneshot;

pub(super) use crate::common::foreign::ANY_TOPIC;
pub(crate) use metadata::{
    Leaders, find_topic, leaders_of, list_topics, partition_counts, partitions_of, ping,
};
pub(crate) use offsets::{CommittedOffset, Offsets, TopicPartition, numbered, partition_list};
pub(crate) use retry::RequestError;
pub(crate) use settings::{BrokerSettings, TopicSettings};

use super::credentials::Identity;
use super::{Consumer, LoggingContext, Role, Settings, code_of, rebootstrap_if_lost};
use crate::common::error::Failure;
use crate::config::KafkaProperties;
use crate::kafka::KafkaTools;
use retry::{REQUEST_TIMEOUT, Retry};

/// How long a question is retried, unless its caller decides.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a request doubles up to this limit while a broker is slow.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// How long to poll for the cause of a failed request. A poll without a timeout ends at the first
/// log line, before any error behind it.
const ERROR_POLL_TIME: Duration = Duration::from_millis(20);
/// A client gets new callers for this long after its last response. After that its connections may
/// be dead, or its credentials rotated.
const SHARE_FOR: Duration = Duration::from_secs(5);

/// The clients that new callers may use.
static SHARED: Mutex<Vec<(Identity, Arc<Connections>)>> = Mutex::new(Vec::new());

/// Asks Kafka, and retries by [`Retry`]. Cheap to clone. Methods that are not `async` block.
#[derive(Clone)]
pub(crate) struct Inspector {
    connections: Arc<Connections>,
    timeout: Duration,
}

struct Connections {
    /// A consumer without partitions: rdkafka's admin client cannot list offsets, and never reports
    /// authentication, certificate or DNS errors.
    consumer: Arc<Consumer>,
    responded_at: Mutex<Instant>,
    /// librdkafka reports a missing group ACL once, as an event, and lets requests time out.
    is_group_denied: AtomicBool,
    /// Its clones are those of [`Inspector::hold`].
    holders: Arc<()>,
    tools: KafkaTools,
}

impl Inspector {
    /// Connects in the background, unless a client with the same settings and credentials is in use.
    /// End offsets are high watermarks. Java's producer and consumer properties are ignored.
    pub(crate) fn open(java: &KafkaProperties) -> Result<Self, Failure> {
        Self::open_with(java, &[])
    }

    /// As [`Inspector::open`]. `overrides` are librdkafka properties, such as `group.id`.
    pub(crate) fn open_with(
        java: &KafkaProperties,
        overrides: &[(&str, &str)],
    ) -> Result<Self, Failure> {
        let mut settings = Settings::translate(java, Role::Admin, "walpost-admin")?;
        settings = settings.for_reader([super::READ_UNCOMMITTED].iter().chain(overrides).copied());
        let identity = settings.credentials.identity(&settings.config)?;
        let mut shared = SHARED.lock();
        if let Some((_, connections)) = shared.iter().find(|(known, _)| *known == identity) {
            return Ok(Self::on(Arc::clone(connections)));
        }
        let inspector = Self::unshared(&settings)?;
        let connections = Arc::clone(&inspector.connections);
        let expiry = std::thread::Builder::new().name("kafka-expiry".to_owned());
        if expiry.spawn(move || connections.expire()).is_ok() {
            shared.push((identity, Arc::clone(&inspector.connections)));
        }
        Ok(inspector)
    }

    /// A client that may become a consumer.
    pub(super) fn unshared(settings: &Settings) -> Result<Self, Failure> {
        Ok(Self::on(Arc::new(Connections {
            consumer: settings.create(LoggingContext::default())?,
            responded_at: Mutex::new(Instant::now()),
            is_group_denied: AtomicBool::new(false),
            holders: Arc::default(),
            tools: KafkaTools::of(settings),
        })))
    }

    /// Writes commands for the cluster that this client inspects.
    pub(crate) fn tools(&self) -> &KafkaTools {
        &self.connections.tools
    }

    /// Gives up asking in order to fetch over the same connections. Fails if another caller could
    /// still list offsets.
    pub(super) fn into_consumer(self) -> Result<Arc<Consumer>, Failure> {
        let connections = Arc::into_inner(self.connections);
        let consumer = connections.map(|connections| Arc::clone(&connections.consumer));
        consumer.ok_or_else(|| Failure::internal("a shared Kafka client must not fetch"))
    }

    fn on(connections: Arc<Connections>) -> Self {
        Self {
            connections,
            timeout: TIMEOUT,
        }
    }

    /// Keeps the client shared while it is idle, until the result is dropped.
    pub(crate) fn hold(&self) -> Arc<()> {
        Arc::clone(&self.connections.holders)
    }

    /// The same client, which retries each question for `timeout`.
    pub(crate) fn within(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    fn client(&self) -> &Client<LoggingContext> {
        self.connections.consumer.client()
    }

    /// Retries `request`, which gets the timeout of one try.
    fn ask<T>(
        &self,
        mut request: impl FnMut(Duration) -> Result<T, Code>,
    ) -> Result<T, RequestError> {
        let errors = self.client().context().errors();
        let servers = metadata::bootstrap_servers(self.client());
        let retry = Retry::new(errors, servers, self.timeout);
        let mut timeout = REQUEST_TIMEOUT;
        loop {
            self.serve_events(Duration::ZERO);
            let code = match request(timeout) {
                Ok(response) => {
                    errors.clear();
                    *self.connections.responded_at.lock() = Instant::now();
                    return Ok(response);
                }
                Err(code) => code,
            };
            let is_connected = self.serve_events(ERROR_POLL_TIME);
            // The next caller starts with new connections and metadata.
            let pause = retry
                .pause_after(code)
                .inspect_err(|_| self.connections.unshare());
            std::thread::sleep(pause?);
            if code == Code::OperationTimedOut && is_connected {
                timeout = (timeout * 2).min(retry.remaining());
            }
            timeout = timeout.clamp(REQUEST_TIMEOUT, MAX_REQUEST_TIMEOUT);
        }
    }

    /// Serves the client's events, which would otherwise accumulate, and rebootstraps it if
    /// necessary. Returns whether it has the cluster.
    fn serve_events(&self, wait: Duration) -> bool {
        let until = Instant::now() + wait;
        let consumer = &self.connections.consumer;
        while let Some(event) = consumer.poll(until.saturating_duration_since(Instant::now())) {
            if event.is_err_and(|error| code_of(&error) == Code::GroupAuthorizationFailed) {
                self.connections.is_group_denied.store(true, Relaxed);
            }
        }
        !rebootstrap_if_lost(self.client())
    }

    /// Runs blocking questions on their own thread.
    async fn detached<T: Send + 'static>(
        &self,
        questions: impl FnOnce(&Self) -> Result<T, RequestError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let inspector = self.clone();
        let answer = spawn_detached(move || questions(&inspector)).await;
        answer.unwrap_or_else(|_| Err(Code::Fail.into()))
    }
}

impl Connections {
    /// Waits until the client has had no response for [`SHARE_FOR`], and stops sharing it.
    fn expire(&self) {
        let remaining = || SHARE_FOR.checked_sub(self.responded_at.lock().elapsed());
        let held = || (Arc::strong_count(&self.holders) > 1).then_some(SHARE_FOR);
        while let Some(remaining) = remaining().or_else(held) {
            std::thread::sleep(remaining);
        }
        self.unshare();
    }

    fn unshare(&self) {
        SHARED
            .lock()
            .retain(|(_, shared)| !std::ptr::eq(&**shared, self));
    }
}

impl Drop for Connections {
    /// Destroying a client joins its threads, so it happens in the background.
    fn drop(&mut self) {
        let consumer = Arc::clone(&self.consumer);
        drop(spawn_detached(move || drop(consumer)));
    }
}

/// Runs blocking work on its own thread. Unlike tokio's blocking pool, it does not delay shutdown.
pub(crate) fn spawn_detached<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> oneshot::Receiver<T> {
    let (sender, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("kafka-request".to_owned());
    // Boxed, so that the code that starts a thread is compiled once and not for each caller.
    let work: Box<dyn FnOnce() + Send> = Box::new(move || drop(sender.send(work())));
    // If the thread cannot start, the receiver reports the dropped sender.
    let _ = thread.spawn(work);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_shared_only_with_the_same_settings_and_credentials() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let servers = silent.local_addr().unwrap().to_string();
        let module = "org.apache.kafka.common.security.plain.PlainLoginModule required";
        let logins = [("one", "old"), ("one", "new"), ("other", "old")].map(|(user, password)| {
            format!(r#"{module} username="{user}" password="{password}";"#)
        });
        let open = |changes: &[(&str, &str)]| {
            let base = [
                ("bootstrap.servers", servers.as_str()),
                ("security.protocol", "SASL_PLAINTEXT"),
                ("sasl.mechanism", "PLAIN"),
                ("sasl.jaas.config", &logins[0]),
            ];
            let pairs = base.iter().chain(changes);
            let pairs = pairs.map(|(name, value)| (name.to_string(), value.to_string()));
            Inspector::open(&KafkaProperties(pairs.collect())).unwrap()
        };
        for (change, is_shared) in [
            (("linger.ms", "7"), true),
            (("group.id", "any"), true),
            (("sasl.jaas.config", &logins[1]), false),
            (("sasl.jaas.config", &logins[2]), false),
            (("client.id", "quota"), false),
        ] {
            let one = open(&[]);
            let other = open(&[change]);
            let is_same = Arc::ptr_eq(&one.connections, &other.connections);
            assert_eq!(is_same, is_shared, "{change:?}");
            assert!(other.into_consumer().is_err());
        }
    }
}
