//! A secret, and after a zero byte a message that may quote it.
#![no_main]

use libfuzzer_sys::fuzz_target;
use walpost::fuzzing::redact_one;

fuzz_target!(|input: &str| {
    let (secret, message) = input.split_once('\0').unwrap_or((input, ""));
    let _ = redact_one(secret, message);
    let secret = secret.trim();
    if secret.len() >= 12 && !secret.starts_with("walpost::") {
        let redacted = redact_one(secret, &format!("{secret}{message}"));
        assert!(redacted.starts_with("${env:X}"), "{redacted}");
    }
});
