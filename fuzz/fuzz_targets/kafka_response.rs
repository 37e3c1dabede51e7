//! A broker's responses, as the batching transport reads them.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| walpost::fuzzing::check_kafka_responses(bytes));
