//! `tests/select`, which decides the tests that each `make` target runs.

use std::fs::{self, File};

use crate::support::cleanup;
use crate::support::plain::plain;

const LIST: &str =
    "a::one: test\na::one_more: test\nb::c::two: test\nbc::three: test\n\n4 tests, 0 benchmarks\n";
const TIERS: &str = "[quick]\n# A comment\na::one  # another\n\n[weekly]\nb\n";

fn select(tiers: &str, tier: &str, words: &str) -> Result<String, String> {
    let directory = cleanup::folder("tiers");
    fs::write(directory.join("tiers"), tiers).unwrap();
    fs::write(directory.join("list"), LIST).unwrap();
    let output = plain(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/select"))
        .args([tier, "tiers"])
        .env("TESTS", words)
        .stdin(File::open(directory.join("list")).unwrap())
        .current_dir(directory)
        .output()
        .unwrap();
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(String::from_utf8(output.stderr).unwrap())
    }
}

#[test]
fn each_test_is_in_one_tier() {
    let from_windows = format!("\u{feff}{}", TIERS.replace('\n', "\r\n"));
    for (tier, words, expected) in [
        ("quick", "", "a::one\n"),
        ("extended", "", "a::one_more\nbc::three\n"),
        ("weekly", "", "b::c::two\n"),
        ("all", "", "a::one\na::one_more\nb::c::two\nbc::three\n"),
        ("extended", "bc three", "bc::three\n"),
    ] {
        assert_eq!(select(TIERS, tier, words).unwrap(), expected);
        assert_eq!(select(&from_windows, tier, words).unwrap(), expected);
    }
}

#[test]
fn a_wrong_entry_or_an_empty_selection_is_an_error() {
    for (tiers, expected) in [
        ("[quick]\nb\na::on", "a::on in tiers matches no test"),
        ("[quick]\nb\n[weekly]\nb", "b is listed twice"),
        ("[quick]\na::one\n[weekly]\na", "a::one is listed twice"),
        ("a\n[quick]\nb", "line 1 must be one name"),
        ("[quick]\na b", "line 2 must be one name"),
        ("[quick] a\nb", "line 1 must be one name"),
        ("[weekly]\na", "no test is selected"),
    ] {
        let error = select(tiers, "quick", "").unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let error = select(TIERS, "quick", "one two").unwrap_err();
    assert!(error.contains("two in TESTS matches no test"), "{error}");
}
