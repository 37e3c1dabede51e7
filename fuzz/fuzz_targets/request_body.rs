//! What clients send to the REST interface.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| walpost::fuzzing::read_request_body(bytes));
