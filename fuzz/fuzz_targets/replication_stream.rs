//! A run of messages as the walsender frames them: tag, length, CopyData, XLogData, pgoutput.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| walpost::fuzzing::check_replication_stream(bytes));
