//! Stored offsets, and the commands that change them.

mod large;
mod restores;
mod stores;
mod warnings;
