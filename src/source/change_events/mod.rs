//! Where change events differ from an outbox: the `publication`, the `naming` of renamed tables, and the initial
//! `snapshot`, with the tables that are `altered` while it runs.

mod altered;
mod naming;
pub(super) mod publication;
mod snapshot;

pub(crate) use altered::ChangedTables;
pub(crate) use naming::{Deselected, follow_outboxes, is_change_table};
pub(crate) use snapshot::ChangeSnapshot;
