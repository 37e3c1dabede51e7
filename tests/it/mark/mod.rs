//! Marking delivered rows as sent.

mod marking;
