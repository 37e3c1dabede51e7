//! Keeps the keys of change events in their partitions, as a [`TopicLedger`] has them.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rdkafka::producer::{BaseProducer, Producer as _};

use super::Producer;
use super::client::reports::Reports;
use crate::common::foreign::describe_topics;
use crate::kafka::{TopicLedger, spawn_detached};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Looks up topics that get no records, on the connections of a producer.
pub(crate) struct TopicProbe(Weak<BaseProducer<Reports>>);

impl TopicProbe {
    /// Records in `ledger` what the `topics` are now. It works in the background, and ignores an outage.
    pub(crate) fn refresh(&self, ledger: TopicLedger, topics: BTreeSet<String>) {
        let Some(client) = self.0.upgrade() else {
            return;
        };
        drop(spawn_detached(move || {
            let names = topics.iter().map(String::as_str);
            match describe_topics(client.client(), names, None, LOOKUP_TIMEOUT) {
                Ok(described) => ledger.observe_all(&described),
                Err(code) => tracing::debug!(%code, "could not describe the topics of the tables"),
            }
        }));
    }
}

impl Producer {
    /// From now on, hashes the keys of a prepared `topic` over the partitions that `ledger` has for it.
    pub(crate) fn follow_ledger(&mut self, topic: &str, ledger: &TopicLedger) {
        self.dispatcher.follow_ledger(topic, ledger);
    }

    pub(crate) fn topic_probe(&self) -> TopicProbe {
        TopicProbe(Arc::downgrade(self.client.client()))
    }
}
