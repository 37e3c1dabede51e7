//! Recognizes a broker that closes the connection on a request that is too large for it.
//!
//! Such a broker sends no error, and librdkafka retries forever. A bad network looks the same, so the
//! event is only reported, never treated as poison.

use super::pool::Pool;
use super::queue::PartitionQueue;
use crate::common::log::{LogCode, warn};
use crate::producer::ack::Acks;
use crate::producer::client::Client;

/// A batch is suspected once this many established connections were lost while it was in flight.
const DISCONNECTS: u64 = 5;

/// No service limits requests to less than this.
const LARGE_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(in crate::producer) struct DisconnectDiagnosis {
    disconnects: u64,
    message: Option<String>,
}

impl DisconnectDiagnosis {
    pub(in crate::producer) fn message(&self) -> Option<&str> {
        self.message.as_deref()
    }

    /// Looks for a large in-flight batch with repeated disconnects, and logs it when first found.
    pub(in crate::producer) fn update(
        &mut self,
        pool: &Pool,
        queues: &[PartitionQueue],
        acks: &Acks,
    ) {
        let disconnects = pool.clients().map(Client::disconnects).sum();
        if std::mem::replace(&mut self.disconnects, disconnects) == disconnects
            && self.message.is_none()
        {
            return;
        }
        let suspect = queues
            .iter()
            .flat_map(|queue| queue.in_flight().iter().map(move |batch| (queue, batch)))
            .filter(|(_, batch)| {
                let lost = pool.client(batch.client).disconnects() - batch.disconnects;
                batch.bytes >= LARGE_BYTES && lost >= DISCONNECTS
            })
            .max_by_key(|(_, batch)| batch.largest);
        let message = suspect.map(|(queue, batch)| {
            let (size, opaque) = batch.largest;
            let at = acks.locate(opaque).map(|location| format!(" at {}", location.origin.lsn));
            format!(
                "the broker keeps closing the connection on a large request: {} bytes for partition \
                 {} of topic {:?}, of which the largest event{} has {size}; it is probably too large, \
                 so raise the broker's limit or set producer.override.max.request.size below it",
                batch.bytes,
                queue.partition,
                queue.topic,
                at.unwrap_or_default()
            )
        });
        if let (Some(message), None) = (&message, &self.message) {
            warn!(LogCode::KafkaRequestTooLarge, "kafka: {message}");
        }
        self.message = message;
    }
}
