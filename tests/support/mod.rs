//! The test kit: real Postgres and Kafka on free ports, faults between them, and the walpost
//! binary seen from outside.
//!
//! Servers shared by a run are started once, by the first test that asks; every test has a
//! database, slot and topics of its own (see [`Scene`]). Whatever is started here dies with the
//! process that started it, however that ends (see [`cleanup`]).

#![allow(
    dead_code,
    unused_imports,
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "shared by the tests, the demo and the benchmarks, none of which uses all of it; a \
              failure here is a failed test"
)]

pub(crate) mod advice;
pub(crate) mod checker;
pub(crate) mod cleanup;
pub(crate) mod clock;
pub(crate) mod connection_limit;
pub(crate) mod consumer;
pub(crate) mod delay;
mod external;
pub(crate) mod gateway;
pub(crate) mod group;
pub(crate) mod kafka;
pub(crate) mod logs;
pub(crate) mod manual;
mod mirror;
pub(crate) mod outbox;
pub(crate) mod plain;
pub(crate) mod ports;
pub(crate) mod postgres;
mod product;
pub(crate) mod random;
pub(crate) mod relay;
pub(crate) mod scene;
pub(crate) mod services;
pub(crate) mod table_oracle;
pub(crate) mod timing;
pub(crate) mod tls;
pub(crate) mod usage;
pub(crate) mod wait;
pub(crate) mod weight;
mod wire;

pub(crate) use browser::Browser;
pub(crate) use connector::{Connector, Worker};
pub(crate) use consumer::{Record, Tail};
pub(crate) use delay::DelayRelay;
pub(crate) use external::{
    browser, collector, connect, image, patroni, pgbouncer, poller, prometheus, registry,
};
pub(crate) use kafka::Kafka;
pub(crate) use postgres::Postgres;
pub(crate) use process::Walpost;
use product::transport;
pub(crate) use product::{
    codes, command, connector, dry_run, http, pause, process, sentinel, sources, surroundings,
    terminal, verification,
};
pub(crate) use relay::Relay;
pub(crate) use scene::Scene;
pub(crate) use transport::Transport;
