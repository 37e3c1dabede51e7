//! The metadata of a consumer group's commit, which any tool may have written, and the decision based on it.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|metadata: &str| walpost::fuzzing::check_commit_metadata(metadata));
