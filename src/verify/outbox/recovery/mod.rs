//! Recovery of outbox events that the slot can no longer deliver. `publish/startup/close_gap` publishes them.
//!
//! `start/recovery` decides whether a start needs a recovery, and `gap` chooses its rows. `outbox/horizon`
//! collects the evidence for that choice while the connector streams.
//!
//! - Postgres sorts the rows, but the decision chooses the last event of each compacted key, and stops if it
//!   cannot. A second statement reads those rows after all others, so the topic's final state does not depend
//!   on the sort or the order of tables.
//! - A cutoff explains a missing witness, but not what else is gone. The offset therefore has the deletes in
//!   the server's statistics less those that `cleanup.sql` has counted, and a recovery needs the same number.
//!   The difference is immune to a cleanup during the gap. The statistics lag, so the offset keeps its highest
//!   value, and a recovery waits for them.
//!
//! The `removed_rows` of a recovery can be too high if other producers write to the same topics.

mod gap;

pub(crate) use gap::{GapSearch, find_loss_of_snapshot, lacks_transactions};
