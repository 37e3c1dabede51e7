//! An in-memory view of a compacted Connect topic that workers share. The topic is read to its end,
//! then followed, and can be written to.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::Message;
use rdkafka::message::BorrowedMessage;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::DropGuard;

use super::{
    ClientErrors, EndOffsets, Follower, IfMissing, LoggingContext, PolledProducer, ReadEnd, Role,
    Settings, StateReader, Tailer, failed_with, storage_producer,
};
use crate::common::error::Failure;
use crate::common::log::warn;
use crate::outbound::credentials::{CredentialSource, Credentials};

/// A consumer must name a group. This one is never joined.
const GROUP: &str = "walpost-cluster";
/// How long to wait for written records to be read back.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(10);

/// The source of the current Kafka credentials, which can rotate at run time.
pub(crate) type SharedCredentials = Arc<CredentialSource>;

/// The state that results from applying a topic's records in order.
pub(crate) trait TopicContent: Default + Send + Sync + 'static {
    /// Applies one record. A record without a value is a tombstone.
    fn apply(&mut self, key: &str, value: Option<&[u8]>);
}

/// A record to write. A record without a value is a tombstone.
#[derive(Clone, PartialEq)]
pub(crate) struct Record {
    pub(crate) key: String,
    pub(crate) value: Option<Value>,
}

/// A compacted topic and its current state. Dropping it stops the thread that follows the topic.
pub(crate) struct CompactedTopic<C> {
    /// A short description of the topic, for messages.
    what: &'static str,
    topic: String,
    state: watch::Receiver<Materialized<C>>,
    credential_source: SharedCredentials,
    writer: Mutex<Arc<Writer>>,
    _stop_on_drop: DropGuard,
}

/// A producer and the credentials it was created with.
struct Writer {
    credentials: Credentials,
    producer: PolledProducer<LoggingContext>,
    errors: Arc<ClientErrors>,
}

/// Applies new records to the state.
struct StateUpdater<C> {
    what: &'static str,
    topic: String,
    credential_source: SharedCredentials,
    credentials: Credentials,
    state: watch::Sender<Materialized<C>>,
    has_warned: bool,
}

/// A read guard for the topic's current state.
struct StateRef<'a, C>(watch::Ref<'a, Materialized<C>>);

impl<C> Deref for StateRef<'_, C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.0.content
    }
}

/// The state built from the records read so far.
#[derive(Default)]
pub(crate) struct Materialized<C> {
    pub(crate) content: C,
    /// The next offset to read in each partition.
    next: EndOffsets,
}

impl<C: TopicContent> CompactedTopic<C> {
    /// Reads the topic to its end, then starts a thread that follows it.
    pub(crate) async fn open(
        credential_source: &SharedCredentials,
        what: &'static str,
        topic: &str,
    ) -> Result<Self, Failure> {
        let credentials = credential_source.now();
        let writer = Writer::new(topic, credentials.clone())?;
        let java = credentials.client.clone();
        let name = topic.to_owned();
        let reading = tokio::task::spawn_blocking(move || {
            let mut state = Materialized::default();
            let end = ReadEnd::HighWatermark;
            let mut reader = StateReader::open(end, &java, GROUP, (what, &name), IfMissing::Fail)?;
            state.next = reader.end_offsets();
            reader.read_rest(&mut |record| state.apply(record))?;
            Ok::<_, Failure>(state)
        });
        let attempt = format!("read {what} {topic:?}");
        let state = reading
            .await
            .map_err(|error| Failure::internal(attempt).caused_by(error))??;
        let (sender, state) = watch::channel(state);
        let updater = StateUpdater {
            what,
            topic: topic.to_owned(),
            credential_source: Arc::clone(credential_source),
            credentials,
            state: sender,
            has_warned: false,
        };
        let stop_on_drop = updater.tailer()?.spawn("cluster", updater)?;
        Ok(Self {
            what,
            topic: topic.to_owned(),
            state,
            credential_source: Arc::clone(credential_source),
            writer: Mutex::new(Arc::new(writer)),
            _stop_on_drop: stop_on_drop,
        })
    }

    /// Subscribes to the topic's state and its changes.
    pub(crate) fn watch(&self) -> watch::Receiver<Materialized<C>> {
        self.state.clone()
    }

    /// The topic's current state. Drop the guard promptly, because it blocks updates.
    pub(crate) fn borrow(&self) -> impl Deref<Target = C> {
        StateRef(self.state.borrow())
    }

