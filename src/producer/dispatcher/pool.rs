//! The producer's clients: one that always exists, and more while many partitions are busy.
//!
//! librdkafka sends one partition per Produce request and at most five requests per connection. Once
//! it batches partitions (<https://github.com/confluentinc/librdkafka/issues/1700>), one client will do.
//!
//! A client joins once it has reached every leader, a partition changes client only with nothing in
//! flight, and one failure stops all clients.

use std::collections::HashSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::producer::Producer as _;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::sizing::Sizing;
use crate::common::error::Failure;
use crate::common::foreign::describe_topics;
use crate::common::log::LogCode;
use crate::kafka::{Settings, failed_with, leaders_of, spawn_detached};
use crate::producer::client::Client;

/// The upper bound of `pool.max.clients`, and its default.
pub(super) const MAX_CLIENTS: usize = 32;
pub(in crate::producer) const DEFAULT_CLIENTS: usize = 8;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause after a client could not connect, for example because of a connection quota.
const RETRY_AFTER: Duration = Duration::from_secs(30);

struct Member {
    client: Arc<Client>,
    /// It has metadata and connections for the partition queues below this index.
    queues: usize,
}

pub(in crate::producer) struct Pool {
    settings: Arc<Settings>,
    members: Vec<Member>,
    /// The target size. Members beyond it get no new batches.
    target: usize,
    sizing: Sizing,
    connecting: Option<oneshot::Receiver<Result<(usize, Member), Failure>>>,
    retry_at: Instant,
}

impl Pool {
    pub(super) fn new(client: Arc<Client>, settings: Settings, max: usize) -> Self {
        let queues = usize::MAX;
        let now = Instant::now();
        Self {
            settings: Arc::new(settings),
            members: vec![Member { client, queues }],
            target: 1,
            sizing: Sizing::new(max.clamp(1, MAX_CLIENTS), now),
            connecting: None,
            retry_at: now,
        }
    }

    pub(in crate::producer) fn len(&self) -> usize {
        self.members.len()
    }

    pub(in crate::producer) fn client(&self, index: usize) -> &Arc<Client> {
        &self.members[index].client
    }

    pub(in crate::producer) fn clients(&self) -> impl Iterator<Item = &Client> {
        self.members.iter().map(|member| &*member.client)
    }

    /// Whether `client` may send new batches of the partition queue with index `queue`.
    pub(super) fn can_send_queue(&self, client: usize, queue: usize) -> bool {
        client < self.target && queue < self.members[client].queues
    }

    /// Whether any client has failed, which stops all of them.
    pub(in crate::producer) fn has_failed(&self) -> bool {
        self.clients().any(Client::has_failed)
    }

    /// The client whose failure is the cause of the others'.
    pub(in crate::producer) fn first_failed(&self) -> &Client {
        let first = self.clients().min_by_key(|client| client.failure_rank());
        first.unwrap_or(self.client(0))
    }

    /// Sets the target size from `busy`, the average number of busy partitions on the busiest
    /// broker.
    pub(in crate::producer) fn resize(&mut self, busy: f64, now: Instant) {
        self.target = self.sizing.target(self.target.min(self.len()), busy, now);
    }

    /// Closes surplus clients that have nothing in flight. Returns whether there were any.
    pub(super) fn shrink(&mut self, is_idle: impl Fn(usize) -> bool) -> bool {
        let before = self.len();
        while self.connecting.is_none() && self.len() > self.target && is_idle(self.len() - 1) {
            self.members.pop();
        }
        if self.len() < before {
            tracing::debug!(clients = self.len(), "the producer pool shrank");
        }
        self.len() < before
    }

    /// In the background, connects a client to the leaders of new partitions, or adds a client.
    /// Only one at a time, because managed services limit the rate of new connections.
    /// `topics_from` returns the topics of the partition queues from an index on.
    pub(super) fn grow(&mut self, queues: usize, topics_from: impl FnOnce(usize) -> Vec<Arc<str>>) {
        let outdated = self
            .members
            .iter()
            .position(|member| member.queues < queues);
        let index = outdated.unwrap_or(self.len());
        if index >= self.target || self.connecting.is_some() || Instant::now() < self.retry_at {
            return;
        }
        let known = Arc::clone(self.client(outdated.unwrap_or(0)));
        let settings = Arc::clone(&self.settings);
        let topics = topics_from(outdated.map_or(0, |index| self.members[index].queues));
        self.connecting = Some(spawn_detached(move || {
            let client = match outdated {
                Some(_) => known,
                None => Arc::new(known.start_sibling(&settings)?),
            };
            connect_to_leaders(&client, &topics)?;
            Ok((index, Member { client, queues }))
        }));
    }

    /// Waits for the connection that [`Pool::grow`] started, and adds its client to the pool.
    /// Cancel-safe.
    pub(in crate::producer) async fn connected(&mut self) {
        let Some(connecting) = &mut self.connecting else {
            return pending().await;
        };
        let outcome = connecting.await;
        self.connecting = None;
        match outcome.unwrap_or_else(|_| Err(Failure::retriable("start a thread"))) {
            Ok((index, member)) if index < self.len() => self.members[index] = member,
            Ok((_, member)) => {
                self.members.push(member);
                self.target = self.target.max(self.len());
                tracing::debug!(clients = self.len(), "the producer pool grew");
            }
            Err(error) => {
                self.retry_at = Instant::now() + RETRY_AFTER;
                tracing::info!(%error, "cannot add a Kafka client; continuing with the existing ones");
            }
        }
    }

    /// Discards everything that the clients hold.
    pub(in crate::producer) fn purge(&self) {
        self.clients().for_each(Client::purge);
    }
}

impl Drop for Pool {
    /// Nothing may be sent after a new producer has resumed from the stored offset.
    fn drop(&mut self) {
        self.purge();
    }
}

/// Connects to every leader, so that no record waits for a handshake or for a client that cannot
/// connect.
fn connect_to_leaders(client: &Client, topics: &[Arc<str>]) -> Result<(), Failure> {
    let attempt = "connect to Kafka";
    let native = client.client().client();
    let mut connected = HashSet::new();
    for (topic, leaders) in leaders_of(native, topics).map_err(|code| failed_with(attempt, code))? {
        for leader in leaders.into_iter().filter(|id| connected.insert(*id)) {
            // Any request opens the connection, but ListOffsets can crash a client that produces.
            describe_topics(native, [&*topic].into_iter(), Some(leader), CONNECT_TIMEOUT)
                .map_err(|code| failed_with(attempt, code))?;
        }
    }
    if client.has_failed() {
        Err(
            Failure::retriable(format!("{attempt}{}", client.errors().message_suffix()))
                .coded(LogCode::KafkaUnreachable),
        )
    } else {
        Ok(())
    }
}
