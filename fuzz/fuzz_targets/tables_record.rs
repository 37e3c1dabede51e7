//! The record of the offsets topic that has a large offset's table state.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|value: &[u8]| walpost::fuzzing::check_tables_record(value));
