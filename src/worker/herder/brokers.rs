//! Probes Kafka on demand, for the status and the web UI. An idle connector would not notice an
//! outage until it has an event to deliver.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::Herder;
use crate::common::log::{CodedMessage, LogCode};
use crate::common::redact::redact;
use crate::kafka::{Inspector, no_broker_answers};

/// How long a status request waits for a broker before Kafka counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The probe's Kafka client is closed after this time without a probe.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// An outage in which the worker can reach no Kafka broker.
#[derive(Debug, Clone)]
pub(crate) struct KafkaOutage {
    /// When a probe first detected the outage.
    pub(crate) since: Instant,
    /// Which brokers do not answer, and the Kafka client's error if it has reported one.
    pub(crate) cause: Option<String>,
    /// The log code of the cause.
    pub(crate) code: LogCode,
}

/// Holds the Kafka client that probes the brokers, and the last result, for as long as probes are
/// requested.
#[derive(Clone, Default)]
pub(super) struct BrokerProbe(Arc<Mutex<ProbeState>>);

#[derive(Default)]
struct ProbeState {
    admin: Option<Inspector>,
    last_probe: Option<Instant>,
    outage: Option<KafkaOutage>,
}

impl Herder {
    /// Probes the brokers in the worker's `bootstrap.servers`. Returns the outage, or `None` if a
    /// broker responds.
    pub(crate) async fn kafka_away(&self) -> Option<KafkaOutage> {
        let admin = self.brokers.admin(|| Inspector::open(&self.client).ok())?;
        let brokers = self.brokers.clone();
        let asked = tokio::spawn(async move {
            if let Ok(answer) = spawn_blocking(move || admin.check_reachable()).await {
                brokers.record_result(answer);
            }
        });
        tokio::spawn(self.brokers.clone().close_when_idle());
        if timeout(PROBE_TIMEOUT, asked).await.is_err() {
            // The probe continues in the background, and records the cause for the next call.
            self.brokers.0.lock().ensure_outage();
        }
        self.described(&self.brokers.0.lock())
    }

    /// The outage, whose cause names the brokers unless one of them has rejected the client.
    fn described(&self, state: &ProbeState) -> Option<KafkaOutage> {
        let mut outage = state.outage.clone()?;
        if outage.code == LogCode::KafkaUnreachable {
            let servers = redact(self.client.get("bootstrap.servers").unwrap_or_default());
            outage.cause = Some(no_broker_answers(&servers, outage.cause.as_deref()));
        }
        Some(outage)
    }

    /// Returns the outage that a probe of the last five seconds has found, without contacting
    /// Kafka.
    pub(crate) fn last_kafka_away(&self) -> Option<KafkaOutage> {
        let state = self.brokers.0.lock();
        let is_current = state
            .last_probe
            .is_some_and(|at| at.elapsed() < 5 * PROBE_TIMEOUT);
        if is_current {
            self.described(&state)
        } else {
            None
        }
    }
}

impl ProbeState {
    fn ensure_outage(&mut self) -> &mut KafkaOutage {
        self.outage.get_or_insert_with(|| KafkaOutage {
            since: Instant::now(),
            cause: None,
            code: LogCode::KafkaUnreachable,
        })
    }
}

impl BrokerProbe {
    fn admin(&self, start: impl FnOnce() -> Option<Inspector>) -> Option<Inspector> {
        let mut state = self.0.lock();
        state.last_probe = Some(Instant::now());
        if state.admin.is_none() {
            state.admin = start();
        }
        state.admin.clone()
    }

    fn record_result(&self, answer: Result<(), CodedMessage>) {
        let mut state = self.0.lock();
        match answer {
            Ok(()) => state.outage = None,
            Err(cause) => {
                let outage = state.ensure_outage();
                outage.code = cause.code;
                outage.cause = Some(cause.text());
            }
        }
    }

    async fn close_when_idle(self) {
        sleep(IDLE_TIMEOUT).await;
        let mut state = self.0.lock();
        if state
            .last_probe
            .is_some_and(|last_probe| last_probe.elapsed() >= IDLE_TIMEOUT)
        {
            *state = ProbeState::default();
        }
    }
}
