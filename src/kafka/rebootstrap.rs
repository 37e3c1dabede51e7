//! Reconnects a client through `bootstrap.servers` after it has lost the cluster.
//!
//! A running broker that is not registered with the controller returns metadata with topics but no
//! brokers. This happens after a restart, a long pause or a controller outage. librdkafka then
//! drops its connections, often loses its own rebootstrap in doing so, and stays without any broker
//! forever, silently (seen with 2.12.1 and, less often, 2.16.0;
//! <https://github.com/confluentinc/librdkafka/issues/5301>). Code that waits for a client must
//! therefore call [`rebootstrap_if_lost`] periodically.
//!
//! `bootstrap.servers` is also the only way to find a cluster that moved while all its brokers were
//! down. librdkafka's own rebootstrap is disabled because it runs whenever the last connection is
//! lost and discards all metadata. After a broker restart the client then requested unchanged
//! leaders only once a second, and the transaction coordinator every half second.
//!
//! A disconnected client instead keeps its metadata and retries every 250 ms. It gets
//! `bootstrap.servers` again after 10 s, or after an empty broker list.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ffi::CString;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rdkafka::ClientContext;
use rdkafka::client::Client;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::outage::without_protocol_guess;
use super::{ANY_TOPIC, code_of};
use crate::common::foreign;
use crate::common::log::{LogCode, warn};

/// How often code that waits for a client calls [`rebootstrap_if_lost`].
pub(crate) const REBOOTSTRAP_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The delays between rebootstraps.
#[derive(Debug, Clone, Copy)]
struct Backoff {
    /// The delay before the first rebootstrap.
    initial: Duration,
    /// The delay doubles up to this limit. Rebootstraps must be rare, because the client keeps
    /// another copy of the bootstrap brokers each time.
    max: Duration,
}

/// For a client whose metadata lists no broker. A starting broker briefly returns an empty list.
const NO_BROKER_KNOWN: Backoff = Backoff {
    initial: Duration::from_millis(500),
    max: Duration::from_secs(5),
};

/// For a client whose known brokers are all unreachable. They will most likely return.
const NO_BROKER_REACHABLE: Backoff = Backoff {
    initial: Duration::from_secs(10),
    max: Duration::from_secs(60),
};

/// An empty broker list is logged as a warning after this long.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// The listeners that have returned metadata to any client of this process. A connector replaces its clients during
/// an outage, so one client's memory would not do.
static WORKING_LISTENERS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The bootstrap servers and rebootstrap state of one client.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rebootstrap(Arc<State>);

#[derive(Debug, Default)]
struct State {
    servers: OnceLock<CString>,
    /// `security.protocol` and `bootstrap.servers`.
    listener: OnceLock<String>,
    /// This client has added its listener to [`WORKING_LISTENERS`].
    has_responded: AtomicBool,
    /// The client reported `AllBrokersDown` and has not reached a broker since.
    all_brokers_down: AtomicBool,
    connectivity: Mutex<Connectivity>,
}

#[derive(Debug, Default)]
struct Connectivity {
    /// The client has been connected, and the warning about an empty broker list is not logged yet.
    was_connected: bool,
    outage: Option<Outage>,
}

/// A period in which no broker is known or none is reachable.
#[derive(Debug)]
struct Outage {
    since: Instant,
    /// The time of the last rebootstrap, or else the start of the outage.
    last_attempt: Instant,
    attempts: u32,
}

impl Rebootstrap {
    /// Stores the values of `bootstrap.servers` and `security.protocol`.
    pub(super) fn set_servers(&self, servers: &str, protocol: &str) {
        // A context belongs to one client, so this happens once.
        let _ = self.0.listener.set(format!("{protocol}://{servers}"));
        if let Ok(servers) = CString::new(servers) {
            let _ = self.0.servers.set(servers);
        }
    }

    /// The value of `bootstrap.servers`.
    pub(super) fn servers(&self) -> &str {
        let servers = self.0.servers.get();
        servers.and_then(|it| it.to_str().ok()).unwrap_or_default()
    }

