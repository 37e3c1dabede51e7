//! A date pattern and a text, on two lines: each is rejected or read, and a date can be written again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use walpost::config::DatePattern;
use walpost::fuzzing::parse_date;

fuzz_target!(|input: &str| {
    let (pattern, text) = input.split_once('\n').unwrap_or((input, ""));
    let Ok(pattern) = DatePattern::new(pattern) else {
        return;
    };
    if let Some(epoch_ms) = parse_date(&pattern, text) {
        parse_date(&pattern, &pattern.format(epoch_ms));
    }
});
