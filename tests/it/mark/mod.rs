//! Marking delivered rows as sent.

mod marking;
mod oldest_unsent;
mod shared_ids;
