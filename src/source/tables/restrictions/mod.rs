//! Remembers what was hidden of each table with change events, and finds the tables where that no longer applies.
//!
//! A *restriction* is anything that keeps values out of Kafka: a column rule (an exclusion or a mask), a transform,
//! a table exclusion, or a publication's column list or row filter.
//!
//! Rules match names, and column lists and row filters belong to an OID, so a rename, a detach or a
//! replacement can shed them. The names are remembered, and the present rules are applied to them: a rule
//! that an operator removes from the file no longer matches the earlier name either, and so is no loss.
//! Transforms match the names of topics and fields, and are treated in the same way.
//!
//! `stored` has what the offset remembers, and `current` reads the catalog into one `part` for each table or
//! partition. `comparison` pairs the stored restrictions with the parts, and `loss` judges each pair.
//! `guard` applies the same rules to the names in the stream.
//!
//! A topic predicate does not see a partition's root, so a new partition has lost a rule if the transforms hide
//! more of every other partition. Outbox tables are never withheld.

mod comparison;
mod current;
mod exclusions;
mod guard;
mod hiding;
mod loss;
mod part;
mod possible_roots;
mod stored;
#[cfg(test)]
mod tests;

pub(super) use current::RestrictionRows;
pub(crate) use current::Restrictions;
pub(super) use exclusions::Exclusions;
pub(crate) use guard::{ColumnGuard, ExposedColumn, GuardedNames, GuardedTables, Review};
pub(crate) use hiding::{Hiding, ProbeChain};
pub(crate) use loss::LostRestriction;
pub(crate) use stored::LastListing;
pub(super) use stored::{NamedColumns, Restriction, TableRestriction};
