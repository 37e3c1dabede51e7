//! Stored offsets, and the commands that change them.

mod stores;
mod warnings;
