//! How long the dispatcher keeps records from a transport, and how many clients it uses.

use std::time::Duration;

use crate::kafka::{Settings, TransportKind};

/// librdkafka's share of `linger.ms`: the time to hand over a batch before its first request is built.
/// The rest is spent in the dispatcher, where a waiting partition does not occupy a connection.
const CLIENT_LINGER: Duration = Duration::from_millis(1);

pub(super) struct SendPolicy {
    pub(super) transport: TransportKind,
    pub(super) max_clients: usize,
    pub(super) max_batches_per_connection: usize,
    /// The dispatcher's share of `linger.ms`.
    pub(super) linger: Duration,
    /// Whether the partitions of a saturated broker wait for a shared tick.
    pub(super) is_paced: bool,
}

impl SendPolicy {
    /// Chooses the policy, and leaves the client's share of `linger.ms` in `settings`.
    pub(super) fn apply(settings: &mut Settings, max_clients: usize) -> Self {
        let at_once = Self {
            transport: settings.transport(),
            max_clients: 1,
            max_batches_per_connection: usize::MAX,
            linger: Duration::ZERO,
            is_paced: false,
        };
        match settings.transport() {
            // It lingers itself, and its requests grow while a broker is slow.
            TransportKind::Batching => at_once,
            // All partitions at once, so that they share one AddPartitionsToTxn request.
            TransportKind::Librdkafka if settings.get("transactional.id").is_some() => Self {
                linger: split_linger(settings),
                ..at_once
            },
            TransportKind::Librdkafka => Self {
                transport: TransportKind::Librdkafka,
                max_clients,
                // One more than the in-flight limit, because one batch is being passed to librdkafka.
                max_batches_per_connection: settings.number::<usize>("max.in.flight").unwrap_or(1)
                    + 1,
                linger: split_linger(settings),
                is_paced: true,
            },
        }
    }
}

/// Limits `linger.ms` to [`CLIENT_LINGER`], and returns the rest.
fn split_linger(settings: &mut Settings) -> Duration {
    let linger = Duration::from_millis(settings.number("linger.ms").unwrap_or(0));
    if linger > CLIENT_LINGER {
        settings.force("linger.ms", &CLIENT_LINGER.as_millis().to_string());
    }
    linger.saturating_sub(CLIENT_LINGER)
}
