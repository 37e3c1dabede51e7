//! What a connector with change events knows about its tables.
//!
//! | Part | Job |
//! |---|---|
//! | `listing` | Reads the [`CapturedTables`] from one snapshot of the catalog |
//! | `known` | [`KnownTables`], the state that the offset keeps, with one entry for each table |
//! | `comparison` | Compares the two, without I/O. It returns the next state, and what the caller must do or log |
//! | `codec` | Converts that state to and from the text in the offset |
//! | `detached` | Tells a detached partition from a new table, for the publication, snapshots and `verify` |
//! | `switch` | Compares both publications after a change of `publication.name`, so that an unchanged table needs no snapshot |
//!
//! `restrictions` keeps hidden values hidden. It serves an outbox and the checks of the publication too.

mod codec;
mod comparison;
mod detached;
mod known;
mod listing;
mod restrictions;
mod switch;

pub(crate) use comparison::{
    Finding, Findings, MissingRows, OutdatedTopics, UnsentRows, compare_at_start,
    compare_while_streaming, outdated_topics, snapshot_exclusion,
};
pub(crate) use detached::KnownPartitions;
pub(crate) use known::KnownTables;
pub(crate) use known::all_types::{AllTypes, PartlyPublished};
pub(crate) use known::layouts::LayoutEffect;
pub(crate) use known::marks::StreamedCauses;
pub(crate) use known::published::{PublishedTable, PublishedTables};
pub(crate) use known::tally::StatisticsWait;
pub(crate) use known::verification::{ComparisonResult, Evidence, TableResult, TableVersion};
pub(super) use listing::Exposure;
pub(crate) use listing::{
    CapturedTable, CapturedTables, Destination, PartitionedTable, RecordShape, ShapeOf,
    StreamTables, captured_tables, list_tables, usable_key,
};
pub(crate) use restrictions::Probes;
pub(super) use restrictions::Restrictions;
pub(crate) use restrictions::{
    ColumnDecisions, Hiding, LastListing, LostRestriction, NameGuard, Review, SeenTable,
};