    pub(crate) fn name(&self) -> &str {
        &self.topic
    }

    /// The offset up to which `partition` has been read.
    pub(crate) fn next_offset(&self, partition: i32) -> i64 {
        let state = self.state.borrow();
        state.next.get(&partition).copied().unwrap_or(0)
    }

    /// Writes `records` in order, and waits until they have been read back into the state.
    pub(crate) async fn write(&self, records: &[Record]) -> Result<(), Failure> {
        let attempt = format!("write to {} {:?}", self.what, self.topic);
        let writer = self.writer()?;
        let mut ends = EndOffsets::new();
        for Record { key, value } in records {
            let value = value.as_ref().map(|value| value.to_string().into_bytes());
            let sent = writer
                .producer
                .produce(&self.topic, key.as_bytes(), value.as_deref());
            let at = sent.await.map_err(|code| {
                let aside = writer.errors.message_suffix();
                failed_with(&format!("{attempt} (needs WRITE){aside}"), code)
            })?;
            ends.insert(at.partition, at.offset + 1);
        }
        writer.errors.clear();
        let mut state = self.state.clone();
        let read_back = state.wait_for(|state| {
            let mut ends = ends.iter();
            ends.all(|(partition, end)| state.next.get(partition) >= Some(end))
        });
        match timeout(READ_BACK_TIMEOUT, read_back).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Failure::retriable(format!(
                "{attempt}: it was written, and has not been read back yet"
            ))),
        }
    }

    /// The producer, recreated first if its credentials were rejected and new ones are available.
    fn writer(&self) -> Result<Arc<Writer>, Failure> {
        let mut writer = self.writer.lock();
        if let Some(credentials) =
            rotated_credentials(&writer.errors, &writer.credentials, &self.credential_source)
        {
            *writer = Arc::new(Writer::new(&self.topic, credentials)?);
        }
        Ok(Arc::clone(&writer))
    }
}

impl Writer {
    fn new(topic: &str, credentials: Credentials) -> Result<Self, Failure> {
        let errors = Arc::default();
        Ok(Self {
            producer: storage_producer(&credentials.client, &client_id(topic), &errors)?,
            credentials,
            errors,
        })
    }
}

/// The current credentials, if the client has a configuration error and they differ from those it
/// was created with.
fn rotated_credentials(
    errors: &ClientErrors,
    credentials: &Credentials,
    credential_source: &SharedCredentials,
) -> Option<Credentials> {
    errors.config_error()?;
    Some(credential_source.now()).filter(|now| now != credentials)
}

fn client_id(topic: &str) -> String {
    format!("walpost-{topic}")
}

impl<C: TopicContent> Materialized<C> {
    fn apply(&mut self, record: &BorrowedMessage<'_>) {
        let key = record.key().and_then(|key| std::str::from_utf8(key).ok());
        // Connect and walpost write only UTF-8 keys.
        if let Some(key) = key {
            self.content.apply(key, record.payload());
        }
        self.next.insert(record.partition(), record.offset() + 1);
    }
}

impl<C: TopicContent> StateUpdater<C> {
    /// Creates a consumer that starts after the records already applied.
    fn tailer(&self) -> Result<Tailer, Failure> {
        let settings = Settings::translate(
            &self.credentials.client,
            Role::Consumer,
            &client_id(&self.topic),
        )?;
        let label_and_topic = (self.what, self.topic.as_str());
        Tailer::new(&settings, GROUP, label_and_topic, &self.state.borrow().next)
    }
}

impl<C: TopicContent> Follower for StateUpdater<C> {
    const POLL_TIMEOUT: Duration = Duration::from_secs(1);

    fn on_record(&mut self, record: &BorrowedMessage<'_>) {
        self.state.send_modify(|state| state.apply(record));
    }

    /// Running connectors do not depend on this topic, so it warns once and keeps retrying.
    fn on_failure(&mut self, failure: Failure) {
        if !std::mem::replace(&mut self.has_warned, true) {
            warn!(failure.code(), "{failure}");
        }
    }

    fn reconnect(&mut self, errors: &ClientErrors) -> Option<Tailer> {
        self.credentials = rotated_credentials(errors, &self.credentials, &self.credential_source)?;
        self.tailer()
            .map_err(|failure| self.on_failure(failure))
            .ok()
    }
}
