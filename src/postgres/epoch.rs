//! SQL for the exact Unix time of a timestamp.
//!
//! `extract` returns a float on Postgres 13, which prints microseconds with an exponent, and loses their last
//! digit in a direct cast to `numeric`. That version's `numeric` also has no infinity.

/// A `numeric`. An infinite timestamp gives a number beyond all others, and beyond `i64`.
fn epoch_seconds(timestamp: &str) -> String {
    format!("replace(extract(epoch FROM {timestamp})::text, 'Infinity', '1e20')::numeric")
}

/// The same as a whole number of microseconds.
pub(crate) fn epoch_microseconds(timestamp: &str) -> String {
    format!("round({} * 1000000)", epoch_seconds(timestamp))
}
