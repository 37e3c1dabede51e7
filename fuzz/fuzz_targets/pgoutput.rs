//! One message of the output plugin: understood or refused, never a panic, spans always inside.
//! It is parsed as protocol version 1, and as version 2 inside and outside a block.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| walpost::fuzzing::check_pgoutput(bytes));
