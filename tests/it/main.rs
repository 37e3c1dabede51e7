//! Integration tests: the binary between a real Postgres and a real Kafka, held to what
//! `docs/architecture.md` promises.

#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "a failure here is a failed test"
)]

#[path = "../regressions/mod.rs"]
mod regressions;
#[path = "../support/mod.rs"]
mod support;

mod avro;
mod cli;
mod clients;
mod cluster;
mod config_files;
mod config_leftovers;
mod credentials;
mod dead_letters;
mod delivery;
mod docs;
mod exactly_once;
mod failover;
mod fleet;
mod golden;
mod guards;
mod handover;
mod http;
mod idle;
mod image;
mod inbox;
mod init;
mod kit;
mod kubernetes;
mod limits;
mod managed_kafka;
mod managed_postgres;
mod manual;
mod many_partitions;
mod monitoring;
mod offsets;
mod old_debezium;
mod outage;
mod ownership;
mod package;
mod page;
mod peers;
mod poison;
mod preview;
mod recipes;
mod reconcile;
mod reconcile_hidden;
mod reconcile_pooler;
mod reconcile_read;
mod resend;
mod rest;
mod restart;
mod rights;
mod rotation;
#[cfg(feature = "sabotage")]
mod sabotage;
mod secrets;
mod setup;
mod shadow;
mod shadow_debezium;
mod sink;
mod sink_dlq;
mod sink_events;
mod sink_offsets;
mod sink_pooler;
mod sink_races;
mod sink_refusals;
mod sink_restores;
mod sink_topics;
mod sink_versions;
mod slot_guard;
mod snapshot;
mod split;
mod sql;
mod sql_load;
mod standby;
mod startup;
mod takeover;
mod tls;
mod topics;
mod traces;
mod transaction_metadata;
mod transcript;
mod unsendable;
mod upgrade;