    /// Call when a broker has returned metadata, which it does only after a login.
    pub(super) fn record_response(&self) {
        if !self.0.has_responded.swap(true, Ordering::Relaxed) {
            WORKING_LISTENERS
                .lock()
                .extend(self.0.listener.get().cloned());
        }
    }

    /// Whether the client's `security.protocol` has worked with its bootstrap servers.
    pub(super) fn has_protocol_worked(&self) -> bool {
        self.0
            .listener
            .get()
            .is_some_and(|listener| WORKING_LISTENERS.lock().contains(listener))
    }

    /// librdkafka's text about a disconnect, without the guesses that an earlier response has disproved.
    pub(crate) fn without_wrong_guess<'a>(&self, text: &'a str) -> Cow<'a, str> {
        match without_protocol_guess(text) {
            Some(text) if self.has_protocol_worked() => text.into(),
            _ => text.into(),
        }
    }

    /// The text of a client error, with a hint if it concerns an advertised address.
    pub(crate) fn explain<'a>(&self, reason: &'a str) -> Cow<'a, str> {
        super::advertised::explain(reason, self.servers())
    }

    /// Call with each error that the client reports, to detect that all brokers are down.
    pub(crate) fn on_error(&self, code: Code) {
        if code == Code::AllBrokersDown {
            self.0.all_brokers_down.store(true, Ordering::Release);
        }
    }

    /// Adds the bootstrap servers to `client` again, with backoff, if it knows or reaches no
    /// broker. Returns whether the client has lost the cluster. Never blocks.
    fn run_if_lost<C: ClientContext>(&self, client: &Client<C>) -> bool {
        let mut connectivity = self.0.connectivity.lock();
        let knows_brokers = foreign::knows_the_cluster(client);
        if knows_brokers && self.is_any_broker_reachable(client) {
            self.record_response();
            *connectivity = Connectivity {
                was_connected: true,
                outage: None,
            };
            return false;
        }
        let backoff = if knows_brokers {
            NO_BROKER_REACHABLE
        } else {
            NO_BROKER_KNOWN
        };
        let now = Instant::now();
        let Connectivity {
            was_connected,
            outage,
        } = &mut *connectivity;
        let outage = outage.get_or_insert(Outage {
            since: now,
            last_attempt: now,
            attempts: 0,
        });
        if !knows_brokers
            && now.duration_since(outage.since) >= WARN_AFTER
            && std::mem::take(was_connected)
        {
            warn!(
                LogCode::KafkaUnreachable,
                "kafka: the cluster reports no broker as active, asking \
                 bootstrap.servers again until it does"
            );
        }
        let wait = backoff.initial.saturating_mul(1 << outage.attempts.min(10));
        if now.duration_since(outage.last_attempt) >= wait.min(backoff.max)
            && let Some(servers) = self.0.servers.get()
        {
            foreign::add_brokers(client, servers);
            outage.last_attempt = now;
            outage.attempts += 1;
        }
        true
    }

    /// Whether the client has a connection to some broker.
    fn is_any_broker_reachable<C: ClientContext>(&self, client: &Client<C>) -> bool {
        if !self.0.all_brokers_down.load(Ordering::Acquire) {
            return true;
        }
        // With a zero timeout the request fails with a transport error if no broker is connected,
        // and with a different error if it was sent.
        let response = client.fetch_metadata(Some(ANY_TOPIC), Duration::ZERO);
        let reached =
            response.err().map(|error| code_of(&error)) != Some(Code::BrokerTransportFailure);
        self.0
            .all_brokers_down
            .fetch_and(!reached, Ordering::AcqRel);
        reached
    }
}

/// A client context that supports [`rebootstrap_if_lost`].
pub(crate) trait RebootstrapContext: ClientContext {
    fn rebootstrap(&self) -> &Rebootstrap;

    /// Called when the thread that polls the client's delivery reports has ended.
    fn on_polling_stopped(&self) {}
}

/// Reconnects `client` through `bootstrap.servers`, with backoff, if it knows or reaches no broker.
/// Returns whether the client has lost the cluster. Call it periodically while waiting for the
/// client. Never blocks.
pub(crate) fn rebootstrap_if_lost<C: RebootstrapContext>(client: &Client<C>) -> bool {
    client.context().rebootstrap().run_if_lost(client)
}
