//! The main loop of a source connector, and the only place that advances an offset.
//!
//! This module owns the order delivered → stored → confirmed, startup, retries and shutdown. It
//! knows nothing of wire formats, column names or librdkafka properties. An `attempt` runs from
//! startup to its first error; `retry` decides what follows, and the `supervisor` carries that out.

mod attempt;
mod catalog_change;
mod catch_up;
pub(crate) mod check;
mod claim;
mod commit;
mod context;
mod counters;
mod dead_letters;
mod drift;
mod forced_commits;
mod heartbeat;
mod incremental;
mod observers;
mod outage;
pub(crate) mod ownership;
mod pipeline;
pub(crate) mod produce;
mod progress;
mod publication;
mod recovery;
pub(crate) mod requests;
mod retry;
mod slot_creation;
mod slot_monitor;
mod slot_reader;
mod snapshot;
mod source_time;
mod startup;
mod stream;
mod supervisor;
mod table_findings;
mod table_wait;
mod timeline;
mod timer;
mod tombstones;
mod wal_check;

pub(crate) use counters::announce_change_events;
pub(crate) use incremental::{FinishedSnapshots, load_obstacle};
pub(crate) use recovery::Recovered;
pub(crate) use slot_monitor::monitor_failed_source;
pub(crate) use startup::combine_failures;
pub(crate) use supervisor::{about, recover, run};
pub(crate) use table_wait::register_table_wait;
pub(crate) use tombstones::tombstone_warnings;
