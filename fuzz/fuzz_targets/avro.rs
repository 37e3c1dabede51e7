//! A schema, a newline and a datum: decoded or rejected, never a panic.
#![no_main]

use libfuzzer_sys::fuzz_target;
use walpost::testing::avro_decoder;

fuzz_target!(|bytes: &[u8]| {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let text = String::from_utf8_lossy(parts.next().unwrap_or_default());
    if let Some(decode) = avro_decoder(&text) {
        decode(parts.next().unwrap_or_default());
    }
});
