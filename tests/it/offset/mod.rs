//! Stored offsets, and the commands that change them.

mod large;
mod stores;
mod warnings;
