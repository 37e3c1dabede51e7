//! The keys that `walpost verify` reads from a topic of change events, which any producer can write to.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| walpost::fuzzing::check_change_keys(text));
