//! A compacted topic of Connect's as everybody who shares it sees it: read once, then followed, and
//! written to.

use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rdkafka::Message;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::BorrowedMessage;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    ClientLog, ClientTrouble, EndOffsets, IfMissing, PolledProducer, Role, Settings, failed_with,
    follow_topic, read_topic, rebootstrap_if_lost, unless_retried, writer,
};
use crate::credentials::{CredentialSource, Credentials};
use crate::error::Failure;

/// No group is ever joined; a reader has to name one.
const GROUP: &str = "walpost-cluster";
/// How long the thread sleeps while nothing is written. A record wakes it.
const POLL: Duration = Duration::from_secs(1);
/// Until what was written has come back.
const RETURN: Duration = Duration::from_secs(10);

/// How Kafka is to be reached by now: logins and certificates change while we run.
pub(crate) type Access = Arc<CredentialSource>;

/// What the records of a topic add up to.
pub(crate) trait Content: Default + Send + Sync + 'static {
    /// One more record; without a value it takes back what the key said.
    fn take(&mut self, key: &str, value: Option<&[u8]>);
}

/// A record to write; without a value it takes back what the key said.
#[derive(Clone, PartialEq)]
pub(crate) struct Record {
    pub(crate) key: String,
    pub(crate) value: Option<Value>,
}

/// The topic. Dropping it ends the thread that follows it.
pub(crate) struct Mirror<C> {
    /// For messages: the topic in a word or two, and its name.
    what: &'static str,
    topic: String,
    seen: watch::Receiver<Seen<C>>,
    access: Access,
    writer: Mutex<Arc<Writer>>,
    _ends_with_this: DropGuard,
}

/// A producer, and what it was made with.
struct Writer {
    java: Credentials,
    producer: PolledProducer<ClientLog>,
    trouble: Arc<ClientTrouble>,
}

/// What follows the topic, on a thread of its own.
struct Follower<C> {
    what: &'static str,
    topic: String,
    access: Access,
    java: Credentials,
    seen: watch::Sender<Seen<C>>,
    until: CancellationToken,
}

/// A look at what the topic says.
struct Now<'a, C>(watch::Ref<'a, Seen<C>>);

impl<C> Deref for Now<'_, C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.0.content
    }
}

/// What was read so far.
#[derive(Default)]
pub(crate) struct Seen<C> {
    pub(crate) content: C,
    /// What comes next in each partition.
    next: EndOffsets,
}

impl<C: Content> Mirror<C> {
    /// Reads the topic to its end, and goes on from there.
    pub(crate) async fn open(
        access: &Access,
        what: &'static str,
        topic: &str,
    ) -> Result<Self, Failure> {
        let java = access.now();
        let writer = Writer::new(topic, java.clone())?;
        let (reader, name) = (settings(&java, topic)?, topic.to_owned());
        let reading = tokio::task::spawn_blocking(move || {
            let mut seen = Seen::default();
            let place = (what, name.as_str());
            seen.next = read_topic(reader, GROUP, place, IfMissing::Fail, |record| {
                seen.take(record)
            })?;
            Ok::<_, Failure>(seen)
        });
        let attempt = format!("read {what} {topic:?}");
        let seen = reading
            .await
            .map_err(|error| Failure::internal(attempt).caused_by(error))??;
        let (sender, seen) = watch::channel(seen);
        let stop = CancellationToken::new();
        let follower = Follower {
            what,
            topic: topic.to_owned(),
            access: Arc::clone(access),
            java,
            seen: sender,
            until: stop.clone(),
        };
        let consumer = follower.consumer()?;
        std::thread::Builder::new()
            .name("cluster".to_owned())
            .spawn(move || follower.run(consumer))
            .map_err(|error| {
                Failure::retriable(format!("start the thread that follows {what} {topic:?}"))
                    .caused_by(error)
            })?;
        Ok(Self {
            what,
            topic: topic.to_owned(),
            seen,
            access: Arc::clone(access),
            writer: Mutex::new(Arc::new(writer)),
            _ends_with_this: stop.drop_guard(),
        })
    }

