//! The programs that tests run beside walpost, other than Postgres and Kafka.

pub(crate) mod browser;
pub(crate) mod collector;
pub(crate) mod connect;
pub(crate) mod image;
pub(crate) mod patroni;
pub(crate) mod pgbouncer;
pub(crate) mod poller;
pub(crate) mod prometheus;
pub(crate) mod registry;
