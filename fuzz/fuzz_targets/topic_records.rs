//! What walpost reads back from topics that others may have written to: stored positions, dead
//! letters, and the audit of what was done with them.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| walpost::fuzzing::check_topic_record(bytes));
