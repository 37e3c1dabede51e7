//! The modules that hold the promises, and what they need: `tests/mutants/run` builds this in place
//! of the whole library.

#![allow(
    dead_code,
    missing_docs,
    unreachable_pub,
    unused_imports,
    reason = "most of what these modules offer is for others"
)]

pub mod config;
pub mod error;
mod file;
pub mod keystore;
pub mod lsn;
pub mod record;

pub mod observability {
    /// As in `board.rs`, whose surroundings take longer to build than all the rest.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Stage {
        Received,
        Delivered,
        Stored,
        Confirmed,
    }
}

pub mod postgres {
    pub mod row;
}

pub mod source {
    mod relation;
    pub mod row;
}

pub mod offset {
    mod gap;
    mod ownership;
    mod startup;
    mod value;

    pub use ownership::{Own, OwnTables, Ownership};
    pub use value::{OffsetIdentity, Partial, SnapshotState, StoredOffset};
}

pub mod deadletter {
    mod json;
    mod letter;
    mod waiting;
}

pub mod producer {
    mod ack;
}

pub mod publish {
    mod progress;
}
