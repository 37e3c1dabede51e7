//! Stored offsets, and the commands that change them.

mod large;
mod lock;
mod restores;
mod stores;
mod warnings;
