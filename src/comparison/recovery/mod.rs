//! Recovery of outbox events that the slot can no longer deliver. `publish/recovery` publishes them.
//!
//! `plan` decides from the `facts` whether a start needs a recovery, and `gap` chooses its rows. `horizon`
//! collects the evidence for that choice while the connector streams.

mod facts;
mod gap;
pub(crate) mod horizon;
mod plan;

pub(crate) use facts::{Facts, server_facts, slot_facts};
pub(crate) use gap::{GapRequest, GapSearch, History};
pub(crate) use plan::{RecoverOptions, Recovery};
