//! The released paths of `records` and of the modules in `worker`. If those were public, each item would have
//! a second public path.

/// Runs the connectors of a Kafka Connect cluster, from its config and status topics.
pub mod cluster {
    pub use crate::worker::cluster::*;
}

/// The threads of the running connectors.
pub mod fleet {
    pub use crate::worker::fleet::*;
}

/// Connector management, in the terms of Kafka Connect.
pub mod herder {
    pub use crate::worker::herder::*;
}

/// The HTTP server: metrics, probes, the web UI and Kafka Connect's REST API.
pub mod http {
    pub use crate::worker::http::*;
}

/// Turns rows and logical messages into Kafka records.
pub mod outbox {
    pub use crate::records::{
        Dropped, Item, Notice, Notices, Outcome, Poison, RecordBuilder as Outbox, Replaced, Subject,
    };
}
