//! A date pattern and a text, on two lines: each is rejected or read, and a date can be written again.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &str| {
    let (pattern, text) = input.split_once('\n').unwrap_or((input, ""));
    walpost::fuzzing::check_date(pattern, text);
});
