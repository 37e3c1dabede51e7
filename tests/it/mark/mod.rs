//! Marking delivered rows as sent.

mod marking;
mod shared_ids;
