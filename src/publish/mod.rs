//! The loop, and the only place where a position moves.
//!
//! Owns: the order delivered → stored → confirmed, the start-up of an attempt, retries, shutdown.
//! Never: wire formats, column names, librdkafka keys. An `attempt` runs from start-up to its
//! first error; the `supervisor` decides by the error's class whether there is another one.

mod attempt;
mod claim;
mod creation;
mod dead_letters;
mod heartbeat;
mod outage;
pub(crate) mod ownership;
mod positions;
mod progress;
mod slot_monitor;
mod slot_reader;
mod snapshot;
mod startup;
mod stream;
mod supervisor;
mod tally;
mod transfer;

pub(crate) use attempt::producer_options;
pub(crate) use startup::{identity, not_promoted, past_timelines, server_facts, slot_facts};
pub(crate) use supervisor::{about, run};
