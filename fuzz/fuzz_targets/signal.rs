//! The data of a signal, or the unfinished snapshots of Debezium's offset: whatever is accepted survives
//! being stored with the offset.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| walpost::fuzzing::check_snapshot_requests(text));
