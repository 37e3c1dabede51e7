//! Acknowledgements, partitions, topics and exactly-once delivery.

mod acknowledgements;
pub(crate) mod batching;
mod batching_faults;
pub(crate) mod exactly_once;
mod fallback;
mod growth;
mod late_commit;
mod many_partitions;
mod partitioners;
mod progress;
mod steady;
mod topic_changes;
mod topics;
mod transport_advice;
