//! An AWS profile file: rejected with a line number, or read without hiding a section that follows.
#![no_main]

use libfuzzer_sys::fuzz_target;
use walpost::fuzzing::count_aws_profile_sections as count_sections;

fuzz_target!(|bytes: &[u8]| {
    // The appended section is UTF-8, so it would be no section in UTF-16.
    if matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        let _ = count_sections(bytes);
        return;
    }
    let extended = count_sections(&[bytes, b"\n[last]"].concat());
    match count_sections(bytes) {
        Ok(count) => assert_eq!(extended, Ok(count + 1)),
        Err(error) => {
            assert!(error.starts_with("line "), "{error}");
            assert_eq!(extended, Err(error));
        }
    }
});
