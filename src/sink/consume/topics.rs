//! Resolves the topics to subscribe to. walpost matches `topics.regex` itself, because librdkafka
//! does not support Java's regular expressions.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use rdkafka::client::Client;

use crate::config::Topics;
use crate::kafka::{RebootstrapContext, partition_counts};

/// Interval between refreshes of the topic list.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks which topics match a subscription.
pub(super) struct Subscription {
    wanted: Topics,
    last: RefCell<LastLookup>,
}

#[derive(Default)]
struct LastLookup {
    at: Option<Instant>,
    names: Vec<String>,
}

impl Subscription {
    pub(super) fn new(wanted: &Topics) -> Self {
        Self {
            wanted: wanted.clone(),
            last: RefCell::default(),
        }
    }

    /// The topic names, if they have changed since the last call. Fetches metadata at most once per
    /// `REFRESH_INTERVAL`.
    pub(super) fn changed<C: RebootstrapContext>(&self, client: &Client<C>) -> Option<Vec<String>> {
        let mut last = self.last.borrow_mut();
        if last.at.is_some_and(|at| at.elapsed() < REFRESH_INTERVAL) {
            return None;
        }
        last.at = Some(Instant::now());
        let names = match &self.wanted {
            Topics::Named(names) => names.clone(),
            Topics::Matching(_) => {
                let all = partition_counts(client, REQUEST_TIMEOUT).ok()?.into_keys();
                all.filter(|name| self.wanted.includes(name)).collect()
            }
        };
        if names.is_empty() || names == last.names {
            return None;
        }
        last.names.clone_from(&names);
        Some(names)
    }
}
