//! The servers that a connector uses, by which the verdict tells whether connectors share a cause.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Servers {
    /// The hosts and ports of Postgres.
    pub(crate) postgres: String,
    /// The connector's `bootstrap.servers`, unless they are those of its worker.
    pub(crate) own_kafka: Option<String>,
}
