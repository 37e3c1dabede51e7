//! Key stores, trust stores and PEM text.
#![no_main]

use libfuzzer_sys::fuzz_target;

// With a password, because without one a damaged JKS length reserves up to 4 GiB of untouched memory.
fuzz_target!(|bytes: &[u8]| walpost::fuzzing::read_keystore(bytes, "password"));
