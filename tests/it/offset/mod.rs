//! Stored offsets, and the commands that change them.

mod large;
mod lock;
pub(crate) mod renamed_database;
mod restores;
mod stores;
mod warnings;
