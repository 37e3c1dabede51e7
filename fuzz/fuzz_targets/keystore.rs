//! Key stores, trust stores and PEM text.
#![no_main]

use libfuzzer_sys::fuzz_target;
use walpost::keystore;

// With a password, because without one a damaged JKS length reserves up to 4 GiB of untouched memory.
fuzz_target!(|bytes: &[u8]| {
    let _ = keystore::certificates(bytes, Some("password"));
    let _ = keystore::identity(bytes, Some("password"), None);
});