    /// What the topic says, and when it says something else.
    pub(crate) fn watch(&self) -> watch::Receiver<Seen<C>> {
        self.seen.clone()
    }

    /// What the topic says now. To be let go of at once.
    pub(crate) fn borrow(&self) -> impl Deref<Target = C> {
        Now(self.seen.borrow())
    }

    /// Writes `records` in their order; returns once they are in what [`Mirror::watch`] shows.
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
                let aside = writer.trouble.aside();
                failed_with(&format!("{attempt} (needs WRITE){aside}"), code)
            })?;
            ends.insert(at.partition, at.offset + 1);
        }
        writer.trouble.clear();
        let mut seen = self.seen.clone();
        let returned = seen.wait_for(|seen| {
            let mut ends = ends.iter();
            ends.all(|(partition, end)| seen.next.get(partition) >= Some(end))
        });
        match timeout(RETURN, returned).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Failure::retriable(format!(
                "{attempt}: it was written, and has not been read back yet"
            ))),
        }
    }

    /// The producer; another one where its login is refused and there is a new one.
    fn writer(&self) -> Result<Arc<Writer>, Failure> {
        let mut writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(java) = renewed(&writer.trouble, &writer.java, &self.access) {
            *writer = Arc::new(Writer::new(&self.topic, java)?);
        }
        Ok(Arc::clone(&writer))
    }
}

impl Writer {
    fn new(topic: &str, java: Credentials) -> Result<Self, Failure> {
        let trouble = Arc::default();
        Ok(Self {
            producer: writer(&java.client, &client_id(topic), &trouble)?,
            java,
            trouble,
        })
    }
}

/// How to reach Kafka, where a client was made with `java` that is refused by now.
fn renewed(trouble: &ClientTrouble, java: &Credentials, access: &Access) -> Option<Credentials> {
    trouble.hopeless()?;
    Some(access.now()).filter(|now| now != java)
}

fn client_id(topic: &str) -> String {
    format!("walpost-{topic}")
}

fn settings(java: &Credentials, topic: &str) -> Result<Settings, Failure> {
    Settings::translate(&java.client, Role::Consumer, &client_id(topic))
}

impl<C: Content> Seen<C> {
    fn take(&mut self, record: &BorrowedMessage<'_>) {
        let key = record.key().and_then(|key| std::str::from_utf8(key).ok());
        // Nobody writes others.
        if let Some(key) = key {
            self.content.take(key, record.payload());
        }
        self.next.insert(record.partition(), record.offset() + 1);
    }
}

impl<C: Content> Follower<C> {
    /// For what comes after what was seen.
    fn consumer(&self) -> Result<Arc<BaseConsumer<ClientLog>>, Failure> {
        let settings = settings(&self.java, &self.topic)?;
        let place = (self.what, self.topic.as_str());
        follow_topic(settings, GROUP, place, &self.seen.borrow().next)
    }

    fn run(mut self, mut consumer: Arc<BaseConsumer<ClientLog>>) {
        let attempt = format!("follow {} {:?}", self.what, self.topic);
        let mut told = false;
        let mut tell = |failure: &Failure| {
            // What runs does not depend on it, so the client goes on trying, and so do we.
            if !std::mem::replace(&mut told, true) {
                tracing::warn!("{failure}");
            }
        };
        while !self.until.is_cancelled() {
            match consumer.poll(POLL) {
                None => {
                    rebootstrap_if_lost(consumer.client());
                }
                Some(Ok(record)) => {
                    self.seen.send_modify(|seen| seen.take(&record));
                    continue;
                }
                Some(Err(error)) => {
                    if let Err(failure) = unless_retried(consumer.context(), &attempt, &error) {
                        tell(&failure);
                    }
                }
            }
            let trouble = consumer.client().context().trouble();
            if let Some(java) = renewed(trouble, &self.java, &self.access) {
                self.java = java;
                match self.consumer() {
                    Ok(renewed) => consumer = renewed,
                    Err(failure) => tell(&failure),
                }
            }
        }
    }
}
