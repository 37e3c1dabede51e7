//! The id of the cluster that a client is connected to.

use std::sync::OnceLock;
use std::time::Duration;

use rdkafka::ClientContext;
use rdkafka::client::Client;

/// Reads a client's cluster id only once, because rdkafka never frees the copy that librdkafka returns.
#[derive(Default)]
pub(crate) struct CachedClusterId(OnceLock<Option<String>>);

impl CachedClusterId {
    /// Returns the cluster id without blocking. Call this only after `client` has received metadata.
    pub(crate) fn get(&self, client: &Client<impl ClientContext>) -> Option<String> {
        let read = || client.fetch_cluster_id(Duration::ZERO);
        self.0.get_or_init(read).clone()
    }
}
