//! Compares what a connector's properties name with the catalog, so that a typo is not silent.

mod new_tables;
#[cfg(test)]
mod tests;
mod unmatched;
mod unqualified;

pub(crate) use new_tables::include_list_warning;
pub(crate) use unmatched::unmatched_entries;
pub(crate) use unqualified::{UnqualifiedRule, UnqualifiedRules};

/// Stands for a table or column that does not exist yet. Only a wildcard matches it.
const NEW_NAME: &str = "q7_new_z";
