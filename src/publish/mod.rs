//! The main loop of a source connector, and the only place that advances an offset.
//!
//! This module owns the order delivered → stored → confirmed, startup, retries and shutdown. It
//! knows nothing of wire formats, column names or librdkafka properties. An `attempt` runs from
//! startup to its first error; `retry` decides what follows, and the `supervisor` carries that out.
//!
//! `startup` has everything before the `stream`. Both pass their events through the `pipeline`, and `commit`
//! stores the offsets. `tasks` has the periodic work beside them.

mod attempt;
mod catalog_change;
pub(crate) mod check;
mod commit;
mod context;
mod database_reset;
mod hiding_entries;
mod incremental;
mod key_refusals;
mod new_topic;
mod observers;
mod outage;
pub(crate) mod ownership;
mod partitioning;
mod pipeline;
mod possible_loss;
pub(crate) mod produce;
mod progress;
mod record_warnings;
pub(crate) mod requests;
mod retry;
mod startup;
mod stream;
mod supervisor;
mod surprises;
mod table_findings;
mod tasks;
mod timer;
mod unseen_columns;

pub(crate) use context::SourceMemory;
pub(crate) use hiding_entries::verify_entries;
pub(crate) use incremental::load_obstacle;
pub(crate) use new_topic::new_topic_settings;
pub(crate) use pipeline::counters::announce_change_events;
pub(crate) use startup::close_gap::Recovered;
pub(crate) use startup::probes::{late_tables_of, plan_with_probes};
pub(crate) use startup::snapshot::effective_connector;
pub(crate) use startup::stop_advice::with_working_steps;
pub(crate) use startup::table_wait::register_table_wait;
pub(crate) use startup::wait::combine_failures;
pub(crate) use supervisor::{about, recover, run};
pub(crate) use surprises::{change_senders, change_tables, find_surprises, omittable_columns};
pub(crate) use tasks::slot_monitor::monitor_failed_source;
