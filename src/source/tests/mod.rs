//! The source against a real Postgres. Each test starts its own server, in a second or two.

mod access;
mod boundaries;
mod catalog;
mod connectors;
mod listing;
mod locks;
mod preflights;
mod server;
mod snapshots;
mod streaming;

use crate::test_support as support;
