//! The file of `walpost snapshot --keys`: whatever is accepted has a text for each key column.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| walpost::fuzzing::check_key_list(bytes));
