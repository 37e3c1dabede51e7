//! The part of the test kit that starts Postgres and Kafka, for the library's own tests.

#![allow(
    dead_code,
    unused_imports,
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "most of it serves the integration tests, which see walpost from outside"
)]

pub(crate) mod cleanup;
mod delay;
pub(crate) mod gateway;
pub(crate) mod kafka;
mod logs;
pub(crate) mod plain;
pub(crate) mod ports;
pub(crate) mod postgres;
pub(crate) mod random;
pub(crate) mod services;
mod timing;
pub(crate) mod tls;
mod usage;
pub(crate) mod wait;
mod weight;
mod wire;

use delay::DelayRelay;
use kafka::Kafka;
