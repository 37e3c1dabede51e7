//! The rows of a snapshot's query and their description.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| walpost::fuzzing::check_query_rows(bytes));
