//! The way back for a client that has lost its cluster.
//!
//! A broker that runs but that the controller has not (or no longer) admitted answers questions with
//! topics and without a single broker: after a restart, a long pause, or when the controllers were
//! away. librdkafka believes it and drops its connections; its own return to `bootstrap.servers` is
//! often lost in doing so, and then it has nobody left to ask, for ever and without a word (seen
//! with 2.12.1 and, less often, 2.16.0; <https://github.com/confluentinc/librdkafka/issues/5301>).
//! So whoever waits for a client looks after it.
//!
//! A cluster that has moved while all its brokers were away is only found by `bootstrap.servers`
//! too. librdkafka can return there by itself, but does so at each loss of its last connection, and
//! forgets all it knew: after the restart of a broker it then asked for the leaders again once a
//! second, and for the coordinator of transactions every half, while they had not changed.

use std::ffi::CString;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::ClientContext;
use rdkafka::client::Client;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::{ANY_TOPIC, code_of};
use crate::foreign;

/// How often whoever waits for a client looks after it.
pub(crate) const LOOK: Duration = Duration::from_millis(250);

/// How long a client is left to itself.
#[derive(Debug, Clone, Copy)]
struct Patience {
    /// Until it is given `bootstrap.servers` again.
    first: Duration,
    /// Each further time is twice as long, up to this. The client keeps a copy each time, so it must
    /// not be often.
    longest: Duration,
}

/// It knows no broker: one that starts says for a moment that there is none.
const KNOWS_NONE: Patience = Patience {
    first: Duration::from_millis(500),
    longest: Duration::from_secs(5),
};

/// It reaches none of those it knows, which most likely come back.
const REACHES_NONE: Patience = Patience {
    first: Duration::from_secs(10),
    longest: Duration::from_secs(60),
};

/// From here on it is no moment any more, and worth a warning.
const LASTS: Duration = Duration::from_secs(3);

/// Where one client began.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rebootstrap(Arc<State>);

#[derive(Debug, Default)]
struct State {
    servers: OnceLock<CString>,
    /// The last broker was lost, and none was seen since.
    cut_off: AtomicBool,
    sight: Mutex<Sight>,
}

#[derive(Debug, Default)]
struct Sight {
    /// A broker was known, and nothing was said of its loss yet.
    known: bool,
    lost: Option<Lost>,
}

/// No broker is known, or none is reached.
#[derive(Debug)]
struct Lost {
    since: Instant,
    /// When the client was last helped, or lost.
    helped: Instant,
    /// How often it was helped.
    times: u32,
}

impl Rebootstrap {
    /// Ties it to `bootstrap.servers`.
    pub(super) fn set_servers(&self, servers: &str) {
        if let Ok(servers) = CString::new(servers) {
            // A context belongs to one client, so this happens once.
            let _ = self.0.servers.set(servers);
        }
    }

    /// Takes note of an error that the client reports.
    pub(crate) fn hear(&self, code: Code) {
        if code == Code::AllBrokersDown {
            self.0.cut_off.store(true, Ordering::Release);
        }
    }

    /// Helps the client that it is of, if it needs help; to be called now and then while the client
    /// is waited for. Says whether it does. Never blocks.
    fn if_lost<C: ClientContext>(&self, client: &Client<C>) -> bool {
        let sight = self.0.sight.lock();
        let mut sight = sight.unwrap_or_else(PoisonError::into_inner);
        let knows_some = foreign::knows_the_cluster(client);
        if knows_some && self.reaches_some(client) {
            *sight = Sight {
                known: true,
                lost: None,
            };
            return false;
        }
        let patience = match knows_some {
            true => REACHES_NONE,
            false => KNOWS_NONE,
        };
        let now = Instant::now();
        let Sight { known, lost } = &mut *sight;
        let lost = lost.get_or_insert(Lost {
            since: now,
            helped: now,
            times: 0,
        });
        let wait = patience.first.saturating_mul(1 << lost.times.min(10));
        if now.duration_since(lost.helped) >= wait.min(patience.longest)
            && let Some(servers) = self.0.servers.get()
        {
            if !knows_some && now.duration_since(lost.since) >= LASTS && std::mem::take(known) {
                tracing::warn!(
                    "kafka: the cluster reports no broker as active, asking \
                     bootstrap.servers again until it does"
                );
            }
            foreign::add_brokers(client, servers);
            lost.helped = now;
            lost.times += 1;
        }
        true
    }

    /// Whether a broker can be asked something.
    fn reaches_some<C: ClientContext>(&self, client: &Client<C>) -> bool {
        if !self.0.cut_off.load(Ordering::Acquire) {
            return true;
        }
        // Without any time it fails in one way where nobody can be asked, in another where somebody was.
        let asked = client.fetch_metadata(Some(ANY_TOPIC), Duration::ZERO);
        let reached =
            asked.err().map(|error| code_of(&error)) != Some(Code::BrokerTransportFailure);
        self.0.cut_off.fetch_and(!reached, Ordering::AcqRel);
        reached
    }
}

/// A context of a client that can be helped.
pub(crate) trait Rebootstraps: ClientContext {
    fn rebootstrap(&self) -> &Rebootstrap;

    /// Nobody takes the client's reports any more.
    fn abandoned(&self) {}
}

/// [`Rebootstrap::if_lost`] with the client's own.
pub(crate) fn rebootstrap_if_lost<C: Rebootstraps>(client: &Client<C>) -> bool {
    client.context().rebootstrap().if_lost(client)
}
