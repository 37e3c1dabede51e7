//! A source connector as a whole: startup, snapshot, delivery, outages and restarts.

mod clones;
mod delivery;
mod duplicates;
mod existing_rows;
mod idle;
pub(crate) mod inheritance;
mod locks;
mod loss;
mod offset_rate;
mod outage;
pub(crate) mod restart;
mod slot_guard;
mod slot_owner;
mod slot_without_offset;
mod snapshot;
mod snapshot_order;
mod standby;
mod startup;
mod wal;
