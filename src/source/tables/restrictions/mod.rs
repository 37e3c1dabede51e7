//! Keeps hidden values hidden through migrations, by one rule: no name is published that nobody has decided on.
//!
//! A *restriction* is anything that keeps values out of Kafka: a column rule, a transform, an exclusion of a table,
//! or a publication's column list or row filter. The offset remembers the [names](crate::offset::HiddenNames) that
//! were hidden and published.
//!
//! | Part | Job |
//! |---|---|
//! | `seen` | One table, as a Relation message, a snapshot or the catalog shows it |
//! | `current` | All selected tables in that form |
//! | `judge`, `columns`, `usage` | The rule, without I/O |
//! | `copies` | The columns of the excluded tables |
//! | `undecided` | The columns that are left out, and the lines that decide on them |
//! | `loss` | The tables that cannot be published, and their remedies |
//! | `learning` | Adds the names that have passed |
//! | `stored`, `upgrade` | The names at a start |
//! | `guard` | Applies all that to a running connector |
//!
//! A value does not show where it was copied from, and the catalog has only the present names. Hidden values are
//! therefore published in these cases:
//!
//! - A migration copies them into a published or accepted column, or under a new name into a table that hides
//!   nothing. Or it copies filtered rows into a selected table, or an excluded table into one that exists or has
//!   other columns.
//! - A table and its hidden column are both renamed, or two columns swap names, and the database is restored from a
//!   dump before walpost has seen that.
//! - A column that a wildcard hides is renamed within seconds of its creation.
//! - A row filter is removed and restored between two listings.
//! - A renamed column or table was protected only by a transform that removes `before`, or by a `TimestampConverter`
//!   whose predicate no longer matches.
//! - A process starts with an older file that lacks a table's exclusion, or that still accepts or includes a column.
//!   Or that file lacks a rule for a column that an outbox's router reads, and has no dead-letter queue.

mod columns;
mod copies;
mod current;
mod guard;
mod hiding;
mod judge;
mod learning;
mod loss;
mod seen;
mod stored;
#[cfg(test)]
mod tests;
mod undecided;
mod upgrade;
mod usage;

pub(super) use current::RestrictionRows;
pub(crate) use current::Restrictions;
pub(crate) use guard::{NameGuard, Review};
pub(crate) use hiding::{Hiding, Probes};
pub(crate) use loss::LostRestriction;
pub(crate) use seen::SeenTable;
pub(crate) use stored::{LastListing, Verdict};
pub(crate) use undecided::{ColumnDecisions, LeftOutColumns};
