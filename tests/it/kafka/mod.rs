//! Brokers: ACLs, failures, limits and managed services.

mod acls;
mod brokers;
mod commit_markers;
mod first_setup;
mod limits;
mod managed;
mod protocol_traps;
