//! Compares what a connector's properties name with the catalog, so that a typo is not silent.

mod correction;
mod hiding;
#[cfg(test)]
mod tests;
mod unmatched;

pub(crate) use hiding::EntryTest;
pub(crate) use unmatched::unmatched_entries;

/// Stands for a table or column that does not exist yet. Only a wildcard matches it.
const NEW_NAME: &str = "q7_new_z";
