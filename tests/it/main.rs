//! Integration tests: the binary between a real Postgres and a real Kafka, held to what
//! `docs/architecture.md` promises.

#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "a failure here is a failed test"
)]

#[path = "../support/mod.rs"]
mod support;

mod _slow;
mod advice;
mod avro;
mod changes;
mod cluster;
mod commands;
mod config;
mod credentials;
mod deadletter;
mod dry_run;
mod http;
mod kafka;
mod kit;
mod manual;
mod mark;
mod observability;
mod offset;
mod outbox;
mod packaging;
mod postgres;
mod producer;
mod publish;
mod reconcile;
mod recovery;
mod sink;
mod source;
mod sql;
mod tls;
mod upgrade;
