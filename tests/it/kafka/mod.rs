//! Brokers: ACLs, failures, limits and managed services.

mod acls;
mod brokers;
mod limits;
mod managed;
