//! A computed column's template, and from the second line on a row's text: no text can break out of its place.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let input = String::from_utf8_lossy(bytes);
    let (template, text) = input.split_once('\n').unwrap_or((&input, ""));
    walpost::fuzzing::check_template(template, text);
});
